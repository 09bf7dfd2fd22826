//! The protocol thread's part of `/debug/state`.

use std::net::IpAddr;

use ferrolb_core::membership::Membership;
use ferrolb_core::ownership::Ownership;
use serde_json::{Map, Value, json};

use crate::announcer::answering::Answering;

/// Describes the gossip members and the VIPs. `answering` has the VIPs for which this node answers ARP or NDP. It
/// is `None` while answering is suspended because the process has stalled.
pub(super) fn state(membership: &Membership, ownership: &Ownership, answering: Option<&Answering>) -> Value {
    let live = ownership.live_members();
    let members: Vec<_> = membership
        .members()
        .map(|member| {
            json!({
                "name": member.name,
                // Identifies one run of the member's speaker.
                "boot": member.boot.0,
                "address": member.address,
                "isLive": live.contains(&member.name),
            })
        })
        .collect();
    let vips: Map<_, _> = ownership
        .views()
        .map(|view| {
            let value = json!({
                "owner": view.owner,
                // Rises with each change of owner.
                "epoch": view.epoch,
                // Why this node does not announce the VIP.
                "withheld": view.withheld,
                "answeringOn": answering_on(answering, view.vip),
            });
            (view.vip.to_string(), value)
        })
        .collect();
    json!({
        "boot": membership.boot().0,
        // Whether startup has finished, so that this node may take VIPs.
        "isSynced": ownership.is_synced(),
        // The nodes whose speakers startup is still waiting for.
        "awaited": ownership.awaited(),
        // Whether this node's own watches of the API server work.
        "followsApi": ownership.follows_api(),
        // The peer that supplies the cluster state in place of the API server.
        "briefedBy": ownership.state_peer(),
        // Why this node is out of service, if it still owns a VIP that no other node can serve.
        "lastResort": ownership.last_resort(),
        "members": members,
        "vips": vips,
    })
}

/// The indexes of the interfaces that answer for a VIP.
fn answering_on(answering: Option<&Answering>, vip: IpAddr) -> Vec<u32> {
    let answered = answering.and_then(|answering| answering.get(&vip));
    let interfaces = answered.map(|answered| &answered.interfaces);
    interfaces.into_iter().flatten().map(|index| index.0).collect()
}
