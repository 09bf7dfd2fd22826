//! Supervises essential tasks: if one exits, the process exits.
//!
//! A process that has lost a watch looks healthy but acts on stale data, which is worse than a restart. Any
//! exit before shutdown is therefore an error.

use std::future::Future;

use thiserror::Error;
use tokio::task::JoinSet;

use crate::shutdown::Shutdown;

/// A set of essential tasks. Dropping it aborts them.
#[derive(Debug, Default)]
pub struct Supervisor {
    tasks: JoinSet<(&'static str, anyhow::Result<()>)>,
}

/// A supervised task exited before shutdown.
#[derive(Debug, Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum TaskError {
    /// The task returned `Ok`.
    #[error("the task \"{0}\" exited unexpectedly; this is a bug in FerroLB")]
    Ended(&'static str),
    /// The task returned an error.
    #[error("the task \"{name}\" failed: {source:#}")]
    Failed {
        /// The task's name.
        name: &'static str,
        /// The task's error.
        source: anyhow::Error,
    },
}

impl Supervisor {
    /// Creates a supervisor without tasks.
    pub fn new() -> Self {
        Self::default()
    }

    /// Spawns a task that must run until shutdown.
    pub fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        self.tasks.spawn(async move { (name, task.await) });
    }

    /// Waits until shutdown is requested or a task exits.
    ///
    /// # Errors
    /// If a task exits. The caller should exit the process.
    ///
    /// # Panics
    /// Propagates a task's panic.
    pub async fn run(&mut self, shutdown: &Shutdown) -> Result<(), TaskError> {
        tokio::select! {
            // Check shutdown first, because it makes tasks exit.
            biased;
            () = shutdown.requested() => Ok(()),
            Some(ended) = self.tasks.join_next() => match ended {
                Ok((name, Ok(()))) => Err(TaskError::Ended(name)),
                Ok((name, Err(source))) => Err(TaskError::Failed { name, source }),
                Err(error) => match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(_) => Err(TaskError::Ended("aborted")),
                },
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shutdown::channel;

    #[tokio::test]
    async fn error_names_the_task_and_the_cause() {
        for (result, expected) in [
            (Ok(()), "exited unexpectedly; this is a bug in FerroLB"),
            (
                Err(anyhow::anyhow!("inner").context("outer")),
                "failed: outer: inner",
            ),
        ] {
            let (_trigger, shutdown) = channel();
            let mut supervisor = Supervisor::new();
            supervisor.spawn("lease", async { result });
            let error = supervisor.run(&shutdown).await.expect_err("must end");
            assert_eq!(error.to_string(), format!("the task \"lease\" {expected}"));
        }
    }

    #[tokio::test]
    async fn exit_during_shutdown_is_not_an_error() {
        let (trigger, shutdown) = channel();
        trigger.request();
        let mut supervisor = Supervisor::new();
        supervisor.spawn("lease", async { Ok(()) });
        assert!(supervisor.run(&shutdown).await.is_ok());
    }
}
