//! Processes of this machine: detaching this one from its parent, and finding the one that uses a port.

use std::ffi::CStr;
use std::fs;
use std::os::fd::RawFd;

use procfs::net::{tcp, tcp6, udp, udp6};

use super::proc_files::{all_pids, process_name, socket_inodes};

/// Gives this process a name and a session of its own, and closes inherited files, so that it can outlive its
/// parent. Must be called before the process has other threads or open files.
pub fn detach(name: &CStr) {
    let _already_leader = rustix::process::setsid();
    let _best_effort = rustix::thread::set_name(name);
    close_inherited_files();
}

/// Keeps glibc from reserving 64 MiB of address space for each thread, with which an idle master nearly reaches a limit of
/// 1 GiB (`ulimit -v`, `LimitAS`). Our own allocations do not use glibc. Must be called before the process has other threads.
pub fn share_allocator_arena() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "mallopt has no safe interface")]
    // SAFETY: takes no pointers, and no other thread allocates yet.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Runs `work` while SIGTERM and SIGINT stay pending. Must be called before the process has other threads, which would
/// receive the signals instead.
#[expect(unsafe_code, reason = "the signal mask has no safe interface")]
pub fn with_stop_signals_held<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: a set of signals is plain data, and all pointers refer to local variables.
    let before = unsafe {
        let (mut held, mut before) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigemptyset(&raw mut held);
        libc::sigaddset(&raw mut held, libc::SIGTERM);
        libc::sigaddset(&raw mut held, libc::SIGINT);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const held, &raw mut before);
        before
    };
    let result = work();
    // SAFETY: restores the mask that the call above has returned.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut()) };
    result
}

/// Closes all file descriptors except stdin, stdout and stderr.
#[expect(unsafe_code, reason = "descriptors without an owner can only be closed by number")]
fn close_inherited_files() {
    let Ok(entries) = fs::read_dir("/proc/self/fd") else { return };
    let open: Vec<RawFd> = entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|fd| *fd > 2)
        .collect();
    for fd in open {
        // The list includes the descriptor of the directory itself, which is closed by now.
        if fs::symlink_metadata(format!("/proc/self/fd/{fd}")).is_ok() {
            // SAFETY: called at the start of a process with a single thread, which owns no descriptors yet.
            unsafe { rustix::io::close(fd) };
        }
    }
}

/// Describes the process that listens on `port`, if it can be found. Slow: searches all processes.
pub fn process_on_port(port: u16) -> Option<String> {
    owner_of_port(port).map(|(name, pid)| format!("{name}, process {pid}"))
}

/// The name and the id of that process.
pub fn owner_of_port(port: u16) -> Option<(String, u32)> {
    let tcp = [tcp, tcp6].into_iter().flat_map(|table| table().unwrap_or_default());
    let udp = [udp, udp6].into_iter().flat_map(|table| table().unwrap_or_default());
    let sockets = (tcp.map(|it| (it.local_address, it.remote_address, it.inode)))
        .chain(udp.map(|it| (it.local_address, it.remote_address, it.inode)));
    let mut bound =
        sockets.filter(|(local, remote, inode)| local.port() == port && remote.port() == 0 && *inode != 0);
    let owner = |inode| all_pids().find(|pid| socket_inodes(*pid).is_ok_and(|open| open.contains(&inode)));
    let pid = bound.find_map(|(.., inode)| owner(inode))?;
    Some((process_name(pid)?, pid.cast_unsigned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_process_listening_on_port() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let process = process_on_port(listener.local_addr().unwrap().port()).unwrap();
        assert!(process.ends_with(&format!("process {}", std::process::id())), "{process}");
    }
}
