//! The seccomp allowlist. All other system calls return `EPERM`.
//!
//! They fail rather than kill, so that a library that tries a new call before its fallback cannot take the node's
//! VIPs down. The speaker cannot execute programs, open files for writing, or `clone` anything but threads.

use std::collections::BTreeMap;

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

/// Calls that the runtime, the C library and the sockets need on every architecture.
const ALLOWED: &[libc::c_long] = &[
    // Memory.
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
    libc::SYS_membarrier,
    // Threads, signals and exit.
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_get_robust_list,
    libc::SYS_set_robust_list,
    libc::SYS_set_tid_address,
    libc::SYS_rseq,
    libc::SYS_prctl,
    libc::SYS_gettid,
    libc::SYS_getpid,
    libc::SYS_tgkill,
    libc::SYS_tkill,
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield,
    // Process and system information.
    libc::SYS_getuid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getegid,
    libc::SYS_getrandom,
    libc::SYS_getrlimit,
    libc::SYS_getrusage,
    libc::SYS_prlimit64,
    libc::SYS_sysinfo,
    libc::SYS_uname,
    // Time.
    libc::SYS_clock_getres,
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_gettimeofday,
    libc::SYS_nanosleep,
    libc::SYS_timerfd_create,
    libc::SYS_timerfd_settime,
    // Files: configuration, keys and tokens are read again when they change.
    libc::SYS_close,
    libc::SYS_dup,
    libc::SYS_dup3,
    libc::SYS_faccessat,
    libc::SYS_faccessat2,
    libc::SYS_fcntl,
    libc::SYS_flock,
    libc::SYS_fstat,
    libc::SYS_fstatfs,
    libc::SYS_getcwd,
    libc::SYS_getdents64,
    libc::SYS_ioctl,
    libc::SYS_lseek,
    libc::SYS_newfstatat,
    libc::SYS_pipe2,
    libc::SYS_pread64,
    libc::SYS_read,
    libc::SYS_readlinkat,
    libc::SYS_readv,
    libc::SYS_statx,
    libc::SYS_write,
    libc::SYS_writev,
    // Sockets and polling.
    libc::SYS_accept,
    libc::SYS_accept4,
    libc::SYS_bind,
    libc::SYS_connect,
    libc::SYS_epoll_create1,
    libc::SYS_epoll_ctl,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_eventfd2,
    libc::SYS_getpeername,
    libc::SYS_getsockname,
    libc::SYS_getsockopt,
    libc::SYS_listen,
    libc::SYS_ppoll,
    libc::SYS_recvfrom,
    libc::SYS_recvmmsg,
    libc::SYS_recvmsg,
    libc::SYS_sendmmsg,
    libc::SYS_sendmsg,
    libc::SYS_sendto,
    libc::SYS_setsockopt,
    libc::SYS_shutdown,
    libc::SYS_socket,
    libc::SYS_socketpair,
];

/// The older forms of the same calls, which newer architectures do not have.
#[cfg(target_arch = "x86_64")]
const ALLOWED_HERE: &[libc::c_long] = &[
    libc::SYS_access,
    libc::SYS_arch_prctl,
    libc::SYS_dup2,
    libc::SYS_epoll_create,
    libc::SYS_epoll_wait,
    libc::SYS_eventfd,
    libc::SYS_lstat,
    libc::SYS_pipe,
    libc::SYS_poll,
    libc::SYS_readlink,
    libc::SYS_stat,
    libc::SYS_time,
];
/// The older forms of the same calls, which newer architectures do not have.
#[cfg(not(target_arch = "x86_64"))]
const ALLOWED_HERE: &[libc::c_long] = &[];

type Rules = BTreeMap<libc::c_long, Vec<SeccompRule>>;

/// Permanently restricts this thread and the threads that it starts.
///
/// Installs two filters, and the stricter result applies. A filter cannot inspect the arguments of `clone3`, and
/// the C library falls back to `clone` only on `ENOSYS`.
pub(super) fn restrict() -> Result<(), String> {
    for program in [without_clone3()?, allowed()?] {
        seccompiler::apply_filter(&program).map_err(|error| error.to_string())?;
    }
    Ok(())
}

