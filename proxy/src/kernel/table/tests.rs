//! Programs the kernel in a network namespace of the test's own, and reads the result with `nft`.

use std::process;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Step;
use nix::sched::{CloneFlags, unshare};

use super::*;
use crate::rules::plan::{self, fixtures};
use crate::rules::{Chain, Forwarding};
use crate::steering::peers::PeerState::{self, Down, Suspect, Up};
use crate::steering::{Host, Protocol, Steering};

const STEERING: Role = Role::Steering;

fn open(family: Family) -> Table {
    unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
    Table::open(Scope::new(family, STEERING)).unwrap()
}

/// Without the initial heartbeat, which could expire between two listings.
fn ruleset(family: Family, pods: &[usize], states: &[PeerState]) -> Ruleset {
    let mut ruleset = ruleset_for(Forwarding::Dup, family, pods, states);
    ruleset.sets.remove(&Set::Heartbeats);
    ruleset
}

/// Uses every statement of the steering table.
fn ruleset_for(forwarding: Forwarding, family: Family, pods: &[usize], states: &[PeerState]) -> Ruleset {
    let mut special = fixtures::port(family, pods[0] + 1, &[2, 1]);
    special.affinity = Some(Duration::from_secs(60));
    special.sources = vec![ipnet::IpNet::new(fixtures::address(family, 3, 0), 23).unwrap()];
    let clients =
        [Step::Masquerade, Step::KubeProxy].map(|step| (fixtures::address(family, 3, step as usize), step));
    (special.client_steps, special.audience) = (clients.into(), vec![fixtures::address(family, 0, 1)]);
    let mut udp = fixtures::port(family, 0, &[1]);
    (udp.frontend.protocol, udp.step) = (Protocol::Udp, Step::Masquerade);
    let subnet = |network| {
        ipnet::IpNet::new(fixtures::address(family, network, 0), 24)
            .unwrap()
            .trunc()
    };
    let mut host = fixtures::host(family, 0);
    host.primary.addresses.push(subnet(0));
    let steering = Steering {
        routed: &crate::steering::Routed {
            vips: [udp.frontend.vip].into(),
            aggregates: [subnet(1)].into(),
            router: Some(fixtures::address(family, 0, 9)),
        },
        host: &host,
        peers: &fixtures::peers(family, 0, states),
        delegation_targets: &[fixtures::address(family, 0, 1)],
        may_have_missed_notices: states.contains(&Suspect),
        standing: crate::steering::Standing::Serving,
        ports: &[
            fixtures::port(family, 0, pods),
            special,
            udp,
            fixtures::port(family, 9, &[0, 1]),
        ],
    };
    plan::plan(steering, forwarding)
}

fn usual(family: Family) -> Ruleset {
    ruleset(family, &[2, 1, 1], &[Up; 3])
}

