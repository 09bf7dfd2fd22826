//! Runs upstream etcd, kube-apiserver, kube-controller-manager and kube-scheduler in their own network namespace.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kube::config::{KubeConfigOptions, Kubeconfig};
use parking_lot::Mutex;

use super::etcd::{ETCD, Etcd};
use crate::lab::artifacts::Artifacts;
use crate::lab::eventually::eventually;
use crate::lab::home::Home;
use crate::lab::lean;
use crate::lab::netns::{self, Netns};
use crate::lab::network::{API_SERVER, NodeAddresses, POD_NETWORKS, SERVICE_NETWORKS, create_management};
use crate::lab::node::NodeKind;
use crate::lab::process::{Launch, Process};

/// How long a component may take to start; the API server takes 3 s on an idle machine.
pub(crate) const START: Duration = Duration::from_secs(90);

/// Subject alternative names of the API server's certificate.
pub(crate) const API_SERVER_NAMES: &str = "127.0.0.1,::1,10.96.0.1,fd00:10:96::1,localhost,kubernetes,\
    kubernetes.default,kubernetes.default.svc,kubernetes.default.svc.cluster.local";

/// A running control plane.
#[derive(Debug)]
pub(crate) struct ControlPlane {
    pub(crate) netns: Netns,
    pub(crate) api_server: ApiServer,
    pub(crate) etcd: Etcd,
    manager: Mutex<Option<(Launch, Process)>>,
    /// Held so that it runs as long as the lab.
    scheduler: Option<Process>,
}

/// The API server, which tests stop and start.
#[derive(Debug)]
pub struct ApiServer {
    home: Home,
    launch: Launch,
    process: Mutex<Option<Process>>,
    /// Makes the server reachable from the host.
    forward: Process,
}

impl ControlPlane {
    /// Creates the namespace and certificates, and starts etcd, the port forward and the API server.
    pub(crate) async fn prepare(
        home: &Home,
        artifacts: &Artifacts,
        nodes: &[NodeAddresses],
        kind: NodeKind,
    ) -> Result<Self> {
        let netns = Netns::create(home.id(), "cp")?;
        create_management(&netns)?;
        let kc = |component: &str| component_of(artifacts, &netns, component, kind);
        let member = ("lab", Ipv4Addr::LOCALHOST);
        let etcd = Etcd::start(home, etcd(kc("etcd"), member, &[member]))?;
        let (forward, local) =
            start_forward(home, &forward("fwd", artifacts, &netns, "127.0.0.1:6443")).await?;
        let local = format!("https://{local}");
        write_certificates(home, artifacts, &local, nodes)?;
        let api_server = ApiServer {
            home: home.clone(),
            launch: api_server(kc("kube-apiserver"), home, API_SERVER),
            process: Mutex::new(None),
            forward,
        };
        api_server.launch()?;
        Ok(Self {
            netns,
            api_server,
            etcd,
            manager: Mutex::new(None),
            scheduler: None,
        })
    }

    /// Waits until the API server is ready, then starts the components that depend on it.
    pub(crate) async fn start(
        &mut self,
        home: &Home,
        artifacts: &Artifacts,
        kind: NodeKind,
        manager_flags: &[String],
    ) -> Result<()> {
        // The controller manager exits if the API server has not created its bootstrap roles yet.
        self.api_server.wait_ready().await?;
        if kind == NodeKind::Bare {
            // The controller manager would mark bare nodes NotReady, because they have no agent.
            return Ok(());
        }
        let kc = |component: &str| component_of(artifacts, &self.netns, component, kind);
        let manager = controller_manager(kc("kube-controller-manager"), home).args(manager_flags);
        let process = manager.start(home)?;
        *self.manager.get_mut() = Some((manager, process));
        if kind == NodeKind::Pods {
            self.scheduler = Some(scheduler(kc("kube-scheduler"), home).start(home)?);
        }
        Ok(())
    }

    pub(crate) fn restart_manager(&self, home: &Home) -> Result<()> {
        let mut manager = self.manager.lock();
        let (launch, process) = manager.as_mut().context("the lab has no controller manager")?;
        process.kill()?;
        *process = launch.start(home)?;
        Ok(())
    }
}

impl ApiServer {
    /// Starts it and waits until it is ready.
    pub async fn start(&self) -> Result<()> {
        self.launch()?;
        self.wait_ready().await
    }

