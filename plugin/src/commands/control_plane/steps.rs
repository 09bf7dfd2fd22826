//! What to do with the printed manifest.

use std::net::{IpAddr, SocketAddr};

use ferrolb_crds::control_plane::{KEY_FILE, NAME};
use serde::Serialize;

use crate::args::ControlPlane;
use crate::output::{Report, Screen, list, shell_word};

/// The instructions that follow the manifest.
#[derive(Debug, Serialize)]
pub(super) struct Steps {
    /// The opening sentences, about the key file and the image.
    key: String,
    warning: Option<String>,
    steps: Vec<Step>,
}

/// A heading and its shell commands.
type Step = (String, Vec<String>);

impl Steps {
    pub(super) fn of(
        flags: &ControlPlane,
        addresses: &[IpAddr],
        is_key_new: bool,
        warning: Option<String>,
    ) -> Self {
        let mut steps = if flags.daemonset {
            for_daemon_set(addresses)
        } else {
            for_static_pod(flags, addresses)
        };
        let last = if flags.take_over {
            "Remove kube-vip or keepalived only when this shows all pods Ready:"
        } else {
            "Check the result:"
        };
        steps.push((last.to_owned(), vec!["kubectl ferrolb status".to_owned()]));
        let (verb, replacing) = if is_key_new {
            (
                "Created",
                " If the address already runs, do not use this output: pass the existing key with --key-file.",
            )
        } else {
            ("Kept", "")
        };
        let loading = if flags.is_side_loaded() {
            " It is never pulled: load it into the nodes, or name one in a registry with --image."
        } else {
            ""
        };
        Self {
            key: format!(
                "{verb} the key {}. All control plane nodes need this key and the image {}.{loading}{replacing}",
                flags.key_file.display(),
                flags.image
            ),
            warning,
            steps,
        }
    }
}

fn for_static_pod(flags: &ControlPlane, addresses: &[IpAddr]) -> Vec<Step> {
    let key = flags.key_file.file_name().unwrap_or_default().to_string_lossy();
    let mut kubeadm = vec![install("/etc/kubernetes/manifests")];
    // With --take-over, the cluster exists and has this endpoint.
    if !flags.take_over
        && let Some(address) = addresses.first()
    {
        let endpoint = SocketAddr::new(*address, flags.api_server_port).to_string();
        kubeadm.push(format!(
            "sudo kubeadm init --control-plane-endpoint {} --upload-certs   # first node of a new cluster only",
            shell_word(&endpoint)
        ));
    }
    let order = if flags.take_over {
        ", first on the node that has the address"
    } else {
        ""
    };
    vec![
        (
            format!(
                "Save the manifest as {NAME}.yaml. Copy it and the key to every control plane node, and run there{order}:"
            ),
            vec![format!(
                "sudo install -D -m 600 -- {} {KEY_FILE}",
                shell_word(&key)
            )],
        ),
        ("With kubeadm:".to_owned(), kubeadm),
        (
            "With k3s, RKE2 or Talos, run this command again with --daemonset: their API servers need a token for the health check.".to_owned(),
            Vec::new(),
        ),
    ]
}

fn for_daemon_set(addresses: &[IpAddr]) -> Vec<Step> {
    vec![
        (
            format!("Save the manifest as {NAME}.yaml, and keep it secret: it contains the key."),
            Vec::new(),
        ),
        (
            "With k3s, on every server:".to_owned(),
            vec![
                install("/var/lib/rancher/k3s/server/manifests"),
                tls_san("k3s", addresses),
            ],
        ),
        (
            "With RKE2, on every server:".to_owned(),
            vec![
                install("/var/lib/rancher/rke2/server/manifests"),
                tls_san("rke2", addresses),
            ],
        ),
        (
            "With Talos, print it with --image from a registry, and add it to cluster.inlineManifests. Talos puts the cluster's endpoint in the certificate; add any other address to its SANs."
                .to_owned(),
            Vec::new(),
        ),
        (
            "Or in a running cluster whose API server certificates list the address:".to_owned(),
            vec![format!("kubectl apply -f {NAME}.yaml")],
        ),
        (
            "With kubeadm, omit --daemonset: kubeadm init needs the address before a DaemonSet can start."
                .to_owned(),
            Vec::new(),
        ),
    ]
}

fn install(directory: &str) -> String {
    format!("sudo install -D -m 600 {NAME}.yaml {directory}/{NAME}.yaml")
}

/// The command that adds the addresses to the server's certificate. Without the `+`, the list would replace the
/// names in the server's other configuration files.
fn tls_san(product: &str, addresses: &[IpAddr]) -> String {
    let directory = format!("/etc/rancher/{product}/config.yaml.d");
    let names = list(addresses.iter().map(|address| format!("\"{address}\"")));
    format!(
        "sudo mkdir -p {directory} && echo 'tls-san+: [{names}]' | sudo tee {directory}/ferrolb.yaml   \
         # read when the server starts"
    )
}

impl Report for Steps {
    fn render(&self, screen: &mut Screen) {
        screen.line(&self.key);
        for (heading, commands) in &self.steps {
            screen.heading(heading);
            for command in commands {
                screen.line(&format!("  {command}"));
            }
        }
        if let Some(warning) = &self.warning {
            screen.heading(&format!("Warning: {warning}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::control_plane::parse;
    use crate::output::plain;

    #[test]
    fn fit_the_flags() {
        for (line, present, absent) in [
            (
                "192.0.2.10",
                "--control-plane-endpoint 192.0.2.10:6443 ",
                "kube-vip",
            ),
            ("192.0.2.10", "again with --daemonset", "first on the node"),
            ("192.0.2.10 --take-over", "first on the node", "kubectl apply"),
            (
                "192.0.2.10 --daemonset",
                "/rke2/server/manifests/",
                "pod-manifests",
            ),
            (
                "2001:db8::10 --api-server-port 443",
                "endpoint '[2001:db8::10]:443' ",
                "6443",
            ),
            ("192.0.2.10 --take-over", "Remove kube-vip", "kubeadm init"),
            (
                "192.0.2.10 --key-file keys/it's",
                r"-- 'it'\''s' /etc/ferrolb/control-plane/key",
                "Kept",
            ),
            (
                "2001:db8::10,192.0.2.10 --daemonset",
                r#"tls-san+: ["192.0.2.10", "2001:db8::10"]"#,
                KEY_FILE,
            ),
            (
                "192.0.2.10 --daemonset",
                "tee /etc/rancher/rke2/config.yaml.d/ferrolb.yaml",
                "tls-san:",
            ),
        ] {
            let (flags, addresses) = parse(&format!("--address {line}"));
            let text = plain(&Steps::of(&flags, &addresses, true, None));
            assert!(
                text.contains(present) && !text.contains(absent),
                "{line}:\n{text}"
            );
        }
    }
}
