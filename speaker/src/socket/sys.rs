//! Safe wrappers for the system calls that `nix` and `socket2` do not cover. This is the only `unsafe` code in this
//! crate.
//!
//! Each function wraps one call and holds no policy.

use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use ferrolb_core::net::interface::IfIndex;
use socket2::{SockAddr, SockAddrStorage, Socket};
use tokio::io::Interest;
use tokio::io::unix::{AsyncFd, AsyncFdRegisterError};

/// Binds or rebinds a packet socket to an EtherType and an interface.
pub(super) fn bind(socket: &Socket, protocol: u16, index: IfIndex) -> io::Result<()> {
    let mut address = address_of(index)?;
    address.sll_protocol = protocol.to_be();
    // SAFETY: the pointer and the length are those of a whole `sockaddr_ll` that outlives the call.
    check(unsafe {
        libc::bind(
            socket.as_raw_fd(),
            (&raw const address).cast(),
            mem::size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    })
}

/// Sends a frame on an interface, regardless of the socket's binding.
pub(super) fn send_on(socket: &Socket, index: IfIndex, frame: &[u8]) -> io::Result<()> {
    let address = address_of(index)?;
    // SAFETY: each pointer is to a live buffer of the length stated beside it.
    let sent = unsafe {
        libc::sendto(
            socket.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            libc::MSG_DONTWAIT,
            (&raw const address).cast(),
            mem::size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    usize::try_from(sent)
        .map(drop)
        .map_err(|_| io::Error::last_os_error())
}

/// Reads a frame. Returns its length, and the address with its ingress interface and packet type.
pub(super) fn receive(socket: &Socket, buffer: &mut [u8]) -> io::Result<(usize, libc::sockaddr_ll)> {
    let mut address = address_of(IfIndex(0))?;
    let mut size = mem::size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: each pointer is to a live value of the length stated beside it. Whatever part of the address the kernel
    // writes, the rest is zero.
    let length = unsafe {
        libc::recvfrom(
            socket.as_raw_fd(),
            buffer.as_mut_ptr().cast(),
            buffer.len(),
            libc::MSG_DONTWAIT,
            (&raw mut address).cast(),
            &raw mut size,
        )
    };
    let length = usize::try_from(length).map_err(|_| io::Error::last_os_error())?;
    Ok((length, address))
}

/// Signs a TCP socket's segments to a host, and requires that host's segments to be signed (RFC 2385).
pub(crate) fn set_md5_key(socket: &Socket, host: IpAddr, key: &[u8]) -> io::Result<()> {
    /// The kernel's `struct tcp_md5sig`.
    #[repr(C)]
    struct Signature {
        address: SockAddrStorage,
        flags: u8,
        prefix_length: u8,
        key_length: u16,
        interface: libc::c_int,
        key: [u8; libc::TCP_MD5SIG_MAXKEYLEN],
    }
    let mut signature = Signature {
        address: SockAddr::from(SocketAddr::new(host, 0)).as_storage(),
        flags: 0,
        prefix_length: 0,
        key_length: u16::try_from(key.len()).map_err(|_| io::ErrorKind::InvalidInput)?,
        interface: 0,
        key: [0; libc::TCP_MD5SIG_MAXKEYLEN],
    };
    let used = signature.key.get_mut(..key.len());
    used.ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(key);
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_MD5SIG, &signature)
}

/// Makes an IPv6 socket prefer a stable source address to a temporary one (RFC 5014).
pub(crate) fn avoid_temporary_source(socket: &Socket) -> io::Result<()> {
    set_option(
        socket,
        libc::IPPROTO_IPV6,
        libc::IPV6_ADDR_PREFERENCES,
        &libc::IPV6_PREFER_SRC_PUBLIC,
    )
}

/// Turns on an option of a packet socket.
pub(super) fn enable_packet_option(socket: &Socket, name: libc::c_int) -> io::Result<()> {
    set_option::<libc::c_int>(socket, libc::SOL_PACKET, name, &1)
}

/// How many frames a packet socket has dropped for lack of buffer space since the last call.
pub(super) fn take_drop_count(socket: &Socket) -> io::Result<u32> {
    let mut statistics = libc::tpacket_stats {
        tp_packets: 0,
        tp_drops: 0,
    };
    let mut length = mem::size_of::<libc::tpacket_stats>() as libc::socklen_t;
    // SAFETY: the pointer and the length are those of a whole `tpacket_stats` that outlives the call.
    check(unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_STATISTICS,
            (&raw mut statistics).cast(),
            &raw mut length,
        )
    })?;
    Ok(statistics.tp_drops)
}

