//! Locates the binaries and images that a lab runs.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::lab::guest::Arch;
use crate::release::Release;

/// The variable in which `cargo xtask` passes the directory.
const VARIABLE: &str = "FERROLB_ARTIFACTS";

/// The directory that `cargo xtask` prepared.
#[derive(Clone, Debug)]
pub struct Artifacts {
    directory: PathBuf,
    /// The directory of FerroLB's binaries for the host.
    programs: PathBuf,
    pub(crate) omits_product_images: bool,
    kc: String,
    arch: Arch,
}

impl Artifacts {
    /// Takes the directory from the environment.
    pub fn from_env() -> Result<Self> {
        let Some(directory) = env::var_os(VARIABLE) else {
            bail!("{VARIABLE} is not set: run through `cargo xtask test`, which builds what a lab needs");
        };
        let artifacts = Self {
            programs: PathBuf::from(&directory),
            directory: directory.into(),
            omits_product_images: false,
            kc: "kc".to_owned(),
            arch: Arch::HOST,
        };
        let kc = artifacts.kc();
        if !kc.exists() {
            bail!(
                "{VARIABLE} has no {}: run through `cargo xtask test`",
                kc.display()
            );
        }
        Ok(artifacts)
    }

    /// Selects an entry of the Kubernetes and Helm version matrix in `xtask/src/lab/artifacts/kubernetes.rs`.
    pub fn version(mut self, name: &str) -> Result<Self> {
        self.kc = format!("kc-{name}");
        if !self.kc().exists() {
            bail!("{name} is not installed: run `cargo xtask test --full` with micromamba in the PATH");
        }
        Ok(self)
    }

    /// The multi-call Kubernetes binary.
    pub fn kc(&self) -> PathBuf {
        self.directory.join(&self.kc)
    }

    /// The helper for certificates and port forwarding.
    pub fn kctools(&self) -> PathBuf {
        self.directory.join("kctools")
    }

    /// The server that endpoints run.
    pub fn testapp(&self) -> PathBuf {
        self.directory.join("testapp")
    }

    /// Selects FerroLB's binaries for a guest. Only `cargo xtask test --vm` provides other architectures.
    pub(crate) fn for_arch(&self, arch: Arch) -> Self {
        Self { arch, ..self.clone() }
    }

    /// A guest's kernel, modules and BusyBox.
    pub(crate) fn guest(&self, arch: Arch) -> PathBuf {
        self.directory.join(format!("guest-{}", arch.name()))
    }

    fn product(&self, name: &str) -> PathBuf {
        match self.arch {
            Arch::HOST => self.programs.join(name),
            foreign => self.directory.join(foreign.name()).join(name),
        }
    }

    /// Our controller.
    pub fn controller(&self) -> PathBuf {
        self.product("ferrolb-controller")
    }

    /// Our speaker.
    pub fn speaker(&self) -> PathBuf {
        self.product("ferrolb-speaker")
    }

    /// Our proxy.
    pub fn proxy(&self) -> PathBuf {
        self.product("ferrolb-proxy")
    }

    /// The directory of a release's `source/`, binaries and `images/`.
    pub fn release(&self, release: &Release) -> Result<PathBuf> {
        let directory = self.directory.join(format!("release-{}", release.name));
        if !directory.exists() {
            bail!(
                "release {} is not built: run `cargo xtask test --full`",
                release.name
            );
        }
        Ok(directory)
    }

    /// Selects a release's controller, speaker and proxy, built as they are shipped. The images stay the same.
    pub fn optimized_release(mut self, name: &str) -> Result<Self> {
        self.programs = self.directory.join(format!("optimized-{name}"));
        if !self.programs.exists() {
            bail!("release {name} has no optimized build: run through `cargo xtask bench`");
        }
        Ok(self)
    }

    /// The plugin of a release in `registry.example.org/ferrolb`.
    pub fn released_plugin(&self) -> Result<PathBuf> {
        let plugin = self.directory.join("released-plugin");
        if !plugin.exists() {
            bail!(
                "the released plugin is not built: run `cargo xtask rehearse` or `cargo xtask test --full`"
            );
        }
        Ok(plugin)
    }

    /// The allocator benchmark.
    pub fn allocations(&self) -> PathBuf {
        self.directory.join("allocations")
    }

    /// The directory of containerd's programs.
    pub fn containerd(&self) -> PathBuf {
        self.directory.join("containerd/usr/bin")
    }

    /// A directory for the PATH, with kubectl, helm and our kubectl plugin.
    pub fn tools(&self) -> PathBuf {
        self.directory.join("bin")
    }

