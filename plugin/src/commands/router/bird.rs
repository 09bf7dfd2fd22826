//! Writes `bird.conf` for BIRD 2.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;

use super::plan::{Group, Plan, printable};

pub(super) fn render(plan: &Plan<'_>) -> Vec<String> {
    let mut lines = vec![
        "# Written by kubectl ferrolb router.".to_owned(),
        "log syslog all;".to_owned(),
        "protocol device {}".to_owned(),
    ];
    lines.extend(
        plan.router_id
            .map(|id| format!("router id {id}; # Omit this if the router already has an ID.")),
    );
    // The next hops of a multihop session are resolved in BIRD's own table.
    let is_recursive = plan.groups.iter().any(|group| group.is_multihop);
    if is_recursive {
        lines.push("protocol direct { ipv4; ipv6; }".to_owned());
    }
    if plan.groups.iter().any(|group| group.peer.bfd.is_some()) {
        lines.push("protocol bfd {}".to_owned());
    }
    for family in Family::ALL {
        if plan.groups.iter().any(|group| group.carries(family)) {
            lines.extend(kernel(family, is_recursive));
        }
    }
    for group in &plan.groups {
        lines.extend(template(plan, group));
        lines.extend(sessions(group));
    }
    lines
}

fn kernel(family: Family, learns: bool) -> Vec<String> {
    let mut lines = vec![String::new(), "protocol kernel {".to_owned()];
    if learns {
        lines.push("  learn;".to_owned());
    }
    lines.extend([
        "  merge paths on limit 255;".to_owned(),
        format!(
            "  {} {{ import {}; export where source = RTS_BGP; }};",
            family.as_str().to_lowercase(),
            if learns { "all" } else { "none" }
        ),
        "}".to_owned(),
    ]);
    lines
}

fn template(plan: &Plan<'_>, group: &Group<'_>) -> Vec<String> {
    let peer = group.peer;
    let address = group.peer.address;
    let mut lines = vec![
        String::new(),
        format!("# BGPPeer {}", printable(&peer.name)),
        format!("template bgp {} {{", group.name),
        format!(
            "  local {} port {} as {};",
            address.ip(),
            address.port(),
            plan.asn
        ),
        format!("  {};", if group.is_multihop { "multihop" } else { "direct" }),
        "  passive on;".to_owned(),
        "  graceful restart aware;".to_owned(),
        // By default, BIRD refuses a node for one to five minutes after its session has failed.
        "  error wait time 1, 2;".to_owned(),
    ];
    if plan.has_several_node_asns() {
        lines.push("  med metric on;".to_owned());
    }
    lines.extend(
        group
            .password
            .iter()
            .map(|password| format!("  password \"{password}\";")),
    );
    // The BGPPeer has the node's intervals. The router receives what the node transmits, so they are swapped.
    lines.extend(peer.bfd.map(|bfd| {
        format!(
            "  bfd {{ min rx interval {} ms; min tx interval {} ms; multiplier {}; }};",
            bfd.transmit_interval.as_millis(),
            bfd.receive_interval.as_millis(),
            bfd.multiplier
        )
    }));
    for family in Family::ALL.into_iter().filter(|family| group.carries(*family)) {
        let prefixes = group.prefixes(family);
        let prefixes: Vec<_> = prefixes
            .map(|prefix| {
                format!(
                    "      {}{}",
                    prefix.net,
                    if prefix.includes_longer { "+" } else { "" }
                )
            })
            .collect();
        lines.push(format!("  {} {{", family.as_str().to_lowercase()));
        lines.push(if prefixes.is_empty() {
            "    import none;".to_owned()
        } else {
            format!("    import where net ~ [\n{}\n    ];", prefixes.join(",\n"))
        });
        lines.extend(["    export none;", "  };"].map(str::to_owned));
    }
    lines.extend(["}".to_owned(), String::new()]);
    lines
}

/// One BGP protocol per node and range. They are named after addresses, because BIRD restarts a protocol whose name
/// changes.
fn sessions(group: &Group<'_>) -> Vec<String> {
    let name = &group.name;
    let asn = group.peer.local_asn;
    let symbol = |address: IpAddr| address.to_string().replace(['.', ':'], "_");
    let nodes = group.neighbors.iter().map(|(address, node)| {
        format!(
            "protocol bgp {name}_{} from {name} {{ neighbor {address} as {asn}; }} # Node {}",
            symbol(*address),
            printable(node)
        )
    });
    let ranges = group.ranges.iter().map(|range| {
        format!(
            "protocol bgp {name}_range_{} from {name} {{ neighbor range {range} as {asn}; }} # Other nodes",
            symbol(range.addr())
        )
    });
    nodes.chain(ranges).collect()
}
