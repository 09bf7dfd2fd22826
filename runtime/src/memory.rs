//! Keeps the program's code in memory, so that a node under memory pressure does not look dead.
//!
//! The kernel would otherwise evict the code, and each heartbeat would wait for a busy disk.

use std::ops::Range;
use std::{fs, io, ptr};

use nix::errno::Errno;
use nix::libc;

/// Reads the whole executable and locks it, because the code for a failover may not have run yet. Logs a refusal.
///
/// Call it before dropping `IPC_LOCK`. `mlockall` would also lock the stack, which then could not grow without that
/// capability.
pub fn lock_code() {
    if let Err(error) = lock_file_mappings() {
        tracing::info!(
            event = "code_not_locked",
            %error,
            "Cannot lock the program in memory, so memory pressure can delay heartbeats; grant the capability IPC_LOCK, \
             or in a user namespace such as unprivileged LXC, raise RLIMIT_MEMLOCK above the program's size"
        );
    }
}

fn lock_file_mappings() -> io::Result<()> {
    let maps = fs::read_to_string("/proc/self/maps")?;
    maps.lines().filter_map(file_mapping).try_for_each(lock)
}

/// The addresses in a line of `/proc/self/maps`, if it maps a file. The gaps in a shared library are unreadable, and
/// cannot be locked.
fn file_mapping(line: &str) -> Option<Range<usize>> {
    // The fields are: start-end, permissions, offset, device, inode and path.
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let permissions = fields.next()?;
    let path = fields.nth(3)?;
    if !permissions.starts_with('r') || !path.starts_with('/') {
        return None;
    }
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    Some(start..end)
}

#[expect(unsafe_code, reason = "mlock has no safe wrapper")]
fn lock(range: Range<usize>) -> io::Result<()> {
    // SAFETY: the call changes neither contents nor permissions, and the kernel validates the range.
    let status = unsafe { libc::mlock(ptr::without_provenance(range.start), range.len()) };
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
        assert_eq!(file_mapping("1000-a000 ---p 00000000 00:00 12 /libc.so"), None);
    }

    #[test]
    #[ignore = "needs root; run by cargo xtask test"]
    fn all_pages_of_the_program_are_resident_and_locked() {
        lock_code();
        let (program, maps) = (
            std::env::current_exe().unwrap(),
            fs::read_to_string("/proc/self/smaps").unwrap(),
        );
        let mappings = Vec::from_iter(maps.split(program.to_str().unwrap()).skip(1));
        assert!(!mappings.is_empty(), "{maps}");
        for mapping in mappings {
            let field = |name| {
                mapping
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap()
                    .trim()
            };
            assert_eq!(field("Rss:"), field("Size:"));
            assert!(field("VmFlags:").split(' ').any(|flag| flag == "lo"), "{mapping}");
        }
    }
}
