//! Safe wrappers for the `bpf` system call. This is the only `unsafe` code in this crate.
//!
//! Each struct below is the part of the kernel's `union bpf_attr` that one command uses. The kernel takes the missing
//! trailing fields as zero.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

const MAP_CREATE: u32 = 0;
const MAP_LOOKUP_ELEM: u32 = 1;
const MAP_UPDATE_ELEM: u32 = 2;
const MAP_DELETE_ELEM: u32 = 3;
const MAP_GET_NEXT_KEY: u32 = 4;
const PROG_LOAD: u32 = 5;
const OBJ_PIN: u32 = 6;
const OBJ_GET: u32 = 7;
#[cfg(test)]
const PROG_TEST_RUN: u32 = 10;
const OBJ_GET_INFO_BY_FD: u32 = 15;
const LINK_CREATE: u32 = 28;
const LINK_UPDATE: u32 = 29;

const PROG_TYPE_SCHED_CLS: u32 = 3;
const TCX_INGRESS: u32 = 46;
const F_NO_PREALLOC: u32 = 1;
/// Without a reference program, this flag means before all others.
const F_BEFORE: u32 = 1 << 3;

/// The name that `bpftool` shows.
const NAME: [u8; 16] = *b"ferrolb_bypass\0\0";

/// The discriminant is the kernel's `bpf_map_type`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MapKind {
    Hash = 1,
    Array = 2,
    /// A hash table that evicts its least recently used entries when it is full.
    LruHash = 9,
}

#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) kind: MapKind,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) capacity: u32,
}

/// A map whose key and value sizes are known, so that the kernel cannot overrun a buffer.
pub(super) struct Map {
    descriptor: OwnedFd,
    layout: Layout,
}

#[repr(C)]
#[derive(Default)]
struct MapCreate {
    kind: u32,
    key_size: u32,
    value_size: u32,
    max_entries: u32,
    flags: u32,
    unused: [u32; 2],
    name: [u8; 16],
}

#[repr(C)]
struct MapElement {
    map: u32,
    padding: u32,
    key: u64,
    /// The value, or for `MAP_GET_NEXT_KEY` the next key.
    value: u64,
}

#[repr(C)]
#[derive(Default)]
struct ProgramLoad {
    kind: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    unused: [u32; 2],
    name: [u8; 16],
}

#[repr(C)]
struct PinnedObject {
    path: u64,
    object: u32,
    flags: u32,
}

#[repr(C)]
struct ObjectInfo {
    object: u32,
    length: u32,
    info: u64,
}

#[repr(C)]
struct LinkCreate {
    program: u32,
    interface: u32,
    attach_type: u32,
    flags: u32,
}

#[repr(C)]
struct LinkUpdate {
    link: u32,
    program: u32,
}

impl Map {
    pub(super) fn create(layout: Layout) -> io::Result<Self> {
        let mut attributes = MapCreate {
            kind: layout.kind as u32,
            key_size: layout.key_bytes as u32,
            value_size: layout.value_bytes as u32,
            max_entries: layout.capacity,
            flags: if layout.kind == MapKind::Hash {
                F_NO_PREALLOC
            } else {
                0
            },
            name: NAME,
            ..MapCreate::default()
        };
        // SAFETY: The attributes contain no pointer, and the command returns a new descriptor.
        let descriptor = unsafe { open(MAP_CREATE, &mut attributes) }?;
        Ok(Self { descriptor, layout })
    }

