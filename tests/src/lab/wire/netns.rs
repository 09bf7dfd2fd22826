//! Creates, enters and configures network namespaces.
//!
//! `setns` affects one thread, and the sockets and processes that it creates. Each operation therefore runs on its
//! own short-lived thread. A namespace in a [guest](crate::lab::guest) supports commands and processes, but no threads.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sched::{CloneFlags, setns};
use nix::unistd::Pid;

use crate::lab::artifacts::lab_program;
use crate::lab::home::{LabId, MARK};

/// One network namespace of a lab.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Netns {
    name: String,
    guest: Option<GuestRoute>,
}

/// How to reach a guest's shell.
#[derive(Clone, Debug, PartialEq, Eq)]
struct GuestRoute {
    from: PathBuf,
    to: Ipv4Addr,
}

impl Netns {
    /// Creates a namespace with its loopback up.
    pub(crate) fn create(lab: &LabId, role: &str) -> Result<Self> {
        Self::named(lab, role, None).add(lab)
    }

    /// Creates a namespace in the same kernel as this one.
    pub fn create_sibling(&self, lab: &LabId, role: &str) -> Result<Self> {
        Self::named(lab, role, self.guest.clone()).add(lab)
    }

    /// The initial namespace of the guest that `from` reaches at this address.
    pub(crate) fn of_guest(lab: &LabId, role: &str, from: &Self, to: Ipv4Addr) -> Self {
        Self::named(
            lab,
            role,
            Some(GuestRoute {
                from: from.path(),
                to,
            }),
        )
    }

    /// Names the namespace of a process, such as a pod's.
    pub(crate) fn of_process(lab: &LabId, role: &str, pid: Pid) -> Result<Self> {
        let netns = Self::named(lab, role, None);
        run(Command::new("ip").args(["netns", "attach", &netns.name, &pid.to_string()]))?;
        Ok(netns)
    }

    fn named(lab: &LabId, role: &str, guest: Option<GuestRoute>) -> Self {
        let name = format!("{}{role}", lab.netns_prefix());
        Self { name, guest }
    }

    fn add(self, lab: &LabId) -> Result<Self> {
        // Tag the process so that a concurrent teardown finds it.
        run(self
            .in_kernel("ip")?
            .args(["netns", "add", &self.name])
            .env(MARK, lab.as_str()))?;
        self.initialize()?;
        Ok(self)
    }

    pub(crate) fn initialize(&self) -> Result<()> {
        // Addresses are static and unique, so skip the 1 s of duplicate address detection.
        self.sysctl(&[
            ("net/ipv6/conf/default/accept_dad", "0"),
            ("net/ipv6/conf/default/dad_transmits", "0"),
        ])?;
        self.ip(&["link set lo up"])
    }

    /// Removes the namespace and its links.
    pub(crate) fn delete(&self) -> Result<()> {
        run(self.in_kernel("ip")?.args(["netns", "del", &self.name]))
    }

    pub(crate) fn is_in_guest(&self) -> bool {
        self.guest.is_some()
    }

    /// The name for `ip netns exec`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The path of the namespace file.
    pub fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.name)
    }

    /// Runs `work` on a thread inside the namespace and waits for it.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        thread::scope(|scope| {
            let thread = scope.spawn(|| {
                self.enter()?;
                work()
            });
            thread
                .join()
                .unwrap_or_else(|_| Err(anyhow!("work in namespace {} panicked", self.name)))
        })
    }

    /// Starts a thread that lives in the namespace.
    pub fn start_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> thread::JoinHandle<Result<T>> {
        let ns = self.clone();
        thread::spawn(move || {
            ns.enter()?;
            work()
        })
    }

    /// Starts a process in a namespace of the host.
    pub fn spawn(&self, command: &mut Command) -> Result<Child> {
        let what = describe(command);
        self.run(|| command.spawn().with_context(|| format!("cannot start {what}")))
    }

    /// A command that enters the namespace and then becomes `program`.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let mut command = self.in_kernel("nsenter")?;
        command
            .arg(format!("-n{}", self.path().display()))
            .arg("--")
            .arg(program);
        Ok(command)
    }

    /// Runs a command in the namespace and returns stdout. A non-zero exit is an error.
    pub fn exec(&self, program: &str, arguments: &[&str]) -> Result<String> {
        output(self.command(program)?.args(arguments))
    }

    /// Runs commands of `ip`.
    pub fn ip(&self, commands: &[&str]) -> Result<()> {
        if self.is_in_guest() {
            return self.script(commands.iter().map(|command| format!("ip {command}\n")));
        }
        let mut command = Command::new("ip");
        command.args(["-n", &self.name, "-batch", "-"]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot start ip")?;
        let text = commands.join("\n") + "\n";
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(text.as_bytes()).context("cannot write to ip")?;
        }
        let done = child.wait_with_output().context("cannot wait for ip")?;
        if !done.status.success() {
            bail!(
                "ip -n {}: {}; commands:\n{text}",
                self.name,
                String::from_utf8_lossy(&done.stderr).trim()
            );
        }
        Ok(())
    }

    /// Sets per-namespace sysctls.
    pub fn sysctl(&self, values: &[(&str, &str)]) -> Result<()> {
        if self.is_in_guest() {
            return self.script(
                values
                    .iter()
                    .map(|(name, value)| format!("echo {value} > /proc/sys/{name}\n")),
            );
        }
        self.run(|| {
            for (name, value) in values {
                let path = format!("/proc/sys/{name}");
                std::fs::write(&path, value).with_context(|| format!("cannot write {value} to {path}"))?;
            }
            Ok(())
        })
    }

    fn script(&self, lines: impl Iterator<Item = String>) -> Result<()> {
        self.exec("sh", &["-ec", &lines.collect::<String>()]).map(drop)
    }

    /// A command in the initial namespace of the kernel that has this one.
    fn in_kernel(&self, program: &str) -> Result<Command> {
        let Some(GuestRoute { from, to }) = &self.guest else {
            return Ok(Command::new(program));
        };
        let mut command = Command::new("nsenter");
        command.arg(format!("-n{}", from.display())).arg(lab_program()?);
        command.args(["guest-exec", &to.to_string(), "--", program]);
        Ok(command)
    }

    /// Moves this thread into the namespace permanently.
    fn enter(&self) -> Result<()> {
        ensure!(!self.is_in_guest(), "{} is in a guest", self.name);
        let path = self.path();
        let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        setns(file, CloneFlags::CLONE_NEWNET).with_context(|| format!("cannot enter {}", path.display()))
    }
}

/// Runs a command. A non-zero exit is an error.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    output(command).map(drop)
}

/// Like [`run`], but returns stdout.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let what = describe(command);
    let done = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot start {what}"))?;
    if !done.status.success() {
        bail!(
            "`{what}` failed with {}: {}{}",
            done.status,
            String::from_utf8_lossy(&done.stdout).trim(),
            String::from_utf8_lossy(&done.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}
