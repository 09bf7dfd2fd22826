//! Tests of MetalLB's formats and settings.

use super::*;

const RESOURCES: &str = include_str!("../../../../../tests/samples/metallb/resources.yaml");
const CONFIG_MAP: &str = include_str!("../../../../../tests/samples/metallb/configmap.yaml");

fn migrate(file: &str) -> Result<Migration> {
    convert(&METALLB, file)
}

fn specs(file: &str) -> Vec<Value> {
    migrate(file)
        .unwrap()
        .pools
        .iter()
        .map(|pool| pool["spec"].clone())
        .collect()
}

pub(super) fn resource(kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: metallb.io/v1beta1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n")
}

fn service(namespace: &str, port: u16, address: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: Service\n\
         metadata: {{namespace: {namespace}, name: s{port}, annotations: {{metallb.io/allow-shared-ip: k}}}}\n\
         spec: {{type: LoadBalancer, ports: [{{port: {port}}}], {spec}}}\n\
         status: {{loadBalancer: {{ingress: [{{ip: {address}}}]}}}}\n"
    )
}

#[test]
fn converts_pools_and_advertisements_with_all_selectors() {
    let allocation = json!({
        "priority": 10,
        "namespaces": ["shop"],
        "namespaceSelectors": [{"matchLabels": {"kubernetes.io/metadata.name": "default"}}],
        "serviceSelectors": [{"matchExpressions": [{"key": "tier", "operator": "In", "values": ["edge"]}]}],
    });
    let on_n2 = json!([{"matchLabels": {"kubernetes.io/hostname": "n2"}}]);
    let expected = [
        json!({
            "addresses": ["198.18.0.0/24", "2001:db8::200 - 2001:db8::2ff"], "autoAssign": true, "avoidBuggyIPs": true,
            "sharing": "CrossNamespace", "layer2": [{"name": "by-label", "interfaces": ["*"]}],
        }),
        json!({
            "addresses": ["192.0.2.200-192.0.2.240"], "autoAssign": true, "allocation": allocation,
            "sharing": "CrossNamespace", "layer2": [{"name": "by-name", "interfaces": ["eth0"], "nodeSelectors": on_n2}],
        }),
        json!({"addresses": ["203.0.113.0/28"], "autoAssign": false, "sharing": "CrossNamespace", "layer2": []}),
    ];
    assert_eq!(specs(RESOURCES), expected);
    assert_eq!(
        specs(&format!("\u{feff}{}", RESOURCES.replace('\n', "\r\n"))),
        expected
    );
    assert_eq!(
        reasons(&migrate(RESOURCES).unwrap().findings),
        ["NotAdvertised", "NotCarriedOver", "AddressesUnknown"]
    );
}

#[test]
fn an_empty_advertisement_covers_every_pool_under_a_unique_name() {
    let specs = specs(&(RESOURCES.to_owned() + &resource("L2Advertisement", "by-label", "")));
    assert_eq!(specs[0]["layer2"][1]["name"], "by-label-2");
    assert_eq!(
        specs[2]["layer2"],
        json!([{"name": "by-label", "interfaces": ["*"]}])
    );
}

#[test]
fn converts_preferred_nodes() {
    let preferences = "{preferredNodeSelectors: [{weight: 60, preference: {matchLabels: {zone: a}}}]}";
    let specs = specs(&(RESOURCES.to_owned() + &resource("L2Advertisement", "l", preferences)));
    assert_eq!(
        specs[2]["layer2"][0]["preferredNodes"],
        json!([{"weight": 60, "selector": {"matchLabels": {"zone": "a"}}}])
    );
}

#[test]
fn a_pool_with_only_a_priority_competes_with_restricted_pools() {
    let pool = |name, last, allocation| {
        let spec = format!("{{addresses: [10.0.0.{last}/32], serviceAllocation: {allocation}}}");
        resource("IPAddressPool", name, &spec)
    };
    let pending = service("a", 80, "", "").replace("status:", "#");
    for (priority, expected) in [("{priority: 1}", "10.0.0.1"), ("{priority: 9}", "10.0.0.2")] {
        let pools = pool("open", 1, priority) + &pool("team", 2, "{priority: 5, namespaces: [a]}");
        let migration = migrate(&(pools + &pending)).unwrap();
        assert_eq!(list(&migration.services[0].after), expected);
    }
}

