//! Checks the output and exit code of programs that should exit immediately.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The timeout for the program to exit.
const END: Duration = Duration::from_secs(10);

/// Runs a program, expects this exit code and returns its stdout and stderr.
pub(crate) fn reported(
    program: &Path,
    arguments: &[&str],
    environment: &[(&str, &str)],
    code: i32,
) -> Result<String> {
    let output = run(program, arguments, environment)?;
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    ensure!(
        output.status.code() == Some(code),
        "{arguments:?} exited with {}: {text}",
        output.status
    );
    Ok(text)
}

/// Fails unless `--version` says the program's name, its version and its commit.
pub(crate) fn names_version(program: &Path, name: &str) -> Result<()> {
    let text = reported(program, &["--version"], &[], 0)?;
    let mut words = text.split_whitespace();
    ensure!(words.next() == Some(name), "{text}");
    ensure!(words.next() == Some(env!("CARGO_PKG_VERSION")), "{text}");
    let commit = words.next().unwrap_or_default().trim_matches(['(', ')']);
    ensure!(
        commit.len() >= 7 && commit != "unknown",
        "the commit is missing: {text}"
    );
    Ok(())
}

fn run(program: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> Result<Output> {
    let child = Command::new(program)
        .args(arguments)
        .env_remove("KUBECONFIG")
        .env("HOME", "/nonexistent")
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let pid = Pid::from_raw(i32::try_from(child.id())?);
    let (sender, receiver) = mpsc::channel();
    let waiter = std::thread::spawn(move || {
        // The result is not needed after a timeout.
        let _ = sender.send(child.wait_with_output());
    });
    let output = receiver.recv_timeout(END);
    if output.is_err() {
        kill(pid, Signal::SIGKILL)?;
    }
    waiter.join().expect("the waiting thread");
    Ok(output.with_context(|| format!("{arguments:?} did not exit"))??)
}
