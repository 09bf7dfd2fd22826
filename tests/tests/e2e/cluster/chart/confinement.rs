//! Checks the kernel-level confinement of the running pods.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::Lab;

/// NET_RAW, SETUID, SETGID and `IPC_LOCK`, which the speaker starts with. Shrinking the bounding set would need another
/// capability, and `no_new_privs` makes the set harmless.
const BOUNDING_SPEAKER: &str = "00000000000060c0";

/// The ServiceAccount token's path, relative to `/proc/PID`.
pub(super) const TOKEN: &str = "root/var/run/secrets/kubernetes.io/serviceaccount/token";

const NOTHING: &str = "0000000000000000";

/// Checks that all speakers and controllers run as `nobody`, with no capabilities, a seccomp filter and a
/// read-only file system.
pub(super) fn check(lab: &Lab) -> Result<()> {
    for (program, count, bounding) in [
        ("ferrolb-speaker", 3, BOUNDING_SPEAKER),
        ("ferrolb-controller", 2, NOTHING),
    ] {
        let processes = processes(lab, program)?;
        ensure!(
            processes.len() == count,
            "{} processes are {program}",
            processes.len()
        );
        for process in processes {
            for task in fs::read_dir(process.join("task"))? {
                let task = task?.path();
                is_nobody(&task, bounding).with_context(|| format!("{program}, {}", task.display()))?;
            }
            cannot_write(&process).with_context(|| program.to_owned())?;
            can_read_token(&process).with_context(|| program.to_owned())?;
        }
    }
    let speakers = processes(lab, "ferrolb-speaker")?;
    speakers.iter().try_for_each(|speaker| has_locked_code(speaker))
}

/// Checks that the confinement has let the program lock its code in memory.
fn has_locked_code(process: &Path) -> Result<()> {
    let status = fs::read_to_string(process.join("status"))?;
    let size = |name| -> Result<u64> {
        let field = status.lines().find_map(|line| line.strip_prefix(name));
        let field = field.with_context(|| format!("the process status lacks {name}"))?;
        Ok(field.trim_end_matches("kB").trim().parse()?)
    };
    let (locked, code) = (size("VmLck:")?, size("VmExe:")?);
    ensure!(locked >= code, "{locked} KiB are locked, and the code has {code}");
    Ok(())
}

fn is_nobody(process: &Path, bounding: &str) -> Result<()> {
    let status = fs::read_to_string(process.join("status"))?;
    let fields = [
        ("Uid:", "65534"),
        ("Gid:", "65534"),
        ("Groups:", "65534"),
        ("CapInh:", NOTHING),
        ("CapPrm:", NOTHING),
        ("CapEff:", NOTHING),
        ("CapAmb:", NOTHING),
        ("CapBnd:", bounding),
        ("NoNewPrivs:", "1"),
        ("Seccomp:", "2"),
    ];
    for (name, expected) in fields {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let line = line.with_context(|| format!("the process status lacks {name}"))?;
        let values: Vec<_> = line.split_whitespace().collect();
        ensure!(
            !values.is_empty() && values.iter().all(|value| *value == expected),
            "{name} {values:?}, and not {expected}"
        );
    }
    Ok(())
}

/// Checks that the token is group-readable, so that user `nobody` can read it after rotation.
fn can_read_token(process: &Path) -> Result<()> {
    let token = fs::metadata(process.join(TOKEN))?;
    ensure!(
        token.gid() == 65534 && token.mode() & 0o040 != 0,
        "the token has group {} and mode {:o}",
        token.gid(),
        token.mode()
    );
    Ok(())
}

/// Checks that the root and all persistent mounts are read-only.
fn cannot_write(process: &Path) -> Result<()> {
    let mounts = fs::read_to_string(process.join("mountinfo"))?;
    let mounts = mounts.lines().map(|line| {
        let words: Vec<_> = line.split(' ').collect();
        (words[4], words[5].split(',').any(|option| option == "ro"))
    });
    // Every container has these: the kernel's own, and two files that belong to root.
    let allowed = |point: &str| {
        let is_kernels = |parent: &&str| Path::new(point).starts_with(parent);
        ["/dev", "/proc", "/sys/fs/cgroup"].iter().any(is_kernels) || point == "/etc/hosts"
    };
    let mut is_root_seen = false;
    for (point, is_read_only) in mounts {
        is_root_seen |= point == "/";
        ensure!(is_read_only || allowed(point), "{point} can be written");
    }
    ensure!(is_root_seen, "there is no root");
    Ok(())
}

/// The directories in `/proc` of a program's processes in the pods of a lab.
pub(super) fn processes(lab: &Lab, program: &str) -> Result<Vec<PathBuf>> {
    // Each lab has cgroups of its own, and its pods are below them.
    let cgroup = format!("/ferrolb-{}/", lab.home().id().as_str());
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let process = entry?.path();
        let is_program = fs::read_link(process.join("exe")).is_ok_and(|exe| exe.ends_with(program));
        let is_ours =
            || fs::read_to_string(process.join("cgroup")).is_ok_and(|groups| groups.contains(&cgroup));
        if is_program && is_ours() {
            found.push(process);
        }
    }
    Ok(found)
}
