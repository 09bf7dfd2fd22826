//! Detects reservations that have no effect, because the address is in no pool or in the wrong one.
//!
//! A reservation is an AddressClaim with `spec.reserved`, which a user creates to set an address aside. It is
//! *idle* while the address is neither allocated nor recently released.

use std::net::IpAddr;

use super::messages::name_pools;
use crate::allocator::ipam::pools::Pools;
use crate::allocator::ipam::table::AddressTable;
use crate::reason::{Refusal, Refused};
use crate::resources::pool::PoolName;

/// Why a reservation has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Misplaced {
    /// The address is not in any pool.
    NoPool,
    /// `spec.pool` is `named`, but the address is in `pool`.
    OtherPool { named: PoolName, pool: PoolName },
}

/// The pool that contains a reserved address.
pub(crate) fn reservation_pool(table: &AddressTable, address: IpAddr) -> Result<PoolName, Misplaced> {
    let pool = table.layout().pool_of(address).ok_or(Misplaced::NoPool)?;
    // Only on an idle reservation is `spec.pool` the user's choice. Otherwise the controller wrote it.
    let state = table.get(address).filter(|state| state.is_idle_reservation());
    let named = state.and_then(|state| state.claim.as_ref()?.spec.pool.as_ref());
    match named.filter(|named| *named != pool) {
        Some(named) => Err(Misplaced::OtherPool {
            named: named.clone(),
            pool: pool.clone(),
        }),
        None => Ok(pool.clone()),
    }
}

impl Misplaced {
    /// The refusal for the Service that the address is reserved for.
    pub(crate) fn refusal(&self, address: IpAddr, pools: &Pools) -> Refusal {
        Refusal::new(
            Refused::ReservationOutsidePool,
            format!(
                "{address} is reserved for the Service, but {}",
                self.describe(address, pools)
            ),
        )
    }

    /// The cause and the fix.
    pub(crate) fn describe(&self, address: IpAddr, pools: &Pools) -> String {
        match self {
            Self::NoPool if pools.is_empty() => "no AddressPool exists. Create one.".to_owned(),
            Self::NoPool => format!(
                "the address is not in any pool (checked {}). Add it to a pool, or delete the AddressClaim.",
                name_pools(pools.names())
            ),
            Self::OtherPool { named, pool } => format!(
                "spec.pool of the AddressClaim is {named}, while {address} is in pool {pool}. Correct or \
                 remove spec.pool."
            ),
        }
    }
}
