//! The file with the gossip key of the control plane nodes.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use ferrolb_core::membership::Keys;

const MAX_BYTES: usize = 4096;

pub(super) struct Key {
    pub(super) contents: Vec<u8>,
    pub(super) is_new: bool,
}

impl Key {
    /// Reads the key file, or creates it with a random key. Never changes an existing file, since running nodes may
    /// have its key.
    pub(super) fn read_or_create(path: &Path) -> Result<Self> {
        match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let contents =
                    create(path).with_context(|| format!("cannot create the key file {}", path.display()))?;
                Ok(Self {
                    contents,
                    is_new: true,
                })
            }
            file => {
                let contents =
                    read(file).with_context(|| format!("cannot use the key file {}", path.display()))?;
                Ok(Self {
                    contents,
                    is_new: false,
                })
            }
        }
    }
}

fn read(file: io::Result<File>) -> Result<Vec<u8>> {
    let mut contents = Vec::new();
    let length = file?.take(MAX_BYTES as u64 + 1).read_to_end(&mut contents)?;
    ensure!(
        length <= MAX_BYTES,
        "it has more than {MAX_BYTES} bytes; check --key-file"
    );
    Keys::parse(&contents)?;
    Ok(contents)
}

fn create(path: &Path) -> Result<Vec<u8>> {
    let mut secret = [0_u8; 32];
    getrandom::fill(&mut secret).map_err(|error| anyhow!("no random numbers: {error}"))?;
    let line = secret.map(|byte| format!("{byte:02x}")).concat() + "\n";
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options.open(path)?.write_all(line.as_bytes());
    if written.is_err() {
        // The next run would keep a truncated key.
        let _removed = fs::remove_file(path);
    }
    written?;
    Ok(line.into_bytes())
}