    fn launch(&self) -> Result<()> {
        let mut process = self.process.lock();
        if process.is_some() {
            bail!("the API server is already running");
        }
        *process = Some(self.launch.start(&self.home)?);
        Ok(())
    }

    async fn wait_ready(&self) -> Result<()> {
        let client = client(&self.home.kubeconfig()).await?;
        eventually(START, "the API server is ready", async || {
            self.with(Process::check_running)?;
            self.forward.check_running()?;
            let request = http_get("/readyz")?;
            let answer = client.request_text(request).await?;
            if answer != "ok" {
                bail!("/readyz returned {answer}");
            }
            Ok(())
        })
        .await
    }

    /// Kills it: every connection breaks, new ones are refused.
    pub fn stop(&self) -> Result<()> {
        let process = self.process.lock().take();
        process.context("the API server is not running")?.kill()
    }

    /// Restarts it with a new ServiceAccount signing key, which invalidates all existing tokens.
    pub async fn replace_token_key(&self) -> Result<()> {
        self.stop()?;
        // Any other key works, and a private key is accepted in place of the public one.
        for file in ["sa.key", "sa.pub"] {
            fs::copy(self.home.pki("front-proxy-client.key"), self.home.pki(file))
                .with_context(|| format!("cannot replace {file}"))?;
        }
        self.start().await
    }

    /// Suspends it: connections stay open but requests hang.
    pub fn freeze(&self) -> Result<()> {
        self.with(Process::freeze)
    }

    /// Resumes it after [`ApiServer::freeze`].
    pub fn thaw(&self) -> Result<()> {
        self.with(Process::thaw)
    }

    fn with<T>(&self, work: impl FnOnce(&Process) -> Result<T>) -> Result<T> {
        work(
            self.process
                .lock()
                .as_ref()
                .context("the API server is not running")?,
        )
    }
}