fn without_clone3() -> Result<BpfProgram, String> {
    let unknown = Rules::from([(libc::SYS_clone3, Vec::new())]);
    program(unknown, SeccompAction::Allow, errno(libc::ENOSYS))
}

fn allowed() -> Result<BpfProgram, String> {
    let calls = ALLOWED.iter().chain(ALLOWED_HERE);
    let mut rules: Rules = calls.map(|&call| (call, Vec::new())).collect();
    rules.insert(
        libc::SYS_clone,
        with_flags(0, libc::CLONE_THREAD, libc::CLONE_THREAD)?,
    );
    let changing = libc::O_WRONLY | libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC;
    rules.insert(libc::SYS_openat, with_flags(2, changing, 0)?);
    #[cfg(target_arch = "x86_64")]
    rules.insert(libc::SYS_open, with_flags(1, changing, 0)?);
    // Allowed here, so that the `ENOSYS` of the other filter applies instead of `EPERM`.
    rules.insert(libc::SYS_clone3, Vec::new());
    program(rules, errno(libc::EPERM), SeccompAction::Allow)
}

/// Matches a call if its argument at index `argument`, masked with `mask`, equals `expected`.
fn with_flags(argument: u8, mask: libc::c_int, expected: libc::c_int) -> Result<Vec<SeccompRule>, String> {
    let mask = mask.unsigned_abs().into();
    let expected = expected.unsigned_abs().into();
    SeccompCondition::new(
        argument,
        SeccompCmpArgLen::Dword,
        SeccompCmpOp::MaskedEq(mask),
        expected,
    )
    .and_then(|condition| SeccompRule::new(vec![condition]))
    .map(|rule| vec![rule])
    .map_err(|error| error.to_string())
}

const fn errno(error: libc::c_int) -> SeccompAction {
    SeccompAction::Errno(error.unsigned_abs())
}

fn program(rules: Rules, otherwise: SeccompAction, listed: SeccompAction) -> Result<BpfProgram, String> {
    let architecture = std::env::consts::ARCH
        .try_into()
        .map_err(|error| format!("{error}"))?;
    SeccompFilter::new(rules, otherwise, listed, architecture)
        .and_then(BpfProgram::try_from)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::socket::sys;

    /// Uses a separate thread, because the filter is permanent.
    #[test]
    fn threads_can_be_started_and_processes_cannot() {
        assert_eq!(
            sys::ask_for_clone3().raw_os_error(),
            Some(libc::EINVAL),
            "it is known"
        );
        let restricted = thread::spawn(|| {
            restrict().expect("this machine's kernel knows these filters");
            let started = thread::spawn(|| 7).join();
            let process = sys::in_process(|| 0).map_err(|error| error.raw_os_error());
            (started.ok(), process, sys::ask_for_clone3().raw_os_error())
        });
        let seen = restricted.join().expect("it does not panic");
        assert_eq!(seen, (Some(7), Err(Some(libc::EPERM)), Some(libc::ENOSYS)));
    }

    #[test]
    fn the_bgp_thread_can_start_a_runtime_and_sign_a_connection() {
        let router = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = router.local_addr().expect("an address");
        sys::set_md5_key(&socket2::SockRef::from(&router), address.ip(), b"key").expect("TCP MD5");
        let restricted = thread::spawn(move || {
            restrict().expect("this machine's kernel knows these filters");
            let socket =
                socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM.nonblocking(), None)?;
            sys::set_md5_key(&socket, address.ip(), b"key")?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let connecting = tokio::net::TcpSocket::from_std_stream(socket.into()).connect(address);
            runtime.block_on(connecting)?.peer_addr()
        });
        let connected = restricted.join().expect("it does not panic");
        assert_eq!(connected.expect("every call is allowed"), address);
    }
}