    /// Returns `None` if the object is not a map with this layout.
    pub(super) fn from_descriptor(descriptor: OwnedFd, layout: Layout) -> io::Result<Option<Self>> {
        // The start of `struct bpf_map_info`.
        let mut info = [0_u32; 5];
        let mut attributes = ObjectInfo {
            object: number(&descriptor),
            length: size_of_val(&info) as u32,
            info: info.as_mut_ptr() as u64,
        };
        // SAFETY: The kernel writes at most `length` bytes to `info`, which outlives the call.
        unsafe { bpf(OBJ_GET_INFO_BY_FD, &mut attributes) }?;
        let [kind, _id, key_bytes, value_bytes, capacity] = info;
        let is_same = kind == layout.kind as u32
            && key_bytes as usize == layout.key_bytes
            && value_bytes as usize == layout.value_bytes
            && capacity == layout.capacity;
        Ok(is_same.then_some(Self { descriptor, layout }))
    }

    pub(super) const fn descriptor(&self) -> &OwnedFd {
        &self.descriptor
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        let mut value = vec![0; self.layout.value_bytes];
        let mut attributes = self.element(key, value.as_mut_ptr() as u64)?;
        // SAFETY: Both buffers have the map's sizes, and outlive the call.
        unsafe { bpf(MAP_LOOKUP_ELEM, &mut attributes) }?;
        Ok(value)
    }

