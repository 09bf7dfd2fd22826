//! Builds the manifests that run the control plane VIP: a static pod, or a DaemonSet with its Secret and
//! ServiceAccount.

use std::net::{IpAddr, SocketAddr};

use base64::prelude::{BASE64_STANDARD, Engine};
use ferrolb_crds::control_plane::{
    ADDRESSES_ANNOTATION, ADMIN_PORT, API_SERVER_PORT, GOSSIP_PORT, METRICS_PORT, NAME, NAMESPACE,
};
use serde_json::{Map, Value, json};

use crate::args::ControlPlane;
use crate::snapshot::control_plane::ROLE_LABEL;

/// The directory is mounted instead of the file, so that the program sees a replaced key.
const KEY_DIRECTORY: &str = "/etc/ferrolb/control-plane";

/// The value of the class `system-node-critical`.
const NODE_CRITICAL: i32 = 2_000_001_000;

/// The static pod. It refers to no API object, because the kubelet starts it before the API server exists.
pub(super) fn static_pod(flags: &ControlPlane, addresses: &[IpAddr]) -> Value {
    let host_path = json!({"path": KEY_DIRECTORY, "type": "DirectoryOrCreate"});
    let own = json!({
        // The kubelet does not resolve the class, and stops pods in the order of this field when the node shuts down.
        "priority": NODE_CRITICAL,
        "automountServiceAccountToken": false,
        "volumes": [{"name": "key", "hostPath": host_path}],
    });
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": joined([metadata(), pod_metadata(addresses)]),
        "spec": joined([pod_spec(flags, addresses), own]),
    })
}

pub(super) fn secret(key: &[u8]) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": metadata(),
        "data": {"key": BASE64_STANDARD.encode(key)},
    })
}

/// The ServiceAccount for the health check. It needs no role: every authenticated client may read `/readyz`, even
/// where anonymous access is off.
pub(super) fn service_account() -> Value {
    json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata()})
}

pub(super) fn daemon_set(flags: &ControlPlane, addresses: &[IpAddr]) -> Value {
    // A nodeSelector needs the label's value, which is "true" in k3s and empty in kubeadm.
    let terms = json!([{"matchExpressions": [{"key": ROLE_LABEL, "operator": "Exists"}]}]);
    let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
    let secret = json!({"secretName": NAME, "items": [{"key": "key", "path": "key"}], "defaultMode": 0o400});
    let own = json!({
        "serviceAccountName": NAME,
        "automountServiceAccountToken": true,
        "affinity": {"nodeAffinity": affinity},
        "tolerations": [{"operator": "Exists"}],
        "volumes": [{"name": "key", "secret": secret}],
    });
    let spec = json!({
        "selector": {"matchLabels": labels()},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
        "template": {"metadata": pod_metadata(addresses), "spec": joined([pod_spec(flags, addresses), own])},
    });
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata(), "spec": spec})
}

fn labels() -> Value {
    json!({"app.kubernetes.io/name": NAME})
}

fn metadata() -> Value {
    json!({"name": NAME, "namespace": NAMESPACE, "labels": labels()})
}

fn pod_metadata(addresses: &[IpAddr]) -> Value {
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    json!({"labels": labels(), "annotations": {ADDRESSES_ANNOTATION: addresses.join(",")}})
}

fn pod_spec(flags: &ControlPlane, addresses: &[IpAddr]) -> Value {
    json!({
        "hostNetwork": true,
        "dnsPolicy": "Default",
        "priorityClassName": "system-node-critical",
        // Service links would turn a Service named ferrolb-* into `FERROLB_*` variables, which could set flags.
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 15,
        "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container(flags, addresses)],
    })
}

fn container(flags: &ControlPlane, addresses: &[IpAddr]) -> Value {
    let probe = |path: &str, period: u8, timeout: u8| {
        let request = json!({"host": "127.0.0.1", "path": path, "port": ADMIN_PORT});
        json!({"httpGet": request, "periodSeconds": period, "timeoutSeconds": timeout})
    };
    let node_name = json!({"fieldRef": {"fieldPath": "spec.nodeName"}});
    let ports = json!([
        {"name": "metrics", "containerPort": METRICS_PORT},
        {"name": "gossip", "containerPort": GOSSIP_PORT, "protocol": "UDP"},
    ]);
    // No CPU limit, because peers mistake a throttled pod for a failed one.
    let resources = json!({"requests": {"cpu": "100m", "memory": "16Mi"}, "limits": {"memory": "128Mi"}});
    let security = json!({
        "runAsUser": 0,
        "runAsGroup": 0,
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"], "add": ["NET_RAW", "NET_ADMIN", "IPC_LOCK"]},
    });
    json!({
        "name": "control-plane",
        "image": flags.image,
        "imagePullPolicy": if flags.is_side_loaded() { "Never" } else { "IfNotPresent" },
        "args": arguments(flags, addresses),
        "env": [{"name": "FERROLB_NODE_NAME", "valueFrom": node_name}],
        "ports": ports,
        "livenessProbe": probe("/livez", 10, 3),
        "readinessProbe": probe("/readyz", 2, 2),
        "resources": resources,
        "securityContext": security,
        "volumeMounts": [{"name": "key", "mountPath": KEY_DIRECTORY, "readOnly": true}],
    })
}

