//! Loads the gossip key file and polls it, so that secrets can be rotated without a restart.

use std::convert::Infallible;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use ferrolb_core::membership::Keys;
use tokio::sync::watch;
use tokio::time::sleep;

/// The polling interval. The kubelet takes up to a minute to update a mounted Secret.
const INTERVAL: Duration = Duration::from_secs(2);

/// The key file and its last valid contents.
#[derive(Debug)]
pub(crate) struct KeyFile {
    path: PathBuf,
    contents: Vec<u8>,
}

impl KeyFile {
    /// Loads the file at startup. `advice` tells the operator where it comes from.
    ///
    /// # Errors
    /// If it is unreadable or contains no valid secret.
    pub(crate) fn read(path: PathBuf, advice: &str) -> anyhow::Result<(Self, Keys)> {
        let file = path.display();
        let contents =
            fs::read(&path).with_context(|| format!("--gossip-key-file {file}: cannot be read; {advice}"))?;
        let keys = Keys::parse(&contents).with_context(|| format!("--gossip-key-file {file}"))?;
        Ok((Self { path, contents }, keys))
    }

    /// Publishes new keys when the file changes. On an error, warns once and keeps the previous keys.
    pub(crate) async fn follow(mut self, keys: watch::Sender<Keys>) -> Infallible {
        let file = self.path.display().to_string();
        let mut reported = None;
        loop {
            sleep(INTERVAL).await;
            let failure = match fs::read(&self.path) {
                Ok(contents) if contents == self.contents => None,
                Ok(contents) => match Keys::parse(&contents) {
                    Ok(new) => {
                        tracing::info!(
                            event = "gossip_keys_reloaded",
                            file,
                            keys = ?new,
                            "Reloaded gossip secrets"
                        );
                        self.contents = contents;
                        keys.send_replace(new);
                        None
                    }
                    Err(error) => Some(error.to_string()),
                },
                Err(error) => Some(error.to_string()),
            };
            if reported != failure {
                if let Some(error) = &failure {
                    tracing::warn!(
                        event = "gossip_keys_reload_failed",
                        file,
                        error,
                        "Failed to reload gossip secrets; keeping the previous ones"
                    );
                }
                reported = failure;
            }
        }
    }
}
