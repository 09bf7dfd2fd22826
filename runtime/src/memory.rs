//! Keeps the program's code in memory, so that a node under memory pressure does not look dead.
//!
//! The kernel would otherwise evict the code, and each heartbeat would wait for a busy disk.

use std::ops::Range;
use std::{fs, io, ptr};

use nix::errno::Errno;
use nix::libc;

/// Locks each page of the executable from its first use, which needs no further memory. Logs a refusal.
///
/// Call it before dropping `IPC_LOCK`. `mlockall` would also lock the stack, which then could not grow without that
/// capability.
pub fn lock_code() {
    let maps = fs::read_to_string("/proc/self/maps");
    if let Err(error) = maps.and_then(|maps| maps.lines().filter_map(file_mapping).try_for_each(lock)) {
        tracing::info!(
            event = "code_not_locked",
            %error,
            "Cannot lock the program in memory, so memory pressure can delay heartbeats; grant the capability IPC_LOCK"
        );
    }
}

/// The addresses in a line of `/proc/self/maps`, if it maps a file.
fn file_mapping(line: &str) -> Option<Range<usize>> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let address = |hex| usize::from_str_radix(hex, 16).ok();
    fields
        .nth(4)?
        .starts_with('/')
        .then_some(address(start)?..address(end)?)
}

#[expect(unsafe_code, reason = "nix has no mlock2")]
fn lock(range: Range<usize>) -> io::Result<()> {
    // SAFETY: the call changes neither contents nor permissions, and the kernel validates the range.
    let status = unsafe {
        libc::mlock2(
            ptr::without_provenance(range.start),
            range.len(),
            libc::MLOCK_ONFAULT,
        )
    };
    Ok(Errno::result(status).map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_are_locked() {
        let mapping = |end| file_mapping(&format!("1000-a000 r-xp 00000000 00:00 {end}"));
        assert_eq!(mapping("12   /ferrolb-speaker (deleted)"), Some(0x1000..0xa000));
        assert_eq!(mapping("0    [stack]"), None);
        assert_eq!(mapping("0"), None);
    }
}
