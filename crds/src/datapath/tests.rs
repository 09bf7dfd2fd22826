//! Tests the Lease between releases, and its size.

use k8s_openapi::jiff::Timestamp;

use super::*;

/// The report as proxies without steps write it, and as their controllers require it.
const RELEASED: &str = r#"{
    "ipv4": {"Steering": {"interface": "eth0", "fallbacks": {
        "a/pinned": {"reason": "Disabled"},
        "a/web": {"reason": "ProxyUnreachable", "detail": "n2"}
    }}},
    "ipv6": {"Unavailable": {"reason": "TooManyNodes", "detail": 32}},
    "truncated": false
}"#;

fn steering(fallbacks: impl IntoIterator<Item = (String, Fallback)>) -> FamilyReport {
    FamilyReport::Steering {
        interface: "eth0".into(),
        fallbacks: fallbacks.into_iter().collect(),
    }
}

fn report() -> Report {
    let ipv4 = steering([
        ("a/pinned".into(), Fallback::Disabled),
        ("a/web".into(), Fallback::ProxyUnreachable("n2".into())),
    ]);
    Report::new(ipv4, FamilyReport::Unavailable(Fallback::TooManyNodes(32)))
}

fn annotated(key: &str, text: &str) -> Lease {
    let mut lease = Lease::default();
    lease.annotations_mut().insert(key.into(), text.into());
    lease
}

#[test]
fn reads_the_lease_of_a_proxy_without_steps() {
    let lease = annotated("ferrolb.io/datapath-report", RELEASED);
    assert_eq!(Report::from_lease(&lease), Some(report()));
    assert_eq!(Details::from_lease(&lease), None);
}

#[test]
fn details_leave_the_report_as_older_controllers_read_it() {
    let ipv4 = FamilyDetails {
        all: Some(StepDown::new(Step::KubeProxy, Cause::SourceFilter, "n2")),
        ..FamilyDetails::default()
    };
    let details = Details::new(ipv4, FamilyDetails::default());
    let mut lease = report().into_lease("n1", MicroTime(Timestamp::UNIX_EPOCH));
    details.clone().add_to(&mut lease);
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(
        parse(&lease.annotations()["ferrolb.io/datapath-report"]),
        parse(RELEASED)
    );
    assert_eq!(Details::from_lease(&lease), Some(details));
}

#[test]
fn reads_details_with_later_fields_and_causes() {
    let text =
        r#"{"later": 1, "ipv4": {"all": {"step": "KubeProxy", "cause": "Later", "node": "n2", "later": 1}}}"#;
    let details = Details::from_lease(&annotated("ferrolb.io/datapath-details", text)).unwrap();
    let expected = StepDown::new(Step::KubeProxy, Cause::Unknown, "n2");
    assert_eq!(details.family(Family::V4).step_down("a/web"), Some(&expected));
    assert_eq!(details.family(Family::V6).step_down("a/web"), None);
}

#[test]
fn a_full_lease_fits_the_limit_on_annotations() {
    let names = || (0..5000).map(|number| format!("namespace/service-{number}"));
    let down = StepDown::new(Step::KubeProxy, Cause::PodRoute, &"n".repeat(253));
    let server = "[2001:db8::200]:443".parse().unwrap();
    let obstacle = Obstacle::new(
        down.step,
        down.cause,
        "2001:db8::1".parse().unwrap(),
        server,
        false,
    );
    let details = FamilyDetails {
        node_address: Some([0xffff_u16; 8].into()),
        has_default_route: Some(true),
        default_route_works: Some(false),
        firewalled_vip: Some([0xffff_u16; 8].into()),
        unused_gateways: vec!["g".repeat(300); 10],
        interfaces: (0..32).map(|number| format!("enp0s31f6.{number}")).collect(),
        addresses: vec!["2001:db8:1111:2222:3333:4444:5555:6666/64".parse().unwrap(); 32],
        services: names().map(|name| (name, down.clone())).collect(),
        obstacles: names().map(|name| (name, obstacle)).collect(),
        clients: names().map(|name| (name, Clients::new("1"))).collect(),
        has_flow_tables: true,
        skips_checks: true,
        masquerades: true,
        bypasses_cilium: false,
        translates_replies: false,
        retained: Some(
            (60_000..60_064)
                .map(|port| (([0x2001_u16; 8], port).into(), false))
                .collect(),
        ),
        all: Some(down),
        failing: (60_000..61_000)
            .map(|port| {
                format!("[2001:db8:1111:2222:3333:4444:5555:6666]:{port}")
                    .parse()
                    .unwrap()
            })
            .collect(),
    };
    let family = steering(names().map(|name| (name, Fallback::NoEndpoints)));
    let mut lease = Report::new(family.clone(), family).into_lease("n1", MicroTime(Timestamp::UNIX_EPOCH));
    Details::new(details.clone(), details).add_to(&mut lease);
    let sizes = lease
        .annotations()
        .iter()
        .map(|(key, text)| key.len() + text.len());
    assert!(sizes.sum::<usize>() <= 256 * 1024);
    assert!(Report::from_lease(&lease).unwrap().is_truncated());
    assert!(Details::from_lease(&lease).unwrap().is_truncated());
}

#[test]
fn a_lease_has_room_for_a_client_of_each_of_a_hundred_services() {
    let (client, server) = (
        "2001:db8:1111:2222:3333:4444:5555:6666".parse().unwrap(),
        "[2001:db8::200]:443".parse().unwrap(),
    );
    let mut clients = Clients::new("00000000-0000-0000-0000-000000000000");
    clients.obstacle = Some(Obstacle::new(
        Step::KubeProxy,
        Cause::NodeRoute,
        client,
        server,
        false,
    ));
    clients.steps.insert(client, Step::KubeProxy);
    for (services, is_truncated) in [(100, false), (1_000, true)] {
        let family = FamilyDetails {
            clients: (0..services)
                .map(|number| (format!("namespace/service-{number}"), clients.clone()))
                .collect(),
            ..FamilyDetails::default()
        };
        let mut lease = report().into_lease("n1", MicroTime(Timestamp::UNIX_EPOCH));
        Details::new(family.clone(), family).add_to(&mut lease);
        assert_eq!(Details::from_lease(&lease).unwrap().is_truncated(), is_truncated);
    }
}
