//! The control plane VIP, which no Helm upgrade touches: a released manifest may run a newer image, and a newer plugin
//! may read released pods.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::ADMIN_PORT;
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::lab::ha::{HaLab, VIP4};
use ferrolb_tests::lab::{eventually, http};
use ferrolb_tests::release::Release;
use ferrolb_tests::timeouts::RECONCILE;
use serde::Deserialize;
use serde_json::{Value, json};

use super::objects::fields;
use super::plugin::Recorded;
use super::{admin, check_kept, shape};

const KEY: &str = "control-plane-key.txt";

/// The responses of the API server while the released pods ran, and the released plugin's report.
#[derive(Deserialize)]
struct Pods {
    pods: Value,
    nodes: Value,
    /// By pod name.
    metrics: Value,
    status: Value,
}

#[tokio::test(flavor = "multi_thread")]
async fn released_manifests_and_keys_start_the_program() -> Result<()> {
    for release in releases() {
        for manifest in manifests(&release)? {
            let checked = check_program(&release, &manifest.output).await;
            checked.with_context(|| format!("release {}: {}", release.name, manifest.arguments))?;
        }
    }
    Ok(())
}

#[test]
fn the_plugin_prints_the_released_objects_for_the_released_flags() -> Result<()> {
    for release in releases() {
        for old in manifests(&release)? {
            let new = plugin(&release, &old.arguments)?;
            check_kept(&old.arguments, &shape("", &old.output), &shape("", &new))?;
            // Scripts select the objects by position, and running pods must keep their key and their selector.
            let mut stable = fields("", &old.output);
            let parts = [".kind =", ".metadata.", ".data.", ".selector.", ".hostPath."];
            stable.retain(|field| parts.iter().any(|part| field.contains(part)));
            check_kept(&old.arguments, &stable, &fields("", &new))?;
        }
    }
    Ok(())
}

#[test]
fn the_plugin_reads_released_pods() -> Result<()> {
    for release in releases() {
        let recorded: Pods = serde_json::from_str(&release.read("control-plane-pods.json")?)?;
        let old = fields("", &recorded.status);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let line = format!("status -o json --server http://{}", listener.local_addr()?);
        thread::spawn(move || {
            listener
                .incoming()
                .try_for_each(|stream| recorded.respond(&stream?))
        });
        let new = plugin(&release, &line)?;
        check_kept(release.name, &old, &fields("", &new["controlPlane"]))?;
    }
    Ok(())
}

fn releases() -> impl Iterator<Item = Release> {
    Release::all().filter(|release| release.has("control-plane"))
}

fn manifests(release: &Release) -> Result<Vec<Recorded>> {
    Ok(serde_json::from_str(
        &release.read("control-plane-manifests.json")?,
    )?)
}

async fn check_program(release: &Release, manifest: &Value) -> Result<()> {
    let pod = manifest.pointer("/items/1/spec/template").unwrap_or(manifest);
    let container = &pod["spec"]["containers"][0];
    let arguments = Vec::<&str>::deserialize(&container["args"])?;
    ensure!(arguments[0] == "control-plane", "{arguments:?}");
    let lab = HaLab::create()?;
    fs::write(lab.home().path("gossip-key"), release.read(KEY)?)?;
    lab.start_programs(&arguments[1..])?;
    let owner = lab.wait_owner(VIP4, None).await?;

    let get = async |port: u16, path: &str| {
        http::request(owner.netns(), "GET", (Ipv4Addr::LOCALHOST, port).into(), path).await
    };
    let probes = ["livenessProbe", "readinessProbe"].map(|probe| &container[probe]["httpGet"]);
    let metrics = json!({"port": container["ports"][0]["containerPort"], "path": "/metrics"});
    eventually(RECONCILE, "the probes pass and the pages match", async || {
        for request in probes.into_iter().chain([&metrics]) {
            let path = request["path"].as_str().context("no path")?;
            let answer = get(u16::deserialize(&request["port"])?, path).await?;
            ensure!(answer.status == 200, "{request}: {answer:?}");
        }
        admin::check(release, "control-plane", async |path| get(ADMIN_PORT, path).await).await
    })
    .await
}

/// Runs the plugin without a kubeconfig, next to the released key.
fn plugin(release: &Release, line: &str) -> Result<Value> {
    let output = Command::new(Artifacts::from_env()?.tools().join("kubectl-ferrolb"))
        .args(line.split(' '))
        .env_clear()
        .env("HOME", release.directory())
        .current_dir(release.directory())
        .output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("kubectl ferrolb {line}: {output:?}"))
}

impl Pods {
    /// Answers one request as the API server did. All other lists are empty.
    fn respond(&self, mut stream: &TcpStream) -> Result<()> {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let url = head.first().and_then(|line| line.split(' ').nth(1));
        let list = |items: &Value| json!({"metadata": {"resourceVersion": "1"}, "items": items}).to_string();
        let segments: Vec<_> = url.unwrap_or_default().split(['/', '?']).collect();
        let body = match segments[..] {
            [.., "pods", pod, "proxy", "metrics"] => {
                let page = pod
                    .strip_suffix(":7977")
                    .and_then(|pod| self.metrics[pod].as_str());
                page.unwrap_or_default().to_owned()
            }
            [.., "kube-system", "pods", _] => list(&self.pods),
            [.., "nodes", _] => list(&self.nodes),
            _ => list(&json!([])),
        };
        let head = format!("Content-Length: {}\r\nConnection: close", body.len());
        Ok(write!(stream, "HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}")?)
    }
}
