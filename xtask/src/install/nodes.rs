//! Loads images into the nodes over ssh, after checking all of them.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::cluster::Node;
use super::containerd::Containerd;
use super::ssh::Login;
use crate::process;

/// A jump host's sshd starts to drop connections when ten are logging in.
const PARALLEL_LOGINS: usize = 8;
const PASSWORD_PROMPTS: usize = 3;

/// Nodes that are ready to import images, by name.
pub(super) struct Nodes(Vec<(String, Containerd)>);

impl Nodes {
    /// Changes nothing, and fails with the problems of all nodes.
    pub(super) fn check(nodes: &[&Node], user: Option<&str>) -> Result<Self> {
        process::require("ssh", "Install OpenSSH's client")?;
        let (mut ready, mut problems, mut password) = (Vec::new(), Vec::new(), None);
        for nodes in nodes.chunks(PARALLEL_LOGINS) {
            let logins = thread::scope(|scope| {
                let threads =
                    Vec::from_iter(nodes.iter().map(|node| scope.spawn(move || log_in(node, user))));
                Vec::from_iter(threads.into_iter().map(thread::ScopedJoinHandle::join))
            });
            for (node, login) in nodes.iter().zip(logins) {
                let login = login.map_err(|_| anyhow!("the check of node {} panicked", node.name))?;
                let containerd = login.and_then(|mut login| {
                    become_root(&mut login, &mut password)?;
                    Containerd::find(login)
                });
                match containerd {
                    Ok(containerd) => {
                        let Containerd { name, login, .. } = &containerd;
                        process::note(&format!("{}: {login}, {}, {name}", node.name, node.architecture));
                        ready.push((node.name.clone(), containerd));
                    }
                    Err(error) => problems.push(format!("\nnode {}: {error:#}", node.name)),
                }
            }
        }
        ensure!(
            problems.is_empty(),
            "{} of {} nodes cannot load images{}",
            problems.len(),
            nodes.len(),
            problems.concat()
        );
        Ok(Self(ready))
    }

    /// Imports the archives on every node, and pins the images with the new and the running tag.
    pub(super) fn load(&self, archives: &[PathBuf], new: &str, running: &str) -> Result<()> {
        let archives: Vec<_> = archives.iter().map(fs::read).collect::<io::Result<_>>()?;
        for (number, (node, containerd)) in (1..).zip(&self.0) {
            let title = format!("loading the images into {node} ({number} of {})", self.0.len());
            let load = || {
                archives
                    .iter()
                    .try_for_each(|archive| containerd.import(archive))?;
                containerd.pin(new, running)
            };
            process::step(&title, load).with_context(|| format!("node {node}: cannot load the images"))?;
        }
        Ok(())
    }
}

/// Tries the node's address, and then its name, for which the ssh configuration may have an entry.
fn log_in(node: &Node, user: Option<&str>) -> Result<Login> {
    ensure!(
        !node.system.starts_with("Talos"),
        "Talos has no ssh. Use --registry"
    );
    ensure!(
        node.runtime.is_empty() || node.runtime.starts_with("containerd:"),
        "unknown container runtime {:?}: --ssh needs containerd. Use --registry",
        node.runtime
    );
    let hosts = node.addresses.first().into_iter().chain([&node.name]);
    Login::open(user, &Vec::from_iter(hosts.map(String::as_str)), node)
}

/// Asks for sudo's password unless the previous node's works.
fn become_root(login: &mut Login, password: &mut Option<String>) -> Result<()> {
    if !login.needs_password()
        || password
            .as_ref()
            .is_some_and(|known| login.try_password(known).is_ok())
    {
        return Ok(());
    }
    const FIX: &str = "use `--ssh root`, or allow the user to run sudo with NOPASSWD";
    ensure!(
        io::stdin().is_terminal(),
        "sudo needs a password for {login}, or does not allow this user. To enter a password, run this command in a terminal. Otherwise {FIX}"
    );
    for _ in 0..PASSWORD_PROMPTS {
        let typed = rpassword::prompt_password(format!("    sudo password for {login}: "))?;
        match login.try_password(&typed) {
            Ok(()) => {
                *password = Some(typed);
                return Ok(());
            }
            Err(error) => process::note(&format!("{error:#}")),
        }
    }
    bail!("sudo refuses {login}. Check the password, {FIX}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_other_runtimes_and_talos_without_logging_in() {
        for (runtime, system, message) in [
            (
                "cri-o://1.34.1",
                "Fedora",
                "unknown container runtime \"cri-o://1.34.1\"",
            ),
            ("docker://28.2.2", "Debian", "unknown container runtime"),
            ("containerd://2.1.4", "Talos (v1.11.2)", "Talos has no ssh"),
        ] {
            let node = Node {
                name: "localhost".to_owned(),
                architecture: "amd64".to_owned(),
                addresses: Vec::new(),
                boot_id: String::new(),
                is_ready: true,
                runtime: runtime.to_owned(),
                system: system.to_owned(),
            };
            let error = log_in(&node, None).err().unwrap().to_string();
            assert!(error.contains(message) && error.contains("--registry"), "{error}");
        }
    }
}
