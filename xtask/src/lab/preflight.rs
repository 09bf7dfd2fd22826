//! Checks that this machine can run a lab, before anything slow starts.

use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

use crate::process;

/// Programs that xtask does not install, each with the fix.
const PROGRAMS: [(&str, &str); 2] = [
    (
        "go",
        "Install Go 1.26 or newer (https://go.dev/doc/install); it builds etcd and the test application.",
    ),
    (
        "apt-get",
        "The lab uses Debian's containerd and CNI packages: run it on Debian or Ubuntu, or in such a VM.",
    ),
];

/// Fails with every unmet prerequisite and its fix.
pub(crate) fn check() -> Result<()> {
    let missing = PROGRAMS.iter().filter(|(name, _)| process::find(name).is_none());
    let mut problems: Vec<String> = missing
        .map(|(name, fix)| format!("{name} is not in the PATH. {fix}"))
        .collect();
    if !is_root() {
        problems.push(format!(
            "The lab needs root to create network namespaces. Run:\n\n    {}",
            sudo_command()?
        ));
    } else if !can_create_namespaces() {
        problems.push(
            "`unshare --net --mount true` fails, so the lab cannot create namespaces. \
             Use a VM or a privileged container."
                .to_owned(),
        );
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

/// The lab tier's hypervisors and bridged nodes set this module's sysctls, which does not load it.
pub(crate) fn check_bridge_netfilter() -> Result<()> {
    let load = || {
        Command::new("modprobe")
            .arg("br_netfilter")
            .status()
            .is_ok_and(|it| it.success())
    };
    ensure!(
        Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists() || load(),
        "The lab tests need the kernel module br_netfilter. Run `sudo modprobe br_netfilter`, on the host if this is a container."
    );
    Ok(())
}

/// Whether the effective user, who owns `/proc/self`, is root.
pub(crate) fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn can_create_namespaces() -> bool {
    let mut unshare = Command::new("unshare");
    process::run(unshare.args(["--net", "--mount", "true"]).stderr(Stdio::null())).is_ok()
}

/// This command under sudo. Plain sudo would lose rustup's toolchain, and a user's PATH may lack `nft`.
fn sudo_command() -> Result<String> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments = shlex::try_join(arguments.iter().map(String::as_str))?;
    Ok(format!(
        r#"sudo -E env "HOME=$HOME" "PATH=$PATH:/usr/sbin" cargo xtask {arguments}"#
    ))
}
