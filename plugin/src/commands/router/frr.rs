//! Writes `frr.conf`.
//!
//! `router bgp` comes first, because bgpd can also read the file by itself, and would stop at the `exit` of `bfd`.

use ferrolb_core::bgp::config::PORT;
use ferrolb_core::net::address::Family;

use super::plan::{Group, Plan, printable};
use crate::finding::{Finding, Reason};

pub(super) fn render(plan: &Plan<'_>) -> Vec<String> {
    let mut lines = vec![
        "! Written by kubectl ferrolb router. It relies on FRR's default of graceful restart helper mode."
            .to_owned(),
        format!("router bgp {}", plan.asn),
    ];
    if let Some(id) = plan.router_id {
        lines.push(" ! Omit this if the router already has an ID.".to_owned());
        lines.push(format!(" bgp router-id {id}"));
    }
    if plan.has_several_node_asns() {
        lines.push(" ! The nodes' AS numbers differ. These two settings apply to all neighbors.".to_owned());
        lines.push(" bgp bestpath as-path multipath-relax".to_owned());
        lines.push(" bgp always-compare-med".to_owned());
    }
    lines.extend(plan.groups.iter().flat_map(peer_group));
    lines.extend(
        Family::ALL
            .into_iter()
            .flat_map(|family| address_family(plan, family)),
    );
    lines.push("exit".to_owned());
    lines.extend(
        Family::ALL
            .into_iter()
            .flat_map(|family| prefix_lists(plan, family)),
    );
    let profiles: Vec<_> = plan.groups.iter().flat_map(bfd_profile).collect();
    if !profiles.is_empty() {
        lines.extend(["!", "bfd"].map(str::to_owned));
        lines.extend(profiles);
        lines.push("exit".to_owned());
    }
    lines
}

/// The settings that FRR takes only from its `daemons` file.
pub(super) fn notes(plan: &Plan<'_>) -> Vec<Finding> {
    let mut notes = Vec::new();
    for group in &plan.groups {
        let object = format!("BGPPeer {}", group.peer.name);
        let port = group.peer.address.port();
        if port != PORT {
            let message = format!("It uses port {port}, which frr.conf cannot set.");
            let note = Finding::new(Reason::Port, &object, message);
            notes.push(note.with_fix(format!("Add -p {port} to bgpd_options in /etc/frr/daemons.")));
        }
        if group.peer.bfd.is_some() {
            let message = "It uses BFD, which needs bfdd=yes in /etc/frr/daemons.";
            notes.push(Finding::new(Reason::Bfd, object, message));
        }
    }
    notes
}

fn peer_group(group: &Group<'_>) -> Vec<String> {
    let name = &group.name;
    let peer = group.peer;
    let mut settings = vec![
        "peer-group".to_owned(),
        format!("remote-as {}", peer.local_asn),
        "passive".to_owned(),
    ];
    if group.is_multihop {
        if !peer.is_internal() {
            settings.push("ebgp-multihop".to_owned());
        }
        // Multihop BFD needs a fixed source address.
        settings.push(format!("update-source {}", peer.address.ip()));
    }
    settings.extend(
        group
            .password
            .iter()
            .map(|password| format!("password {password}")),
    );
    if peer.bfd.is_some() {
        settings.extend(["bfd".to_owned(), format!("bfd profile {name}")]);
    }
    let mut lines = vec![format!(" ! BGPPeer {}", printable(&peer.name))];
    lines.extend(
        settings
            .iter()
            .map(|setting| format!(" neighbor {name} {setting}")),
    );
    for (address, node) in &group.neighbors {
        lines.push(format!(" ! Node {}", printable(node)));
        lines.push(format!(" neighbor {address} peer-group {name}"));
    }
    for range in &group.ranges {
        lines.push(" ! Other nodes".to_owned());
        lines.push(format!(" bgp listen range {range} peer-group {name}"));
    }
    lines
}

/// The `address-family` block. It omits `maximum-paths`, whose default is already the highest value that FRR's
/// build allows.
fn address_family(plan: &Plan<'_>, family: Family) -> Vec<String> {
    let mut lines = vec![format!(
        " address-family {} unicast",
        family.as_str().to_lowercase()
    )];
    for group @ Group { name, .. } in &plan.groups {
        if group.carries(family) {
            lines.push(format!("  neighbor {name} activate"));
            lines.push(format!("  neighbor {name} prefix-list {name} in"));
            lines.push(format!("  neighbor {name} prefix-list {name}-none out"));
        } else {
            lines.push(format!("  no neighbor {name} activate"));
        }
    }
    lines.push(" exit-address-family".to_owned());
    lines
}

fn prefix_lists(plan: &Plan<'_>, family: Family) -> Vec<String> {
    let command = match family {
        Family::V4 => "ip prefix-list",
        Family::V6 => "ipv6 prefix-list",
    };
    let mut lines = Vec::new();
    for group in plan.groups.iter().filter(|group| group.carries(family)) {
        let name = &group.name;
        let permitted = group.prefixes(family).map(|prefix| {
            if prefix.includes_longer {
                format!("permit {} le {}", prefix.net, prefix.net.max_prefix_len())
            } else {
                format!("permit {}", prefix.net)
            }
        });
        let rules = permitted.chain(["deny any".to_owned()]).enumerate();
        lines.push("!".to_owned());
        lines.extend(rules.map(|(index, rule)| format!("{command} {name} seq {} {rule}", 5 * (index + 1))));
        lines.push(format!("{command} {name}-none seq 5 deny any"));
    }
    lines
}

/// The BFD profile. The intervals are swapped, because the router receives as often as the nodes transmit.
fn bfd_profile(group: &Group<'_>) -> Vec<String> {
    let Some(bfd) = group.peer.bfd else {
        return Vec::new();
    };
    let mut lines = vec![
        format!(" profile {}", group.name),
        format!("  receive-interval {}", bfd.transmit_interval.as_millis()),
        format!("  transmit-interval {}", bfd.receive_interval.as_millis()),
        format!("  detect-multiplier {}", bfd.multiplier),
    ];
    if group.is_multihop {
        // FRR's default of 254 allows only one router in between.
        lines.push(format!("  minimum-ttl {}", bfd.minimum_ttl.unwrap_or(1).min(254)));
    }
    lines.push(" exit".to_owned());
    lines
}
