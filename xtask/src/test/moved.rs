//! Deprecated aliases for the paths of lab tests, so that a filter such as `lab::survival` still selects them.

/// Each former child of `lab`, and its current path below `lab`.
const MOVED: &[(&str, &str)] = &[
    ("alerts", "monitoring::alerts"),
    ("allowlist", "datapath::allowlist"),
    ("cleanup", "harness::cleanup"),
    ("crash", "allocation::crash"),
    ("doctor", "plugin::doctor"),
    ("forwarding", "datapath::forwarding"),
    ("isolation", "datapath::isolation"),
    ("join", "speaker::join"),
    ("migration", "plugin::migration"),
    ("networks", "datapath::networks"),
    ("nftables", "datapath::nftables"),
    ("node_state", "monitoring::node_state"),
    ("one_pod", "ownership::one_pod"),
    ("oracle", "harness::oracle"),
    ("plugin_ui", "plugin::ui"),
    ("prefixes", "allocation::prefixes"),
    ("scale", "allocation::scale"),
    ("secrets", "speaker::secrets"),
    ("selectors", "layer2::selectors"),
    ("sharing", "allocation::sharing"),
    ("site", "docs::site"),
    ("stale_gossip", "speaker::stale_gossip"),
    ("start", "speaker::start"),
    ("steering", "datapath::steering"),
    ("subnets", "allocation::subnets"),
    ("suites", "harness::suites"),
    ("survival", "datapath::survival"),
    ("unannounced", "monitoring::unannounced"),
    ("vlans", "layer2::vlans"),
    ("wire", "layer2::wire"),
];

/// Translates a filter that starts with a former path. Any other filter is returned unchanged.
pub(super) fn current_filter(filter: &str) -> String {
    for (former, current) in MOVED {
        if let Some(rest) = filter.strip_prefix(&format!("lab::{former}")) {
            return format!("lab::{current}{rest}");
        }
    }
    filter.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_only_former_paths() {
        assert_eq!(
            current_filter("lab::survival::soak"),
            "lab::datapath::survival::soak"
        );
        assert_eq!(current_filter("api::crash"), "api::crash");
        for (_, current) in MOVED {
            let filter = format!("lab::{current}");
            assert_eq!(current_filter(&filter), filter);
        }
    }
}
