//! Tests of the warnings about releases, values, arguments and variables that are not understood.

use super::*;

fn release(name: &str, chart: &str, values: &str) -> String {
    format!(
        "kind: HelmRelease\nmetadata: {{name: {name}}}\nspec: {{chart: {{spec: {{chart: {chart}}}}}, values: {{{values}}}}}"
    )
}

fn daemon_set(image: &str, fields: &str) -> String {
    format!(
        "apiVersion: apps/v1\nkind: DaemonSet\nspec: {{template: {{spec: {{containers: [{{image: {image}, {fields}}}]}}}}}}"
    )
}

/// Expects one NotRead warning with the text, or none if the text is empty.
#[track_caller]
fn assert_not_read(product: &Product, file: &str, text: &str) {
    let (objects, findings) = manifests::parse("f", file.as_bytes()).unwrap();
    let mut source = collect::of_files(product, objects, findings, None).unwrap();
    let mut findings = Migration::of(product, &mut source).unwrap().findings;
    findings.retain(|finding| finding.is(Reason::NotRead));
    assert_eq!(
        findings.len(),
        usize::from(!text.is_empty()),
        "{file}: {findings:?}"
    );
    assert!(
        findings.iter().all(|finding| finding.message.contains(text)),
        "{file}: {findings:?}"
    );
}

#[test]
fn names_a_misspelled_kind() {
    for (product, api_version, kind, text) in [
        (&KUBE_VIP, "v1", "kind: Configmap", "Configmap is unknown in v1"),
        (&KUBE_VIP, "apps/v1", "kind: DeamonSet", "DeamonSet"),
        (&KUBE_VIP, "v1", "Kind: ConfigMap", "no kind"),
        (&METALLB, "v1", "kind: Servcie", "Servcie"),
        (
            &METALLB,
            "helm.toolkit.fluxcd.io/v2",
            "kind: HelmRelase",
            "HelmRelase",
        ),
        (&METALLB, "argoproj.io/v1alpha1", "kind: Aplication", "Aplication"),
        (
            &CILIUM,
            "cilium.io/v2",
            "kind: CiliumLoadBalancerPool",
            "CiliumLoadBalancerPool",
        ),
        (&CILIUM, "cilium.io/v2", "kind: CiliumNetworkPolicy", ""),
        (&METALLB, "v1", "kind: ServiceAccount", ""),
        (&METALLB, "example.org/v1", "kind: Widget", ""),
    ] {
        let file = format!("apiVersion: {api_version}\n{kind}\nmetadata: {{name: a}}");
        assert_not_read(product, &file, text);
    }
}

#[test]
fn names_a_release_of_another_chart() {
    let nested = "pods: [{main: {image: {repository: example.org/kube-vip}}}]";
    for (product, name, values, text) in [
        (&KUBE_VIP, "lb", nested, "kube-vip's image from the chart generic"),
        (
            &METALLB,
            "lb",
            "image: 'example.org:5000/metallb/speaker:v1'",
            "MetalLB's image",
        ),
        (&CILIUM, "cilium-pools", "", "named after Cilium"),
        (&CILIUM, "ui", "image: cilium/hubble-ui", ""),
        (&KUBE_VIP, "lb", "vip: {enabled: false, image: kube-vip}", ""),
    ] {
        assert_not_read(product, &release(name, "generic", values), text);
    }
    assert_not_read(&KUBE_VIP, nested, "an unknown chart");
    let helmfile = "releases: [{chart: repo/kube-vip, values: [{image: {repository: kube-vip}}]}]";
    assert_not_read(&KUBE_VIP, helmfile, "");
}

