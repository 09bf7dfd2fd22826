//! Tests of the places where people keep Helm values.

use super::*;

const POOL: &str = "apiVersion: metallb.io/v1beta1\nkind: IPAddressPool\nmetadata: {name: lan}\nspec: {addresses: [192.0.2.16/28]}\n\
                    ---\napiVersion: metallb.io/v1beta1\nkind: L2Advertisement\nmetadata: {name: lan}";
const WINS: &str = "{loadBalancerClass: wins}";
const LOSES: &str = "{loadBalancerClass: loses}";

fn object(api_version: &str, kind: &str, name: &str, rest: &str) -> String {
    format!("---\napiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: {name}}}\n{rest}\n")
}

fn flux(spec: &str) -> String {
    object(
        "helm.toolkit.fluxcd.io/v2",
        "HelmRelease",
        "lb",
        &format!("spec: {{{spec}}}"),
    )
}

fn argo_cd(spec: &str) -> String {
    object(
        "argoproj.io/v1alpha1",
        "Application",
        "lb",
        &format!("spec: {{{spec}}}"),
    )
}

fn k3s(kind: &str, spec: &str) -> String {
    object("helm.cattle.io/v1", kind, "lb", &format!("spec: {{{spec}}}"))
}

fn config_map(key: &str, text: &str) -> String {
    object("v1", "ConfigMap", "v", &format!("data: {{{key}: '{text}'}}"))
}

/// The messages for a release in `apps/lb/release.yaml`, beside a values file.
fn messages(release: &str, values: &str) -> Vec<String> {
    let files = [
        ("pool", POOL),
        ("repo/apps/lb/release.yaml", release),
        ("repo/apps/lb/values.yaml", values),
    ];
    let findings = convert_all(&METALLB, &files).unwrap().findings.into_iter();
    let findings = findings
        .filter(|it| it.reason != "AddressesUnknown" && !it.message.contains("patches are not applied"));
    findings.map(|it| it.message).collect()
}

const CHART: &str = "chart: {spec: {chart: metallb}}";
const FROM: &str = "valuesFrom: [{kind: ConfigMap, name: v}]";

/// Checks which values win. In the release, `WINS` and `LOSES` stand for those constants.
#[track_caller]
fn wins(release: &str, values: &str) {
    let release = release.replace("WINS", WINS).replace("LOSES", LOSES);
    assert_eq!(messages(&release, values), ["MetalLB serves the class wins."]);
}

#[test]
fn merges_the_values_of_flux() {
    let of_chart = |more: &str| flux(&format!("{CHART}, {more}"));
    let stored = |values| config_map("values.yaml", values);
    wins(&(of_chart(FROM) + &stored(WINS)), "");
    wins(&(stored(LOSES) + &of_chart(&format!("{FROM}, values: WINS"))), "");
    wins(&stored(WINS), "");
    let targeted = "values: LOSES, valuesFrom: [{kind: Secret, name: v, valuesKey: class, targetPath: loadBalancerClass}]";
    let secret = object("v1", "Secret", "v", "data: {class: d2lucw==}");
    wins(&(flux(&format!("{CHART}, {targeted}")) + &secret), "");
    let url = "spec: {url: 'oci://example.org/metallb'}";
    let repository = object("source.toolkit.fluxcd.io/v1", "OCIRepository", "r", url);
    let by_reference = flux("chartRef: {kind: OCIRepository, name: r}, values: WINS");
    wins(&(by_reference + &repository), "");
    let umbrella = "chart: {spec: {chart: platform}}, values: {metallb: WINS}";
    wins(&flux(umbrella), "");
}

#[test]
fn merges_the_values_of_argo_cd() {
    for helm in [
        "values: 'WINS'",
        "values: 'LOSES', valuesObject: WINS",
        "valuesObject: LOSES, parameters: [{name: loadBalancerClass, value: wins}]",
    ] {
        wins(
            &argo_cd(&format!("source: {{chart: metallb, helm: {{{helm}}}}}")),
            "",
        );
    }
    let rooted = "sources: [{ref: git}, {chart: metallb, helm: {valueFiles: [$git/apps/lb/values.yaml]}}]";
    wins(&argo_cd(rooted), WINS);
    let local = "source: {path: apps/lb, helm: {valueFiles: [values.yaml], values: 'WINS'}}";
    wins(&argo_cd(local), LOSES);
    let spec = "spec: {template: {spec: {source: {chart: metallb, helm: {valuesObject: WINS}}}}}";
    wins(&object("argoproj.io/v1alpha1", "ApplicationSet", "lb", spec), "");
}

