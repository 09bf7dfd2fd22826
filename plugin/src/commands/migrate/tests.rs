//! Tests of the conversion and the report, on files.

mod bgp;
mod cilium;
mod helm;
mod kube_vip;
mod metallb;
mod samples;

use serde_json::json;

use super::cilium::PRODUCT as CILIUM;
use super::kube_vip::PRODUCT as KUBE_VIP;
use super::metallb::PRODUCT as METALLB;
use super::*;
use crate::finding::reasons;
use crate::output::plain;

fn convert(product: &Product, file: &str) -> Result<Migration> {
    convert_all(product, &[("f", file)])
}

/// Takes the name and the text of each file.
fn convert_all(product: &Product, files: &[(&str, &str)]) -> Result<Migration> {
    let run = || {
        let (mut objects, mut findings) = (Vec::new(), Vec::new());
        for (name, text) in files {
            let (read, skipped) = manifests::parse(name, text.as_bytes())?;
            objects.extend(read);
            findings.extend(skipped);
        }
        Migration::of(
            product,
            &mut collect::of_files(product, (objects, findings), None)?,
        )
    };
    with_placeholder_fixes(run())
}

/// One field of each pool's spec, by the pool's name.
fn by_pool(migration: &Migration, field: &str) -> Value {
    let pools = migration.pools.iter();
    Value::Object(
        pools
            .map(|it| {
                (
                    manifests::text(it, "/metadata/name").to_owned(),
                    it["spec"][field].clone(),
                )
            })
            .collect(),
    )
}

#[track_caller]
fn assert_reports(migration: &Migration, texts: &[&str]) {
    let report = plain(migration);
    for text in texts {
        assert!(report.contains(text), "no {text:?} in:\n{report}");
    }
}

#[track_caller]
fn assert_keeps_all(migration: &Migration, services: usize) {
    let effects: Vec<_> = migration
        .services
        .iter()
        .map(|it| (it.effect, it.cause.is_some()))
        .collect();
    assert_eq!(
        effects,
        vec![(Effect::Unchanged, false); services],
        "{}",
        plain(migration)
    );
    assert!(migration.is_success(), "{}", plain(migration));
}

/// A Service in `default` with these addresses in its status. `change` is merged into it.
fn load_balancer(name: &str, addresses: &[&str], change: Value) -> String {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}, "status": {"loadBalancer": {"ingress": ingress}},
    });
    format!("\n---\n{}\n", snapshot::fixture::merged(service, change))
}

fn annotated(key: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}
