//! Starts lab processes in a namespace with a log file, and signals and inspects them.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::eventually::eventually;
use super::home::{Home, MARK};
use super::netns::Netns;

/// A reusable process definition.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The name of the process and its log file.
    pub name: String,
    /// The network namespace; `None` means the host's.
    pub netns: Option<Netns>,
    /// The program.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Variables added to the inherited environment.
    pub environment: Vec<(String, OsString)>,
    /// Whether it gets a CPU before the control planes and the other tests. Ignored in a guest.
    pub has_priority: bool,
}

/// A running process. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    child: Mutex<Child>,
}

impl Launch {
    /// Defines a process in a namespace.
    pub fn new(name: impl Into<String>, netns: &Netns, program: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            netns: Some(netns.clone()),
            program: program.into(),
            arguments: Vec::new(),
            environment: Vec::new(),
            has_priority: false,
        }
    }

    /// Adds arguments.
    #[must_use]
    pub fn args(mut self, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Adds a variable to the environment.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.environment.push((name.to_owned(), value.into()));
        self
    }

    /// Starts the process and appends its output to its log.
    pub fn start(&self, home: &Home) -> Result<Process> {
        let path = home.log(&self.name);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        let mut command = self.command()?;
        command
            .args(&self.arguments)
            .env(MARK, home.id().as_str())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A separate process group, so that Ctrl-C reaches only the process that started the lab.
            .process_group(0);
        let child = match &self.netns {
            Some(netns) if !netns.is_in_guest() => netns.spawn(&mut command)?,
            _ => command
                .spawn()
                .with_context(|| format!("cannot start {}", self.program.display()))?,
        };
        Ok(Process {
            name: self.name.clone(),
            log: path,
            child: Mutex::new(child),
        })
    }

    /// The program with its environment.
    fn command(&self) -> Result<Command> {
        let variables = self.environment.iter().map(|(name, value)| (name, value));
        let mut command;
        if let Some(guest) = self.netns.as_ref().filter(|netns| netns.is_in_guest()) {
            command = guest.command("env")?;
            command.args(variables.map(|(name, value)| format!("{name}={}", value.display())));
            command.arg(&self.program);
        } else {
            if self.has_priority {
                command = Command::new("nice");
                command.arg("--adjustment=-20").arg(&self.program);
            } else {
                command = Command::new(&self.program);
            }
            // A test's random seed has the same name as the speaker's seed address.
            command.env_remove("FERROLB_SEED").envs(variables);
        }
        Ok(command)
    }
}

impl Process {
    /// Its name in the lab.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its process id; no other process can have it while this value lives.
    pub fn pid(&self) -> u32 {
        self.child.lock().id()
    }

    /// Its log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Reads its log.
    pub fn read_log(&self) -> Result<String> {
        let bytes = fs::read(&self.log).with_context(|| format!("cannot read {}", self.log.display()))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The exit status, if it has exited.
    pub fn exit_status(&self) -> Result<Option<ExitStatus>> {
        let status = self.child.lock().try_wait();
        status.with_context(|| format!("cannot wait for {}", self.name))
    }

    /// Fails with the end of the log if the process has exited.
    pub fn check_running(&self) -> Result<()> {
        match self.exit_status()? {
            None => Ok(()),
            Some(status) => Err(anyhow!(
                "{} exited with {status}; end of {}:\n{}",
                self.name,
                self.log.display(),
                self.last_lines(12)
            )),
        }
    }

    /// Resident memory in KiB.
    pub fn resident_kib(&self) -> Result<u64> {
        self.status_kib("VmRSS")
    }

    /// The most resident memory that it has had, in KiB.
    pub(crate) fn peak_resident_kib(&self) -> Result<u64> {
        self.status_kib("VmHWM")
    }

    fn status_kib(&self, field: &str) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))
            .with_context(|| format!("{} is gone", self.name))?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let number = line.and_then(|rest| rest.split_whitespace().next());
        let number = number.with_context(|| format!("no {field} for {}", self.name))?;
        number
            .parse()
            .with_context(|| format!("invalid {field}: {number}"))
    }

    /// The CPU time of all threads, with nanosecond resolution.
    pub fn processor_time(&self) -> Result<Duration> {
        let mut sum = Duration::ZERO;
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid()))? {
            let times = fs::read_to_string(thread?.path().join("schedstat"))?;
            let nanos = times.split(' ').next();
            let nanos = nanos.context("empty schedstat")?;
            sum += Duration::from_nanos(nanos.parse()?);
        }
        Ok(sum)
    }

    /// Kills it with SIGKILL and waits until it is gone.
    pub fn kill(&self) -> Result<()> {
        let mut child = self.child.lock();
        child
            .kill()
            .and_then(|()| child.wait())
            .with_context(|| format!("cannot kill {}", self.name))?;
        Ok(())
    }

    /// Sends SIGTERM. Use [`Process::wait`] to wait for the exit.
    pub fn term(&self) -> Result<()> {
        self.signal(Signal::SIGTERM)
    }

    /// Suspends it with SIGSTOP. Its sockets stay open, as in a hang.
    pub fn freeze(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    /// Blocks until [`Process::freeze`] has reached every thread.
    pub(crate) fn wait_frozen(&self) -> Result<()> {
        let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(Pid::from_raw(i32::try_from(self.pid())?)), flags)?;
        Ok(())
    }

    /// Resumes it after [`Process::freeze`].
    pub fn thaw(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    /// Sends a signal; fails if the process has exited.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let mut child = self.child.lock();
        if let Some(status) = child.try_wait()? {
            bail!("cannot send {signal} to {}: it exited with {status}", self.name);
        }
        let pid = Pid::from_raw(i32::try_from(child.id())?);
        kill(pid, signal).with_context(|| format!("cannot send {signal} to {}", self.name))
    }

    /// Waits for the process to exit.
    pub async fn wait(&self, deadline: Duration) -> Result<ExitStatus> {
        eventually(deadline, &format!("{} exits", self.name), async || {
            self.exit_status()?.context("still running")
        })
        .await
    }

    /// The end of its log.
    pub fn last_lines(&self, count: usize) -> String {
        let text = self.read_log().unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let start = lines.len().saturating_sub(count);
        lines.into_iter().skip(start).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that it has already exited.
        let _ = self.kill();
    }
}
