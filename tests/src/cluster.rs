//! `ferrolb-lab cluster`: starts, lists and removes persistent labs.

#![allow(clippy::print_stdout, reason = "command-line output")]

use std::mem::ManuallyDrop;

use anyhow::{Result, bail};
use clap::Subcommand;

use crate::lab::description::Description;
use crate::lab::home::LabId;
use crate::lab::kube_proxy::ProxyMode;
use crate::lab::network::MAX_NODES;
use crate::lab::node::NodeKind;
use crate::lab::ssh::SUDO_PASSWORD;
use crate::lab::teardown::tear_down;
use crate::lab::{Lab, cilium, clock};

/// The cluster subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Start a cluster and print how to use it.
    Up(UpArgs),
    /// Remove the clusters started by `up` or `demo --keep`.
    Down {
        /// Remove only these labs, even if they are in use; `status` shows the IDs.
        labs: Vec<String>,
    },
    /// List running clusters and how to use them.
    Status,
}

/// Options of `cluster up`.
#[derive(Clone, Debug, clap::Args)]
pub struct UpArgs {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=i64::from(MAX_NODES)))]
    pub nodes: u8,
    /// How nodes run workloads.
    #[arg(long, value_enum, default_value_t = NodeKind::Pods)]
    pub kind: NodeKind,
    /// kube-proxy mode.
    #[arg(long, value_enum, default_value_t)]
    pub proxy: ProxyMode,
    /// Install Cilium in this mode, in place of kube-proxy. FERROLB_CILIUM_DIR names the directory of its archives.
    #[arg(long, value_enum, value_name = "MODE", conflicts_with_all = ["kind", "proxy"])]
    pub cilium: Option<cilium::Mode>,
    /// Start an image registry instead of preloading FerroLB's images, to try `cargo xtask install`.
    #[arg(long)]
    pub registry: bool,
    /// Start sshd on the nodes instead of preloading FerroLB's images, to try `cargo xtask install --ssh`.
    #[arg(long)]
    pub ssh: bool,
    /// Stay in the foreground and remove the cluster on Ctrl-C.
    #[arg(long)]
    pub foreground: bool,
}

/// Runs the command.
pub async fn run(command: Command) -> Result<()> {
    match command {
        Command::Up(args) => up(args).await,
        Command::Down { labs } => down(&labs).await,
        Command::Status => status(),
    }
}

async fn up(args: UpArgs) -> Result<()> {
    let started = clock::now();
    let mut builder = Lab::builder().nodes(args.nodes, args.kind).proxy(args.proxy);
    if let Some(mode) = args.cilium {
        builder = builder.cilium(cilium::Release::from_env()?, mode);
    }
    let is_empty = args.registry || args.ssh;
    if is_empty {
        builder = builder.without_product_images();
    }
    let lab = builder.start().await?;
    println!("ready after {:.1} s", started.elapsed().as_secs_f64());
    // The lab's teardown ends their processes.
    if args.registry {
        let registry = ManuallyDrop::new(lab.start_registry().await?);
        println!("registry {}", registry.address);
    }
    if args.ssh {
        let ssh = ManuallyDrop::new(lab.start_ssh().await?);
        println!(
            "ssh users: root, admin (sudo), careful (sudo with the password {SUDO_PASSWORD:?}), guest (no sudo)"
        );
        println!(
            "  export PATH={}:$PATH    # ssh from the LAN",
            ssh.directory.display()
        );
    }
    if is_empty {
        println!("unused addresses 192.0.2.200-192.0.2.240");
        println!(
            "  export PATH={}:$PATH    # kubectl and helm",
            lab.artifacts().tools().display()
        );
        println!(
            "  kubectl create deployment web --image=ferrolb.test/testapp:1 -- /testapp serve -http=:80"
        );
    }
    if args.foreground {
        println!("{}", lab.describe());
        tokio::signal::ctrl_c().await?;
        return Ok(());
    }
    println!("{}", lab.keep()?);
    Ok(())
}

async fn down(labs: &[String]) -> Result<()> {
    let mut selected = Vec::new();
    for lab in labs {
        selected.push(LabId::parse(lab)?);
    }
    if labs.is_empty() {
        for lab in LabId::all() {
            if Description::read(&lab)?.is_some_and(|description| description.is_kept) {
                selected.push(lab);
            }
        }
    }
    if selected.is_empty() {
        println!("no cluster to remove");
    }
    for lab in selected {
        if !lab.directory().exists() {
            bail!("lab {} not found; `cluster status` lists the labs", lab.as_str());
        }
        tear_down(&lab).await?;
        println!("removed lab {}", lab.as_str());
    }
    Ok(())
}

fn status() -> Result<()> {
    let labs = LabId::all();
    if labs.is_empty() {
        println!("no labs are running");
    }
    for lab in labs {
        match Description::read(&lab)? {
            Some(description) => println!("{description}"),
            None => println!("lab {} is starting, or its startup was interrupted", lab.as_str()),
        }
    }
    Ok(())
}