#[test]
fn merges_the_values_of_k3s_kustomize_and_helmfile() {
    let (chart, config) = (
        |spec| k3s("HelmChart", spec),
        k3s("HelmChartConfig", "valuesContent: 'WINS'"),
    );
    for release in [
        chart("chart: 'https://example.org/metallb-0.15.2.tgz', valuesContent: 'WINS'"),
        chart("chart: metallb, valuesContent: 'LOSES', set: WINS"),
        config.clone() + &chart("chart: metallb, valuesContent: 'LOSES'"),
        config,
    ] {
        wins(&release, "");
    }
    let kustomize = |more| format!("helmCharts: [{{name: metallb, valuesFile: values.yaml, {more}}}]");
    wins(&kustomize("valuesInline: WINS"), LOSES);
    wins(&kustomize("valuesInline: LOSES, valuesMerge: merge"), WINS);
    let helmfile = |more| format!("releases: [{{chart: repo/metallb, {more}}}]");
    wins(&helmfile("values: [LOSES, ../lb/values.yaml]"), WINS);
    let set = "values: [values.yaml], set: [{name: loadBalancerClass, value: wins}]";
    wins(&helmfile(set), LOSES);
}

#[test]
fn ignores_the_values_of_other_charts() {
    for (release, values) in [
        (
            flux(&format!(
                "chart: {{spec: {{chart: web}}}}, {FROM}, values: {LOSES}"
            )),
            "",
        ),
        (argo_cd("source: {chart: web, helm: {values: 'a: b: c'}}"), ""),
        (
            "releases: [{chart: repo/web, values: [values.yaml]}]".to_owned(),
            LOSES,
        ),
        (
            format!("releases: [{{chart: repo/metallb, installed: false, values: [{LOSES}]}}]"),
            "",
        ),
        (
            "metallb: {enabled: false, loadBalancerClass: loses}".to_owned(),
            "",
        ),
    ] {
        assert_eq!(messages(&release, values), [""; 0], "{release}");
    }
}

#[test]
fn names_the_values_that_the_input_lacks() {
    for (release, subject) in [
        (
            flux(&format!("{CHART}, {FROM}")),
            "values.yaml in the ConfigMap v",
        ),
        (
            flux(&format!("{CHART}, {FROM}")) + &config_map("values.yaml", "ENC[AES256_GCM]"),
            "plain-text values",
        ),
        (flux(&format!("{CHART}, postRenderers: [{{}}]")), "postRenderers"),
        (
            flux("chart: {spec: {chart: metallb-config}}"),
            "the chart metallb-config renders",
        ),
        (
            argo_cd("source: {chart: metallb, helm: {valueFiles: [$git/other/prod.yaml]}}"),
            "the file other/prod.yaml",
        ),
        (
            "releases: [{chart: repo/metallb, values: [a.yaml.gotmpl]}]".to_owned(),
            "a.yaml.gotmpl",
        ),
    ] {
        let messages = messages(&release, "");
        assert!(
            matches!(&messages[..], [only] if only.contains(subject)),
            "{release}{messages:?}"
        );
    }
}

#[test]
fn broken_values_get_an_error_with_the_line() {
    let release = object(
        "helm.cattle.io/v1",
        "HelmChart",
        "lb",
        "spec:\n  chart: metallb\n  valuesContent: |\n    a: 1\n    b: c: d",
    );
    let error = convert(&METALLB, &release).unwrap_err().to_string();
    assert!(
        error.starts_with("f:9: HelmChart lb: in the text of valuesContent: "),
        "{error}"
    );
}

#[test]
fn broken_values_beside_pools_get_a_warning() {
    for (release, cause) in [
        (
            argo_cd("source: {chart: metallb, helm: {values: 'a: {{ .b }}'}}"),
            "the template expression {{ .b }}",
        ),
        (flux(&format!("{CHART}, values: text")), "not a YAML mapping"),
    ] {
        let migration = convert_all(&METALLB, &[("pool", POOL), ("release", release.as_str())]).unwrap();
        assert!(migration.is_success(), "{release}");
        assert_reports(&migration, &["Helm values (NotRead)", cause]);
    }
}

#[test]
fn reads_the_pools_of_a_renamed_chart() {
    let pools = "{address-pools: [{name: a, protocol: layer2, addresses: [10.0.0.0/28]}]}";
    let release = flux(&format!(
        "chart: {{spec: {{chart: ./charts/lb}}}}, values: {{configInline: {pools}}}"
    ));
    let migration = convert(&METALLB, &release).unwrap();
    assert_eq!(by_pool(&migration, "addresses"), json!({"a": ["10.0.0.0/28"]}));
}
