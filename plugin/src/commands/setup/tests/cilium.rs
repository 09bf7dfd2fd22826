use super::*;
use crate::snapshot::fixture::{self, node};

const BPF_HOST_ROUTING: &str = "enable-bpf-masquerade=true";

/// Adds Cilium's workloads and settings. It replaces kube-proxy unless they say otherwise.
pub(super) fn with_cilium(mut facts: Facts, settings: &str) -> Facts {
    let mut operator = workload("cilium-operator", &json!({}));
    operator.pod_selector = Some("name=cilium-operator".to_owned());
    facts
        .workloads
        .extend([workload("cilium", &json!({"name": "cilium-agent"})), operator]);
    facts.snapshot.cilium = Some(fixture::cilium(settings));
    facts
}

fn mode(settings: &str) -> Facts {
    with_cilium(cluster(&[]), settings)
}

fn object(name: &str, spec: &Value) -> kube::api::DynamicObject {
    serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
}

fn commands(plan: &Plan) -> String {
    Vec::from_iter(plan.steps.iter().flat_map(|step| step.commands.clone())).join("\n")
}

#[test]
fn chooses_the_datapath_where_ciliums_mode_allows_it() {
    let on = json!({"enabled": true, "cilium": true});
    for settings in [
        "",
        "bpf-lb-acceleration=disabled enable-ipv4-masquerade=false",
        "enable-bpf-masquerade=true enable-host-legacy-routing=true",
        "enable-bpf-masquerade=true kube-proxy-replacement=false enable-node-port=true",
    ] {
        let mut facts = mode(settings);
        facts.snapshot.add(&served("old", "192.0.2.200"));
        let plan = plan(&facts, RANGE);
        assert_eq!(values(&plan)["datapath"], on, "{settings}");
        assert_has(plain(&plan), &["less than a second", "see the client's address"]);
    }
    assert_has(
        plain(&plan(&mode("bpf-lb-mode=dsr"), RANGE)),
        &["!client's address"],
    );
    let unknown = plan(&mode("kube-proxy-replacement=probe"), RANGE);
    assert_eq!(values(&unknown)["datapath"], json!({"masquerade": false}));
}

#[test]
fn other_modes_get_withdrawal_their_cost_and_the_setting_to_change() {
    let legacy = "Set bpf.hostLegacyRouting=true in";
    for (settings, expected) in [
        (BPF_HOST_ROUTING, [legacy, "addresses break", "!give up"]),
        (
            "enable-ipv4-masquerade=false enable-ipv6-masquerade=false",
            [legacy, "about 5 s", "!XDP"],
        ),
        (
            "enable-bpf-masquerade=true bpf-lb-mode=dsr bpf-lb-algorithm=maglev",
            [legacy, "With DSR and Maglev, most", "!addresses break"],
        ),
        (
            "enable-bpf-masquerade=true datapath-mode=netkit enable-bbr=true",
            [legacy, "give up netkit", "bandwidthManager.bbr"],
        ),
        (
            "bpf-lb-acceleration=best-effort",
            [
                "Set loadBalancer.acceleration=disabled in",
                "XDP",
                "!hostLegacyRouting",
            ],
        ),
        (
            "enable-bpf-masquerade=true install-no-conntrack-iptables-rules=true",
            [
                "hostLegacyRouting=true and installNoConntrackIptablesRules=false",
                "tracking",
                "!XDP",
            ],
        ),
    ] {
        let plan = plan(&mode(settings), RANGE);
        assert_eq!(values(&plan)["datapath"], json!({"enabled": false}), "{settings}");
        assert_eq!(values(&plan)["withdrawEndpoints"], json!(["*"]));
        assert!(plan.is_success());
        assert_has(plain(&plan), &expected);
    }
    let mut two_nodes = mode(BPF_HOST_ROUTING);
    two_nodes.snapshot.nodes.remove("n3");
    assert_has(plain(&plan(&two_nodes, RANGE)), &["for most of a minute", "!5 s"]);
}

#[test]
fn a_kernel_without_tcx_matters_only_where_cilium_replaces_kube_proxy() {
    for (kernel, replaces, expected) in [
        ("6.1.0-18-amd64", true, false),
        ("5.15.0", true, false),
        ("6.6.51+rpt-rpi-v8", true, true),
        ("6.12.6-talos", true, true),
        ("7.0-rc1", true, true),
        ("5.15.0", false, true),
    ] {
        let mut facts = mode(&format!("kube-proxy-replacement={replaces}"));
        let status = json!({"status": {"nodeInfo": {"kernelVersion": kernel}}});
        facts.snapshot.add(&merged(node("n4"), status));
        let plan = plan(&facts, RANGE);
        assert_eq!(values(&plan)["datapath"]["enabled"], expected, "{kernel}");
        assert_eq!(plain(&plan).contains("the kernel of n4"), !expected);
    }
}