fn shell(script: &str) -> String {
    let output = process::Command::new("sh")
        .args(["-ec", script])
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{script}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// The rules and elements, in an order that does not depend on its history.
fn listing() -> Vec<String> {
    let text = shell("nft --stateless list ruleset");
    let mut items: Vec<String> = text
        .split([',', '\n', '{', '}'])
        .map(|item| item.trim().to_owned())
        .collect();
    items.retain(|item| !item.is_empty());
    items.sort();
    items
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn nft_can_save_and_restore_the_tables() {
    for (family, states) in [(Family::V4, [Up; 2]), (Family::V6, [Up, Suspect])] {
        let mut tables = vec![open(family)];
        tables
            .extend([Role::Probes, Role::Ingress].map(|role| Table::open(Scope::new(family, role)).unwrap()));
        tables[2].scope = Scope {
            devices: [(1, "lo".to_owned())].into(),
            ..Scope::new(Family::V4, Role::Ingress)
        };
        let host = fixtures::host(family, 0);
        let mut udp = fixtures::port(Family::V4, 0, &[1]);
        udp.frontend.protocol = Protocol::Udp;
        let rulesets = [
            ruleset(family, &[2, 1], &states),
            plan::probes::ruleset(
                &host,
                &[((fixtures::address(family, 2, 0), 8080).into(), 1)].into(),
            ),
            plan::ingress(&host, &[udp]),
        ];
        for (table, ruleset) in tables.iter_mut().zip(rulesets) {
            table.apply(ruleset).unwrap();
        }
        println!("{}", shell("nft --terse list ruleset"));
        shell(r#"saved=$(nft list ruleset); nft flush ruleset; echo "$saved" | nft -f -"#);
        assert!(
            tables.iter_mut().all(Table::detect_damage),
            "a saved copy may be outdated"
        );
    }
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn an_interrupted_audit_is_repeated() {
    let mut table = open(Family::V4);
    table.apply(usual(Family::V4)).unwrap();
    shell("nft flush chain ip ferrolb steer");
    assert!(!table.detect_damage_until(|| true), "the rules are read last");
    assert!(table.detect_damage());
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn a_renewal_causes_no_audit_and_hides_no_damage() {
    let mut table = open(Family::V4);
    table.apply(usual(Family::V4)).unwrap();
    assert!(!table.detect_damage());
    table.renew().unwrap();
    assert!(!table.detect_damage_until(|| panic!("the table is read again")));
    shell("nft flush chain ip ferrolb steer");
    table.renew().unwrap();
    assert!(table.detect_damage());
}

/// Both sides pass through the same `nft`, so its version does not matter.
#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn the_committed_listing_has_the_rules_for_three_nodes() {
    let (family, path) = (
        Family::V4,
        concat!(env!("CARGO_MANIFEST_DIR"), "/src/rules/plan/three-nodes.nft"),
    );
    let mut dns = fixtures::port(family, 1, &[1, 0, 1]);
    (dns.frontend.protocol, dns.frontend.port) = (Protocol::Udp, 53);
    let others = [1, 2].map(|node| fixtures::address(family, 0, node));
    let mut web = fixtures::port(family, 0, &[1, 1, 1]);
    (web.audience, dns.audience, dns.is_dns) = (others.into(), others[1..].into(), true);
    let host = Host {
        has_ipvs: false,
        ..fixtures::host(family, 0)
    };
    let steering = Steering {
        routed: &crate::steering::Routed::default(),
        host: &host,
        peers: &fixtures::peers(family, 0, &[Up; 3]),
        delegation_targets: &others,
        may_have_missed_notices: false,
        standing: crate::steering::Standing::Serving,
        ports: &[web, dns],
    };
    let mut ruleset = plan::plan(steering, Forwarding::Dup);
    ruleset.sets.retain(|set, _| set.timeout().is_none());
    open(family).apply(ruleset).unwrap();
    let (text, list) = (shell("nft list ruleset"), || {
        (shell("nft --terse list ruleset"), listing())
    });
    let planned = list();
    shell(&format!("nft flush ruleset; nft -f '{path}'"));
    assert!(list() == planned, "replace the table in {path} with:\n{text}");
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn the_rules_for_a_kernel_without_nft_dup_load_and_can_be_listed() {
    for family in Family::ALL {
        let mut table = open(family);
        table.scope.forwarding = Forwarding::Tee;
        table
            .apply(ruleset_for(Forwarding::Tee, family, &[1, 1, 1], &[Up; 3]))
            .unwrap();
        // nft prints the target as the equivalent statement.
        let listing = shell("nft --debug=netlink list ruleset 2>&1");
        assert!(
            listing.contains("[ target name TEE") && !listing.contains("[ dup"),
            "{listing}"
        );
    }
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn an_update_and_a_reload_give_the_same_table_as_a_fresh_start() {
    for family in Family::ALL {
        let (old, new) = (
            usual(family),
            ruleset(family, &[1_500, 700, 700], &[Up, Down, Up]),
        );
        let table = open(family);
        table.commit(&diff::recreate(STEERING, &new)).unwrap();
        let fresh = listing();
        table.commit(&diff::update(&new, &old)).unwrap();
        table
            .commit(&diff::reload(STEERING, table.chains(), &new))
            .unwrap();
        assert_eq!(listing(), fresh);
        table.commit(&diff::recreate(STEERING, &old)).unwrap();
        table.commit(&diff::update(&old, &new)).unwrap();
        table.commit(&diff::renew(&new)).unwrap();
        assert_eq!(listing(), fresh);
    }
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn a_rejected_batch_leaves_the_last_rules_in_force() {
    let mut table = open(Family::V4);
    table.apply(usual(Family::V4)).unwrap();
    let before = listing();
    let mut broken = ruleset(Family::V4, &[1], &[Up]);
    broken.chains.remove(&Chain::Segment);
    let error = table.apply(broken).unwrap_err().to_string();
    assert!(error.starts_with("chain steer: "), "{error}");
    assert_eq!(listing(), before);
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn repairs_damage_and_leaves_other_tables_alone() {
    let mut table = open(Family::V4);
    shell("nft 'add table ip other; add chain ip other steer; add rule ip other steer accept'");
    let others = listing();
    table.apply(usual(Family::V4)).unwrap();
    let intact = listing();
    for damage in [
        "delete table ip ferrolb",
        "flush table ip ferrolb",
        "flush chain ip ferrolb steer",
        "flush map ip ferrolb nodes",
        "insert rule ip ferrolb prerouting drop",
        "flush chain ip ferrolb first-hop; add rule ip ferrolb first-hop drop",
        "add element ip ferrolb vips { 10.9.9.9 }",
        "delete element ip ferrolb vips { 10.1.0.4 }",
        "add element ip ferrolb routed { 10.9.9.9 }",
        "delete element ip ferrolb groups { 10.1.0.1 . tcp . 80 }; add element ip ferrolb groups { 10.1.0.1 . tcp . 80 : drop }",
        "add chain ip ferrolb prerouting { policy drop; }",
        "add table ip ferrolb { flags dormant; }",
        "delete table ip ferrolb; add table ip ferrolb; add set ip ferrolb vips { type ether_addr; }",
    ] {
        assert!(!table.detect_damage());
        assert!(
            table.audited_generation.is_some(),
            "an unchanged table is not read again"
        );
        shell(&format!("nft '{damage}'"));
        assert!(table.detect_damage(), "{damage}");
        assert!(table.apply(usual(Family::V4)).unwrap());
        assert_eq!(listing(), intact, "{damage}");
    }
    table.delete().unwrap();
    assert_eq!(listing(), others);
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn changes_to_other_tables_are_no_damage() {
    for family in Family::ALL {
        let mut table = open(family);
        table
            .apply(ruleset(family, &[1_500, 700, 700], &[Up; 3]))
            .unwrap();
        shell("nft add table inet other");
        assert!(!table.detect_damage());
    }
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn a_new_process_renews_the_permits_unless_all_have_expired() {
    open(Family::V4).apply(usual(Family::V4)).unwrap();
    let new = Table::open(Scope::new(Family::V4, STEERING)).unwrap();
    for (remaining, expected) in [
        ("add element ip ferrolb lease-established { lo timeout 20s }", 1),
        ("", 0),
    ] {
        shell(&format!(
            "nft 'flush set ip ferrolb lease-new; flush set ip ferrolb lease-established; {remaining}'"
        ));
        for permit in Permit::ALL {
            new.renew_inherited(permit).unwrap();
            let set = Set::Permit(permit);
            assert_eq!(new.keys(set).len(), expected);
            assert!(new.keys_expiring(set, Duration::from_secs(20)).is_empty());
        }
    }
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn new_rules_start_with_a_heartbeat_whose_expiry_is_no_damage() {
    let mut table = open(Family::V4);
    let serving = ruleset_for(Forwarding::Dup, Family::V4, &[2, 1, 1], &[Up; 3]);
    table.apply(serving.clone()).unwrap();
    assert_eq!(table.keys(Set::Heartbeats).len(), 1);
    table
        .commit(&diff::reload(STEERING, table.chains(), &serving))
        .unwrap();
    shell("nft flush set ip ferrolb heartbeats");
    assert!(!table.detect_damage());
    table
        .commit(&diff::update(&serving, &ruleset(Family::V4, &[1], &[Up])))
        .unwrap();
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn an_upgrade_keeps_the_sessions_and_deletes_the_retired_sets() {
    let mut table = open(Family::V4);
    shell(
        "nft 'table ip ferrolb { set buckets { type mark; }; set entries { type mark; }
            set flows { type ipv4_addr . inet_service . ipv4_addr . inet_proto . inet_service
                size 65536; flags dynamic,timeout; timeout 1m; elements = { 10.3.0.1 . 1 . 10.1.0.1 . udp . 80 }; }; }'",
    );
    table.apply(usual(Family::V4)).unwrap();
    assert_eq!(table.keys(Set::Sessions).len(), 1);
    assert!(!shell("nft list sets").contains("buckets"));
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn only_a_node_can_refuse_a_liveness_probe() {
    for family in Family::ALL {
        open(family).apply(usual(family)).unwrap();
        let [own, peer, client] =
            [(0, 0), (0, 1), (3, 0)].map(|(network, at)| fixtures::address(family, network, at));
        let flags = if family == Family::V6 { "nodad" } else { "" };
        shell(&format!(
            "ip link set lo up; for it in {own} {peer} {client}; do ip address add $it dev lo {flags}; done"
        ));
        let is_refused = |server| {
            let socket = std::net::UdpSocket::bind((own, 0)).unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
            socket.connect(server).unwrap();
            socket.send(b"?").unwrap();
            socket.recv(&mut [0]).unwrap_err().kind() == io::ErrorKind::ConnectionRefused
        };
        assert_eq!(
            [(peer, 7978), (client, 7978), (client, 9)].map(is_refused),
            [true, false, true]
        );
    }
}
