//! Decides which conntrack entries a change of the rules has made stale.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_crds::datapath::Step;

use crate::backend::Stale;
use crate::steering::peers::{PeerState, Priority};
use crate::steering::{Flow, Frontend, Protocol, Steering};

/// A peer that learns of its pod later than this node returns the flow to kube-proxy, so it is forgotten again.
const RECLAIM_AFTER: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(4)];

/// What has just come into force.
pub(crate) struct Applied<'a> {
    pub(crate) steering: Steering<'a>,
    /// The frontends that an obstacle or a pin keeps below the direct path.
    pub(crate) lowered: BTreeSet<(Frontend, Step)>,
    /// Those that are taken back from kube-proxy, with only some of their endpoints.
    pub(crate) taken_back: &'a BTreeSet<Frontend>,
    /// The local endpoints that the rules avoid.
    pub(crate) failing: BTreeSet<SocketAddr>,
}

/// What packets may have met since the last sync.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Rules {
    /// The previous process's, or none.
    #[default]
    Inherited,
    /// Another program's, or none.
    Damaged,
    Own,
}

#[derive(Default)]
pub(super) struct Cleanup {
    rules: Rules,
    lowered: BTreeSet<(Frontend, Step)>,
    failing: BTreeSet<SocketAddr>,
    /// The peers whose connections are reset.
    dead: BTreeSet<IpAddr>,
    /// The endpoints on live nodes of each UDP port on the direct path.
    live: BTreeMap<Frontend, BTreeSet<SocketAddr>>,
    /// When to forget the diverted flows of a port.
    restored: BTreeSet<(Duration, Frontend)>,
}

impl Cleanup {
    pub(super) const fn note_damage(&mut self) {
        self.rules = Rules::Damaged;
    }

    /// Whether kube-proxy may have taken flows of any port.
    pub(super) fn has_gap(&self) -> bool {
        self.rules != Rules::Own
    }

    pub(super) fn update(&mut self, now: Duration, applied: Applied<'_>) -> Vec<Stale> {
        let Applied {
            steering,
            lowered,
            taken_back,
            failing,
        } = applied;
        let frontends = || steering.ports.iter().map(|port| port.frontend);
        let mut stale = match self.rules {
            Rules::Inherited => frontends().map(Stale::Untranslated).collect(),
            Rules::Damaged => frontends().map(Stale::Unreplied).collect(),
            Rules::Own => Vec::new(),
        };
        if self.rules == Rules::Inherited {
            // Those rules may have translated flows to endpoints that this process has never known. The list of a
            // port that cannot be steered may lack some.
            let known = steering
                .ports
                .iter()
                .filter(|port| port.step != Step::KubeProxy && !taken_back.contains(&port.frontend));
            stale.extend(known.map(|port| {
                Stale::OtherEndpoints(
                    port.frontend,
                    port.endpoints.iter().map(|pod| pod.address).collect(),
                )
            }));
        }
        for frontend in self.find_restored(steering) {
            self.restored
                .extend(RECLAIM_AFTER.map(|delay| (now + delay, frontend)));
        }
        let just_lowered = lowered.difference(&self.lowered);
        stale.extend(just_lowered.map(|(frontend, _)| Stale::Unanswered(*frontend)));
        stale.extend(failing.difference(&self.failing).copied().map(Stale::Connecting));
        let dead = steering
            .peers
            .iter()
            .filter(|(_, state)| **state == PeerState::Down);
        let dead = BTreeSet::from_iter(dead.map(|(node, _)| *node));
        if !dead.is_subset(&self.dead) {
            stale.extend(frontends().map(|frontend| Stale::Closed(frontend.vip)));
        }
        (self.rules, self.lowered, self.failing, self.dead) = (Rules::Own, lowered, failing, dead);
        stale
    }

    /// The diverted flows that are due to return to the direct path.
    pub(super) fn reclaim(&mut self, now: Duration, diverted: impl FnOnce() -> BTreeSet<Flow>) -> Vec<Stale> {
        let due = self.restored.extract_if(.., |(at, _)| *at <= now);
        let due = BTreeSet::from_iter(due.map(|(_, frontend)| frontend));
        let flows = (!due.is_empty()).then(diverted).into_iter().flatten();
        flows
            .filter(|flow| due.contains(&flow.frontend))
            .map(Stale::Masqueraded)
            .collect()
    }

    /// The UDP ports on the direct path whose live endpoints are all new or back. A flow that kube-proxy took in
    /// between would hide its client's address for as long as it lasts.
    fn find_restored(&mut self, steering: Steering<'_>) -> BTreeSet<Frontend> {
        let (before, mut restored) = (mem::take(&mut self.live), BTreeSet::new());
        for port in steering
            .ports
            .iter()
            .filter(|port| port.frontend.protocol == Protocol::Udp && port.step == Step::Direct)
        {
            let live = port
                .endpoints
                .iter()
                .filter(|pod| steering.priority(pod.node) > Some(Priority::Expired));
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