#[test]
fn warns_of_a_policy_that_only_snat_gets_clients_past() {
    let mut facts = mode("routing-mode=native");
    let selector = json!({"spec": {"selector": {"app": "old"}}});
    facts
        .snapshot
        .add(&merged(served("old", "192.0.2.200"), selector));
    for (entities, admits_clients) in [(json!(["cluster"]), false), (json!(["cluster", "world"]), true)] {
        let spec = json!({"endpointSelector": {}, "ingress": [{"fromEntities": entities}]});
        facts.snapshot.cilium.as_mut().unwrap().policies = Some(vec![object("all", &spec)]);
        let plan = plan(&facts, RANGE);
        assert_eq!(
            plain(&plan).contains("default/old (NetworkPolicy)"),
            !admits_clients
        );
    }
}

#[test]
fn an_installation_gets_the_value_only_as_a_suggestion() {
    let installed = |proxy_args: Option<&[&str]>| {
        let mut facts = mode("");
        let workloads = &mut facts.snapshot.installation.workloads;
        workloads.push(workload("speaker", &json!({})));
        workloads.extend(proxy_args.map(|args| workload("proxy", &json!({"args": args}))));
        plan(&facts, RANGE)
    };
    for plan in [installed(None), installed(Some(&[]))] {
        assert_has(print::values(&plan), &["# cilium: true", "!masquerade:"]);
        assert_has(plain(&plan), &["only suggest it", "most of a minute"]);
    }
    let plan = installed(Some(&["--cilium"]));
    assert_eq!(
        values(&plan)["datapath"],
        json!({"enabled": true, "cilium": true})
    );
    assert_eq!(reasons(&plan.findings), ["Direct"]);
}

#[test]
fn says_how_our_annotations_reach_the_service_of_an_ingress() {
    for (settings, expected) in [
        ("", false),
        ("enable-ingress-controller=true", true),
        (
            "enable-ingress-controller=true ingress-lb-annotation-prefixes=ferrolb.io",
            false,
        ),
    ] {
        let printed = plain(&plan(&mode(settings), RANGE));
        assert_eq!(
            printed.contains("ingressLBAnnotationPrefixes"),
            expected,
            "{settings}"
        );
    }
}

#[test]
fn checks_cilium_on_the_ipv6_loopback_address_if_it_has_no_ipv4() {
    assert_eq!(
        values(&plan(&mode("enable-ipv4=false"), RANGE))["speaker"]["proxyHealthURL"],
        "http://[::1]:9879/healthz"
    );
}

#[test]
fn the_cut_over_keeps_the_announcements_of_external_ips() {
    let mut facts = mode("enable-l2-announcements=true");
    facts.cilium_objects.pools.push(object("lan", &json!({})));
    facts.cilium_objects.policies = vec![
        object("plain", &json!({"loadBalancerIPs": true})),
        object("both", &json!({"loadBalancerIPs": true, "externalIPs": true})),
        object("external", &json!({"externalIPs": true})),
    ];
    let preview = Preview {
        has_pools: true,
        has_bgp: false,
        errors: Vec::new(),
    };
    facts.migrations.insert(Competitor::Cilium, preview);
    let commands = commands(&plan(&facts, ""));
    let (before, after) = commands.split_once("migrate cilium --cut-over").unwrap();
    assert_has(
        before,
        &["cilium-operator --replicas=0", "!kubectl delete", "!patch"],
    );
    assert_eq!(
        Vec::from_iter(after.lines().skip(3)),
        [
            "kubectl delete ciliumloadbalancerippools --all",
            r#"kubectl patch ciliuml2announcementpolicy/plain --type=merge -p '{"spec":{"loadBalancerIPs":false}}'"#,
            r#"kubectl patch ciliuml2announcementpolicy/both --type=merge -p '{"spec":{"loadBalancerIPs":false}}'"#,
            "kubectl -n system scale deployment/cilium-operator --replicas=1",
            "kubectl ferrolb doctor",
        ]
    );
}

#[test]
fn deletes_a_disabled_pool_unless_a_service_may_need_it() {
    let mut facts = mode("enable-l2-announcements=true");
    facts
        .cilium_objects
        .pools
        .push(object("old", &json!({"disabled": true})));
    facts
        .cilium_objects
        .policies
        .push(object("all", &json!({"loadBalancerIPs": true})));
    let unused = plan(&facts, RANGE);
    assert!(values(&unused)["addressPools"].is_array());
    assert_has(
        commands(&unused),
        &["ciliumloadbalancerippool/old", "ciliuml2announcementpolicy/all"],
    );

    facts.snapshot.add(&served("old", "192.0.2.70"));
    let used = plan(&facts, RANGE);
    assert!(values(&used)["addressPools"].is_null());
    assert_has(commands(&used), &["!delete"]);
}

#[test]
fn turns_node_ipam_off_before_it_creates_the_pool() {
    let mut facts = mode("enable-node-ipam=true default-lb-service-ipam=nodeipam");
    facts.snapshot.add(&served("old", "192.0.2.11"));
    assert_has(plain(&plan(&facts, "")), &["FIRST-LAST", "!patch configmap"]);
    let plan = plan(&facts, RANGE);
    assert!(values(&plan)["addressPools"].is_null());
    let commands = commands(&plan);
    let (before, _) = commands.split_once("AddressPool").unwrap();
    assert_has(
        before,
        &[
            "patch configmap cilium-config",
            "rollout status deployment/cilium-operator",
        ],
    );
}
