//! Converts AddressClaims for the controller and the speakers.

mod info;
mod named;
mod partial;
mod parts;
mod restored;
mod stored;

use std::net::IpAddr;

use ferrolb_core::net::address::parse_claim_name;
use ferrolb_core::placement::cluster_state::ClaimInfo;

use crate::address_claim::AddressClaim;

pub use info::{claim_info, status_epoch};
pub use named::NamedClaim;
pub use partial::partial;
pub use restored::restored_at;
pub use stored::{ANNOUNCED, CONFLICT, api_spec, claim, conflict, new_claim};

/// Renamed to [`claim_info`].
#[deprecated(note = "use `claim_info`")]
pub fn claim_facts(claim: &AddressClaim) -> Option<(IpAddr, ClaimInfo)> {
    claim_info(claim)
}

/// The address of a claim, or `None` if its name and spec disagree. CRD validation normally prevents that.
pub fn address(claim: &AddressClaim) -> Option<IpAddr> {
    let address = parse_claim_name(claim.metadata.name.as_deref()?)?;
    (claim.spec.address.parse() == Ok(address)).then_some(address)
}