fn set_option<T>(socket: &Socket, level: libc::c_int, name: libc::c_int, value: &T) -> io::Result<()> {
    let pointer = std::ptr::from_ref(value).cast();
    let length = mem::size_of::<T>() as libc::socklen_t;
    // SAFETY: the pointer and the length are those of a whole value that outlives the call.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, pointer, length) })
}

/// Registers a socket with the current runtime. Returns the socket on failure.
pub(crate) fn register(socket: Socket, interest: Interest) -> Result<AsyncFd<Socket>, (Socket, io::Error)> {
    // SAFETY: a `Socket` owns its descriptor, always returns the same one, and closes it only when
    // dropped, which `AsyncFd` does after deregistering.
    unsafe { AsyncFd::register_with_interest(socket, interest) }.map_err(AsyncFdRegisterError::into_parts)
}

/// Registers a descriptor with the current runtime for reading.
pub(crate) fn register_descriptor(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` is its descriptor, and closes it only when dropped.
    let registered = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
    registered.map_err(|error| error.into_parts().1)
}

/// Limits the effective and permitted capabilities of this thread to a mask of the first 32, and clears the
/// inheritable and ambient ones.
pub(crate) fn set_capabilities(mask: u32) -> io::Result<()> {
    /// `_LINUX_CAPABILITY_VERSION_3`: 64 bits in two halves.
    const VERSION: u32 = 0x2008_0522;
    let header: [u32; 2] = [VERSION, 0];
    // Effective, permitted and inheritable, for the low half and then the high half.
    let sets: [u32; 6] = [mask, mask, 0, 0, 0, 0];
    // SAFETY: the layouts are those of `cap_user_header_t` and of two `cap_user_data_t`.
    check_long(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), sets.as_ptr()) })
}

fn address_of(index: IfIndex) -> io::Result<libc::sockaddr_ll> {
    Ok(libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_ifindex: i32::try_from(index.0).map_err(|_| io::ErrorKind::InvalidInput)?,
        sll_protocol: 0,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    })
}

/// Runs `act` in a forked, single-threaded child. Returns its exit status, which is 101 after a panic.
#[cfg(test)]
pub(crate) fn in_process(act: impl FnOnce() -> libc::c_int) -> io::Result<libc::c_int> {
    // SAFETY: the C library keeps its allocator usable in the copy, which never returns to the caller.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let status = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
        // SAFETY: takes an integer, and runs nothing of this process.
        unsafe { libc::_exit(status.unwrap_or(101)) }
    }
    match nix::sys::wait::waitpid(
        nix::unistd::Pid::from_raw(nix::errno::Errno::result(child)?),
        None,
    )? {
        nix::sys::wait::WaitStatus::Exited(_, status) => Ok(status),
        _ => Err(io::Error::other("the child was killed")),
    }
}

/// Makes a system call with all arguments zero. The call must have no effect with them.
#[cfg(test)]
pub(crate) fn attempt(call: libc::c_long) -> io::Result<()> {
    // SAFETY: passes only zeros, so no memory is accessed.
    check_long(unsafe { libc::syscall(call, 0, 0, 0, 0, 0, 0) })
}

/// The error of a `clone3` without arguments, which has no effect.
#[cfg(test)]
pub(crate) fn ask_for_clone3() -> io::Error {
    // SAFETY: a size of zero is refused before the pointer is looked at.
    unsafe { libc::syscall(libc::SYS_clone3, std::ptr::null::<u8>(), 0) };
    io::Error::last_os_error()
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

fn check_long(result: libc::c_long) -> io::Result<()> {
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
