//! Makes the common mistakes at once, and checks that each is named and that no password shows.

use std::fs;

use anyhow::{Result, ensure};
use ferrolb_crds::BGPPeer;
use ferrolb_crds::bgp::PASSWORDS_SECRET;
use ferrolb_tests::lab::product::NAMESPACE;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::{INNER_ASN, peer};
use crate::lab::bgp::{only, wait_error};
use crate::plugin::Plugin;

/// The router's, and a wrong one.
pub(super) const PASSWORDS: [&str; 2] = ["Correct-horse-1", "Battery-staple-2"];

const OTHER_ASN: u32 = 65_099;

/// A node, its peer, and the reason why their session fails.
const FAILURES: [[&str; 3]; 4] = [
    ["n1", "edge", "WrongPassword"],
    ["n1", "inner", "WrongLocalASN"],
    ["n2", "inner-n2", "WrongPeerASN"],
    ["n1", "far", "ConnectionRefused"],
];

/// Writes the password with the newline that `kubectl create secret --from-file` would keep.
pub(super) async fn set_password(lab: &Lab, password: &str) -> Result<()> {
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": PASSWORDS_SECRET},
        "data": {"edge": ByteString(format!("{password}\n").into_bytes())},
    });
    Api::<Secret>::namespaced(lab.client(), NAMESPACE)
        .patch(
            PASSWORDS_SECRET,
            &PatchParams::apply("lab"),
            &Patch::Apply(secret),
        )
        .await?;
    Ok(())
}

/// The router `far` must have stopped. The caller repairs the password and the peer `inner`.
pub(super) async fn check(lab: &Lab) -> Result<()> {
    set_password(lab, PASSWORDS[1]).await?;
    for (name, node, field) in [("inner", "n1", "localASN"), ("inner-n2", "n2", "asn")] {
        let mut spec = peer("inner");
        spec["nodeSelectors"] = only(node);
        spec[field] = json!(OTHER_ASN);
        lab.put::<BGPPeer>(name, spec).await?;
    }
    for [node, peer, reason] in FAILURES {
        wait_error(lab, node, peer, reason).await?;
        let sample =
            format!(r#"ferrolb_speaker_bgp_session_failures_total{{peer="{peer}",reason="{reason}"}}"#);
        ensure!(lab.node(node)?.speaker_metric(&sample).await? > 0, "no {sample}");
    }
    let message = wait_error(lab, "n2", "inner-n2", "WrongPeerASN").await?.message;
    ensure!(
        message.contains(&INNER_ASN.to_string()),
        "the router's AS number is not in: {message}"
    );
    lab.wait_node_state("n1", |report| {
        let mut faults = report.faults.iter();
        faults.any(|fault| fault.reason == "BGPSessionDown" && fault.subjects == ["edge", "far", "inner"])
    })
    .await?;
    eventually(SETTLING, "doctor names each mistake", async || {
        Plugin::of(lab).expect("doctor", 1, &FAILURES.map(|[_, _, reason]| reason))
    })
    .await?;
    check_passwords_are_hidden(lab).await?;
    lab.remove::<BGPPeer>("inner-n2").await
}

async fn check_passwords_are_hidden(lab: &Lab) -> Result<()> {
    let objects = lab.kubectl(["get", "nodestates,bgppeers,services,events", "-A", "-o=json"])?;
    let mut texts = vec![("the objects".to_owned(), objects)];
    for line in [
        "doctor -o json",
        "status -o json",
        "explain hosts",
        "router frr --peer edge",
    ] {
        let ran = Plugin::of(lab).run(line, "")?;
        ensure!(!ran.stdout.is_empty(), "{line}: {ran:?}");
        texts.push((line.to_owned(), format!("{}{}", ran.stdout, ran.stderr)));
    }
    for path in ["/debug/state", "/metrics"] {
        texts.push((path.to_owned(), lab.node("n1")?.speaker_admin(path).await?.body));
    }
    for program in ["controller-0", "speaker-n1", "speaker-n2"] {
        texts.push((program.to_owned(), fs::read_to_string(lab.home().log(program))?));
    }
    for password in PASSWORDS {
        // A multiple of three bytes has the same Base64 as the start of the stored value.
        let start = &password.as_bytes()[..12];
        let (base64, bytes) = (
            json!(ByteString(start.to_vec())).to_string(),
            format!("{start:?}"),
        );
        for form in [password, base64.trim_matches('"'), bytes.trim_matches(['[', ']'])] {
            for (source, text) in &texts {
                ensure!(!text.contains(form), "{source} shows a password as {form}");
            }
        }
    }
    Ok(())
}
