//! Warning Events for address conflicts, and for misplaced reservations: those in no pool or in the wrong one.

use std::net::IpAddr;

use crate::allocator::event::Regarding;
use crate::allocator::ipam::decide::misplaced::{Misplaced, reservation_pool};
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::queue::WorkQueue;
use crate::allocator::reconcile::Context;
use crate::reason::Reason;
use crate::reason::Refused;
use crate::resources::claim::{Claim, Conflict};

/// Warns each holder once about a conflict. `node` looks up the Node that has the address.
pub(crate) fn report_conflict<'a>(
    before: Option<&Claim>,
    claim: &Claim,
    node: impl FnOnce() -> Option<&'a str>,
    queue: &mut WorkQueue,
) {
    let Some(conflict) = claim.conflict else {
        return;
    };
    let address = claim.spec.address;
    // The speaker's own message is not copied, because any speaker can write to any claim.
    let message = match (conflict, node()) {
        (Conflict::InUse, Some(node)) => format!(
            "{address} is the address of Node {node}. Add it to spec.exclude of the pool. To serve it from that \
             node, also create a pool that lists only Node addresses."
        ),
        (Conflict::ForeignHost, _) => format!(
            "A host outside the cluster also uses {address}. Its MAC address is in the Conflict condition of \
             the AddressClaim."
        ),
        (Conflict::InUse, None) => format!(
            "A host outside the cluster already uses {address}, so no node announces it. Its MAC address is in \
             the Conflict condition of the AddressClaim. A different address is allocated unless the Service \
             requested this one."
        ),
    };
    let same_conflict_before = before.filter(|before| before.conflict == claim.conflict);
    for holder in &claim.spec.holders {
        let was_warned = same_conflict_before.is_some_and(|before| before.names(&holder.service));
        if !was_warned {
            let key = holder.service.clone();
            let uid = holder.uid.clone();
            queue.warn(
                Regarding::Service { key, uid },
                Reason::AddressConflict.as_str(),
                message.clone(),
            );
        }
    }
}

/// Warns once when a reservation becomes misplaced.
pub(super) fn report_misplaced(cx: &mut Context<'_>, address: IpAddr, is_reported: &mut bool) {
    let misplaced = misplaced(cx.ipam.table(), address);
    let was_reported = *is_reported;
    *is_reported = misplaced.is_some();
    if !was_reported && let Some(misplaced) = misplaced {
        let cause = misplaced.describe(address, cx.ipam.pools());
        cx.queue.warn(
            Regarding::Claim { address },
            Refused::ReservationOutsidePool.as_str(),
            format!("The reservation has no effect: {cause}"),
        );
    }
}

/// Why an unused reservation has no effect. `None` if it is valid, or if the address has no such reservation.
pub(super) fn misplaced(table: &AddressTable, address: IpAddr) -> Option<Misplaced> {
    let state = table.get(address)?;
    if !state.is_idle_reservation() {
        return None;
    }
    reservation_pool(table, address).err()
}
