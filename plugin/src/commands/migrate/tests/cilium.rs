//! Tests of Cilium's pools, policies and annotations.

use super::*;

const RESOURCES: &str = include_str!("../../../../../tests/samples/cilium/resources.yaml");

fn resource(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: cilium.io/v2alpha1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n"
    )
}

fn pool(name: &str, spec: &str) -> String {
    resource("CiliumLoadBalancerIPPool", name, spec)
}

fn policy(name: &str, spec: &str) -> String {
    resource(
        "CiliumL2AnnouncementPolicy",
        name,
        &format!("loadBalancerIPs: true, {spec}"),
    )
}

fn migrate(file: &str) -> Migration {
    convert(&CILIUM, file).unwrap()
}

#[test]
fn converts_pools_and_policies_and_keeps_every_address() {
    let migration = migrate(RESOURCES);
    assert_keeps_all(&migration, 2);
    assert_eq!(migration.findings, []);
    let lan = [
        "198.51.100.1-198.51.100.14",
        "198.51.100.100-198.51.100.110",
        "198.51.100.200",
    ];
    assert_eq!(
        by_pool(&migration, "addresses"),
        json!({"lan": lan, "shop": ["203.0.113.16/28"]})
    );
    let shop = json!({"namespaces": ["shop"], "serviceSelectors": [{"matchLabels": {"tier": "edge"}}]});
    assert_eq!(by_pool(&migration, "allocation")["shop"], shop);
    let all = json!({"name": "all", "interfaces": ["*"]});
    let edge = json!({"name": "edge", "interfaces": ["eno*", "enp*"], "nodeSelectors": [{"matchLabels": {"zone": "dmz"}}]});
    assert_eq!(
        by_pool(&migration, "layer2"),
        json!({"lan": [all], "shop": [all, edge]})
    );
}

#[test]
fn reserves_the_ends_of_a_cidr_as_each_version_does() {
    for (spec, expected) in [
        ("blocks: [{cidr: 10.0.0.0/30}]", "10.0.0.0/30"),
        (
            "blocks: [{cidr: 10.0.0.0/30}], allowFirstLastIPs: No",
            "10.0.0.1-10.0.0.2",
        ),
        (
            "blocks: [{cidr: 10.0.0.0/31}], allowFirstLastIPs: No",
            "10.0.0.0/31",
        ),
        ("cidrs: [{cidr: '2001:db8::/126'}]", "2001:db8::1-2001:db8::2"),
        (
            "cidrs: [{cidr: 10.0.0.0/30}], allowFirstLastIPs: 'Yes'",
            "10.0.0.0/30",
        ),
    ] {
        assert_eq!(
            by_pool(&migrate(&pool("p", spec)), "addresses"),
            json!({"p": [expected]}),
            "{spec}"
        );
    }
}

#[test]
fn pools_that_must_not_allocate_still_let_services_keep_their_addresses() {
    let older = pool(
        "z, creationTimestamp: '2020-01-01T00:00:00Z'",
        "blocks: [{cidr: 10.0.0.0/30}]",
    );
    for spec in [
        "blocks: [{cidr: 10.0.0.4/30}], disabled: true",
        "blocks: [{cidr: 10.0.0.4/30}], serviceSelector: {matchLabels: {io.kubernetes.service.name: s}}",
        "blocks: [{cidr: 10.0.0.0/29}]",
    ] {
        let newer = pool("p, creationTimestamp: '2021-01-01T00:00:00Z'", spec);
        let migration =
            migrate(&[newer, older.clone(), load_balancer("s", &["10.0.0.5"], json!({}))].concat());
        assert_keeps_all(&migration, 1);
        assert_eq!(
            by_pool(&migration, "autoAssign"),
            json!({"p": false, "z": true}),
            "{spec}"
        );
    }
}