    pub(super) fn insert(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if value.len() != self.layout.value_bytes {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut attributes = self.element(key, value.as_ptr() as u64)?;
        // SAFETY: Both buffers have the map's sizes, and outlive the call.
        unsafe { bpf(MAP_UPDATE_ELEM, &mut attributes) }.map(drop)
    }

    pub(super) fn remove(&self, key: &[u8]) -> io::Result<()> {
        let mut attributes = self.element(key, 0)?;
        // SAFETY: The key has the map's size, and outlives the call.
        unsafe { bpf(MAP_DELETE_ELEM, &mut attributes) }.map(drop)
    }

    pub(super) fn keys(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        loop {
            let mut next = vec![0; self.layout.key_bytes];
            let mut attributes = MapElement {
                map: number(&self.descriptor),
                padding: 0,
                // A null pointer asks for the first key.
                key: keys.last().map_or(0, |key| key.as_ptr() as u64),
                value: next.as_mut_ptr() as u64,
            };
            // SAFETY: Both buffers have the size of a key, and outlive the call.
            match unsafe { bpf(MAP_GET_NEXT_KEY, &mut attributes) } {
                Ok(_) => keys.push(next),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(keys),
                Err(error) => return Err(error),
            }
        }
    }

    fn element(&self, key: &[u8], value: u64) -> io::Result<MapElement> {
        if key.len() != self.layout.key_bytes {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(MapElement {
            map: number(&self.descriptor),
            padding: 0,
            key: key.as_ptr() as u64,
            value,
        })
    }
}

/// Loads a tc program. If the verifier rejects it, the error has the end of the verifier's log.
pub(super) fn load_program(instructions: &[[u8; 8]]) -> io::Result<OwnedFd> {
    let mut attributes = ProgramLoad {
        kind: PROG_TYPE_SCHED_CLS,
        instruction_count: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        name: NAME,
        ..ProgramLoad::default()
    };
    // SAFETY: The pointers outlive the call, and the command returns a new descriptor.
    let error = match unsafe { open(PROG_LOAD, &mut attributes) } {
        Ok(program) => return Ok(program),
        Err(error) => error,
    };
    // Ask for the log only now, because a log that outgrows its buffer fails even a valid program.
    let mut log = [0_u8; 512];
    attributes.log_level = 1;
    attributes.log_size = log.len() as u32;
    attributes.log = log.as_mut_ptr() as u64;
    // SAFETY: As above, and the kernel writes at most `log_size` bytes to `log`.
    let _ = unsafe { open(PROG_LOAD, &mut attributes) };
    let log = String::from_utf8_lossy(&log);
    let message = format!("{error} {}", log.trim_end_matches('\0'));
    Err(io::Error::new(error.kind(), message.trim_end()))
}

/// Attaches a program to an interface's ingress, ahead of all others. It stays there while the link is open or pinned.
pub(super) fn attach_first(program: &OwnedFd, interface: u32) -> io::Result<OwnedFd> {
    let mut attributes = LinkCreate {
        program: number(program),
        interface,
        attach_type: TCX_INGRESS,
        flags: F_BEFORE,
    };
    // SAFETY: The attributes contain no pointer, and the command returns a new descriptor.
    unsafe { open(LINK_CREATE, &mut attributes) }
}

/// Replaces a link's program atomically, and keeps its position.
pub(super) fn replace_program(link: &OwnedFd, program: &OwnedFd) -> io::Result<()> {
    let mut attributes = LinkUpdate {
        link: number(link),
        program: number(program),
    };
    // SAFETY: The attributes contain no pointer.
    unsafe { bpf(LINK_UPDATE, &mut attributes) }.map(drop)
}

/// Makes a map or a link outlive this process, as a file in a BPF file system.
pub(super) fn pin(object: &OwnedFd, path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut attributes = PinnedObject {
        path: path.as_ptr() as u64,
        object: number(object),
        flags: 0,
    };
    // SAFETY: The path ends with a null byte, and outlives the call.
    unsafe { bpf(OBJ_PIN, &mut attributes) }.map(drop)
}

pub(super) fn open_pinned(path: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut attributes = PinnedObject {
        path: path.as_ptr() as u64,
        object: 0,
        flags: 0,
    };
    // SAFETY: The path ends with a null byte and outlives the call, and the command returns a new descriptor.
    unsafe { open(OBJ_GET, &mut attributes) }
}

/// Runs a program on a frame. Returns its verdict, and the nanoseconds per run.
#[cfg(test)]
pub(super) fn run(program: &OwnedFd, frame: &[u8], repetitions: u32) -> io::Result<(i32, u32)> {
    #[repr(C)]
    #[derive(Default)]
    struct TestRun {
        program: u32,
        verdict: i32,
        size_in: u32,
        size_out: u32,
        data_in: u64,
        data_out: u64,
        repetitions: u32,
        duration: u32,
    }
    let mut attributes = TestRun {
        program: number(program),
        size_in: frame.len() as u32,
        data_in: frame.as_ptr() as u64,
        repetitions,
        ..TestRun::default()
    };
    // SAFETY: The kernel reads `size_in` bytes of the frame, which outlives the call.
    unsafe { bpf(PROG_TEST_RUN, &mut attributes) }?;
    Ok((attributes.verdict, attributes.duration))
}

/// Leaves the calling thread only the capabilities of the proxy's container. The verifier is stricter then.
#[cfg(test)]
pub(super) fn restrict_capabilities() -> io::Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    // NET_ADMIN, NET_RAW and BPF.
    let (low, high): (u32, u32) = (1 << 12 | 1 << 13, 1 << (39 - 32));
    let header = [VERSION_3, 0];
    let sets = [low, low, 0, high, high, 0];
    // SAFETY: Both arrays have the layout of version 3, and outlive the call.
    let result = unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), sets.as_ptr()) };
    nix::errno::Errno::result(result)
        .map(drop)
        .map_err(io::Error::from)
}

fn number(descriptor: &OwnedFd) -> u32 {
    descriptor.as_raw_fd().cast_unsigned()
}

/// # Safety
///
/// `attributes` must have the command's layout, and its pointers must be valid for what the command does with them.
unsafe fn bpf<T>(command: u32, attributes: &mut T) -> io::Result<i32> {
    // SAFETY: The caller guarantees the contents, and the size is that of the struct.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut *attributes, size_of::<T>()) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result as i32)
}

/// # Safety
///
/// As for [`bpf`], and the command must return a new file descriptor.
unsafe fn open<T>(command: u32, attributes: &mut T) -> io::Result<OwnedFd> {
    // SAFETY: The caller guarantees both conditions, so nothing else owns the descriptor.
    unsafe { bpf(command, attributes).map(|descriptor| OwnedFd::from_raw_fd(descriptor)) }
}
