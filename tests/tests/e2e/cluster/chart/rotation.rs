//! Rotated Secrets and tokens are reloaded after the process has dropped privileges.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::ByteString;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::super::fixtures;
use super::confinement::{TOKEN, processes};

const NEW: &[u8] = b"\na second secret that is long enough\n";

/// Adds a second gossip key, the first step of a rotation, and waits until every speaker loads it.
pub(super) async fn check_secret(lab: &Lab) -> Result<()> {
    let secrets: Api<Secret> = Api::namespaced(lab.client(), chart::NAMESPACE);
    let mut secret = secrets.get("ferrolb-gossip").await?;
    let data = secret.data.get_or_insert_default();
    let ByteString(key) = data.get_mut("key").context("the controller has made a key")?;
    key.extend_from_slice(NEW);
    secrets
        .replace("ferrolb-gossip", &PostParams::default(), &secret)
        .await?;
    for pod in fixtures::pods(lab, "speaker").await? {
        let name = pod.name_any();
        eventually(SETTLING, &format!("{name} has both secrets"), async || {
            let log = lab.kubectl(["logs", "-n", chart::NAMESPACE, &name])?;
            ensure!(logs::count(&log, "gossip_keys_reloaded")? > 0, "{log}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Invalidates all tokens and makes the kubelets renew them, as they do every 48 minutes. The processes
/// must serve a new Service without restarting.
pub(super) async fn check_token(lab: &Lab) -> Result<()> {
    let old = tokens(lab)?;
    lab.api_server().replace_token_key().await?;
    for (process, token) in &old {
        ensure!(
            !is_accepted(lab, token).await?,
            "the old token of {} is still valid",
            process.display()
        );
    }
    for node in lab.nodes() {
        node.restart_kubelet()?;
    }
    eventually(SETTLING, "every program has another token", async || {
        let new = tokens(lab)?;
        ensure!(
            new.keys().eq(old.keys()),
            "{:?} became {:?}",
            old.keys(),
            new.keys()
        );
        for (process, token) in &new {
            ensure!(
                old.get(process) != Some(token),
                "{} has the old token",
                process.display()
            );
            ensure!(
                is_accepted(lab, token).await?,
                "{} has an invalid token",
                process.display()
            );
        }
        Ok(())
    })
    .await?;
    lab.create_load_balancer("later", json!({ "selector": { "app": "web" } }))
        .await?;
    let addresses = eventually(SETTLING * 2, "a new Service has addresses", async || {
        lab.wait_addresses("later", 2).await
    })
    .await?;
    fixtures::wait_served(lab, &addresses).await?;
    follow_the_api(lab).await?;
    ensure!(tokens(lab)?.keys().eq(old.keys()), "a process restarted");
    Ok(())
}

/// Waits until every process has read all claims from the API server. State transfer from a peer could
/// otherwise hide a speaker's broken watch.
async fn follow_the_api(lab: &Lab) -> Result<()> {
    let count = fixtures::claims(lab).await?.len();
    eventually(SETTLING * 2, "every program knows the new claims", async || {
        for node in lab.nodes() {
            let state: Value = serde_json::from_str(&node.speaker_admin("/debug/state").await?.body)?;
            let known = &state["api"]["objects"]["addressclaims"];
            ensure!(*known == count, "{} knows {known} of {count}", node.name());
        }
        for pod in fixtures::pods(lab, "controller").await? {
            let page = fixtures::controller_page(lab, &pod.name_any(), "/debug/state")?;
            let state: Value = serde_json::from_str(&page)?;
            let known = state["claims"].as_array().map(Vec::len);
            ensure!(
                known == Some(count),
                "{} knows {known:?} of {count}",
                pod.name_any()
            );
        }
        Ok(())
    })
    .await
}

/// The tokens of our programs in pods, by process.
fn tokens(lab: &Lab) -> Result<BTreeMap<PathBuf, String>> {
    let mut tokens = BTreeMap::new();
    for program in ["ferrolb-speaker", "ferrolb-controller"] {
        for process in processes(lab, program)? {
            let token = fs::read_to_string(process.join(TOKEN))?;
            tokens.insert(process, token);
        }
    }
    ensure!(!tokens.is_empty(), "no program runs");
    Ok(tokens)
}

/// Whether the API server authenticates this token.
async fn is_accepted(lab: &Lab, token: &str) -> Result<bool> {
    let review = TokenReview {
        spec: TokenReviewSpec {
            token: Some(token.to_owned()),
            ..Default::default()
        },
        ..Default::default()
    };
    let reviews: Api<TokenReview> = Api::all(lab.client());
    let review = reviews.create(&PostParams::default(), &review).await?;
    Ok(review.status.and_then(|status| status.authenticated) == Some(true))
}