#[test]
fn excluded_namespaces_become_a_namespace_selector() {
    let expression = json!({"key": "io.kubernetes.service.namespace", "operator": "NotIn", "values": ["a"]});
    let migration = migrate(&pool(
        "p",
        &format!("blocks: [{{cidr: 10.0.0.0/30}}], serviceSelector: {{matchExpressions: [{expression}]}}"),
    ));
    let expression = json!({"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["a"]});
    assert_eq!(
        by_pool(&migration, "allocation")["p"],
        json!({"namespaceSelectors": [{"matchExpressions": [expression]}]})
    );
}

#[test]
fn a_policy_announces_only_the_services_that_it_selects() {
    for (key, value) in [
        ("vlan", "a"),
        ("io.kubernetes.service.name", "shown"),
        ("io.kubernetes.service.namespace", "shop"),
    ] {
        let selector = json!({"matchLabels": {key: value}});
        let shown = json!({"metadata": {"namespace": "shop", "labels": {"vlan": "a"}}});
        let file = [
            pool("a", "blocks: [{cidr: 10.0.1.0/28}]"),
            policy("a", &format!("serviceSelector: {selector}")),
            load_balancer("shown", &["10.0.1.1"], shown),
            load_balancer("hidden", &["10.0.1.2"], json!({})),
        ];
        let migration = migrate(&file.concat());
        assert_keeps_all(&migration, 2);
        let entry = json!({"name": "a", "interfaces": ["*"], "serviceSelectors": [selector]});
        assert_eq!(by_pool(&migration, "layer2"), json!({"a": [entry]}));
        assert_eq!(reasons(&migration.findings), ["NotAdvertised"]);
        assert_reports(&migration, &["default/hidden (NotAdvertised)"]);
    }
}

#[test]
fn services_share_an_address_without_an_edit() {
    for prefix in ["lbipam.cilium.io/", "io.cilium/lb-ipam-"] {
        let service = |name: &str, namespace: &str, port: u16| {
            let annotations = json!({format!("{prefix}sharing-key"): "k", format!("{prefix}sharing-cross-namespace"): "a,b"});
            let metadata = json!({"namespace": namespace, "annotations": annotations});
            let change = json!({"metadata": metadata, "spec": {"ports": [{"port": port}]}});
            load_balancer(name, &["198.51.100.1"], change)
        };
        let migration =
            migrate(&[RESOURCES.to_owned(), service("x", "a", 53), service("y", "b", 80)].concat());
        assert_keeps_all(&migration, 4);
        assert_eq!(migration.findings, []);
    }
}

#[test]
fn names_what_it_cannot_convert() {
    let warns =
        |more: String, text: &str| assert_outcome(&CILIUM, &format!("{RESOURCES}{more}"), true, &[text]);
    let fails =
        |more: String, text: &str| assert_outcome(&CILIUM, &format!("{RESOURCES}{more}"), false, &[text]);
    for (spec, text) in [
        ("externalIPs: true", "but not externalIPs"),
        ("interfaces: ['^eth[0-9]+']", "becomes eth*"),
        ("interface: [eth0]", "spec.interface: [\"eth0\"] is unknown"),
    ] {
        warns(policy("p", spec), text);
    }
    fails(
        policy("p", "interfaces: ['^eth[^0]']"),
        "\"^eth[^0]\" cannot be written",
    );
    warns(
        policy("p", "").replace("true", "false"),
        "does not set loadBalancerIPs",
    );
    fails(policy("p", "").replace("Policy", "policy"), "(UnknownKind)");

    let spec = "advertisements: [{advertisementType: Service, service: {addresses: [LoadBalancerIP]}}]";
    let bgp = resource("CiliumBGPAdvertisement", "b", spec);
    let settings =
        |data| format!("---\nkind: ConfigMap\nmetadata: {{name: cilium-config}}\ndata: {{{data}}}\n");
    warns(bgp.clone(), "CiliumBGPAdvertisement b (NotCarriedOver)");
    let texts = [
        "Cilium keeps advertising",
        "only then create a BGPPeer",
        "!NotAdvertised",
    ];
    assert_outcome(
        &CILIUM,
        &format!("{RESOURCES}{bgp}{}", settings("")),
        true,
        &texts,
    );
    for (file, expected) in [
        (bgp.clone(), false),
        (settings(""), false),
        (bgp.replace("LoadBalancerIP", "ClusterIP") + &settings(""), false),
        (bgp + &settings(""), true),
    ] {
        let pools = convert(&CILIUM, &format!("{RESOURCES}{file}")).unwrap().pools;
        let is_external =
            |pool: &Value| pool["metadata"]["annotations"]["ferrolb.io/advertised-externally"] == "true";
        assert_eq!(pools.iter().all(is_external), expected, "{file}");
    }
    let disabled = "---\nl2announcements: {enabled: false}";
    fails(disabled.to_owned(), "L2 announcements are disabled");
    let without_ipam = "enable-l2-announcements: 'true', enable-lb-ipam: 'false'";
    warns(settings(without_ipam), "announcing: enable-lb-ipam");
    let by_class = "enable-l2-announcements: 'true', default-lb-service-ipam: none";
    warns(settings(by_class), "disable handleUnsetClass");

    let service = |addresses: &[&str], spec: Value| load_balancer("s", addresses, json!({"spec": spec}));
    let (one, ipv6) = ("198.51.100.1", pool("v6", "blocks: [{cidr: '2001:db8::/120'}]"));
    let dual = json!({"ipFamilyPolicy": "RequireDualStack"});
    warns(ipv6 + &service(&[one, "2001:db8::1"], dual), "(SplitDualStack)");
    fails(service(&[one, "198.51.100.2"], json!({})), "(SeveralAddresses)");
    let class = json!({"loadBalancerClass": "io.cilium/l2-announcer"});
    fails(service(&[one], class), "(OtherClass)");
    let sharing = |address| load_balancer("s", &[address], annotated("lbipam.cilium.io/sharing-key", "it's"));
    let command = r"annotate service dns 'ferrolb.io/sharing-key=it'\''s'";
    fails(sharing("198.51.100.200"), command);
}

#[test]
fn broken_pools_get_an_error_with_the_line() {
    for (file, expected) in [
        (
            RESOURCES.replace("0/28", "0/33"),
            "f:7: CiliumLoadBalancerIPPool lan: blocks[0]: the prefix",
        ),
        (
            pool("p", "blocks: [{start: 10.0.0.1}, {stop: 10.0.0.9}]"),
            "f:5: CiliumLoadBalancerIPPool p: blocks[1]: use either cidr",
        ),
        (
            pool("p", "blocks: [{start: 10.0.0.1, end: 10.0.0.9}]"),
            "unknown field `end`",
        ),
        (
            pool("p", "blocks: [{cidr: 10.0.0.0/30}], allowFirstLastIPs: never"),
            "Use \"Yes\" or \"No\"",
        ),
        (
            pool("p", "blocks: [{cidr: 10.0.0.0/30}], serviceSelector: {tier: a}"),
            "serviceSelector: unknown field \"tier\"",
        ),
        (pool("p", ""), "needs at least one entry in blocks"),
        (
            pool("p", "blocks: [{cidr: 10.0.0.0/30}]").repeat(2),
            "already defined in f:2",
        ),
    ] {
        let error = convert(&CILIUM, &file).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
