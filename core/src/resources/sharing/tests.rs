//! Tests of the address sharing rules.

use super::*;
use crate::k8s::service::Protocol;

fn mk_port(text: &str) -> ServicePort {
    let (protocol, port) = text.split_once('/').expect("protocol and port");
    let protocol = match protocol {
        "TCP" => Protocol::Tcp,
        "UDP" => Protocol::Udp,
        "SCTP" => Protocol::Sctp,
        other => panic!("no protocol: {other}"),
    };
    let port = port.parse().expect("a port");
    ServicePort { protocol, port }
}

/// Terms as `key ports policy`, where Local comes with the app that is selected.
fn mk_terms(text: &str) -> SharingSpec {
    let [key, ports, policy] = text.split(' ').collect::<Vec<_>>()[..] else {
        panic!("three words: {text}");
    };
    let (policy, selector) = match policy.split_once('=') {
        Some(("Local", app)) => (
            TrafficPolicy::Local,
            Labels::from([("app".to_owned(), app.to_owned())]),
        ),
        _ => (TrafficPolicy::Cluster, Labels::new()),
    };
    SharingSpec {
        key: (key != "-").then(|| key.to_owned()),
        ports: ports
            .split(',')
            .filter(|port| *port != "-")
            .map(mk_port)
            .collect(),
        policy,
        selector,
    }
}

#[test]
fn sharing_depends_on_key_ports_and_policy() {
    use TrafficPolicy::{Cluster, Local};
    let port = |text| Err(SharingConflict::Port(mk_port(text)));
    for (service, holder, expected) in [
        ("k TCP/80 Cluster", "k TCP/443 Cluster", Ok(())),
        ("k TCP/80 Cluster", "k UDP/80 Cluster", Ok(())),
        ("k TCP/80 Cluster", "k SCTP/80 Cluster", Ok(())),
        ("k - Cluster", "k TCP/80 Cluster", Ok(())),
        ("k TCP/80 Local=a", "k TCP/81 Local=a", Ok(())),
        (
            "- TCP/80 Cluster",
            "- TCP/443 Cluster",
            Err(SharingConflict::NotAsked),
        ),
        (
            "- TCP/80 Cluster",
            "k TCP/443 Cluster",
            Err(SharingConflict::NotAsked),
        ),
        (
            "k TCP/80 Cluster",
            "- TCP/443 Cluster",
            Err(SharingConflict::NoKey),
        ),
        (
            "k TCP/80 Cluster",
            "l TCP/443 Cluster",
            Err(SharingConflict::OtherKey),
        ),
        (
            "k TCP/80 Cluster",
            "l TCP/80 Cluster",
            Err(SharingConflict::OtherKey),
        ),
        ("k TCP/80 Cluster", "k TCP/80 Cluster", port("TCP/80")),
        (
            "k TCP/1,UDP/2,TCP/3 Cluster",
            "k TCP/3,TCP/2,UDP/2 Cluster",
            port("UDP/2"),
        ),
        (
            "k TCP/80 Cluster",
            "k TCP/81 Local=a",
            Err(SharingConflict::Policy(Local)),
        ),
        (
            "k TCP/80 Local=a",
            "k TCP/81 Cluster",
            Err(SharingConflict::Policy(Cluster)),
        ),
        (
            "k TCP/80 Local=a",
            "k TCP/81 Local=b",
            Err(SharingConflict::Selector),
        ),
    ] {
        let (service, holder) = (mk_terms(service), mk_terms(holder));
        assert_eq!(
            service.may_share(&holder),
            expected,
            "{service:?} with {holder:?}"
        );
        let back = holder.may_share(&service);
        assert_eq!(back.is_ok(), expected.is_ok(), "sharing is mutual");
    }
}

#[test]
fn an_empty_key_is_none() {
    let holder = Holder {
        service: crate::k8s::service::ServiceKey::new("default", "s"),
        uid: crate::k8s::object::Uid::from("u"),
        ports: Vec::new(),
        traffic_policy: TrafficPolicy::Cluster,
        sharing_key: Some(String::new()),
        selector: Labels::new(),
        advertisements: [].into(),
    };
    assert_eq!(SharingSpec::of_holder(&holder).key, None);
}

#[test]
fn conflict_message_describes_the_holder() {
    for (clash, text, is_among_sharers) in [
        (SharingConflict::NotAsked, "", false),
        (SharingConflict::NoKey, ", which has no sharing key", false),
        (
            SharingConflict::OtherKey,
            ", which has a different sharing key",
            false,
        ),
        (
            SharingConflict::Namespace,
            " in another namespace, and the pool does not set sharing: CrossNamespace",
            true,
        ),
        (
            SharingConflict::Port(mk_port("TCP/80")),
            ", which uses TCP/80 too",
            true,
        ),
        (
            SharingConflict::Policy(TrafficPolicy::Local),
            ", whose externalTrafficPolicy is Local",
            true,
        ),
        (
            SharingConflict::Selector,
            ", which has a different selector: with externalTrafficPolicy Local, only Services with the same pods can \
             share",
            true,
        ),
    ] {
        assert_eq!(clash.to_string(), text);
        assert_eq!(clash.is_among_sharers(), is_among_sharers, "{clash:?}");
    }
}
