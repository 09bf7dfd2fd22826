//! Tests of the chart values that replace MetalLB's monitoring.

use super::*;

const POOL: &str = "apiVersion: metallb.io/v1beta1\nkind: IPAddressPool\nmetadata: {name: lan}\nspec: {addresses: [192.0.2.16/28]}";

fn fixes(object: &str) -> Vec<String> {
    let migration = convert_all(&METALLB, &[("pool", POOL), ("object", object)]).unwrap();
    assert!(migration.is_success(), "{}", plain(&migration));
    let findings = migration.findings.into_iter();
    findings
        .filter(|it| it.is(Reason::NotCarriedOver))
        .filter_map(|it| it.fix)
        .collect()
}

fn release(prometheus: &str) -> String {
    format!(
        "apiVersion: helm.toolkit.fluxcd.io/v2\nkind: HelmRelease\nmetadata: {{name: lb}}\n\
         spec: {{chart: {{spec: {{chart: metallb}}}}, values: {{prometheus: {{{prometheus}}}}}}}"
    )
}

fn monitor(metadata: &str) -> String {
    format!("apiVersion: monitoring.coreos.com/v1\nkind: ServiceMonitor\nmetadata: {{{metadata}}}")
}

#[test]
fn gives_the_values_for_monitors_alerts_and_their_labels() {
    let on = json!({"enabled": true});
    let labeled = json!({"labels": {"release": "stack"}, "podMonitor": on});
    for (object, values) in [
        (
            release("serviceMonitor: {enabled: true}, prometheusRule: {enabled: true}"),
            &json!({"podMonitor": on, "prometheusRule": on}),
        ),
        (
            release("podMonitor: {enabled: true, additionalLabels: {release: stack}}"),
            &labeled,
        ),
        (
            release("serviceMonitor: {enabled: true, speaker: {additionalLabels: {release: stack}}}"),
            &labeled,
        ),
        (
            monitor("name: speaker, namespace: metallb-system, labels: {release: stack, helm.sh/chart: a}"),
            &labeled,
        ),
    ] {
        let expected = format!("Set FerroLB's chart value monitoring to {values}.");
        assert_eq!(fixes(&object), [expected], "{object}");
    }
    assert_has(
        fixes(&release("scrapeAnnotations: true")).concat(),
        &["docs/monitoring.md"],
    );
}

#[test]
fn ignores_disabled_monitors_and_those_of_other_programs() {
    for object in [
        release("podMonitor: {enabled: false}"),
        release("podMonitor: 7"),
        monitor("name: web"),
    ] {
        assert_eq!(fixes(&object), [""; 0], "{object}");
    }
}