#[test]
fn converts_the_older_formats() {
    let migration = migrate(CONFIG_MAP).unwrap();
    let layer2 = json!([{"name": "default", "interfaces": ["*"]}]);
    let first = json!({"addresses": ["172.16.0.200-172.16.0.240"], "autoAssign": true, "sharing": "CrossNamespace", "layer2": layer2});
    assert_eq!(migration.pools[0]["spec"], first);
    let second = &migration.pools[1];
    assert_eq!(second["metadata"]["name"], "spare-pool");
    assert_eq!(
        [&second["spec"]["autoAssign"], &second["spec"]["avoidBuggyIPs"]],
        [false, true]
    );
    assert_eq!(reasons(&migration.findings), ["PoolRenamed", "AddressesUnknown"]);

    let pool = "{name: a, protocol: layer2, addresses: [172.16.0.200-172.16.0.240]}";
    for file in [
        format!("address-pools: [{pool}]"),
        format!("configInline: {{address-pools: [{pool}]}}"),
        format!("metallb: {{configInline: {{address-pools: [{pool}]}}}}"),
        format!("kind: HelmRelease\nspec: {{values: {{configInline: {{address-pools: [{pool}]}}}}}}"),
        resource("AddressPool", "a", pool),
    ] {
        assert_eq!(specs(&file), std::slice::from_ref(&first), "{file}");
    }
}

#[test]
fn reports_everything_that_it_drops() {
    for (more, is_success, text) in [
        (
            resource("L2Advertisement", "l", "{serviceSelector: [{}]}"), true, "spec.serviceSelector: [{}] is unknown",
        ),
        (
            resource("L2Advertisement", "l", "{ipAddressPools: [gone]}"),
            true,
            "\"gone\", which does not exist",
        ),
        (
            resource("IPAddressPool", "p", "{addresses: [10.0.0.1], autoassign: false}"),
            true,
            "spec.autoassign: false",
        ),
        (
            resource("MetalLB", "operator", "{}"),
            true,
            "MetalLB operator (NotCarriedOver)",
        ),
        (
            format!("---\n{CONFIG_MAP}"),
            true,
            "ConfigMap config (Superseded)",
        ),
        (resource("L2Advertisement", "l", "{}\ninterfaces: [eth1]"), true, "field interfaces: [\"eth1\"] is unknown"),
        (resource("L2Advertisement", "l, namespace: default", "{}"), true, "L2Advertisement l (OtherNamespace)"),
        ("---\nmetallb: {speaker: {ignoreExcludeLB: true}}".to_owned(), true, "speaker.ignoreExcludeLabel"),
        ("---\nmetallb: {loadBalancerClass: m}".to_owned(), true, "loadBalancerClasses"),
        (
            "---\napiVersion: apps/v1\nkind: DaemonSet\nmetadata: {labels: {app: metallb, component: speaker}}\n\
             spec: {template: {spec: {nodeSelector: {edge: a}}}}".to_owned(),
            true,
            "speaker.nodeSelector",
        ),
        (
            "---\nkind: ConfigMap\ndata: {excludel2.yaml: 'announcedInterfacesToExclude: [^docker.*, lo, ^lo$, ^dummy-lan, ^eth1$]'}".to_owned(),
            true,
            "that match ^dummy-lan, ^eth1$.",
        ),
        (service("a", 80, "198.18.0.7", "loadBalancerIP: nonsense"), true, "a/s80 (RequestNotMet)"),
        (service("a", 80, "198.18.0.7", ""), true, "NamespacesUnknown"),
    ] {
        assert_outcome(&METALLB, &(RESOURCES.to_owned() + &more), is_success, &[text]);
    }
}

