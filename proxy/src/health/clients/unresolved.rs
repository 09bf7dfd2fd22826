//! Finds clients on the node's own link whose requests arrive, but whose MAC address the node cannot resolve.
//!
//! That is typical of a macvlan or macvtap interface on this node, which the kernel isolates from its parent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::steering::Subject;

/// How long a client must keep sending while unresolved. A client that was just switched off is unresolved too, but its
/// last packets leave the traffic samples within this time.
const CONFIRM_AFTER: Duration = Duration::from_secs(5);

/// How long a client is remembered. This is longer than the pauses between its first retries.
const FORGET_AFTER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct UnresolvedClients {
    first_seen: BTreeMap<Subject, Duration>,
}

impl UnresolvedClients {
    /// Takes the clients whose replies now wait for ARP or NDP. Returns one that has kept sending while unresolved.
    pub(super) fn confirm(&mut self, now: Duration, sample: &BTreeSet<Subject>) -> Option<Subject> {
        self.first_seen
            .retain(|_, first_seen| now < *first_seen + FORGET_AFTER);
        for &client in sample {
            let first_seen = *self.first_seen.entry(client).or_insert(now);
            if now >= first_seen + CONFIRM_AFTER {
                return Some(client);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steering::{Frontend, Protocol};

    #[test]
    fn confirms_a_client_that_keeps_sending_but_not_one_that_vanishes_twice() {
        let frontend = Frontend {
            vip: [192, 0, 2, 200].into(),
            protocol: Protocol::Udp,
            port: 53,
        };
        let sample = [Subject {
            frontend,
            client: [192, 0, 2, 7].into(),
        }]
        .into();
        let confirmed_at = |seconds: [u64; 4]| {
            let mut clients = UnresolvedClients::default();
            seconds
                .into_iter()
                .find(|at| clients.confirm(Duration::from_secs(*at), &sample).is_some())
        };
        assert_eq!(confirmed_at([0, 1, 5, 6]), Some(5));
        assert_eq!(confirmed_at([0, 4, 60, 64]), None);
    }
}
