//! Creates a pod node's cgroups, under cgroup v1 or v2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The kubelet requires each of these that the machine has.
const V1_HIERARCHIES: [&str; 10] = [
    "cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "hugetlb", "systemd",
];

/// The directory of the cgroup `LAB/NODE` in each hierarchy.
pub(crate) fn directories(cgroup: &Path) -> Vec<PathBuf> {
    roots().into_iter().map(|root| root.join(cgroup)).collect()
}

/// The processes in a cgroup and its descendants.
pub(crate) fn processes(cgroup: &Path) -> Result<Vec<i32>> {
    let (mut pending, mut pids) = (
        Vec::from_iter(directories(cgroup).into_iter().take(1)),
        Vec::new(),
    );
    while let Some(directory) = pending.pop() {
        let listed = fs::read_to_string(directory.join("cgroup.procs"))?;
        pids.extend(listed.lines().filter_map(|pid| pid.parse::<i32>().ok()));
        let entries = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
        pending.extend(entries.filter(|path| path.is_dir()));
    }
    Ok(pids)
}

/// Creates the cgroup `LAB/NODE` with every controller of the machine. All pods of the lab together get the CPU time
/// of `weight` host processes.
pub(crate) fn create(cgroup: &Path, weight: u32) -> Result<()> {
    for root in roots() {
        let node = root.join(cgroup);
        let lab = node.parent().context("the cgroup has no parent")?;
        fs::create_dir_all(&node).with_context(|| format!("cannot create {}", node.display()))?;
        if let Ok(controllers) = fs::read_to_string(root.join("cgroup.controllers")) {
            // cgroup v2: controllers must be enabled at every level.
            let enable: Vec<_> = controllers
                .split_whitespace()
                .map(|name| format!("+{name}"))
                .collect();
            for level in [&root, lab, &node] {
                write(&level.join("cgroup.subtree_control"), &enable.join(" "))?;
            }
        } else if root.ends_with("cpuset") {
            // cgroup v1: a new cpuset is empty and accepts no processes.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let all = fs::read_to_string(root.join(file))?;
                write(&lab.join(file), &all)?;
                write(&node.join(file), &all)?;
            }
        }
        prioritize(lab, weight)?;
    }
    Ok(())
}

/// The directory of the cgroup `LAB/NODE` under cgroup v2. A machine with cgroup v1 mounts that hierarchy beside the
/// others, and runc puts containers in both.
pub(crate) fn create_v2(cgroup: &Path) -> Result<PathBuf> {
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
    let root = roots.iter().find(|root| root.join("cgroup.controllers").exists());
    let root = root.context("Cilium needs cgroup v2 at /sys/fs/cgroup or /sys/fs/cgroup/unified")?;
    let node = root.join(cgroup);
    fs::create_dir_all(&node).with_context(|| format!("cannot create {}", node.display()))?;
    Ok(node)
}

fn prioritize(lab: &Path, weight: u32) -> Result<()> {
    // The defaults under cgroup v1 and v2.
    for (file, default) in [("cpu.shares", 1024), ("cpu.weight", 100)] {
        if lab.join(file).exists() {
            write(&lab.join(file), &(default * weight).to_string())?;
        }
    }
    Ok(())
}

/// The unified cgroup v2 hierarchy, or else every v1 hierarchy.
fn roots() -> Vec<PathBuf> {
    let top = Path::new("/sys/fs/cgroup");
    if top.join("cgroup.controllers").exists() {
        return vec![top.to_path_buf()];
    }
    let roots = V1_HIERARCHIES.map(|name| top.join(name));
    roots.into_iter().filter(|root| root.is_dir()).collect()
}

fn write(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).with_context(|| format!("cannot write {value:?} to {}", path.display()))
}