#[test]
fn predicts_each_services_address() {
    let shared = service("a", 80, "198.18.0.7", "") + &service("b", 443, "198.18.0.7", "");
    let other = service("c", 1, "10.0.0.1", "loadBalancerClass: other");
    let from_git = service("a", 80, "198.18.0.7", "").replace("status:", "#");
    let migration = migrate(&format!("{RESOURCES}{shared}{other}{from_git}")).unwrap();
    let effects: Vec<_> = migration.services.iter().map(|change| change.effect).collect();
    assert_eq!(effects, [Effect::Unchanged; 2]);
    assert!(migration.is_success());
    for (address, spec, texts) in [
        ("10.0.0.1", "", &["(AddressChanges)"][..]),
        ("192.0.2.200", "", &["(AddressChanges)"]),
        (
            "198.18.0.7",
            "loadBalancerClass: metallb",
            &["(OtherClass)", "loadBalancerClasses", "!handleUnsetClass"],
        ),
    ] {
        assert_outcome(
            &METALLB,
            &(RESOURCES.to_owned() + &service("a", 80, address, spec)),
            false,
            texts,
        );
    }
}

#[test]
fn refuses_claims_from_an_earlier_trial() {
    let migration = convert_in(RESOURCES, None, |it| it.add(&snapshot::fixture::claim()));
    assert!(!migration.is_success());
    assert_eq!(migration.findings[0].reason, "LeftoverClaim");
}

#[test]
fn reads_speakers_and_namespaces_with_invalid_fields() {
    let objects = "---\napiVersion: apps/v1beta2\nkind: DaemonSet\nmetadata: {labels: {version: 1}}\n\
                   spec: {template: {spec: {containers: [{image: metallb/speaker, ports: $PORTS, \
                   args: [--port, 7472, --ignore-exclude-lb]}]}}}\n\
                   ---\nkind: Namespace\nmetadata: {name: shop}\nspec: none";
    let report = plain(&migrate(&format!("{RESOURCES}{objects}")).unwrap());
    assert!(report.contains("speaker.ignoreExcludeLabel"), "{report}");
}

#[test]
fn ignores_the_selector_of_stopped_speakers() {
    let speakers = "---\napiVersion: apps/v1\nkind: DaemonSet\nmetadata: {labels: {app: metallb, component: speaker}}\n\
                    spec: {template: {spec: {nodeSelector: {stopped: a}}}}\nstatus: {desiredNumberScheduled: 0}";
    let report = plain(&migrate(&format!("{RESOURCES}{speakers}")).unwrap());
    assert!(!report.contains("nodeSelector"), "{report}");
}

#[test]
fn names_the_nodes_whose_taints_keep_metallb_away() {
    let mut file = format!(
        "{RESOURCES}---\napiVersion: apps/v1\nkind: DaemonSet\nmetadata: {{labels: {{app: metallb, component: speaker}}}}\n\
         spec: {{template: {{spec: {{tolerations: [{{key: any, operator: Exists}}, {{key: gpu, value: a, effect: NoSchedule}}]}}}}}}\n"
    );
    for (name, taint) in [
        ("n1", "key: any, value: b, effect: NoExecute"),
        ("n2", "key: gpu, value: a, effect: NoSchedule"),
        ("n3", "key: gpu, value: b, effect: NoSchedule"),
        ("n4", "key: gpu, value: a, effect: NoExecute"),
        ("n5", "key: other, effect: PreferNoSchedule"),
        ("n6", "key: node.kubernetes.io/unschedulable, effect: NoSchedule"),
    ] {
        file += &format!(
            "---\napiVersion: v1\nkind: Node\nmetadata: {{name: {name}}}\nspec: {{taints: [{{{taint}}}]}}\n"
        );
    }
    let report = plain(&migrate(&file).unwrap());
    assert!(report.contains("the taints of n3, n4, but"), "{report}");
}

