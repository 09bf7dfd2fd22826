//! Chart rendering, and validation of its roles, admission policy and pods by a real API server.

use std::collections::BTreeSet;

use ferrolb_crds::node_state::NodeReport;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{AddressClaim, AddressClaimSpec, NodeState};
use ferrolb_tests::chart;
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::REACTION;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, PodSpec};
use kube::CustomResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use serde_json::{Value, json};

mod bgp;
mod control_plane;
mod gitops;
mod monitoring;
mod notes;
mod proxy;
mod roles;
mod values;
mod withdrawal;
mod workloads;

#[test]
fn chart_passes_helm_lint() {
    let chart = chart::directory().display().to_string();
    helm(&["lint", "--strict", &chart]).unwrap();
}

#[test]
fn schema_rejects_invalid_values() {
    let cases = [
        (
            r#"gossip={"secret": "x"}"#,
            "at '/gossip': additional properties 'secret' not allowed",
        ),
        (
            "controller.replicas=0",
            "at '/controller/replicas': minimum: got 0, want 1",
        ),
        (
            r#"serviceFinalizer="yes""#,
            "at '/serviceFinalizer': got string, want boolean",
        ),
        (
            r#"logFormat="xml""#,
            "at '/logFormat': value must be one of 'text', 'json'",
        ),
        (
            r#"addressPools=[{"name": "home"}]"#,
            "at '/addressPools/0': missing property 'addresses'",
        ),
        (
            r#"addressPools=[{"name": "Home", "addresses": ["192.0.2.0/24"]}]"#,
            "at '/addressPools/0/name': 'Home' does not match pattern",
        ),
        (
            r#"speaker.metricsBind="7982""#,
            "at '/speaker/metricsBind': '7982' does not match pattern",
        ),
        // Without one, the controller would fall back to its default.
        (
            "loadBalancerClasses=[]",
            "at '/loadBalancerClasses': minItems: got 0, want 1",
        ),
        // Kubernetes rejects this class name on a Service.
        (
            r#"loadBalancerClasses=["Example.com/layer2"]"#,
            "at '/loadBalancerClasses/0': 'Example.com/layer2' does not match pattern",
        ),
        (
            r#"loadBalancerClasses=["a/b", "c/d", "a/b"]"#,
            "at '/loadBalancerClasses': items at 0 and 2 are equal",
        ),
    ];
    for (value, words) in cases {
        let error = render(&["--set-json", value]).expect_err(value).to_string();
        assert!(
            error.contains(words),
            "the error for {value} lacks {words}: {error}"
        );
    }
}

#[test]
fn speaker_metrics_bind_is_opt_in() {
    assert!(!render(&[]).unwrap().contains("--metrics-bind"));
    let scraped = render(&["--set-string", "speaker.metricsBind=[::]:7982"]).unwrap();
    assert!(scraped.contains("- --metrics-bind=[::]:7982\n"), "{scraped}");
}

#[test]
fn service_finalizer_is_opt_in() {
    for (arguments, argument) in [
        (&[][..], "- --service-finalizer=false\n"),
        (
            &["--set", "serviceFinalizer=true"],
            "- --service-finalizer=true\n",
        ),
    ] {
        let rendered = render(arguments).unwrap();
        assert!(rendered.contains(argument), "{argument} is not in {rendered}");
        assert_eq!(rendered.matches("--service-finalizer").count(), 1, "{rendered}");
    }
}

#[test]
fn renders_pool_from_values_unchanged() {
    let pool = r#"addressPools=[{"name": "home", "addresses": ["192.0.2.0/24"], "autoAssign": false,
        "layer2": [{"name": "lan", "interfaces": ["eth0", "!eth9"]}]}]"#;
    let rendered = render(&["--set-json", pool]).unwrap();
    let documents = rendered.split("\n---\n");
    let pool = documents
        .into_iter()
        .find(|document| document.contains("kind: AddressPool"));
    let pool: Value = serde_saphyr::from_str(pool.expect("a pool is rendered")).unwrap();
    assert_eq!(pool["metadata"]["name"], "home");
    assert_eq!(
        pool["spec"],
        json!({
            "addresses": ["192.0.2.0/24"],
            "autoAssign": false,
            "layer2": [{ "name": "lan", "interfaces": ["eth0", "!eth9"] }],
        })
    );
}

