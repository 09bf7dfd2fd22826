//! Describes the peers that get liveness probes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Target;
use crate::cluster::Member;
use crate::steering::Host;

/// The targets for those `members` whose addresses are in `probed`.
pub(crate) fn targets(
    host: &Host,
    members: &[Member<'_>],
    probed: &BTreeSet<IpAddr>,
) -> Vec<(IpAddr, Target)> {
    let own = members.iter().find(|member| member.address == host.address);
    let is_probed = |peer: &&Member<'_>| peer.address != host.address && probed.contains(&peer.address);
    let mut targets = Vec::new();
    for peer in members.iter().filter(is_probed) {
        // A peer that has no rules refuses probes with an ICMP error. That can mean two things:
        // - The peer is booting and will have rules again, so its Services should not fall back yet.
        // - A router or a filter is in the way, and the refusals are permanent.
        // `had_rules` marks the first case: the Leases show that both nodes were steering, on one LAN.
        let was_steering_to_peer =
            own.is_some_and(|own| own.reports_steering() && !own.reports_unreachable(peer.name));
        let is_on_lan = host.primary.subnet(peer.address).is_some();
        let target = Target {
            source: host.address,
            had_rules: peer.reports_steering() && was_steering_to_peer && is_on_lan,
        };
        targets.push((peer.address, target));
    }
    targets
}