#[test]
fn broken_files_get_an_error_with_the_line() {
    for (file, expected) in [
        (
            RESOURCES.replace("198.18.0.0/24", "198.18.0.0/33"),
            "f:9: IPAddressPool lan: addresses[0]: the prefix",
        ),
        (
            RESOURCES.replace("priority: 10", "priority: high"),
            "f:22: IPAddressPool shop: spec.serviceAllocation.priority",
        ),
        (
            RESOURCES.replace("operator: In", "operator: Is"),
            "f:26: IPAddressPool shop: serviceSelectors[0]",
        ),
        (
            RESOURCES.replace("name: silent", "name: lan"),
            "f:28: IPAddressPool lan: the pool \"lan\" is already defined in f:1",
        ),
        (
            CONFIG_MAP.replace(".240", ".420"),
            "f:12: ConfigMap config: addresses[0]: \"172.16.0.200-172.16.0.420\"",
        ),
        (
            CONFIG_MAP.replace("layer2", "arp"),
            "f:10: ConfigMap config: address-pools[0].protocol: unknown variant `arp`",
        ),
        (
            CONFIG_MAP.replace("name: default", "name: a: b"),
            "f:9: ConfigMap config: in the text of config: ",
        ),
        (
            resource("L2Advertisement", "l", "\n  nodeSelectors:\n  - host: n1"),
            "f:7: L2Advertisement l: nodeSelectors[0]: unknown field \"host\"",
        ),
        (
            resource(
                "L2Advertisement",
                "l",
                "\n  preferredNodeSelectors: [{weight: 0, preference: {}}]",
            ),
            "f:6: L2Advertisement l: preferredNodeSelectors[0]: the weight is 0",
        ),
        (
            resource(
                "L2Advertisement",
                "l",
                "\n  preferredNodeSelectors:\n  - {weight: 1, preference: {zone: a}}",
            ),
            "f:7: L2Advertisement l: preferredNodeSelectors[0]: unknown field \"zone\"",
        ),
        (
            resource("L2Advertisement", "l", "{}").repeat(2),
            "f:7: L2Advertisement l: it is already defined in f:2",
        ),
        (
            "address-pools:\n- {name: a, protocol: layer2}\n- {name: b, protocol: l2}".to_owned(),
            "f:3: address-pools[1].protocol",
        ),
        ("kind: Deployment".to_owned(), "found no IPAddressPool"),
    ] {
        let error = migrate(&file).unwrap_err().to_string();
        assert!(error.lines().any(|it| it.starts_with(expected)), "{error}");
    }
}

#[test]
fn an_address_pool_is_ignored_beside_its_successor() {
    let former = resource(
        "AddressPool",
        "lan",
        "{protocol: layer2, addresses: [10.0.0.0/28]}",
    );
    let migration = migrate(&format!("{former}---\n{RESOURCES}")).unwrap();
    assert_eq!(migration.pools, migrate(RESOURCES).unwrap().pools);
    assert_reports(&migration, &["AddressPool lan (Superseded)"]);
}