#[test]
fn rejects_unsupported_kubernetes_version() {
    let error = render(&["--kube-version", "1.30.9"]).expect_err("1.30 is too old");
    assert!(error.to_string().contains(">=1.31.0"), "{error}");
}

#[test]
fn existing_secret_is_mounted_without_create_permission() {
    let own = render(&["--set", "gossip.existingSecret=mine"]).unwrap();
    let creates = "resources: [secrets]\n  verbs: [create]";
    assert!(own.contains(r#"secretName: "mine""#) && !own.contains(creates));
    let made = render(&[]).unwrap();
    assert!(made.contains(r#"secretName: "ferrolb-gossip""#) && made.contains(creates));
    assert!(
        !made.contains("kind: Secret\n"),
        "the chart never renders a Secret"
    );
}

#[test]
fn values_schema_matches_pool_crd() {
    let text = std::fs::read_to_string(chart::directory().join("values.schema.json")).unwrap();
    let schema: Value = serde_json::from_str(&text).unwrap();
    let keys = |value: &Value| -> BTreeSet<String> { value.as_object().unwrap().keys().cloned().collect() };
    let pool = &schema["properties"]["addressPools"]["items"]["properties"];
    let mut in_values = keys(pool);
    for field in ["name", "labels", "annotations"] {
        assert!(in_values.remove(field), "a pool in the values lacks {field}");
    }

    let crd = serde_json::to_value(AddressPool::crd()).unwrap();
    let spec = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"];
    assert_eq!(in_values, keys(spec));
    assert_eq!(
        keys(&pool["layer2"]["items"]["properties"]),
        keys(&spec["layer2"]["items"]["properties"])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_agents_can_write_only_for_their_own_node() {
    let lab = install(&["--set=datapath.enabled=true"]).await;
    policies_are_stored_as_rendered(&lab).unwrap();
    let nodes: Api<Node> = Api::all(lab.client());
    for name in ["n1", "n2"] {
        let node = serde_json::from_value(json!({ "metadata": { "name": name } })).unwrap();
        nodes.create(&PostParams::default(), &node).await.unwrap();
    }
    let claims: Api<AddressClaim> = Api::all(lab.client());
    let claim = serde_json::from_value::<AddressClaimSpec>(json!({ "address": "192.0.2.200" })).unwrap();
    claims
        .create(&PostParams::default(), &AddressClaim::new("192.0.2.200", claim))
        .await
        .unwrap();

    let unbound = claims_with(&lab, &[]).await;
    let uid = nodes.get("n1").await.unwrap().metadata.uid.unwrap();
    let binding = [
        "--bound-object-kind=Node",
        "--bound-object-name=n1",
        &format!("--bound-object-uid={uid}"),
    ];
    let on_n1 = claims_with(&lab, &binding).await;

    // A new policy takes effect after a short delay, so retry until the write is denied.
    let refused = eventually(REACTION, "the policy is in force", || async {
        match write(&unbound, json!({ "epoch": 1, "owner": { "node": "n1" } })).await {
            Err(error) => Ok(error.to_string()),
            Ok(()) => anyhow::bail!("a token that is bound to no node wrote a status"),
        }
    })
    .await
    .unwrap();
    assert!(refused.contains("bound to no node"), "{refused}");

    let refused = write(&on_n1, json!({ "epoch": 1, "owner": { "node": "n2" } })).await;
    let refused = refused.expect_err("n2 is not this speaker's node").to_string();
    assert!(
        refused.contains("the speaker on node n1 may not name n2"),
        "{refused}"
    );
    write(&on_n1, json!({ "epoch": 1, "owner": { "node": "n1" } }))
        .await
        .expect("its own node");
    write(&on_n1, json!({ "owner": null })).await.expect("withdrawal");

    write(&claims, json!({ "epoch": 2, "owner": { "node": "n2" } }))
        .await
        .expect("an administrator");
    write(&on_n1, json!({ "epoch": 3 }))
        .await
        .expect_err("the claim is still owned by another node");
    write(&on_n1, json!({ "owner": null }))
        .await
        .expect("any speaker may clear a failed owner");
    write(&on_n1, json!({ "epoch": 3, "owner": { "node": "n1" } }))
        .await
        .expect("a takeover");

    proxy::writes_only_its_own_lease(&lab, client_with(&lab, "ferrolb-proxy", &binding).await).await;
    writes_only_its_own_node_state(&lab, client_with(&lab, "ferrolb-speaker", &binding).await).await;
}

/// `matchConstraints` is atomic, so with server-side apply a default inside it looks like drift.
fn policies_are_stored_as_rendered(lab: &Lab) -> anyhow::Result<()> {
    let manifest = lab.helm(["get", "manifest", chart::RELEASE, "-n", chart::NAMESPACE])?;
    let rendered: Vec<Value> = manifest
        .split("\n---\n")
        .filter(|document| document.contains("\nkind: ValidatingAdmissionPolicy"))
        .map(serde_saphyr::from_str)
        .collect::<Result<_, _>>()?;
    assert!(!rendered.is_empty(), "no policy in {manifest}");
    let kinds = "validatingadmissionpolicies,validatingadmissionpolicybindings";
    let stored: Value = lab.kubectl(["get", kinds, "--output=json"])?.parse()?;
    for object in &rendered {
        let (kind, name) = (&object["kind"], &object["metadata"]["name"]);
        let mut items = stored["items"].as_array().into_iter().flatten();
        let found = items.find(|item| item["kind"] == *kind && item["metadata"]["name"] == *name);
        assert_eq!(
            found.map(|item| &item["spec"]),
            Some(&object["spec"]),
            "{kind} {name}"
        );
    }
    Ok(())
}

/// Takes a client with the token of the speaker on n1.
async fn writes_only_its_own_node_state(lab: &Lab, client: Client) {
    let (speaker, admin) = (Api::<NodeState>::all(client), Api::<NodeState>::all(lab.client()));
    let (params, state) = (PostParams::default(), |node| {
        NodeState::new(node, NodeReport::default())
    });
    let other = admin.create(&params, &state("n2")).await.unwrap();
    let replaced = eventually(REACTION, "the policy is in force", async || {
        let replaced = speaker.replace("n2", &params, &other).await;
        replaced
            .err()
            .ok_or_else(|| anyhow::anyhow!("the speaker replaced the NodeState n2"))
    });
    let replaced = replaced.await.unwrap();
    let created = speaker.create(&params, &state("n3")).await.unwrap_err();
    for refused in [replaced, created] {
        assert!(
            refused.to_string().contains("NodeState of its own node"),
            "{refused}"
        );
    }
    let own = speaker.create(&params, &state("n1")).await.unwrap();
    speaker.replace("n1", &params, &own).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_passes_restricted_pod_security_and_speaker_needs_privileged() {
    let lab = install(&[]).await;
    let namespaces: Api<Namespace> = Api::all(lab.client());
    for level in ["restricted", "baseline", "privileged"] {
        let labels = json!({ "pod-security.kubernetes.io/enforce": level });
        let namespace = json!({ "metadata": { "name": level, "labels": labels } });
        let namespace = serde_json::from_value(namespace).unwrap();
        namespaces
            .create(&PostParams::default(), &namespace)
            .await
            .unwrap();
    }
    let deployments: Api<Deployment> = Api::namespaced(lab.client(), chart::NAMESPACE);
    let controller = deployments.get("ferrolb-controller").await.unwrap();
    let controller = controller.spec.unwrap().template.spec.unwrap();
    admit(&lab, "restricted", controller).await.unwrap();

    let daemon_sets: Api<DaemonSet> = Api::namespaced(lab.client(), chart::NAMESPACE);
    let speaker = daemon_sets.get("ferrolb-speaker").await.unwrap();
    let speaker = speaker.spec.unwrap().template.spec.unwrap();
    let refused = admit(&lab, "baseline", speaker.clone()).await;
    let refused = refused
        .expect_err("the speaker is on the node's network")
        .to_string();
    assert!(
        refused.contains("host namespaces") && refused.contains("non-default capabilities"),
        "{refused}"
    );
    admit(&lab, "privileged", speaker).await.unwrap();
}

/// Installs the chart in a cluster without nodes, so no pod runs.
async fn install(flags: &[&str]) -> Lab {
    let lab = Lab::builder().start().await.unwrap();
    let chart = chart::directory().display().to_string();
    let arguments = [
        "install",
        chart::RELEASE,
        &chart,
        "-n",
        chart::NAMESPACE,
        "--create-namespace",
    ];
    lab.helm(arguments.iter().chain(flags)).unwrap();
    lab
}

fn helm(arguments: &[&str]) -> anyhow::Result<String> {
    chart::helm(&Artifacts::from_env()?, arguments)
}

fn render(arguments: &[&str]) -> anyhow::Result<String> {
    let chart = chart::directory().display().to_string();
    let fixed = ["template", chart::RELEASE, &chart, "-n", chart::NAMESPACE];
    helm(&[&fixed, arguments].concat())
}

/// Returns the claims API, authenticated with a new speaker token.
async fn claims_with(lab: &Lab, binding: &[&str]) -> Api<AddressClaim> {
    Api::all(client_with(lab, "ferrolb-speaker", binding).await)
}

/// A client with a new token of an account in our namespace.
async fn client_with(lab: &Lab, account: &str, binding: &[&str]) -> Client {
    let fixed = ["create", "token", account, "-n", chart::NAMESPACE];
    // Kubernetes creates a namespace's `default` ServiceAccount asynchronously.
    let what = format!("{account} gets a token");
    let token = eventually(REACTION, &what, async || lab.kubectl(fixed.iter().chain(binding))).await;
    let token = token.unwrap();
    let kubeconfig = Kubeconfig::read_from(lab.kubeconfig()).unwrap();
    let options = KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options)
        .await
        .unwrap();
    config.auth_info = AuthInfo {
        token: Some(token.trim().to_owned().into()),
        ..AuthInfo::default()
    };
    Client::try_from(config).unwrap()
}

async fn write(claims: &Api<AddressClaim>, status: Value) -> kube::Result<()> {
    let patch = Patch::Merge(json!({ "status": status }));
    claims
        .patch_status("192.0.2.200", &PatchParams::default(), &patch)
        .await
        .map(drop)
}

/// Checks with a dry run whether the namespace admits this pod.
async fn admit(lab: &Lab, namespace: &str, mut spec: PodSpec) -> kube::Result<()> {
    // The ServiceAccount does not exist here and is irrelevant to Pod Security.
    spec.service_account_name = None;
    spec.service_account = None;
    spec.automount_service_account_token = Some(false);
    let pod = Pod {
        spec: Some(spec),
        ..serde_json::from_value(json!({ "metadata": { "name": "sample" } })).unwrap()
    };
    let pods: Api<Pod> = Api::namespaced(lab.client(), namespace);
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    // Pods need the `default` ServiceAccount, which is created asynchronously.
    eventually(REACTION, "the namespace takes pods", || async {
        match pods.create(&dry_run, &pod).await {
            Err(kube::Error::Api(status)) if status.message.contains("error looking up service account") => {
                anyhow::bail!("{}", status.message)
            }
            other => Ok(other.map(drop)),
        }
    })
    .await
    .unwrap()
}
