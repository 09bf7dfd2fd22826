//! Tests of the findings about an API server behind a Service's address.

use super::metallb::resource;
use super::*;
use crate::commands::migrate::lockout::of_endpoint;

#[test]
fn warns_of_an_api_server_that_only_bgp_advertises() {
    let layer2 = resource("L2Advertisement", "l", "{}");
    for (spec, more, text) in [
        (
            json!({"selector": {"component": "kube-apiserver"}}),
            "",
            "uses 10.0.0.1 is locked out",
        ),
        (
            json!({"ports": [{"port": 443, "targetPort": 6443}]}),
            "",
            "locked out",
        ),
        (json!({"ports": [{"port": 6443}]}), "", "locked out"),
        (json!({"ports": [{"port": 6443}]}), &layer2, "!locked out"),
        (json!({"ports": [{"port": 443}]}), "", "!locked out"),
    ] {
        let file = [
            resource("IPAddressPool", "p", "{addresses: [10.0.0.1/32]}"),
            resource("BGPPeer", "r", "{myASN: 1, peerASN: 2, peerAddress: 192.0.2.1}"),
            resource("BGPAdvertisement", "b", "{}"),
            load_balancer("api", &["10.0.0.1"], json!({"spec": spec})),
        ];
        assert_outcome(&METALLB, &(file.concat() + more), true, &[text]);
    }
}

#[test]
fn kube_vips_addresses_are_all_interrupted() {
    let spec = json!({"spec": {"loadBalancerIP": "10.0.0.1", "ports": [{"port": 6443}]}});
    assert_outcome(
        &KUBE_VIP,
        &load_balancer("api", &["10.0.0.1"], spec),
        true,
        &["locked out"],
    );
}

#[test]
fn refuses_a_server_at_an_interrupted_address() {
    let interrupted = ["127.0.0.1", "2001:db8::1"].map(|it| it.parse().unwrap()).into();
    for (host, is_refused) in [
        ("127.0.0.1", true),
        ("localhost", true),
        ("[2001:db8::1]", true),
        ("127.0.0.2", false),
    ] {
        let endpoint = Endpoint {
            origin: String::new(),
            url: format!("https://{host}:6443").parse().unwrap(),
        };
        let severity = of_endpoint(&endpoint, &interrupted).map(|it| it.severity);
        assert_eq!(severity, is_refused.then_some(Severity::Error), "{host}");
    }
}
