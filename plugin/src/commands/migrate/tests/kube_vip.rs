//! Tests of kube-vip's ranges, settings and annotations.

use super::*;
use crate::snapshot::fixture::bgp::advertisement;

const RESOURCES: &str = include_str!("../../../../../tests/samples/kube-vip/resources.yaml");
const IPS: &str = "kube-vip.io/loadbalancerIPs";

fn config_map(data: &str) -> String {
    format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: kubevip}}\ndata: {{{data}}}\n")
}

fn migrate(file: &str) -> Migration {
    convert(&KUBE_VIP, file).unwrap()
}

#[test]
fn every_service_keeps_its_address_and_interface() {
    let migration = migrate(RESOURCES);
    assert_keeps_all(&migration, 4);
    let addresses = json!({
        "global": ["192.0.2.11-192.0.2.19", "192.0.2.25-192.0.2.29"],
        "namespace-shop": ["192.0.2.20-192.0.2.23", "2001:db8::20-2001:db8::24"],
        "static": ["192.0.2.24", "192.0.2.53"],
    });
    assert_eq!(by_pool(&migration, "addresses"), addresses);
    let on = |interface| json!([{"name": "default", "interfaces": [interface]}]);
    assert_eq!(
        by_pool(&migration, "layer2"),
        json!({"global": on("eth0"), "namespace-shop": on("eth1"), "static": on("eth0")})
    );
    assert_eq!(
        by_pool(&migration, "autoAssign"),
        json!({"global": true, "namespace-shop": true, "static": false})
    );
    assert_eq!(
        by_pool(&migration, "allocation")["namespace-shop"],
        json!({"namespaces": ["shop"]})
    );
    assert_eq!(
        reasons(&migration.findings),
        [
            "ControlPlaneAddress",
            "NotCarriedOver",
            "Overlap",
            "StaticAddresses"
        ]
    );
}

#[test]
fn prints_the_command_that_takes_over_the_control_plane_address() {
    let pod = "kind: Pod\nspec: {containers: [{image: kube-vip/kube-vip, env: [{name: cp_enable, value: 'true'}, \
               {name: address, value: '10.0.0.1, 2001:db8::1'}, {name: port, value: '443'}]}]}\n";
    for (file, text) in [
        (
            RESOURCES.to_owned(),
            "add --daemonset.\n  Fix: kubectl ferrolb control-plane --address 192.0.2.10 --take-over\n",
        ),
        (
            pod.to_owned() + &config_map("range-global: 10.0.0.2-10.0.0.9"),
            "control-plane --address 10.0.0.1 --address 2001:db8::1 --take-over --api-server-port 443\n",
        ),
        (
            pod.replace("name: port", "name: lb_enable, value: 'true'}, {name: lb_port")
                + &config_map("range-global: 10.0.0.2-10.0.0.9"),
            "--take-over --endpoint-port 443\n",
        ),
        (
            RESOURCES.replace("value: 192.0.2.10", "value: api.example.org"),
            "--address ADDRESS --take-over",
        ),
        (RESOURCES.replace("vip_arp", "bgp_enable"), "!--take-over"),
    ] {
        assert_reports(&migrate(&file), &[text]);
    }
    let without_pools = convert(&KUBE_VIP, pod).unwrap_err().to_string();
    let texts = [
        "Fix: kubectl ferrolb control-plane",
        "\nkube-vip serves only the control plane",
        "!found no",
        "!SettingsUnknown",
    ];
    assert_has(without_pools, &texts);
    let without_ranges = convert(&KUBE_VIP, "env: {cp_enable: true}")
        .unwrap_err()
        .to_string();
    assert_has(without_ranges, &["\nfound no ConfigMap", "!serves only"]);
}