/// Creates an admin client. Retries are off so that tests see every error.
pub(crate) async fn client(path: &Path) -> Result<kube::Client> {
    let kubeconfig =
        Kubeconfig::read_from(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    config.default_retry = false;
    Ok(kube::Client::try_from(config)?)
}

fn http_get(path: &str) -> Result<http::Request<Vec<u8>>> {
    Ok(http::Request::get(path).body(Vec::new())?)
}

/// Configures a control plane component. It runs at low priority so that bulk writes do not starve the nodes, which
/// would have their own CPUs in a real cluster.
pub(crate) fn component_of(artifacts: &Artifacts, netns: &Netns, name: &str, kind: NodeKind) -> Launch {
    let kc = artifacts.kc().into_os_string();
    let launch = Launch::new(name, netns, "nice").args(["--adjustment=5".into(), kc, name.into()]);
    if kind != NodeKind::Pods && lean::is_requested() {
        lean::trim(launch)
    } else {
        launch
    }
}

/// Defines a forward from the host's loopback to an address in `netns`.
pub(crate) fn forward(name: &str, artifacts: &Artifacts, netns: &Netns, to: &str) -> Launch {
    let launch = Launch::new(name, netns, artifacts.kctools()).args(["fwd", "-to", to, "-netns"]);
    Launch {
        netns: None,
        ..launch.args([netns.path()])
    }
}

/// Starts a forward and returns the address that it listens on.
pub(crate) async fn start_forward(home: &Home, launch: &Launch) -> Result<(Process, String)> {
    let forward = launch.start(home)?;
    let address = eventually(Duration::from_secs(10), "the port forward listens", async || {
        forward.check_running()?;
        let log = forward.read_log()?;
        let line = log
            .split_once('\n')
            .context("no listen address in its log yet")?
            .0
            .to_owned();
        Ok(line)
    })
    .await?;
    Ok((forward, address))
}

fn write_certificates(
    home: &Home,
    artifacts: &Artifacts,
    local: &str,
    nodes: &[NodeAddresses],
) -> Result<()> {
    let nodes: Vec<String> = nodes
        .iter()
        .map(|node| {
            let lan = node.lan();
            format!(
                "{}={}+{}+{}",
                node.name(),
                lan.ipv4(),
                lan.ipv6(),
                node.management()
            )
        })
        .collect();
    let server = format!("https://{API_SERVER}:6443");
    netns::run(
        std::process::Command::new(artifacts.kctools())
            .args(["certs", "-dir"])
            .arg(home.path("pki"))
            .args(["-server", &server, "-local", local])
            .args(["-san", &format!("{API_SERVER},{API_SERVER_NAMES}")])
            .args(["-nodes", &nodes.join(",")]),
    )
}

/// Configures one of these etcd members, each given by its name and peer address.
pub(crate) fn etcd(
    launch: Launch,
    (name, address): (&str, Ipv4Addr),
    members: &[(&str, Ipv4Addr)],
) -> Launch {
    let members = members
        .iter()
        .map(|(name, address)| format!("{name}=http://{address}:2380"));
    launch.args([
        "--unsafe-no-fsync",
        &format!("--name={name}"),
        &format!("--listen-client-urls=http://{ETCD}"),
        &format!("--advertise-client-urls=http://{ETCD}"),
        &format!("--listen-peer-urls=http://{address}:2380"),
        &format!("--initial-advertise-peer-urls=http://{address}:2380"),
        &format!("--initial-cluster={}", Vec::from_iter(members).join(",")),
        "--log-level=warn",
    ])
}

/// Configures an API server that uses the etcd member in its namespace.
pub(crate) fn api_server(launch: Launch, home: &Home, address: Ipv4Addr) -> Launch {
    let file = |flag: &str, name: &str| format!("--{flag}={}", home.pki(name).display());
    launch
        .args([
            "--bind-address=0.0.0.0",
            &format!("--etcd-servers=http://{ETCD}"),
            "--secure-port=6443",
            &format!("--advertise-address={address}"),
            &format!("--service-cluster-ip-range={SERVICE_NETWORKS}"),
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
            "--authorization-mode=Node,RBAC",
            "--enable-admission-plugins=NodeRestriction",
            "--allow-privileged=true",
            "--kubelet-preferred-address-types=InternalIP",
            // Webhooks are called at the addresses of pods, since no kube-proxy runs here.
            "--enable-aggregator-routing=true",
            "--requestheader-allowed-names=front-proxy-client",
            "--requestheader-username-headers=X-Remote-User",
            "--requestheader-group-headers=X-Remote-Group",
            "--requestheader-extra-headers-prefix=X-Remote-Extra-",
            "--profiling=false",
        ])
        .args([
            file("tls-cert-file", "apiserver.crt"),
            file("tls-private-key-file", "apiserver.key"),
            file("client-ca-file", "ca.crt"),
            file("kubelet-client-certificate", "apiserver-kubelet-client.crt"),
            file("kubelet-client-key", "apiserver-kubelet-client.key"),
            file("requestheader-client-ca-file", "front-proxy-ca.crt"),
            file("proxy-client-cert-file", "front-proxy-client.crt"),
            file("proxy-client-key-file", "front-proxy-client.key"),
            file("service-account-key-file", "sa.pub"),
            file("service-account-signing-key-file", "sa.key"),
        ])
}

fn controller_manager(launch: Launch, home: &Home) -> Launch {
    let file = |flag: &str, name: &str| format!("--{flag}={}", home.pki(name).display());
    launch
        .args(kubeconfig_flags("controller-manager", home))
        .args([
            file("service-account-private-key-file", "sa.key"),
            file("root-ca-file", "ca.crt"),
            file("cluster-signing-cert-file", "ca.crt"),
            file("cluster-signing-key-file", "ca.key"),
        ])
        .args([
            "--use-service-account-credentials=true",
            "--leader-elect=false",
            "--bind-address=127.0.0.1",
            "--allocate-node-cidrs=true",
            "--node-cidr-mask-size-ipv4=24",
            "--node-cidr-mask-size-ipv6=64",
            &format!("--cluster-cidr={POD_NETWORKS}"),
            &format!("--service-cluster-ip-range={SERVICE_NETWORKS}"),
            "--node-monitor-period=1s",
            // The default of 20 QPS adds 4.5 s to startup.
            "--kube-api-qps=500",
            "--kube-api-burst=1000",
        ])
}

fn scheduler(launch: Launch, home: &Home) -> Launch {
    launch.args(kubeconfig_flags("scheduler", home)).args([
        "--leader-elect=false",
        "--bind-address=127.0.0.1",
        "--kube-api-qps=500",
        "--kube-api-burst=1000",
    ])
}

/// A component's three kubeconfig flags.
fn kubeconfig_flags(user: &str, home: &Home) -> [String; 3] {
    let path = home.pki(&format!("{user}.kubeconfig"));
    [
        "kubeconfig",
        "authentication-kubeconfig",
        "authorization-kubeconfig",
    ]
    .map(|flag| format!("--{flag}={}", path.display()))
}
