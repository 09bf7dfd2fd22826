//! Finds a node's containerd and imports images into it.

use anyhow::{Context, Result};

use super::ssh::{self, Login};
use crate::packaging::image::REPOSITORY;

/// Prints the name and the `ctr` command of the first containerd that answers. Docker's may run beside that of a
/// distribution, so the plain one comes last. sudo's PATH may lack the directories that distributions install to.
const FIND: &str = r#"
PATH=$PATH:/usr/local/bin:/opt/bin:/snap/bin:/snap/k8s/current/bin:/run/current-system/sw/bin
try() {
    [ -S "$2" ] && program=$(command -v "$3") || return 0
    ctr="$program $4 --address $2 --namespace k8s.io"
    $ctr images list --quiet </dev/null >/dev/null 2>&1 || return 0
    echo "ferrolb-result: $1 $ctr"
    exit
}
try RKE2 /run/k3s/containerd/containerd.sock /var/lib/rancher/rke2/bin/ctr
try k3s /run/k3s/containerd/containerd.sock k3s ctr
try k0s /run/k0s/containerd.sock k0s ctr
try MicroK8s /var/snap/microk8s/common/run/containerd.sock microk8s ctr
try containerd /run/containerd/containerd.sock ctr
"#;

/// The kubelet's garbage collection skips images with this label. Nothing could pull them again.
const PINNED: &str = "io.cri-containerd.pinned";

/// The containerd of one node.
pub(super) struct Containerd {
    /// The distribution that it belongs to.
    pub(super) name: String,
    pub(super) login: Login,
    ctr: Vec<String>,
}

impl Containerd {
    pub(super) fn find(login: Login) -> Result<Self> {
        let printed = login.run_as_root(&["sh"], FIND.as_bytes())?;
        let mut words = ssh::result(&printed).unwrap_or_default().split_whitespace();
        let name = words.next().context(
            "cannot reach containerd. Install `ctr` and start containerd, or use --registry. Its socket must be \
             /run/containerd/containerd.sock or that of k3s, RKE2, k0s or MicroK8s",
        )?;
        Ok(Self {
            name: name.to_owned(),
            login,
            ctr: words.map(str::to_owned).collect(),
        })
    }

    /// The runtime unpacks the image on first use, with the snapshotter that it is configured for.
    pub(super) fn import(&self, archive: &[u8]) -> Result<()> {
        self.images(&["import", "--no-unpack", "-"], archive).map(drop)
    }

    /// Protects the new images from garbage collection. An upgrade also releases those that are older than the running
    /// ones, which `helm rollback` needs.
    pub(super) fn pin(&self, new: &str, running: &str) -> Result<()> {
        let ctr = shlex::try_join(self.ctr.iter().map(String::as_str))?;
        let mut script = "set -e\n".to_owned();
        for image in self.images(&["list", "--quiet"], b"")?.lines() {
            let own = image.strip_prefix(&format!("{REPOSITORY}/ferrolb-"));
            if let Some((_, tag)) = own.and_then(|own| own.split_once(':'))
                && let Some(value) = pin_label(tag, new, running)
            {
                let image = shlex::try_quote(image)?;
                script += &format!("{ctr} images label {image} {PINNED}={value} </dev/null\n");
            }
        }
        self.login.run_as_root(&["sh"], script.as_bytes()).map(drop)
    }

    fn images(&self, arguments: &[&str], input: &[u8]) -> Result<String> {
        let ctr = self.ctr.iter().map(String::as_str).chain(["images"]);
        let words = Vec::from_iter(ctr.chain(arguments.iter().copied()));
        self.login.run_as_root(&words, input)
    }
}

/// The new value of an image's [`PINNED`] label, if any. Only tags that end in a digest, as this command's do, are
/// released: the control plane VIP uses the plain version.
fn pin_label(tag: &str, new: &str, running: &str) -> Option<&'static str> {
    if tag == new || tag == running {
        return Some("pinned");
    }
    let (_, suffix) = tag.rsplit_once('-')?;
    let is_digest = suffix.len() == 12 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_digest && new != running).then_some("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_unpins_only_older_images_of_this_command() {
        let [old, running, new] = ["a", "b", "c"].map(|digit| format!("0.2.0-{}", digit.repeat(12)));
        assert_eq!(pin_label(&new, &new, &running), Some("pinned"));
        assert_eq!(pin_label(&running, &new, &running), Some("pinned"));
        assert_eq!(pin_label(&old, &new, &running), Some(""));
        assert_eq!(pin_label(&old, &running, &running), None);
        for control_plane in ["0.2.0", "0.3.0-rc.1"] {
            assert_eq!(pin_label(control_plane, &new, &running), None);
        }
    }
}