#[test]
fn suggests_a_daemon_set_only_on_k3s_rke2_and_talos() {
    let pod = "---\nkind: Pod\nspec: {containers: [{image: kube-vip/kube-vip}]}\n";
    let node = |version: &str| {
        let status = json!({"nodeInfo": {"kubeletVersion": version}});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status});
        format!("---\n{node}\n")
    };
    for (more, end) in [
        (node("v1.34.3+k3s1"), "--take-over --daemonset\n"),
        (node("v1.34.3+rke2r1"), "--take-over --daemonset\n"),
        (node("v1.34.3"), "--take-over\n"),
        (
            node("v1.34.3").replace("{\"kubelet", "{\"osImage\":\"Talos (v1.11.0)\",\"kubelet"),
            "--take-over --daemonset\n",
        ),
        (node("v1.34.3+k3s1") + pod, "--take-over --daemonset\n"),
        (pod.to_owned(), "--take-over\n"),
    ] {
        assert_reports(&migrate(&format!("{RESOURCES}{more}")), &[end]);
    }
}

#[test]
fn follows_the_providers_rules_for_keys() {
    for (data, expected) in [
        (
            "cidr-global: '10.0.0.4/30, 10.0.0.1/30'",
            json!({"global": ["10.0.0.0-10.0.0.7"]}),
        ),
        (
            "cidr-global: '10.0.0.0/29,10.0.1.0/31', skip-end-ips-in-cidr: 'true'",
            json!({"global": ["10.0.0.1-10.0.0.6", "10.0.1.0-10.0.1.1"]}),
        ),
        (
            "cidr-global: 10.0.0.0/30, range-a: 10.0.1.1-10.0.1.2",
            json!({"global": ["10.0.0.0-10.0.0.3"]}),
        ),
        (
            "cidr-a: 10.0.0.0/30, range-a: 10.0.1.1-10.0.1.2",
            json!({"namespace-a": ["10.0.0.0-10.0.0.3"]}),
        ),
        (
            "cidr-a: 10.0.0.0/30, cidr-global: 10.0.0.0/30",
            json!({"global": ["10.0.0.0-10.0.0.3"]}),
        ),
    ] {
        assert_eq!(
            by_pool(&migrate(&config_map(data)), "addresses"),
            expected,
            "{data}"
        );
    }
    let shared = migrate(&config_map("cidr-a: 10.0.0.0/30, cidr-b: 10.0.0.0/30"));
    assert_eq!(
        by_pool(&shared, "allocation"),
        json!({"namespace-a": {"namespaces": ["a", "b"]}})
    );
}

#[test]
fn requested_addresses_need_no_cloud_provider() {
    let mut vlan = annotated(IPS, "10.0.9.1,2001:db8::1");
    vlan["metadata"]["annotations"]["kube-vip.io/serviceInterface"] = "eth0.9".into();
    vlan["spec"] = json!({"ipFamilyPolicy": "RequireDualStack"});
    let services = load_balancer("a", &["10.0.0.255"], annotated(IPS, "10.0.0.255"))
        + &load_balancer("b", &["10.0.9.1", "2001:db8::1"], vlan);
    for config in [String::new(), config_map("cidr-global: 10.0.0.0/16")] {
        let migration = migrate(&(config + &services));
        assert_keeps_all(&migration, 2);
        assert_eq!(
            by_pool(&migration, "layer2")["static-2"][0]["interfaces"],
            json!(["eth0.9"])
        );
    }
    let from_git = migrate(&load_balancer("a", &[], annotated(IPS, "10.0.0.7")));
    assert_eq!(list(&from_git.services[0].after), "10.0.0.7");
}

#[test]
fn reads_the_values_of_both_charts_and_static_pods() {
    let values = "kube-vip: {config: {address: 10.0.0.1}, env: {cp_enable: true, vip_interface: eth0, vip_servicesinterface: eth1}}\n\
                  kube-vip-cloud-provider: {cm: {data: {range-global: 10.0.0.1-10.0.0.9}}}";
    let pod = "kind: Pod\nspec: {containers: [{image: kube-vip/kube-vip, env: [{name: svc_enable, value: 'true'}, \
               {name: vip_interface, value: eth1}]}]}\n";
    for file in [
        values.to_owned(),
        pod.to_owned() + &config_map("range-global: 10.0.0.2-10.0.0.9"),
    ] {
        let migration = migrate(&file);
        assert_eq!(
            by_pool(&migration, "addresses"),
            json!({"global": ["10.0.0.2-10.0.0.9"]})
        );
        assert_eq!(
            by_pool(&migration, "layer2")["global"][0]["interfaces"],
            json!(["eth1"])
        );
    }
}