#[test]
fn refuses_what_exceeds_a_limit_of_the_crd() {
    let pool = |count: usize| {
        let addresses: Vec<_> = (0..count)
            .map(|it| format!("10.{}.{}.1", it / 256, it % 256))
            .collect();
        resource(
            "IPAddressPool",
            "lan",
            &json!({"addresses": addresses}).to_string(),
        )
    };
    let advertisements =
        |count| String::from_iter((0..count).map(|it| resource("L2Advertisement", &format!("l{it}"), "{}")));
    assert!(migrate(&(pool(256) + &advertisements(64))).unwrap().is_success());
    for (file, expected) in [
        (
            pool(257),
            "f:2: IPAddressPool lan: in the pool \"lan\", spec.addresses would have 257 entries, and the limit is 256",
        ),
        (
            pool(1) + &advertisements(65),
            "the limit of 64 layer2 entries with \"l64\"",
        ),
        (
            pool(1) + &resource("L2Advertisement", "l", "{interfaces: [an-interface-name]}"),
            "spec.layer2[0].interfaces[0] would be \"an-interface-name\", and the limit is 16",
        ),
    ] {
        let error = migrate(&file).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn each_of_many_pools_gets_its_own_advertisement_and_line() {
    let mut file = String::new();
    for it in 0..300 {
        let spec = format!("{{addresses: [10.{}.{}.0/28], typo: 1}}", it / 256, it % 256);
        file += &resource(
            "IPAddressPool",
            &format!("p{it}, labels: {{all: a, own: v{it}}}"),
            &spec,
        );
        let selection = match it % 2 {
            0 => format!("{{ipAddressPools: [p{it}]}}"),
            _ => format!("{{ipAddressPoolSelectors: [{{matchLabels: {{all: a, own: v{it}}}}}]}}"),
        };
        file += &resource("L2Advertisement", &format!("l{it}"), &selection);
    }
    let migration = migrate(&file).unwrap();
    assert_eq!(migration.pools.len(), 300);
    for (it, pool) in migration.pools.iter().enumerate() {
        assert_eq!(
            pool["spec"]["layer2"],
            json!([{"name": format!("l{it}"), "interfaces": ["*"]}])
        );
        assert_eq!(
            migration.findings[it].object,
            format!("f:{}: IPAddressPool p{it}", 10 * it + 5)
        );
    }
}

#[test]
fn reports_objects_that_it_cannot_read_where_they_are() {
    let pool = "{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {name: a}}";
    for (more, text) in [
        (format!("kind: HelmRelease\nspec: {{values: {{extraObjects: [{pool}]}}}}"), "of the kind IPAddressPool, which is not read"),
        ("cluster:\n  inlineManifests:\n  - contents: |\n      kind: L2Advertisement\n".to_owned(), "of the kind L2Advertisement"),
        (
            "apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nspec: {patches: [{target: {kind: IPAddressPool}}]}".to_owned(),
            "contains or patches",
        ),
        (pool.replace("/v1beta1", ""), "with the apiVersion \"metallb.io\" does not exist"),
        (resource("L2Advertisment", "l", "{}"), "Use the kind L2Advertisement"),
        (resource("Pool", "p", "{}"), "The kind Pool is unknown"),
("kind: ConfigMap\ndata: {config: 'ENC[a]'}\nsops: {}".to_owned(), "sops decrypt"),
    ] {
        assert_reports(&migrate(&format!("{RESOURCES}---\n{more}")).unwrap(), &[text]);
    }
    let crd = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nspec: {names: {kind: IPAddressPool}}";
    assert_eq!(
        migrate(&format!("{RESOURCES}---\n{crd}")).unwrap().findings.len(),
        migrate(RESOURCES).unwrap().findings.len()
    );
}

#[test]
fn every_error_about_a_placeholder_has_the_next_step() {
    for (file, next_step) in [
        (
            resource("IPAddressPool", "p", "{addresses: [${RANGE}]}"),
            "flux envsubst",
        ),
        (
            resource("IPAddressPool", "p", "\n  autoAssign: ${AUTO}"),
            "flux envsubst",
        ),
        (
            resource("IPAddressPool", "p", "{addresses: ['{{ lan_range }}']}"),
            "is a template",
        ),
        (
            resource("IPAddressPool", "p", "{addresses: ['ENC[AES256_GCM,data:a]']}"),
            "sops decrypt",
        ),
        (
            format!("{{{{- if .Values.enabled }}}}\n{RESOURCES}"),
            "is a template",
        ),
        (
            CONFIG_MAP.replace("172.16.0.200-172.16.0.240", "{{ range }}"),
            "is a template",
        ),
    ] {
        let error = migrate(&file).unwrap_err().to_string();
        assert!(
            error.contains(next_step) && error.ends_with("or run without -f"),
            "{file}\n{error}"
        );
    }
    let error = migrate("a: '{{ b }}'\nc: d: e").unwrap_err().to_string();
    assert!(
        error.starts_with("f:2: ") && !error.contains("template"),
        "{error}"
    );
}

#[test]
fn leftovers_in_other_namespaces_need_no_flag() {
    let spec = "{addresses: [10.0.0.0/28], protocol: layer2}";
    let expected = migrate(RESOURCES).unwrap().pools;
    for namespace in ["metallb-system", "network"] {
        let resources = RESOURCES.replace("metallb-system", namespace);
        for file in [
            resources.clone() + &resource("IPAddressPool", "stray, namespace: default", spec),
            resource("AddressPool", "stray, namespace: former", spec) + "---\n" + &resources,
            format!(
                "{}---\n{resources}",
                CONFIG_MAP.replace("metallb-system", "former")
            ),
        ] {
            let migration = migrate(&file).unwrap();
            assert_eq!(migration.pools, expected, "{file}");
            assert_reports(&migration, &["(OtherNamespace)"]);
        }
    }
}

#[test]
fn a_config_map_does_not_decide_the_namespace_of_advertisements() {
    let file = CONFIG_MAP.to_owned()
        + &resource("IPAddressPool", "p", "{addresses: [10.0.0.0/28]}")
        + &resource("L2Advertisement", "l, namespace: network", "{}");
    assert_eq!(specs(&file)[0]["layer2"][0]["name"], "l");
}

#[test]
fn converts_only_the_config_map_that_metallb_reads() {
    let map = |name: &str| {
        let pools = format!("address-pools: [{{name: {name}, protocol: layer2, addresses: [10.0.0.1/32]}}]");
        format!("---\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{config: '{pools}'}}\n")
    };
    let flagged = controller("v0.12.1").replace("\"image\"", "\"args\":[\"--config=chart\"],\"image\"");
    for (file, used, ignored) in [
        (map("backup") + &map("config"), "config", "backup"),
        (map("config") + &map("chart") + &flagged, "chart", "config"),
        (map("one") + &map("two"), "one", "two"),
    ] {
        let migration = migrate(&file).unwrap();
        assert_eq!(by_pool(&migration, "autoAssign"), json!({used: true}));
        assert_reports(&migration, &[&format!("ConfigMap {ignored} (Superseded)")]);
    }
}

#[test]
fn config_maps_of_several_namespaces_are_not_merged() {
    let file = format!(
        "{CONFIG_MAP}---\n{}",
        CONFIG_MAP.replace("metallb-system", "former")
    );
    let error = migrate(&file).unwrap_err().to_string();
    assert!(
        error.contains("several namespaces: metallb-system, former"),
        "{error}"
    );
}

#[test]
fn ignores_a_namespace_flag_that_selects_no_pool() {
    let migration = convert_in(RESOURCES, Some("ferrolb-system"), |_| ());
    assert_eq!(migration.pools, migrate(RESOURCES).unwrap().pools);
    assert_reports(&migration, &["-n is ignored"]);
}

#[test]
fn converts_the_first_installation_and_names_the_others() {
    let controllers = ["a", "b"].map(|name| {
        let labels = json!({"app": "metallb", "component": "controller"});
        let mut controller = settings::workload(&json!({"metadata": {"labels": labels}}));
        controller.namespace = name.to_owned();
        controller
    });
    let mut findings = Vec::new();
    assert_eq!(
        namespace::of_controllers(&METALLB, &controllers, &mut findings),
        Some("a")
    );
    assert_eq!(reasons(&findings), ["OtherNamespace"]);
    assert_eq!(
        findings[0].fix.as_deref(),
        Some("To convert this one, pass -n b.")
    );
}

#[test]
fn an_address_pool_keeps_auto_assign_under_metallb_0_13() {
    let former = resource(
        "AddressPool",
        "former",
        "{protocol: layer2, addresses: [10.0.0.0/28]}",
    );
    for (version, expected) in [("v0.13.12", true), ("v0.16.1", false)] {
        let migration = migrate(&format!("{RESOURCES}{former}{}", controller(version))).unwrap();
        assert_eq!(by_pool(&migration, "autoAssign")["former"], expected, "{version}");
    }
}
