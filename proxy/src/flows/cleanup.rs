//! Decides which conntrack entries a change of the rules has made stale.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ferrolb_crds::datapath::Step;

use crate::backend::Stale;
use crate::steering::peers::PeerState;
use crate::steering::{Frontend, Steering};

/// What has just come into force.
pub(crate) struct Applied<'a> {
    pub(crate) steering: Steering<'a>,
    /// The frontends that an obstacle or a pin keeps below the direct path.
    pub(crate) lowered: BTreeSet<(Frontend, Step)>,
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
}

impl Cleanup {
    pub(super) const fn note_damage(&mut self) {
        self.rules = Rules::Damaged;
    }

    /// Whether kube-proxy may have taken flows of any port.
    pub(super) fn has_gap(&self) -> bool {
        self.rules != Rules::Own
    }

    pub(super) fn update(&mut self, applied: Applied<'_>) -> Vec<Stale> {
        let Applied {
            steering,
            lowered,
            failing,
        } = applied;
        let frontends = || steering.ports.iter().map(|port| port.frontend);
        let mut stale = match self.rules {
            Rules::Inherited => frontends().map(Stale::Untranslated).collect(),
            Rules::Damaged => frontends().map(Stale::Unreplied).collect(),
            Rules::Own => Vec::new(),
        };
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
}
