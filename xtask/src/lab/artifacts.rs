//! The directory in which `ferrolb-lab` and the tests find every program that they run.
//!
//! It holds links with fixed names. The programs themselves are in the cache, keyed by their inputs.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use self::debian::Programs;
pub(crate) use self::kubernetes::Kubernetes;
use self::packages::Apt;
use crate::lab::preflight;
use crate::packaging::arch::Arch;
use crate::packaging::binaries::{self, Profile};
use crate::packaging::image;
use crate::process;
use crate::release::history::Release;
use crate::tools::conda;
use crate::workspace::Workspace;

pub(crate) mod debian;
mod go;
mod guests;
mod images;
mod kubeadm;
mod kubernetes;
pub(crate) mod packages;
mod unpacked;

/// The artifacts for one Kubernetes version and one build profile.
pub(crate) struct Artifacts<'a> {
    workspace: &'a Workspace,
    profile: Profile,
    directory: PathBuf,
    apt: Apt,
}

impl<'a> Artifacts<'a> {
    /// Checks the machine, then installs or builds what a cluster without FerroLB needs.
    pub(crate) fn prepare(
        workspace: &'a Workspace,
        kubernetes: &Kubernetes,
        profile: Profile,
    ) -> Result<Self> {
        preflight::check()?;
        let (version, kc) = kubernetes.ensure(workspace)?;
        let directory = workspace
            .target()
            .join(format!("artifacts-{version}-{}", profile.name()));
        let images = directory.join("images");
        fs::create_dir_all(&images).with_context(|| format!("cannot create {}", images.display()))?;
        link(&kc, &directory.join("kc"))?;
        let (kctools, testapp) = (go::KCTOOLS.ensure(workspace)?, go::TESTAPP.ensure(workspace)?);
        link(&kctools, &directory.join("kctools"))?;
        link(&testapp, &directory.join("testapp"))?;

        let lock = workspace.lock_cache()?;
        images::pack_testapp(&testapp, &images)?;
        write_tools(&directory.join("bin"))?;
        drop(lock);
        let mut artifacts = Self {
            workspace,
            profile,
            directory,
            apt: Apt::default(),
        };
        artifacts.add(&debian::LAB)?;
        Ok(artifacts)
    }

    /// Installs or unpacks programs from Debian.
    pub(crate) fn add(&mut self, programs: &Programs) -> Result<()> {
        let _lock = self.workspace.lock_cache()?;
        packages::ensure_these(&mut self.apt, programs.installed)?;
        for packages in programs.unpacked {
            let root = packages.ensure(self.workspace, &mut self.apt)?;
            link(&root, &self.directory.join(packages.name))?;
        }
        Ok(())
    }

    /// Adds the shipped binaries, which must be built already, and their images.
    pub(crate) fn add_product(&self) -> Result<()> {
        let _lock = self.workspace.lock_cache()?;
        let built = self.profile.directory(self.workspace);
        for name in binaries::SHIPPED {
            link(&built.join(name), &self.directory.join(name))?;
        }
        let archives = image::pack(
            &built,
            Arch::HOST,
            &binaries::SHIPPED,
            image::TAG,
            &self.directory.join("images"),
        )?;
        match self.profile {
            Profile::Release => image::check_sizes(&archives),
            Profile::Lab => Ok(()),
        }
    }

    /// Adds QEMU, this program, a kernel for each architecture, and a quick build of FerroLB for the foreign one.
    pub(crate) fn add_guests(&mut self) -> Result<()> {
        self.add(&debian::QEMU)?;
        link(&std::env::current_exe()?, &self.directory.join("xtask"))?;
        for arch in Arch::ALL {
            let lock = self.workspace.lock_cache()?;
            let guest = guests::ensure(self.workspace, arch)?;
            link(&guest, &self.directory.join(format!("guest-{arch}")))?;
            if arch != Arch::HOST {
                drop(lock);
                let built = binaries::build_for(self.workspace, Profile::Lab, arch, &binaries::SHIPPED)?;
                link(&built, &self.directory.join(arch.to_string()))?;
            }
        }
        Ok(())
    }

    /// Adds the kubectl plugin, which must be built in the lab profile, and its completion.
    pub(crate) fn add_plugin(&self) -> Result<()> {
        let built = Profile::Lab.directory(self.workspace).join(binaries::PLUGIN);
        [binaries::PLUGIN, "kubectl_complete-ferrolb"]
            .iter()
            .try_for_each(|name| link(&built, &self.directory.join("bin").join(name)))
    }

