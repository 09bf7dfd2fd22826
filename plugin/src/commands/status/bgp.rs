//! The BGP sessions of `status`, `explain` and `ui`.

use ferrolb_crds::node_state::BgpSession;
use serde::Serialize;

use crate::output::{Screen, list};
use crate::snapshot::Snapshot;

#[derive(Debug, Serialize)]
pub(crate) struct SessionReport {
    node: String,
    #[serde(flatten)]
    session: BgpSession,
}

impl SessionReport {
    /// The sessions with the peers whose names `is_wanted` accepts. Sessions that are down come first.
    pub(crate) fn list(snapshot: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> Vec<Self> {
        let sessions = snapshot
            .sessions()
            .filter(|(_, session)| is_wanted(&session.peer));
        let mut reports: Vec<_> = sessions
            .map(|(node, session)| Self {
                node: node.to_owned(),
                session: session.clone(),
            })
            .collect();
        reports.sort_by_key(|report| report.session.is_established());
        reports
    }

    pub(crate) fn render(reports: &[Self], screen: &mut Screen, limit: usize) {
        let rows: Vec<_> = reports.iter().map(Self::row).collect();
        screen.table(
            &[
                "BGP-PEER",
                "NODE",
                "STATE",
                "ROUTES",
                "NEXT-HOPS",
                "BFD",
                "LAST-ERROR",
            ],
            &rows,
            limit,
        );
    }

    fn row(&self) -> Vec<String> {
        let session = &self.session;
        vec![
            session.peer.clone(),
            self.node.clone(),
            session.state.clone(),
            session.routes.to_string(),
            list(&session.next_hops),
            list(&session.bfd),
            match (&session.last_error, session.current_error()) {
                (Some(error), None) => format!("{} (resolved)", error.reason),
                (_, current) => list(current.map(|error| &error.reason)),
            },
        ]
    }
}
