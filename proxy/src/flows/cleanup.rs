//! Decides which conntrack entries a change of the rules has made stale.
//!
//! A tracked flow keeps its translation whatever the rules say now, so a repeated SYN or a UDP flow would keep taking a
//! path that no longer works. Once its entry is deleted, its next packet is steered like a new flow's.
//!
//! A UDP flow is *diverted* if kube-proxy took it while its port had no endpoint on a live node. It works, but hides
//! its client's address from the pod, and would not survive a move of the VIP. It is therefore *reclaimed*, by deleting
//! its entry, when an endpoint is back.
//!
//! For example, a UDP Service's only pod is replaced, and kube-proxy learns of the new pod first. It takes a client's
//! flow and masquerades it. [`Cleanup::update`] then sees the new endpoint, and [`Cleanup::reclaim`] returns that flow.
//!
//! Each [`Stale`] value selects conntrack entries to delete.
//!
//! [Glossary](ferrolb_core::glossary): best step, frontend, step.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_crds::datapath::Step;

use crate::backend::Stale;
use crate::steering::peers::PeerState;
use crate::steering::{Flow, Frontend, Protocol, Steering};

/// When to reclaim a port's diverted flows, counted from the return of an endpoint. One attempt may be too early. If
/// n1 learns of a pod on n2 before n2 does, n1 steers the flow to n2, which leaves it to kube-proxy again.
const RECLAIM_AFTER: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(4)];

/// The rules that have just come into force.
pub(crate) struct Applied<'a> {
    pub(crate) steering: Steering<'a>,
    /// The frontends that a firewall, route or annotation has *lowered* from their best step, each with the step that
    /// it uses instead: masquerade or kube-proxy.
    pub(crate) lowered: BTreeSet<(Frontend, Step)>,
    /// The frontends that the proxy has temporarily *taken back* from kube-proxy, because kube-proxy would use a dead
    /// node's pod. For these frontends, `steering` may list only the reachable endpoints.
    pub(crate) masqueraded_to_live_pods: &'a BTreeSet<Frontend>,
    /// The local endpoints that the rules avoid.
    pub(crate) failing: BTreeSet<SocketAddr>,
}

/// The rules that were in force before the current update.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Rules {
    /// The previous process's rules, or none.
    #[default]
    Inherited,
    /// Rules that another program has changed or deleted.
    Damaged,
    Own,
}

/// The state at the previous update, which the next one is compared with.
#[derive(Default)]
pub(super) struct Cleanup {
    rules: Rules,
    lowered: BTreeSet<(Frontend, Step)>,
    failing: BTreeSet<SocketAddr>,
    /// The peers that are down. The rules reset the connections that were on them.
    dead: BTreeSet<IpAddr>,
    /// The endpoints on live nodes of each UDP port that has its best step.
    live: BTreeMap<Frontend, BTreeSet<SocketAddr>>,
    /// When to forget the diverted flows of a port.
    reclaims: BTreeSet<(Duration, Frontend)>,
}

impl Cleanup {
    pub(super) const fn note_damage(&mut self) {
        self.rules = Rules::Damaged;
    }

    /// Whether this process's rules were missing or altered before the current update. kube-proxy may then have taken
    /// flows of any port.
    pub(super) fn rules_had_lapsed(&self) -> bool {
        self.rules != Rules::Own
    }

    /// Returns the flows to delete now that these rules are in force.
    pub(super) fn update(&mut self, now: Duration, applied: Applied<'_>) -> Vec<Stale> {
        let steering = applied.steering;
        let mut stale = self.left_by_other_rules(&applied);
        self.rules = Rules::Own;

        for frontend in self.find_restored(steering) {
            self.reclaims
                .extend(RECLAIM_AFTER.map(|delay| (now + delay, frontend)));
        }

        // A repeated SYN should take its port's new step, and avoid a pod that has exited.
        for (frontend, _) in applied.lowered.difference(&self.lowered) {
            stale.push(Stale::Unanswered(*frontend));
        }
        for endpoint in applied.failing.difference(&self.failing) {
            stale.push(Stale::Connecting(*endpoint));
        }
        self.lowered = applied.lowered;
        self.failing = applied.failing;

        // The rules reset a dead node's connection once they find that no live node has a conntrack entry for it. But
        // the client may have used the same port for an earlier connection to this node. That closed entry would match
        // the packets, and prevent the reset. So delete the closed entries when a peer dies.
        let dead: BTreeSet<IpAddr> = steering
            .peers
            .iter()
            .filter(|(_, state)| **state == PeerState::Down)
            .map(|(node, _)| *node)
            .collect();
        let has_new_death = !dead.is_subset(&self.dead);
        if has_new_death {
            stale.extend(steering.ports.iter().map(|port| Stale::Closed(port.frontend.vip)));
        }
        self.dead = dead;
        stale
    }

    /// Returns the diverted flows that are due to be reclaimed. `read_diverted` lists all diverted flows in the kernel.
    pub(super) fn reclaim(
        &mut self,
        now: Duration,
        read_diverted: impl FnOnce() -> BTreeSet<Flow>,
    ) -> Vec<Stale> {
        let due: BTreeSet<Frontend> = self
            .reclaims
            .extract_if(.., |(at, _)| *at <= now)
            .map(|(_, frontend)| frontend)
            .collect();
        if due.is_empty() {
            return Vec::new();
        }
        read_diverted()
            .into_iter()
            .filter(|flow| due.contains(&flow.frontend))
            .map(Stale::Masqueraded)
            .collect()
    }

    /// The flows that may have gone wrong while this process's rules were not in force.
    fn left_by_other_rules(&self, applied: &Applied<'_>) -> Vec<Stale> {
        let ports = applied.steering.ports;
        let frontends = ports.iter().map(|port| port.frontend);
        match self.rules {
            Rules::Own => Vec::new(),
            // An old copy of the rules may have translated these flows to a pod that is gone.
            Rules::Damaged => frontends.map(Stale::Unreplied).collect(),
            Rules::Inherited => {
                // A packet that arrived while there were no rules left an entry without NAT, which hides the real flow.
                let mut stale = Vec::from_iter(frontends.map(Stale::Untranslated));
                // The previous rules may have translated flows to endpoints that were removed while no proxy ran.
                for port in ports {
                    let lists_all_endpoints = port.step != Step::KubeProxy
                        && !applied.masqueraded_to_live_pods.contains(&port.frontend);
                    if lists_all_endpoints {
                        let current = port.endpoints.iter().map(|pod| pod.address).collect();
                        stale.push(Stale::OtherEndpoints(port.frontend, current));
                    }
                }
                stale
            }
        }
    }

    /// Updates the live endpoints. Returns the UDP ports on their best step whose live endpoints are all new or back.
    /// Such a port may have had none for a moment, and so may have diverted flows.
    fn find_restored(&mut self, steering: Steering<'_>) -> BTreeSet<Frontend> {
        let before = mem::take(&mut self.live);
        let mut restored = BTreeSet::new();
        for port in steering
            .ports
            .iter()
            .filter(|port| port.frontend.protocol == Protocol::Udp && port.step == port.best_step)
        {
            let live = port
                .endpoints
                .iter()
                .filter(|pod| steering.steers_new_flows(pod.node));
            let live = BTreeSet::from_iter(live.map(|pod| pod.address));
            let are_new = before
                .get(&port.frontend)
                .is_none_or(|old| old.is_disjoint(&live));
            if are_new && !live.is_empty() {
                restored.insert(port.frontend);
            }
            self.live.insert(port.frontend, live);
        }
        restored
    }
}
