//! Sets up text or JSON logging to standard error.
//!
//! Lines carry wall-clock time with microseconds, a constant message, and data in fields.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::poll::{PollFd, PollFlags, poll};
use thiserror::Error;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt, registry};

use crate::args::{LogArgs, LogFormat};

/// The default log levels of libraries, which `--log-level` can override. kube is silenced because FerroLB logs
/// failed requests itself, without repetition.
const LIBRARY_DIRECTIVES: &str = "kube_client=off,kube_runtime=off,hyper_util=warn,rustls=warn";

/// How long a line waits for a full pipe. It is shorter than the stall that makes peers take a speaker's VIPs.
const WRITE_TIMEOUT_MS: u8 = 40;

/// A writer that drops lines while its pipe is full, as when the container runtime is stopped. An ordinary write
/// would block the program.
struct LossyWriter<W> {
    output: W,
    /// The last write found the pipe full, so the next one does not wait.
    is_full: AtomicBool,
}

impl<W> LossyWriter<W> {
    const fn new(output: W) -> Self {
        Self {
            output,
            is_full: AtomicBool::new(false),
        }
    }
}

impl<W: AsFd> io::Write for &LossyWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let timeout = if self.is_full.load(Ordering::Relaxed) {
            0
        } else {
            WRITE_TIMEOUT_MS
        };
        let mut writable = [PollFd::new(self.output.as_fd(), PollFlags::POLLOUT)];
        let is_full = poll(&mut writable, timeout) == Ok(0);
        self.is_full.store(is_full, Ordering::Relaxed);
        if is_full {
            return Ok(line.len());
        }
        // A pipe that has room takes `PIPE_BUF` bytes without blocking.
        let part = line.get(..nix::libc::PIPE_BUF).unwrap_or(line);
        Ok(nix::unistd::write(&self.output, part)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Why logging could not be set up. Nothing was changed.
#[derive(Debug, Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum LoggingError {
    /// `--log-level` is invalid.
    #[error("--log-level {level}: {reason}; use error, warn, info, debug or trace")]
    Level {
        /// The flag's value.
        level: String,
        /// The cause.
        reason: String,
    },
    /// A global subscriber is already installed.
    #[error("logging is already initialized")]
    Twice,
}

/// Sets up logging for the whole process.
///
/// # Errors
/// If the level is invalid or logging is already initialized.
pub fn init(args: &LogArgs) -> Result<(), LoggingError> {
    let filter = filter(&args.log_level)?;
    let lines = fmt::layer().with_writer(Arc::new(LossyWriter::new(io::stderr())));
    let lines = match args.log_format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_current_span(false).boxed(),
    };
    let subscriber = registry().with(lines.with_filter(filter));
    subscriber.try_init().map_err(|_| LoggingError::Twice)
}

/// Parses `--log-level`. Only targets and levels are supported, because filters by field would link a regular
/// expression engine.
fn filter(level: &str) -> Result<Targets, LoggingError> {
    let invalid = |reason: String| LoggingError::Level {
        level: level.to_owned(),
        reason,
    };
    let mut directives = vec![LIBRARY_DIRECTIVES.to_owned()];
    for directive in level.split(',') {
        directives.push(match directive.split_once('=') {
            Some((target, name)) => format!("{}={}", target.trim(), parse_level(name).map_err(invalid)?),
            None if directive.trim().is_empty() => return Err(invalid("a list item is empty".to_owned())),
            // `Targets` would take an unknown word for a target and silence everything else.
            None => parse_level(directive).map_err(invalid)?.to_string(),
        });
    }
    directives
        .join(",")
        .parse::<Targets>()
        .map_err(|error| invalid(error.to_string()))
}

/// Parses the name of a level. The chart's schema for `logLevel` must accept no name that this function rejects.
fn parse_level(name: &str) -> Result<LevelFilter, String> {
    match name.trim() {
        name if name.eq_ignore_ascii_case("warning") => Ok(LevelFilter::WARN),
        name => name.parse().map_err(|_| format!("{name:?} is not a log level")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_lines_while_the_pipe_is_full() {
        use std::io::{Read as _, Write as _};

        let (mut reader, writer) = io::pipe().unwrap();
        let log = LossyWriter::new(writer);
        (0..1_000).for_each(|_| (&log).write_all(&[b'.'; 2_000]).unwrap());
        assert!(reader.read(&mut vec![0; 2_000_000]).unwrap() < 2_000_000);
        (&log).write_all(b"later").unwrap();
        drop(log);
        assert_eq!(io::read_to_string(reader).unwrap(), "later");
    }

    #[test]
    fn accepts_warning_and_spaces() {
        assert_eq!(
            filter(" Warning, ferrolb_core = debug").expect("a filter"),
            filter("warn,ferrolb_core=debug").expect("a filter")
        );
    }

    #[test]
    fn validates_levels_and_directive_lists() {
        for level in [
            "error",
            "warn",
            "info",
            "debug",
            "trace",
            "info,ferrolb_core=debug",
        ] {
            assert!(filter(level).is_ok(), "{level}");
        }
        for level in ["loud", "loud=very=much", "ferrolb_core", "info,ferrolb_core", ""] {
            let refused = filter(level).expect_err("no level").to_string();
            assert!(
                refused.starts_with(&format!("--log-level {level}: ")),
                "{refused}"
            );
        }
    }
}
