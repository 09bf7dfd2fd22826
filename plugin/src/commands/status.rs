//! `status`: problems, pools, nodes and owners on one screen.

pub(super) mod bgp;
pub(super) mod control_plane;

use std::net::IpAddr;

use ferrolb_core::placement::candidate::EXCLUDE_LABEL;
use ferrolb_crds::address_claim::ClaimMove;
use ferrolb_crds::convert::node::node_info;
use ferrolb_crds::pool::{FamilyCapacity, PoolCapacity};
use k8s_openapi::api::core::v1 as core;
use serde::Serialize;

use self::bgp::SessionReport;
use self::control_plane::ControlPlaneReport;
use crate::finding::{Finding, has_errors};
use crate::output::{Report, Screen, list, short_list};
use crate::problems;
use crate::routing::{Route, Routing};
use crate::snapshot::{self, Snapshot};

/// The number of problems that are shown without `-o wide`.
const PROBLEMS: usize = 5;
/// The number of rows per table that are shown without `-o wide`.
const ROWS: usize = 10;
/// The number of advertising nodes that are named per address. `explain` shows all.
const NODES: usize = 3;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    findings: Vec<Finding>,
    pools: Vec<Pool>,
    nodes: Vec<Node>,
    addresses: Vec<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    control_plane: Option<ControlPlaneReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bgp_sessions: Vec<SessionReport>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Pool {
    name: String,
    addresses: Vec<String>,
    auto_assign: bool,
    capacity: Option<PoolCapacity>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    name: String,
    state: Vec<&'static str>,
    /// `None` if the speakers' DaemonSet is unknown.
    speaker_ready: Option<bool>,
    /// The speaker announces addresses, but its pod stays unready until a BGP session is established.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    awaits_bgp_session: bool,
    /// The number of addresses that the node owns or advertises.
    addresses: usize,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Address {
    address: IpAddr,
    services: Vec<String>,
    pool: Option<String>,
    node: Option<String>,
    interfaces: Vec<String>,
    last_move: Option<ClaimMove>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bgp: Option<Route>,
}

impl Status {
    /// Builds the report. With a `namespace`, other namespaces' Services and their addresses are left out.
    pub(super) fn of(snapshot: &Snapshot, namespace: Option<&str>) -> Self {
        let routing = Routing::of(snapshot);
        let pools = snapshot.pools.iter().map(|(name, pool)| Pool {
            name: name.clone(),
            // A pool that follows the LAN's IPv6 prefix is shown in its current prefix.
            addresses: pool.to_core().in_prefix(pool.prefix()).spec.addresses,
            auto_assign: pool.spec.auto_assign,
            capacity: pool.status.as_ref().and_then(|status| status.capacity.clone()),
        });
        let nodes = snapshot.nodes.iter();
        let nodes = nodes.map(|(name, node)| Node::of(snapshot, &routing, name, node));
        let held = snapshot.claims.iter().filter(|(_, claim)| {
            snapshot::holders(claim).any(|key| namespace.is_none_or(|namespace| key.namespace() == namespace))
        });
        let addresses = held.map(|(address, claim)| {
            let owner = snapshot.owner_details(*address);
            Address {
                address: *address,
                services: snapshot::holders(claim).map(|key| key.to_string()).collect(),
                pool: claim.spec.pool.clone(),
                node: owner.map(|owner| owner.node.clone()),
                interfaces: owner.map(|owner| owner.interfaces.clone()).unwrap_or_default(),
                last_move: snapshot::last_move(claim),
                bgp: routing.route(*address),
            }
        });
        Self {
            findings: problems::all(snapshot, namespace),
            pools: pools.collect(),
            nodes: nodes.collect(),
            addresses: addresses.collect(),
            control_plane: ControlPlaneReport::of(snapshot, &snapshot.control_plane.addresses()),
            bgp_sessions: SessionReport::list(snapshot, |_| true),
        }
    }
}

impl Report for Status {
    fn render(&self, screen: &mut Screen) {
        if self.findings.is_empty() {
            screen.line("No problems found.");
        }
        screen.findings(&self.findings, PROBLEMS);
        if let Some(control_plane) = &self.control_plane {
            control_plane.render(screen);
        }
        let pools: Vec<_> = self.pools.iter().map(Pool::row).collect();
        screen.table(
            &["POOL", "IPV4-USED", "IPV6-USED", "AUTO-ASSIGN", "ADDRESSES"],
            &pools,
            ROWS,
        );
        let nodes: Vec<_> = self.nodes.iter().map(Node::row).collect();
        screen.table(&["NODE", "STATE", "SPEAKER", "ADDRESSES"], &nodes, ROWS);
        SessionReport::render(&self.bgp_sessions, screen, ROWS);
        let addresses: Vec<_> = self.addresses.iter().map(Address::row).collect();
        let mut header = vec!["ADDRESS", "SERVICES", "NODE", "INTERFACE", "LAST-MOVE"];
        if self.addresses.iter().any(|address| address.bgp.is_some()) {
            header.push("ADVERTISED-BY");
        }
        screen.table(&header, &addresses, ROWS);
    }

    fn is_success(&self) -> bool {
        !has_errors(&self.findings)
    }
}

impl Pool {
    fn row(&self) -> Vec<String> {
        let used = |family: FamilyCapacity| match family.total {
            0 => "-".to_owned(),
            total @ ..10_000_000 => format!("{}/{total}", total.saturating_sub(family.available)),
            total => format!("{}/{:.0e}", total.saturating_sub(family.available), total as f64),
        };
        let PoolCapacity { ipv4, ipv6 } = self.capacity.clone().unwrap_or_default();
        vec![
            self.name.clone(),
            used(ipv4),
            used(ipv6),
            self.auto_assign.to_string(),
            list(&self.addresses),
        ]
    }
}

impl Node {
    fn of(snapshot: &Snapshot, routing: &Routing<'_>, name: &str, node: &core::Node) -> Self {
        let info = node_info(node, snapshot.node_rules(name));
        let state = [
            (info.ready, "Ready"),
            (!info.ready, "NotReady"),
            (!snapshot.is_reachable(name), "Unreachable"),
            (info.is_drained, "Drained"),
            (info.labels.contains_key(EXCLUDE_LABEL), "Excluded"),
            (info.network_unavailable, "NetworkUnavailable"),
        ];
        let served = snapshot
            .claims
            .keys()
            .filter(|address| snapshot.owner(**address) == Some(name) || routing.advertises(**address, name));
        Self {
            name: name.to_owned(),
            state: state
                .iter()
                .filter(|(applies, _)| *applies)
                .map(|(_, word)| *word)
                .collect(),
            speaker_ready: snapshot.has_ready_speaker(name),
            awaits_bgp_session: snapshot.awaits_session(name),
            addresses: served.count(),
        }
    }

    fn row(&self) -> Vec<String> {
        let speaker = match self.speaker_ready {
            Some(true) => "Ready",
            Some(false) if self.awaits_bgp_session => "NotReady",
            Some(false) => "Down",
            None => "<unknown>",
        };
        vec![
            self.name.clone(),
            list(&self.state),
            speaker.to_owned(),
            self.addresses.to_string(),
        ]
    }
}

impl Address {
    fn row(&self) -> Vec<String> {
        let last_move = self
            .last_move
            .iter()
            .map(|moved| format!("{:.0} {}", moved.at.0, moved.reason));
        let mut row = vec![self.address.to_string(), list(&self.services)];
        // An address that uses only BGP has no owner, interface or last move.
        row.extend(if self.bgp.as_ref().is_some_and(|route| route.only) {
            ["(BGP)", "-", "-"].map(str::to_owned)
        } else {
            [list(&self.node), list(&self.interfaces), list(last_move)]
        });
        row.push(match &self.bgp {
            Some(Route {
                nodes: Some(nodes), ..
            }) => short_list(nodes, NODES),
            Some(Route { nodes: None, .. }) => "<unknown>".to_owned(),
            None => String::new(),
        });
        row
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::plain;
    use crate::snapshot::fixture::bgp::{failed, routed, set_sessions};
    use crate::snapshot::fixture::{claim, healthy, service, stopped, unreachable, with};

    #[test]
    fn shows_pools_nodes_and_owners() {
        let status = Status::of(&healthy(), None);
        let expected = "No problems found.

POOL   IPV4-USED   IPV6-USED   AUTO-ASSIGN   ADDRESSES
home   -           -           true          192.0.2.200-192.0.2.209

NODE   STATE   SPEAKER   ADDRESSES
n1     Ready   Ready     1
n2     Ready   Ready     0
n3     Ready   Ready     0

ADDRESS       SERVICES      NODE   INTERFACE   LAST-MOVE
192.0.2.200   default/web   n1     eth0        <none>
";
        assert_eq!(plain(&status), expected);
        assert!(status.is_success());
    }

    #[test]
    fn shows_neither_an_unreachable_node_nor_a_stale_owner_as_healthy() {
        assert_eq!(
            Status::of(&unreachable("n3", &[]), None).nodes[2].state,
            ["Ready", "Unreachable"]
        );
        let status = Status::of(&stopped(&[]), None);
        assert_eq!(
            (&status.addresses[0].node, status.nodes[0].speaker_ready),
            (&None, Some(false))
        );
    }

    #[test]
    fn a_speaker_that_awaits_a_session_is_unready_but_not_down() {
        let mut snapshot = healthy();
        snapshot.installation.pods[0].is_ready = false;
        set_sessions(&mut snapshot, [failed("PasswordMissing"), json!({}), json!({})]);
        let status = Status::of(&snapshot, None);
        assert_eq!(status.nodes[0].row(), ["n1", "Ready", "NotReady", "1"]);
        assert_eq!(status.nodes[0].speaker_ready, Some(false));
    }

    #[test]
    fn the_first_announcement_is_not_a_move() {
        for (reason, is_shown) in [("Unowned", false), ("NodeDown", true)] {
            let mut claim = claim();
            claim["status"]["lastMove"] = json!({"reason": reason, "at": "2026-01-01T00:00:00.000000Z"});
            assert_eq!(
                plain(&Status::of(&with(&[claim]), None)).contains(reason),
                is_shown
            );
        }
    }

    #[test]
    fn many_problems_come_first_and_fit_on_one_screen() {
        let services: Vec<_> = (0..1000)
            .map(|number| service(&format!("s{number}"), None))
            .collect();
        let status = Status::of(&with(&services), None);
        let text = plain(&status);
        assert!(
            text.starts_with("error ") && text.contains("and 995 more"),
            "{text}"
        );
        assert!(text.lines().count() <= 24 && !status.is_success(), "{text}");
    }

    #[test]
    fn shows_sessions_and_advertising_nodes_only_with_bgp() {
        let mut snapshot = routed(&[]);
        let first = json!({"nextHops": ["192.0.2.101"], "bfd": "Up"});
        set_sessions(&mut snapshot, [first, json!({}), failed("WrongPassword")]);
        let status = Status::of(&snapshot, None);
        let expected = "
BGP-PEER   NODE   STATE         ROUTES   NEXT-HOPS     BFD      LAST-ERROR
router     n3     Idle          0        <none>        <none>   WrongPassword
router     n1     Established   1        192.0.2.101   Up       <none>
router     n2     Established   1        <none>        <none>   <none>

ADDRESS       SERVICES      NODE    INTERFACE   LAST-MOVE   ADVERTISED-BY
203.0.113.9   default/web   (BGP)   -           -           n1, n2
";
        assert!(plain(&status).ends_with(expected), "{}", plain(&status));
        let status = json!(status);
        assert_eq!(
            status["addresses"][0]["bgp"],
            json!({"only": true, "advertisements": ["all"], "nodes": ["n1", "n2"]})
        );
        assert_eq!(status["bgpSessions"][0]["lastError"]["fix"], "as advised");
        assert!(!json!(Status::of(&healthy(), None)).to_string().contains("bgp"));
    }
}