#[test]
fn names_what_it_cannot_convert() {
    let warns = |file: &str, text| assert_outcome(&KUBE_VIP, file, true, &[text]);
    let fails = |file: &str, text| assert_outcome(&KUBE_VIP, file, false, &[text]);
    let with_key = |entry| {
        RESOURCES.replace(
            "interface-shop: eth1",
            &format!("interface-shop: eth1\n  {entry}"),
        )
    };
    for (entry, text) in [
        ("search-order: desc", "lowest free address"),
        ("allow-share-global: 'true'", "ferrolb.io/sharing-key"),
        ("interface-other: eth2", "interface-other (NotCarriedOver)"),
        ("rang-a: x", "rang-a (NotCarriedOver)"),
        ("cidr-shop: 10.0.0.0/30", "range-shop (Superseded)"),
        (
            "cidr-a: 10.0.0.1-10.0.0.5",
            "cidr-a (Superseded): The cloud provider cannot read",
        ),
        ("range-a: 10.0.0.1-10.0.0.5,10.0.1.0/30", "in the key cidr-a"),
    ] {
        warns(&with_key(entry), text);
    }
    fails(&with_key("cidr-a: 0.0.0.0/32"), "cidr-a (Dhcp)");
    let edited = |old, new| RESOURCES.replace(old, new);
    warns(&edited("kind: ConfigMap", "kind: Configmap"), "(NoRanges)");
    warns(&edited("value: eth0", "value: '${NIC}'"), "flux envsubst");
    fails(&edited("vip_arp", "bgp_enable"), "(BgpOnly)");
    fails(
        &edited("vip_arp", "vip_routingtable"),
        "announces by vip_routingtable",
    );
    fails(
        &edited("cp_enable", "lb_class_only"),
        "serves the class kube-vip.io/kube-vip-class",
    );
    let mut stale = annotated(IPS, "192.0.2.12");
    stale["spec"] = json!({"loadBalancerIP": "192.0.2.13"});
    let egress = annotated("kube-vip.io/egress", "true");
    let patch = r#"kubectl -n default patch service s -p '{"spec":{"loadBalancerIP":null}}'"#;
    let pinned = r#""kube-vip.io/loadbalancerIPs":"10.0.0.7""#;
    for (address, change, text) in [
        ("192.0.2.12", egress, "kube-vip.io/egress has no equivalent"),
        (
            "192.0.2.10",
            annotated(IPS, "192.0.2.10"),
            "with the control plane",
        ),
        ("10.0.0.7", annotated(IPS, "0.0.0.0"), pinned),
        ("192.0.2.12", stale, patch),
        ("10.0.0.7", json!({}), "default/s (AddressChanges)"),
    ] {
        fails(
            &(RESOURCES.to_owned() + &load_balancer("s", &[address], change)),
            text,
        );
    }
}

#[test]
fn pools_without_arp_need_a_bgp_advertisement() {
    let ranges = config_map("cidr-global: 10.0.0.0/28");
    let values = |arp: bool| {
        format!(
            "{ranges}---\nenv: {{vip_arp: {arp}, bgp_enable: true, bgp_as: 65001, bgp_peeras: 65000, bgp_peeraddress: 10.1.0.1}}\n"
        )
    };
    let advertised = |pool: &str| {
        format!(
            "{}---\n{}",
            values(false),
            advertisement(json!({"pools": [pool]}))
        )
    };
    for (file, has_layer2, is_success) in [
        (values(false), false, false),
        (advertised("other"), false, false),
        (advertised("global"), false, true),
        (values(true), true, true),
    ] {
        let texts = [
            "{address: 10.1.0.1, asn: 65000, localASN: 65001}",
            "first set bgp_enable=false",
            "!vip_arp",
        ];
        assert_outcome(&KUBE_VIP, &file, is_success, &texts);
        assert_eq!(
            by_pool(&migrate(&file), "layer2")["global"] != json!([]),
            has_layer2,
            "{file}"
        );
    }
}

