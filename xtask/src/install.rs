//! `cargo xtask install`: from a clone to the cluster of the current kubectl context.

mod advice;
mod cluster;
mod containerd;
mod delivery;
mod nodes;
mod pool;
pub(crate) mod push;
mod rollout;
mod ssh;

use anyhow::{Context, Result, ensure};

use self::cluster::{Cluster, Node};
use self::delivery::Delivery;
use crate::packaging::binaries::{self, SHIPPED};
use crate::packaging::chart::{self, NAMESPACE, Values};
use crate::packaging::registry::{self, Registry};
use crate::process;
use crate::workspace::Workspace;

/// Build for the nodes, deliver the images, and install or upgrade FerroLB in the current kubectl context.
///
/// The images reach the nodes by --ssh or --registry; a kind or k3d context needs neither. Needs kubectl and Helm, and
/// skopeo for --registry. The cluster is not changed until the images are delivered. Run it again to upgrade, or after
/// adding a node. It keeps the chart values that were set before, except image.repository and image.tag, which it sets.
#[derive(clap::Args)]
#[command(mut_arg("path", |registry| registry.required(false)))]
pub(crate) struct Args {
    /// Load the images into each node's containerd over ssh, as root or with sudo [default USER: as in ~/.ssh/config].
    #[arg(long, value_name = "USER", value_parser = ssh::parse_user, conflicts_with_all = ["Registry", "pull_from"])]
    ssh: Option<Option<String>>,
    #[command(flatten)]
    registry: Option<Registry>,
    /// The same registry as the nodes know it, if the name differs.
    #[arg(long, value_name = "HOST/PATH", value_parser = registry::parse, requires = "path")]
    pull_from: Option<String>,
    /// Install or upgrade without this NotReady node, and run the command again when it returns; may be repeated.
    #[arg(long, value_name = "NAME")]
    skip_node: Vec<String>,
    /// Create the pool `home` with these unused addresses of the nodes' LAN: FIRST-LAST or a CIDR; may be repeated.
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = pool::parse_range)]
    pool: Vec<String>,
    #[command(flatten)]
    values: Values,
    #[command(flatten)]
    binaries: binaries::Selection,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let (cluster, delivery, tag) = prepare(workspace, args).context("the cluster was not changed")?;
    let previous = cluster.running_tag()?;
    let mut helm = args
        .values
        .helm("upgrade", &workspace.root().join(chart::DIRECTORY))?;
    let repository = delivery.repository();
    helm.args(["--install", "--reset-then-reuse-values"])
        .arg(format!("--timeout={}m", 5 + cluster.nodes()?.len() / 2))
        // Helm would also wait for the pods of skipped nodes.
        .args(args.skip_node.is_empty().then_some("--wait"))
        .arg(format!(
            "--set-string=image.repository={repository},image.tag={tag}"
        ));
    let title = format!(
        "installing into {} (watch with `kubectl -n {NAMESPACE} get pods -w`)",
        cluster.context
    );
    let notes = process::step(&title, || {
        cluster.apply(chart::NAMESPACE_MANIFEST)?;
        let notes = process::output(helm.args(["--kube-context", &cluster.context]))?;
        rollout::finish(&cluster, &args.skip_node, !previous.is_empty())?;
        Ok(notes)
    });
    let notes = notes.with_context(|| {
        format!(
            "FerroLB did not become ready; see `kubectl -n {NAMESPACE} describe pods`. If a node is down, add \
             `--skip-node NAME`. {}",
            delivery.advice()
        )
    })?;
    pool::create(&cluster, &args.pool)?;
    for warning in notes
        .split("\n\n")
        .filter(|paragraph| paragraph.starts_with("WARNING"))
    {
        println!("\n{}", warning.trim_end());
    }
    println!("\nFerroLB {tag} is running.");
    if !previous.is_empty() && previous != tag {
        println!("It replaces {previous}; `helm rollback ferrolb -n {NAMESPACE}` goes back.");
    }
    for node in &args.skip_node {
        println!("Node {node} was skipped. When it returns, run this command again without --skip-node.");
    }
    print_next_steps(&cluster)
}

fn print_next_steps(cluster: &Cluster) -> Result<()> {
    if pool::list(cluster)?.is_empty() {
        println!("It has no addresses yet. Continue with the steps of `kubectl ferrolb setup --pool RANGE`.");
        return Ok(());
    }
    println!(
        "Try it:

  kubectl create deployment web --image=nginx
  kubectl expose deployment web --type=LoadBalancer --port=80
  kubectl get service web   # then curl the EXTERNAL-IP from another host on the LAN"
    );
    Ok(())
}

/// Everything that leaves the cluster alone, the quick checks first. Returns the tag of the delivered images.
fn prepare<'a>(workspace: &Workspace, args: &'a Args) -> Result<(Cluster, Delivery<'a>, String)> {
    let chart = workspace.root().join(chart::DIRECTORY);
    let help = process::output(args.values.helm("upgrade", &chart)?.arg("--help"))?;
    ensure!(
        help.contains("--reset-then-reuse-values"),
        "this helm is too old. Install Helm 3.14 or newer"
    );
    args.registry.iter().try_for_each(Registry::check)?;
    let cluster = Cluster::current()?;
    process::note(&format!(
        "context {}, Kubernetes {}",
        cluster.context, cluster.version
    ));
    process::output(
        args.values
            .helm("template", &chart)?
            .args(["--kube-version", &cluster.version]),
    )
    .context("the chart rejects the values or the Kubernetes version; see above")?;
    pool::check(&cluster, &args.pool)?;
    let mut nodes = cluster.nodes()?;
    rollout::check_skipped(&nodes, &args.skip_node)?;
    match pool::check_services(&cluster, &nodes, &args.pool) {
        // Scripts that use --registry may rely on the replacement.
        Err(error) if args.registry.is_some() => eprintln!("WARNING: {error:#}"),
        checked => checked?,
    }
    for node in nodes.extract_if(.., |node| args.binaries.excludes(&node.architecture)) {
        process::note(&format!(
            "{}: gets no images, because --arch omits its architecture",
            node.name
        ));
    }
    let delivery = Delivery::check(args, &cluster, &nodes)?;
    if cluster.running_tag()?.is_empty() {
        advice::print(workspace, args);
    }

    // Skipped nodes count here, so that the tag is the same when they return.
    let builds = args.binaries.build(workspace, &SHIPPED, || {
        ensure!(
            !nodes.is_empty(),
            "context {} has no Linux nodes. Choose architectures with --arch",
            cluster.context
        );
        nodes.iter().map(Node::arch).collect()
    })?;
    let tag = delivery.deliver(&cluster, &builds, &workspace.target().join("install"))?;
    Ok((cluster, delivery, tag))
}