fn arguments(flags: &ControlPlane, addresses: &[IpAddr]) -> Vec<String> {
    let seed = |seed: &SocketAddr| match seed.port() {
        GOSSIP_PORT => format!("--seed={}", seed.ip()),
        _ => format!("--seed={seed}"),
    };
    // The kubelet expands $(NAME) in arguments, and reads $$ as $.
    let interface = |pattern: &String| format!("--interface={}", pattern.replace('$', "$$"));
    let mut words = vec!["control-plane".to_owned()];
    words.extend(addresses.iter().map(|address| format!("--address={address}")));
    words.extend(flags.seeds.iter().map(seed));
    words.extend(flags.interfaces.iter().map(interface));
    if flags.api_server_port != API_SERVER_PORT {
        words.push(format!("--api-server-port={}", flags.api_server_port));
    }
    for (flag, ports) in [
        ("endpoint-port", &flags.endpoint_ports),
        ("host-port", &flags.host_ports),
    ] {
        words.extend(ports.iter().map(|port| format!("--{flag}={port}")));
    }
    if let Some(profile) = &flags.failover_profile {
        words.push(format!("--failover-profile={profile}"));
    }
    if flags.take_over {
        words.push("--take-over".to_owned());
    }
    words.push(format!("--metrics-bind=[::]:{METRICS_PORT}"));
    words.push("--log-format=json".to_owned());
    words
}

/// An object with the fields of both.
fn joined(objects: [Value; 2]) -> Value {
    let fields = objects.into_iter().flat_map(|object| match object {
        Value::Object(fields) => fields,
        _ => Map::new(),
    });
    Value::Object(fields.collect())
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::control_plane::{KEY_FILE, SELECTOR, annotated_addresses};
    use k8s_openapi::api::apps::v1::DaemonSet;
    use k8s_openapi::api::core::v1::{Pod, Secret, ServiceAccount};
    use kube::ResourceExt;
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::commands::control_plane::parse;

    /// Fails if the object has a field that its type lacks.
    fn typed<K: DeserializeOwned + Serialize>(object: &Value) -> K {
        let typed: K = serde_json::from_value(object.clone()).unwrap();
        assert_eq!(json!(typed), *object);
        typed
    }

    #[test]
    fn passes_the_flags_on_as_text() {
        let (flags, addresses) = parse(
            "--address 2001:DB8::10,192.0.2.10 --address 192.0.2.10 --seed 192.0.2.11,[2001:db8::12]:9 \
             --interface $(HOME) --interface !eth9 --api-server-port 443 --endpoint-port 8443,6443 \
             --host-port 9345 --failover-profile relaxed --take-over",
        );
        let expected = [
            "control-plane",
            "--address=192.0.2.10",
            "--address=2001:db8::10",
            "--seed=192.0.2.11",
            "--seed=[2001:db8::12]:9",
            "--interface=$$(HOME)",
            "--interface=!eth9",
            "--api-server-port=443",
            "--endpoint-port=8443",
            "--endpoint-port=6443",
            "--host-port=9345",
            "--failover-profile=relaxed",
            "--take-over",
            "--metrics-bind=[::]:7977",
            "--log-format=json",
        ];
        assert_eq!(arguments(&flags, &addresses), expected);
        let (flags, addresses) = parse("--address 192.0.2.10");
        assert_eq!(
            arguments(&flags, &addresses),
            [0, 1, 13, 14].map(|at| expected[at])
        );
    }

    #[test]
    fn never_pulls_the_default_image() {
        for (flag, policy) in [
            ("", "Never"),
            (" --image registry.example/speaker:1", "IfNotPresent"),
        ] {
            let (flags, addresses) = parse(&format!("--address 192.0.2.10{flag}"));
            assert_eq!(container(&flags, &addresses)["imagePullPolicy"], policy);
        }
    }

    #[test]
    fn the_static_pod_meets_the_contract_without_api_objects() {
        let (flags, addresses) = parse("--address 192.0.2.10,2001:db8::10");
        let object = static_pod(&flags, &addresses);
        let pod: Pod = typed(&object);
        let (label, value) = SELECTOR.split_once('=').unwrap();
        assert_eq!(pod.labels()[label], value);
        assert!(annotated_addresses(pod.annotations()).eq(addresses));
        let mut spec = pod.spec.unwrap();
        let directory = spec.volumes.unwrap().remove(0).host_path.unwrap().path;
        assert_eq!(format!("{directory}/key"), KEY_FILE);
        assert_eq!(
            spec.containers.remove(0).volume_mounts.unwrap()[0].mount_path,
            directory
        );
        for reference in ["secret", "configMap", "serviceAccountName", "projected"] {
            assert!(!object.to_string().contains(reference), "{reference}");
        }
    }

    #[test]
    fn the_daemon_set_runs_the_same_container_with_its_key_and_token() {
        let (flags, addresses) = parse("--address 192.0.2.10 --daemonset");
        let pod: Pod = typed(&static_pod(&flags, &addresses));
        let stored: Secret = typed(&secret(b"a key\n"));
        let spec = typed::<DaemonSet>(&daemon_set(&flags, &addresses)).spec.unwrap();
        let (metadata, template) = (spec.template.metadata.unwrap(), spec.template.spec.unwrap());
        assert_eq!(spec.selector.match_labels, metadata.labels);
        assert_eq!(metadata.labels, pod.metadata.labels);
        assert_eq!(metadata.annotations, pod.metadata.annotations);
        assert_eq!(template.containers, pod.spec.unwrap().containers);
        let account: ServiceAccount = typed(&service_account());
        assert_eq!(template.service_account_name, Some(account.name_any()));
        assert_eq!(template.automount_service_account_token, Some(true));
        let volume = template.volumes.unwrap().remove(0).secret.unwrap();
        assert_eq!(volume.secret_name, stored.metadata.name);
        let item = volume.items.unwrap().remove(0);
        assert_eq!(format!("{KEY_DIRECTORY}/{}", item.path), KEY_FILE);
        assert_eq!(stored.data.unwrap()[&item.key].0, b"a key\n");
    }
}
