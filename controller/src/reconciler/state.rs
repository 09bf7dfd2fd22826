//! Renders `/debug/state`: cached objects, allocation decisions and in-flight calls.

use ferrolb_core::allocator::Allocator;
use ferrolb_core::resources::claim::Claim;
use ferrolb_core::resources::pool::Pool;
use serde_json::{Value, json};

use super::cache::Cache;
use super::classes::by_class;
use super::control_plane::ControlPlaneVips;
use crate::project::Classes;

pub(super) fn page(
    cache: &Cache,
    control_plane: &ControlPlaneVips,
    classes: &Classes,
    allocator: Option<&Allocator>,
    calls: &[&'static str],
) -> Value {
    let services = cache.services.iter().map(|(_, cached)| &cached.known);
    let pools = cache.pools.iter().map(|(_, cached)| pool_line(&cached.pool));
    let claims = cache
        .claims
        .iter()
        .filter_map(|(_, cached)| cached.as_ref())
        .map(|cached| claim_line(&cached.claim));
    json!({
        "leading": allocator.is_some(),
        "listed": cache.is_listed(),
        "services": cache.services.len(),
        "classes": by_class(classes, services),
        "pools": pools.collect::<Vec<_>>(),
        "claims": claims.collect::<Vec<_>>(),
        "controlPlaneVips": control_plane.addresses().collect::<Vec<_>>(),
        "bgpAddresses": cache.bgp.addresses(),
        "decisions": allocator.map(decisions),
        "callsUnderWay": calls,
    })
}

fn pool_line(pool: &Pool) -> Value {
    json!({
        "name": pool.name.as_str(),
        "addresses": pool.spec.addresses,
        "autoAssign": pool.spec.auto_assign,
    })
}

fn claim_line(claim: &Claim) -> Value {
    json!({
        "address": claim.spec.address,
        "pool": claim.spec.pool.as_ref().map(ToString::to_string),
        "state": claim.spec.state.map(ferrolb_core::resources::claim::ClaimState::as_str),
        "heldBy": claim.spec.held_by,
        "isAnswered": claim.has_owner,
    })
}

fn decisions(allocator: &Allocator) -> Vec<Value> {
    let lines = allocator.decisions().map(|(key, addresses, refusal)| {
        json!({
            "service": key.to_string(),
            "addresses": addresses,
            "refused": refusal.map(|refusal| refusal.reason.as_str()),
            "message": refusal.map(|refusal| refusal.message.as_str()),
        })
    });
    lines.collect()
}