    /// The image registry.
    pub fn registry(&self) -> PathBuf {
        self.directory.join("docker-registry/usr/bin/docker-registry")
    }

    /// The root of the packages `openssh-server` and `sudo`.
    pub fn ssh_server(&self) -> PathBuf {
        self.directory.join("ssh-server")
    }

    /// The directory of `prometheus` and `promtool`.
    pub fn prometheus(&self) -> PathBuf {
        self.directory.join("prometheus/usr/bin")
    }

    /// The directory of the images that `examples/` names. Only `cargo xtask test --full` provides it.
    pub fn example_images(&self) -> PathBuf {
        self.directory.join("example-images")
    }

    /// The root of both `arping` implementations: iputils in `usr/bin`, and Thomas Habets' in `usr/sbin`.
    pub fn arping(&self) -> PathBuf {
        self.directory.join("arping")
    }

    /// The web server.
    pub fn nginx(&self) -> PathBuf {
        self.directory.join("nginx/usr/sbin/nginx")
    }

    /// The root of the packages `firewalld`, `ufw` and `haproxy`.
    pub(crate) fn node_services(&self) -> PathBuf {
        self.directory.join("node-services")
    }

    /// The root of the packages `network-manager` and `systemd`.
    pub fn network_managers(&self) -> PathBuf {
        self.directory.join("network-managers")
    }

    /// The router advertisement daemon.
    pub fn radvd(&self) -> PathBuf {
        self.directory.join("radvd/usr/sbin/radvd")
    }

    /// The root of the packages `frr` and `bird2`.
    pub(crate) fn routers(&self) -> PathBuf {
        self.directory.join("routers")
    }

    /// The root of the package `openbgpd` and its library.
    pub(crate) fn openbgpd(&self) -> PathBuf {
        self.directory.join("openbgpd")
    }

    /// The `LD_LIBRARY_PATH` of the routers.
    pub(crate) fn router_libraries(&self) -> String {
        let (root, triple) = (self.routers(), format!("{}-linux-gnu", env::consts::ARCH));
        let root = root.display();
        format!("{root}/usr/lib/{triple}/frr:{root}/usr/lib/{triple}:{root}/lib/{triple}")
    }

    /// The archives of all images that nodes should have.
    pub fn images(&self) -> Result<Vec<PathBuf>> {
        self.archives("images")
    }

    /// The archives of the images that kubeadm deploys, and of `ferrolb.test/kubectl:1`.
    pub(crate) fn kubeadm_images(&self) -> Result<Vec<PathBuf>> {
        self.archives("kubeadm-images")
            .context("kubeadm's images are not packed: run `cargo xtask test --full kubeadm`")
    }

    /// The directory of kubeadm and the kubelet.
    pub(crate) fn kubeadm_programs(&self) -> Result<PathBuf> {
        let mut directory = std::fs::canonicalize(self.kc())?;
        directory.pop();
        if !directory.join("kubeadm").exists() {
            bail!(
                "only conda-forge's Kubernetes has kubeadm: put micromamba in the PATH, and omit --kubernetes"
            );
        }
        Ok(directory)
    }

    fn archives(&self, directory: &str) -> Result<Vec<PathBuf>> {
        let directory = self.directory.join(directory);
        let mut archives = Vec::new();
        for entry in
            std::fs::read_dir(&directory).with_context(|| format!("cannot read {}", directory.display()))?
        {
            let entry = entry?;
            let is_omitted =
                self.omits_product_images && entry.file_name().to_string_lossy().starts_with("ferrolb-");
            let path = entry.path();
            if !is_omitted && path.extension().is_some_and(|extension| extension == "tar") {
                archives.push(path);
            }
        }
        archives.sort();
        Ok(archives)
    }

    /// The log directory. It is next to the artifacts, so that logs outlive a failed lab.
    pub fn logs(&self) -> PathBuf {
        self.directory.parent().unwrap_or(Path::new(".")).join("lab-logs")
    }
}

/// Finds `ferrolb-lab` for the lab's helper processes: this executable, or the one built with the test binary.
pub(crate) fn lab_program() -> Result<PathBuf> {
    let own = env::current_exe().context("cannot locate the current executable")?;
    if own.file_name().is_some_and(|name| name == "ferrolb-lab") {
        return Ok(own);
    }
    let beside = own
        .ancestors()
        .skip(1)
        .take(2)
        .map(|directory| directory.join("ferrolb-lab"));
    beside.into_iter().find(|path| path.is_file()).with_context(|| {
        format!(
            "there is no ferrolb-lab beside {}: build it with this package",
            own.display()
        )
    })
}
