//! Runs a node in a QEMU guest with Debian's kernel, for what the host's kernel or CPU may lack.
//!
//! The guest sees the host's files over 9p and runs the same programs as other nodes, through [`shell`]. `eth0` is on
//! the LAN, and so is the spare `eth1`, which starts down. QEMU always emulates the CPU, because a guest can hang
//! under nested KVM.

use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::node::Site;
use crate::lab::artifacts::Artifacts;
use crate::lab::eventually::eventually;
use crate::lab::home::Home;
use crate::lab::netns::{self, Netns};
use crate::lab::network::NodeAddresses;
use crate::lab::process::{Launch, Process};

pub mod shell;

/// On a busy machine.
const BOOT: Duration = Duration::from_secs(180);

/// A guest's CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arch {
    /// x86-64.
    Amd64,
    /// 64-bit ARM.
    Arm64,
}

impl Arch {
    /// The only architecture in which a guest can run the host's programs. Others have BusyBox.
    pub const HOST: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm64
    } else {
        Self::Amd64
    };

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// QEMU's program, machine and serial console.
    const fn platform(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Amd64 => ("qemu-system-x86_64", "-machine q35,accel=tcg", "ttyS0"),
            Self::Arm64 => ("qemu-system-aarch64", "-machine virt -cpu cortex-a72", "ttyAMA0"),
        }
    }
}

/// A running guest. Dropping it cuts the power.
#[derive(Debug)]
pub(crate) struct Guest {
    /// The guest's initial network namespace.
    pub(crate) netns: Netns,
    qemu: Process,
    monitor: PathBuf,
}

impl Guest {
    /// Starts QEMU, waits for the boot and connects the links.
    pub(crate) fn boot(site: &Site, node: NodeAddresses, arch: Arch) -> Result<Self> {
        let (name, home) = (node.name(), &site.home);
        let netns = Netns::of_guest(home.id(), &name, &site.control_plane, node.management());
        let monitor = home.path(&format!("monitor-{name}"));
        let files = files(&site.artifacts, arch)?;
        let (program, machine, console) = arch.platform();
        let variables = [
            format!("files={}", files.display()),
            format!("is_native={}", arch == Arch::HOST),
            format!("home={}", home.id().directory().display()),
            format!("logs={}", home.logs().display()),
            format!("netns={}", netns.name()),
            format!("address={}", node.management()),
            format!("port={}", shell::PORT),
        ];
        let options = "-nodefaults -display none -serial stdio -no-reboot -m 3G -device virtio-rng-pci";
        let qemu = Launch::new(format!("qemu-{name}"), &site.lan.bridge, program)
            .args(machine.split(' ').chain(options.split(' ')))
            .args(
                site.has_virtual_time
                    .then_some(["-icount", "shift=0"])
                    .into_iter()
                    .flatten(),
            )
            .args(["-kernel".into(), files.join("vmlinuz")])
            .args(["-initrd".into(), pack_initramfs(home, &files)?])
            .args([
                "-append",
                &format!(
                    "console={console} quiet panic=-1 mitigations=off {}",
                    variables.join(" ")
                ),
            ])
            .args(["-monitor", &format!("unix:{},server,nowait", monitor.display())])
            .args(share("root", Path::new("/"), ",readonly=on"))
            .args(share("home", &home.id().directory(), ""))
            .args(share("logs", home.logs(), ""))
            .args(nic("eth0", &name, &node.lan().mac()))
            .args(nic("eth1", &format!("{name}-spare"), "02:fe:00:00:02:01"))
            .args(nic("mgmt", &format!("{name}-mgmt"), "02:fe:00:00:02:02"))
            .start(home)?;
        let guest = Self { netns, qemu, monitor };
        guest.plug(site, &name)?;
        Ok(guest)
    }

    /// Makes the guest see `eth0` or `eth1` gain or lose carrier.
    pub(crate) fn set_carrier(&self, link: &str, has_carrier: bool) -> Result<()> {
        let mut monitor = UnixStream::connect(&self.monitor).context("cannot reach QEMU's monitor")?;
        writeln!(
            monitor,
            "set_link {link} {}",
            if has_carrier { "on" } else { "off" }
        )?;
        // QEMU closes the connection after it has run the command.
        monitor.shutdown(std::net::Shutdown::Write)?;
        std::io::copy(&mut monitor, &mut std::io::sink())?;
        Ok(())
    }

    fn plug(&self, site: &Site, name: &str) -> Result<()> {
        let bridge = &site.lan.bridge;
        let boot = eventually(BOOT, "the guest has booted", async || {
            let has_ended = self.qemu.exit_status()?.is_some();
            ensure!(has_ended || self.qemu.read_log()?.contains("guest booted"));
            Ok(())
        });
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(boot))?;
        self.qemu.check_running()?;
        bridge.ip(&[
            &format!("link set {name} master lan0 up"),
            &format!("link set {name}-spare master lan0 up"),
            &format!("link set {name}-mgmt netns {}", site.control_plane.name()),
        ])?;
        site.control_plane
            .ip(&[&format!("link set {name}-mgmt name {name} master mgmt0 up")])
    }
}

/// The guest's kernel, modules and BusyBox.
fn files(artifacts: &Artifacts, arch: Arch) -> Result<PathBuf> {
    fs::canonicalize(artifacts.guest(arch)).context("no kernel for the guest: run `cargo xtask test --vm`")
}

fn pack_initramfs(home: &Home, files: &Path) -> Result<PathBuf> {
    let tree = home.path("initramfs");
    fs::create_dir_all(&tree)?;
    fs::write(tree.join("init"), include_str!("guest/init.sh"))?;
    let mut pack = Command::new("sh");
    pack.args(["-ec", include_str!("guest/initramfs.sh"), "sh"]);
    netns::run(pack.arg(files).current_dir(&tree))?;
    Ok(tree.with_extension("cpio"))
}

fn share(tag: &str, path: &Path, options: &str) -> [String; 2] {
    let path = path.display();
    [
        "-virtfs".to_owned(),
        format!("local,mount_tag={tag},path={path},security_model=none,multidevs=remap{options}"),
    ]
}

fn nic(id: &str, tap: &str, mac: &str) -> [String; 4] {
    [
        "-netdev".to_owned(),
        format!("tap,id={id},ifname={tap},script=no,downscript=no"),
        "-device".to_owned(),
        format!("virtio-net-pci,netdev={id},mac={mac},romfile="),
    ]
}
