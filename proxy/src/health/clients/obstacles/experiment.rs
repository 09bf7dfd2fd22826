//! The trial that shows which step would serve a client, and whether other clients need it too.

use std::net::SocketAddr;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, Step};

use crate::backend::probe::ProbeKind::{Direct, Masqueraded};
use crate::backend::probe::Results;
use crate::health::clients::trial::{Attempt, Route, Trial};
use crate::health::evidence::Outcome;
use crate::steering::{Subject, foreign_address};

/// A busy pod drops probes at random. While a fault is being confirmed, each probe that must fail is therefore sent so
/// many times before the one that must pass, and as often after it.
const REPEATS: usize = 3;

/// The highest step that serves a client, and what is wrong with the direct path.
pub(super) type Fault = (Step, Cause);

/// Which clients meet an obstacle, given that no known client is spared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// An arbitrary address is spared.
    KnownClients,
    All,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    /// The control for the step masquerade.
    Masqueraded,
    /// Shows that the control did not fail by chance.
    MasqueradedAgain,
    /// The control for the step kube-proxy, which would masquerade the client as another node.
    FromNode,
    /// An address that no client has.
    Arbitrary,
    Served(Subject),
}

/// `others` are further clients with their endpoints. With `Some`, the trial also tests the obstacle's extent.
pub(super) fn attempts(
    (subject, endpoint): (Subject, SocketAddr),
    others: Option<Vec<(Subject, SocketAddr)>>,
    route: Route,
    is_confirming: bool,
) -> Vec<Attempt<Purpose>> {
    let attempt = |purpose, kind, client| Attempt {
        purpose,
        kind,
        subject: Subject { client, ..subject },
        endpoint,
    };
    let mut tested = vec![attempt(Purpose::Client, Direct, subject.client)];
    if let Some(others) = others {
        let arbitrary = foreign_address(Family::of(subject.client));
        tested.push(attempt(Purpose::Arbitrary, Direct, arbitrary));
        tested.extend(others.into_iter().map(|(subject, endpoint)| Attempt {
            purpose: Purpose::Served(subject),
            kind: Direct,
            subject,
            endpoint,
        }));
    }
    let controls = vec![
        attempt(Purpose::Masqueraded, Masqueraded, subject.client),
        attempt(Purpose::FromNode, Direct, route.foreign_node()),
    ];
    if !is_confirming {
        return [tested, controls].concat();
    }
    tested.push(attempt(Purpose::MasqueradedAgain, Masqueraded, subject.client));
    [tested.repeat(REPEATS), controls, tested.repeat(REPEATS)].concat()
}

pub(super) fn fault(trial: &Trial<Purpose>, results: &Results) -> Outcome<Fault> {
    let passed = |purpose| passed(trial, results).any(|other| other == purpose);
    let own = trial
        .attempts()
        .filter(|(purpose, _)| *purpose == Purpose::Client);
    // The cause of the probe that got furthest.
    match own.filter_map(|(_, sent)| sent.failure(results)).max() {
        Some(cause) if !passed(Purpose::Client) => {
            if passed(Purpose::Masqueraded) {
                Outcome::Failed((Step::Masquerade, cause))
            } else if passed(Purpose::FromNode) && !passed(Purpose::MasqueradedAgain) {
                Outcome::Failed((Step::KubeProxy, cause))
            } else {
                Outcome::Inconclusive
            }
        }
        _ => Outcome::Passed,
    }
}

/// Another client that the direct path serves.
pub(super) fn spared(trial: &Trial<Purpose>, results: &Results) -> Option<Subject> {
    passed(trial, results).find_map(|purpose| match purpose {
        Purpose::Served(subject) => Some(subject),
        _ => None,
    })
}

/// `None` if the trial did not test the extent.
pub(super) fn extent(trial: &Trial<Purpose>, results: &Results) -> Option<Outcome<Extent>> {
    trial
        .attempts()
        .find(|(purpose, _)| *purpose == Purpose::Arbitrary)?;
    let spares_any = passed(trial, results).any(|purpose| purpose == Purpose::Arbitrary);
    Some(match fault(trial, results) {
        _ if spared(trial, results).is_some() => Outcome::Passed,
        Outcome::Failed(_) if spares_any => Outcome::Failed(Extent::KnownClients),
        Outcome::Failed(_) => Outcome::Failed(Extent::All),
        // The verdict about the client ends first, and this one with it.
        Outcome::Passed | Outcome::Inconclusive => Outcome::Inconclusive,
    })
}

fn passed(trial: &Trial<Purpose>, results: &Results) -> impl Iterator<Item = Purpose> {
    let passed = trial
        .attempts()
        .filter(|(_, sent)| sent.failure(results).is_none());
    passed.map(|(purpose, _)| purpose)
}
