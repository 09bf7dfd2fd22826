//! Tests of the conversion and the report, on files.

mod bgp;
mod cilium;
mod helm;
mod kube_vip;
mod lockout;
mod metallb;
mod monitoring;
mod samples;
mod selectors;
mod subnets;
mod unknown;

use serde_json::json;

use super::cilium::PRODUCT as CILIUM;
use super::kube_vip::PRODUCT as KUBE_VIP;
use super::metallb::PRODUCT as METALLB;
use super::*;
use crate::finding::reasons;
use crate::output::plain;
use crate::snapshot::fixture::assert_has;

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
        Migration::of(product, &mut collect::of_files(product, objects, findings, None)?)
    };
    with_placeholder_fixes(run()).and_then(with_pools)
}

/// Without a pool, the command fails after its report.
fn with_pools(migration: Migration) -> Result<Migration> {
    anyhow::ensure!(
        !migration.pools.is_empty(),
        "{}{}",
        plain(&migration),
        migration.conclusion
    );
    Ok(migration)
}

/// Converts one file, after a change to what was read from it.
fn convert_in(file: &str, namespace: Option<&str>, change: impl FnOnce(&mut Snapshot)) -> Migration {
    let files = manifests::parse("f", file.as_bytes()).unwrap();
    let (objects, findings) = files;
    let mut source = collect::of_files(&METALLB, objects, findings, namespace).unwrap();
    change(&mut source.snapshot);
    Migration::of(&METALLB, &mut source).unwrap()
}

fn name(object: &Value) -> String {
    manifests::text(object, "/metadata/name").to_owned()
}

/// One field of each pool's spec, by the pool's name.
fn by_pool(migration: &Migration, field: &str) -> Value {
    let pools = migration.pools.iter();
    pools.map(|it| (name(it), it["spec"][field].clone())).collect()
}

/// MetalLB's controller with this image tag.
fn controller(version: &str) -> String {
    let pod = json!({"containers": [{"image": format!("quay.io/metallb/controller:{version}")}]});
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"template": {"spec": pod}}});
    format!("---\n{object}\n")
}

/// Checks the report on a file. It must have an error unless `is_success`.
#[track_caller]
fn assert_outcome(product: &Product, file: &str, is_success: bool, texts: &[&str]) {
    let migration = convert(product, file).unwrap();
    assert_reports(&migration, texts);
    assert_eq!(migration.is_success(), is_success, "{}", plain(&migration));
}

#[track_caller]
fn assert_reports(migration: &Migration, texts: &[&str]) {
    assert_has(plain(migration), texts);
}

#[track_caller]
fn assert_keeps_all(migration: &Migration, services: usize) {
    let is_kept = |it: &Change| it.effect == Effect::Unchanged && it.cause.is_none();
    let kept: Vec<_> = migration.services.iter().map(is_kept).collect();
    assert_eq!(kept, vec![true; services], "{}", plain(migration));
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
