//! The ways in which images reach the nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::Args;
use super::cluster::{Cluster, Node};
use super::nodes::Nodes;
use crate::packaging::binaries::{Builds, SHIPPED};
use crate::packaging::image;
use crate::packaging::registry::Registry;
use crate::process;

/// A way that has been checked.
pub(super) enum Delivery<'a> {
    Registry {
        registry: &'a Registry,
        /// Its name on the nodes.
        pull_from: &'a str,
    },
    Ssh(Nodes),
    /// The name of a kind cluster.
    Kind(String),
    /// The name of a k3d cluster.
    K3d(String),
}

impl<'a> Delivery<'a> {
    /// Chooses by the flags or else by the context. Changes nothing.
    pub(super) fn check(args: &'a Args, cluster: &Cluster, nodes: &[Node]) -> Result<Self> {
        let context = &cluster.context;
        if let Some(registry) = &args.registry {
            let pull_from = args.pull_from.as_ref().unwrap_or(&registry.path);
            Ok(Self::Registry { registry, pull_from })
        } else if let Some(user) = &args.ssh {
            let nodes = Vec::from_iter(nodes.iter().filter(|node| !args.skip_node.contains(&node.name)));
            process::step("checking the nodes", || Nodes::check(&nodes, user.as_deref())).map(Self::Ssh)
        } else if let Some(name) = context.strip_prefix("kind-") {
            check_tool("kind", &["get", "clusters"], name).map(Self::Kind)
        } else if let Some(name) = context.strip_prefix("k3d-") {
            check_tool("k3d", &["cluster", "list", "--no-headers"], name).map(Self::K3d)
        } else {
            bail!(
                "context {context} is not a kind or k3d cluster. Add `--ssh USER` to load the images into the nodes, or \
                 `--registry HOST/PATH` to push them"
            )
        }
    }

    /// The chart's `image.repository`. The chart never pulls from its default.
    pub(super) const fn repository(&self) -> &str {
        match self {
            Self::Registry { pull_from, .. } => pull_from,
            Self::Ssh(_) | Self::Kind(_) | Self::K3d(_) => image::REPOSITORY,
        }
    }

    /// What to check if pods do not get their images.
    pub(super) fn advice(&self) -> String {
        match self {
            Self::Registry { pull_from, .. } => format!(
                "ImagePullBackOff means that the nodes cannot pull from {pull_from}: they may need --pull-from, \
                 imagePullSecrets, or permission to use plain HTTP"
            ),
            Self::Ssh(_) | Self::Kind(_) | Self::K3d(_) => {
                "ErrImageNeverPull means that a node lacks the images: if it is new, run this command again"
                    .to_owned()
            }
        }
    }

    /// Packs the images in `directory`, delivers them and returns their tag.
    pub(super) fn deliver(&self, cluster: &Cluster, builds: &Builds, directory: &Path) -> Result<String> {
        let digest = image::pack_multi_platform(builds, self.repository(), directory)?;
        // With a fixed tag, nodes would keep running the images of an earlier commit.
        let tag = format!("{}-{digest:.12}", image::TAG);
        image::pack_tagged(builds, self.repository(), &tag, directory)?;
        let archives = SHIPPED.map(|name| directory.join(format!("{name}.tar")));
        match self {
            Self::Registry { registry, .. } => SHIPPED
                .iter()
                .try_for_each(|name| registry.push(directory, name, &tag))?,
            Self::Ssh(nodes) => nodes.load(&archives, &tag, &cluster.running_tag()?)?,
            Self::Kind(name) => load_with("kind", &["load", "image-archive", "--name", name], &archives)?,
            Self::K3d(name) => load_with("k3d", &["image", "import", "--cluster", name], &archives)?,
        }
        Ok(tag)
    }
}

/// Checks that a tool lists the cluster, and returns its name.
fn check_tool(tool: &str, list: &[&str], name: &str) -> Result<String> {
    process::require(tool, "Install it, or use --registry")?;
    let clusters = process::output(Command::new(tool).args(list))
        .with_context(|| format!("{tool} cannot list its clusters. Check that its container engine runs"))?;
    let is_listed = clusters
        .lines()
        .any(|line| line.split_whitespace().next() == Some(name));
    ensure!(
        is_listed,
        "{tool} has no cluster {name:?} on this machine. Use --ssh or --registry"
    );
    Ok(name.to_owned())
}

fn load_with(tool: &str, arguments: &[&str], archives: &[PathBuf]) -> Result<()> {
    let load = |archive| process::run(Command::new(tool).args(arguments).arg(archive));
    process::step(&format!("loading the images with {tool}"), || {
        archives.iter().try_for_each(load)
    })
}