#[test]
fn warns_about_settings_that_are_not_in_the_manifest() {
    let reference = "valueFrom: {configMapKeyRef: {name: c, key: k}}";
    for (old, new, text) in [
        ("value: eth0", reference, "valueFrom and config_file are not read"),
        ("value: 192.0.2.10", reference, "check that no pool contains it"),
        (
            "value: 192.0.2.10",
            "value: api.example.org",
            "check that no pool contains it",
        ),
    ] {
        assert_reports(&migrate(&RESOURCES.replace(old, new)), &[text]);
    }
    let node_name =
        "value: eth0}\n        - {name: vip_nodename, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}";
    let migration = migrate(&RESOURCES.replace("value: eth0", node_name));
    assert!(!reasons(&migration.findings).contains(&"NotRead"));
}

#[test]
fn reads_a_release_that_keeps_the_charts_environment() {
    let release =
        "kind: HelmRelease\nspec: {chart: {spec: {chart: kube-vip}}, values: {nodeSelector: {zone: lan}}}\n";
    let migration = migrate(&(release.to_owned() + &config_map("cidr-global: 10.0.0.0/30")));
    assert_eq!(
        reasons(&migration.findings),
        ["NotCarriedOver", "AddressesUnknown"]
    );
    assert_reports(&migration, &["speaker.nodeSelector"]);
}

#[test]
fn services_that_share_an_address_keep_it_after_the_suggested_commands() {
    let file = |key: Value| {
        let service = |(name, port)| {
            let annotations = snapshot::fixture::merged(json!({IPS: "10.0.0.7"}), key.clone());
            load_balancer(
                name,
                &["10.0.0.7"],
                json!({"metadata": {"annotations": annotations}, "spec": {"ports": [{"port": port}]}}),
            )
        };
        [("a", 53), ("b", 80)].map(service).concat()
    };
    let before = migrate(&file(json!({})));
    assert_eq!(reasons(&before.findings)[..2], ["SharingKeyMissing"; 2]);
    assert_reports(
        &before,
        &["kubectl -n default annotate service b ferrolb.io/sharing-key=10.0.0.7"],
    );
    assert_keeps_all(&migrate(&file(json!({"ferrolb.io/sharing-key": "10.0.0.7"}))), 2);
}

#[test]
fn broken_or_ambiguous_ranges_get_an_error() {
    for (file, expected) in [
        (
            RESOURCES.replace(".29", ".290"),
            "f:5: ConfigMap kubevip: range-global: \"192.0.2.10-192.0.2.290\" is neither",
        ),
        (
            format!("{RESOURCES}---\ncm: {{data: {{cidr-global: 10.0.0.0/30}}}}"),
            "already defined in f:1: ConfigMap kubevip",
        ),
        (
            "kind: ConfigMap\ndata: {range-size: '7'}".to_owned(),
            "found no ConfigMap with cidr- or range- keys",
        ),
    ] {
        let error = convert(&KUBE_VIP, &file).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn says_why_the_ranges_that_it_found_yield_no_pool() {
    let agent = "kind: Pod\nspec: {containers: [{image: kube-vip/kube-vip, env: [{name: cp_enable, value: 'true'}, \
                 {name: svc_enable, value: 'true'}, {name: address, value: 10.0.0.1}]}]}\n";
    let values = |data| format!("---\ncm: {{data: {{{data}}}}}\n");
    let provider = "---\nkind: Deployment\nspec: {template: {spec: {containers: [{image: kube-vip/kube-vip-cloud-provider, \
                    env: [{name: KUBEVIP_CONFIG_MAP, value: other}]}]}}}\n";
    let shared = "only range is the control plane's address";
    for (ranges, expected) in [
        (config_map("cidr-global: 10.0.0.1/32"), shared),
        (values("range-shop: 10.0.0.1-10.0.0.1"), shared),
        (config_map("cidr-global: 0.0.0.0/32"), "only by DHCP"),
        (
            config_map("cidr-global: 10.0.1.0/28") + provider,
            "ConfigMap kubevip yields no pool",
        ),
    ] {
        let error = convert(&KUBE_VIP, &format!("{agent}{ranges}"))
            .unwrap_err()
            .to_string();
        assert_has(error, &[expected, "!found no"]);
    }
    let ranges = config_map("cidr-global: 10.0.0.0/28, cidr-shop: 10.0.0.1/32");
    let texts = [
        "cidr-shop (NotCarriedOver): It has only the control plane's",
        "!cidr-global (",
    ];
    assert_reports(&migrate(&format!("{agent}{ranges}")), &texts);
}
