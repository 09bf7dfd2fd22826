//! Keeps the cluster state in a file, for a restart during which neither the API server nor a peer can supply it.
//!
//! The file belongs on a tmpfs: the protocol thread writes it, and it must not outlast a reboot.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use ferrolb_core::ownership::{Ownership, decode_checkpoint};
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::time::Time;

/// How long a starting speaker waits for the API server or a peer before it uses the file. It then waits up to 3 s
/// more for its peers.
const RESTORE_DELAY: Duration = Duration::from_secs(1);

/// The time from a change to saving it. The delay combines changes, and keeps the work out of a failover.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// The file of `--state-file`. The default value has no file, and stores nothing.
#[derive(Debug, Default)]
pub(crate) struct StateFile {
    file: Option<File>,
    /// What the previous process stored, until it is used or obsolete.
    inherited: Vec<u8>,
    restore_at: Option<Time>,
    save_at: Option<Time>,
}

impl StateFile {
    /// Opens and reads the file. Call it before dropping privileges. After a failure, the speaker runs without the
    /// file.
    pub(crate) fn open(path: &Path) -> Self {
        let open = || -> io::Result<Self> {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false);
            let mut file = options.mode(0o600).open(path)?;
            if !file.metadata()?.is_file() {
                return Err(io::Error::other("not a regular file"));
            }
            let mut inherited = Vec::new();
            file.read_to_end(&mut inherited)?;
            Ok(Self {
                file: Some(file),
                inherited,
                ..Self::default()
            })
        };
        open().unwrap_or_else(|error| {
            tracing::warn!(event = "state_file_failed", file = %path.display(), %error, "Failed to open --state-file; a restart will need the API server or a peer");
            Self::default()
        })
    }

    pub(super) fn note_change(&mut self, now: Time) {
        self.save_at.get_or_insert(now + SAVE_DELAY);
    }

    /// Saves the state when that is due. Returns the previous process's state once, if no other arrives in time.
    pub(super) fn poll(&mut self, now: Time, ownership: &Ownership) -> Option<ClusterState> {
        let file = self.file.as_mut()?;
        if !ownership.cluster_state().complete {
            let restore_at = *self.restore_at.get_or_insert(now + RESTORE_DELAY);
            if now < restore_at {
                return None;
            }
            return decode_checkpoint(&std::mem::take(&mut self.inherited));
        }
        self.inherited = Vec::new();
        if self.save_at.is_none_or(|at| now < at) {
            return None;
        }
        self.save_at = None;
        let bytes = ownership.checkpoint()?;
        // Overwriting in place is safe. A checkpoint starts with its checksum and length, so the reader rejects a
        // partial write, and ignores the leftover bytes of a longer checkpoint.
        if let Err(error) = file.rewind().and_then(|()| file.write_all(&bytes)) {
            tracing::warn!(event = "state_file_failed", %error, "Failed to write --state-file; a restart will need the API server or a peer");
            self.file = None;
        }
        None
    }
}