#[test]
fn names_unknown_and_indirect_values() {
    for (product, values, text) in [
        (
            &KUBE_VIP,
            "envValueFrom: {vip_interface: {secretKeyRef: {}}}",
            "envValueFrom",
        ),
        (&KUBE_VIP, "envFrom: [{configMapRef: {name: site}}]", "envFrom"),
        (
            &KUBE_VIP,
            "envFrom: [], envValueFrom: {vip_nodename: {fieldRef: {}}}",
            "",
        ),
        (
            &KUBE_VIP,
            "extraArgs: {a: b}, env: {svc_namespace: a}",
            ": env.svc_namespace, extraArgs.",
        ),
        (&KUBE_VIP, "extraArgs: {}, env: {vip_leaseduration: 5}", ""),
        (
            &METALLB,
            "speaker: {nodeselector: {a: b}}, pools: [a]",
            ": pools, speaker.nodeselector.",
        ),
        (&METALLB, "speaker.enabled: false", ": speaker.enabled."),
        (&METALLB, "speaker: {logLevel: debug, frr: {enabled: false}}", ""),
        (
            &CILIUM,
            "devices: eth1, l2announcements: {interface: a}",
            ": devices, l2announcements.interface.",
        ),
        (
            &CILIUM,
            "hubble: {enabled: true}, l2announcements: {leaseDuration: 3s}",
            "",
        ),
    ] {
        assert_not_read(product, &release("lb", product.name, values), text);
    }
    let operator = "apiVersion: metallb.io/v1beta1\nkind: MetalLB\nspec: {logLevel: info, zones: [a]}";
    assert_not_read(&METALLB, operator, ": zones.");
    let config = "kind: ConfigMap\nmetadata: {name: cilium-config}\ndata: {debug: 'true', devices: eth1}";
    assert_not_read(&CILIUM, config, ": devices.");
}

#[test]
fn names_unknown_arguments_and_variables_without_their_values() {
    for (product, image, fields, text) in [
        (
            &KUBE_VIP,
            "kube-vip",
            "args: [manager, --interface, eth1, --peerPass=x]",
            ": --interface, --peerPass.",
        ),
        (
            &KUBE_VIP,
            "kube-vip",
            "env: [{name: vip_interfaces, value: eth1}]",
            ": vip_interfaces.",
        ),
        (
            &KUBE_VIP,
            "kube-vip-cloud-provider",
            "envFrom: [{}], args: [--v=2]",
            ": envFrom.",
        ),
        (
            &METALLB,
            "metallb/speaker",
            "args: [--port=7472, -lb-class=a]",
            ": -lb-class.",
        ),
        (
            &METALLB,
            "metallb/speaker",
            "env: [{name: METALLB_ML_LABELS}]",
            "",
        ),
        (&METALLB, "nginx", "args: [--other]", ""),
    ] {
        assert_not_read(product, &daemon_set(image, fields), text);
    }
}

#[test]
fn names_the_products_annotations_that_nothing_reads() {
    let metallb = include_str!("../../../../../tests/samples/metallb/resources.yaml");
    let kube_vip = include_str!("../../../../../tests/samples/kube-vip/resources.yaml");
    let cilium = include_str!("../../../../../tests/samples/cilium/resources.yaml");
    for (product, file, key, is_named) in [
        (&METALLB, metallb, "metallb.universe.tf/pool", true),
        (&METALLB, metallb, "metallb.io/allow-shared-ip", false),
        (&METALLB, metallb, "metallb.io/ip-allocated-from-pool", false),
        (&METALLB, metallb, "example.com/owner", false),
        (&KUBE_VIP, kube_vip, "kube-vip.io/loadbalancerHostname", true),
        (&KUBE_VIP, kube_vip, "kube-vip.io/vipHost", false),
        (&CILIUM, cilium, "service.cilium.io/nodes", true),
        (&CILIUM, cilium, "service.cilium.io/node", false),
        (&CILIUM, cilium, "service.cilium.io/global", false),
    ] {
        let service = load_balancer("s", &[], annotated(key, "x"));
        assert_not_read(
            product,
            &format!("{file}{service}"),
            if is_named { key } else { "" },
        );
    }
}