    /// Builds and adds the plugin of a release in `registry.example.org/ferrolb`. Build the tests afterwards, which
    /// restores the ordinary plugin.
    pub(crate) fn add_released_plugin(&self) -> Result<()> {
        let speaker = image::reference("registry.example.org/ferrolb", "ferrolb-speaker", image::TAG);
        let workspace = self
            .workspace
            .with_variable(binaries::RELEASED_IMAGE_VARIABLE, &speaker);
        // Selecting the tests too gives the dependencies the features that they are already built with.
        let mut build = binaries::lab_build(&workspace, &["--locked", "--workspace", "--bins"]);
        build.args(["--features=ferrolb-tests/e2e", "--test=e2e"]);
        process::step("building a released plugin", || process::run(&mut build))?;
        let built = Profile::Lab.directory(self.workspace).join(binaries::PLUGIN);
        fs::copy(built, self.directory.join("released-plugin")).context("cannot copy the released plugin")?;
        Ok(())
    }

    /// Builds and adds the allocator benchmark.
    pub(crate) fn add_allocations(&self) -> Result<()> {
        let built = binaries::build_allocations(self.workspace)?;
        link(&built, &self.directory.join(binaries::ALLOCATIONS))
    }

    /// Builds and adds a release.
    pub(crate) fn add_release(&self, release: &Release) -> Result<()> {
        let built = release.build(self.workspace)?;
        link(&built, &self.directory.join(format!("release-{}", release.name)))
    }

    /// Builds and adds a release's optimized controller, speaker and proxy.
    pub(crate) fn add_optimized_release(&self, release: &Release) -> Result<()> {
        let built = release.build_optimized(self.workspace)?;
        link(
            &built,
            &self.directory.join(format!("optimized-{}", release.name)),
        )
    }

    /// Adds the older versions of Kubernetes and Helm.
    pub(crate) fn add_version_matrix(&self) -> Result<()> {
        if conda::client().is_none() {
            process::note("the cluster::versions tests will fail without micromamba in the PATH");
            return Ok(());
        }
        for (name, version, helm) in kubernetes::MATRIX {
            let kc = kubernetes::install(self.workspace, version, helm)?;
            link(&kc, &self.directory.join(format!("kc-{name}")))?;
        }
        Ok(())
    }

    /// Adds the images that `examples/` deploys, and their clients.
    pub(crate) fn add_example_images(&mut self) -> Result<()> {
        if conda::client().is_none() {
            process::note(
                "the tests and the benchmark of the examples will fail without micromamba in the PATH",
            );
            return Ok(());
        }
        let programs = conda::install(self.workspace, &["traefik=3.7.1", "coredns=1.8.4"])?;
        self.add(&debian::EXAMPLE_CLIENTS)?;
        let _lock = self.workspace.lock_cache()?;
        images::pack_examples(
            &self.workspace.root().join("examples"),
            &programs,
            &self.directory.join("testapp"),
            &self.directory.join("example-images"),
        )
    }

    /// Adds the images that kubeadm deploys.
    pub(crate) fn add_kubeadm_images(&self) -> Result<()> {
        let kubeadm = fs::canonicalize(self.directory.join("kc"))?.with_file_name("kubeadm");
        if !kubeadm.exists() {
            process::note("the cluster::kubeadm test will fail: only conda-forge's Kubernetes has kubeadm");
            return Ok(());
        }
        let _lock = self.workspace.lock_cache()?;
        let images = kubeadm::ensure_images(self.workspace, &kubeadm, &self.directory.join("testapp"))?;
        link(&images, &self.directory.join("kubeadm-images"))
    }

    /// Tells `ferrolb-lab` or a test runner where the artifacts are.
    pub(crate) fn pass_to(&self, command: &mut Command) {
        command.env("FERROLB_ARTIFACTS", &self.directory);
    }
}

/// Makes kubectl and helm available under their own names.
fn write_tools(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    for name in ["kubectl", "helm"] {
        let draft = directory.join("draft");
        fs::write(
            &draft,
            format!("#!/bin/sh\nexec \"${{0%/*}}/../kc\" {name} \"$@\"\n"),
        )?;
        fs::set_permissions(&draft, fs::Permissions::from_mode(0o755))?;
        fs::rename(draft, directory.join(name))?;
    }
    Ok(())
}

/// Atomically creates or replaces the symlink `at`.
fn link(to: &Path, at: &Path) -> Result<()> {
    if fs::read_link(at).is_ok_and(|now| now == to) {
        return Ok(());
    }
    let new = at.with_extension(format!("new-{}", std::process::id()));
    symlink(to, &new)
        .and_then(|()| fs::rename(&new, at))
        .with_context(|| format!("cannot link {} to {}", at.display(), to.display()))
}
