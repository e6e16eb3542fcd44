//! Reads the files of `/proc`.
//!
//! Names of processes, mounts, cgroups and interfaces are bytes, and the kernel cuts the name of a process in the middle of
//! a character. procfs refuses most files that are not UTF-8, so they go through [`read_text`] first.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStringExt as _;

use procfs::net::{RouteEntries, RouteEntry, TcpNetEntries, TcpNetEntry};
use procfs::process::FDTarget;
use procfs::{FromRead, FromReadSI, MountEntry, ProcResult, ProcessCGroup, ProcessCGroups};

/// Replaces bytes that are not UTF-8.
pub fn read_text(path: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn read<T: FromRead>(path: &str) -> ProcResult<T> {
    T::from_read(read_text(path)?.as_bytes())
}

pub fn all_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// At most 15 bytes of the program's name.
pub fn process_name(pid: i32) -> Option<String> {
    Some(read_text(&format!("/proc/{pid}/comm")).ok()?.trim().to_owned())
}

/// The program and its arguments. Empty if the process has ended.
pub fn command_line(pid: i32) -> Vec<OsString> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = line.split_inclusive(|byte| *byte == 0).map(|word| word.strip_suffix(&[0]).unwrap_or(word));
    words.map(|word| OsString::from_vec(word.to_vec())).collect()
}

/// One for each hierarchy. That of version 2 has the number 0. Empty if the process has ended.
pub fn cgroups(pid: i32) -> Vec<ProcessCGroup> {
    read::<ProcessCGroups>(&format!("/proc/{pid}/cgroup")).map(|all| all.0).unwrap_or_default()
}

/// The mounts of both versions. Does not parse the others, of which a host with containers has hundreds.
pub fn cgroup_mounts() -> ProcResult<Vec<MountEntry>> {
    let all = read_text("/proc/self/mounts")?;
    let is_cgroup = |line: &&str| matches!(line.split(' ').nth(2), Some("cgroup" | "cgroup2"));
    Vec::from_read(all.split_inclusive('\n').filter(is_cgroup).collect::<String>().as_bytes())
}

/// The main table of IPv4.
pub fn routes() -> Vec<RouteEntry> {
    read::<RouteEntries>("/proc/net/route").map(|all| all.0).unwrap_or_default()
}

/// The interface and the router of each default route.
pub fn default_routes() -> impl Iterator<Item = (String, Ipv4Addr)> {
    let routes = routes().into_iter().filter(|route| route.destination.is_unspecified());
    routes.map(|route| (route.iface, route.gateway))
}

/// Stops at the first connection, of which a busy host has many thousands: the kernel lists listeners before them. Source:
/// proc_net_tcp in its documentation.
pub fn tcp_listeners() -> Vec<TcpNetEntry> {
    let listeners = |table| {
        let lines = BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok).enumerate();
        let head = lines.take_while(|(at, line)| *at == 0 || line.contains(" 0A "));
        let head: String = head.map(|(_, line)| line + "\n").collect();
        TcpNetEntries::from_read(head.as_bytes(), procfs::current_system_info()).ok()
    };
    ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(listeners).flat_map(|all| all.0).collect()
}

/// The inodes of the sockets that a process has open.
///
/// # Errors
/// Without the permission to see them. procfs would leave them out instead.
pub fn socket_inodes(pid: i32) -> io::Result<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    for descriptor in fs::read_dir(format!("/proc/{pid}/fd"))? {
        match fs::read_link(descriptor?.path()).map(|target| target.to_string_lossy().parse()) {
            Ok(Ok(FDTarget::Socket(inode))) => inodes.extend([inode]),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(inodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_own_listener() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let found = tcp_listeners().into_iter().find(|it| it.local_address == listener.local_addr().unwrap());
        assert!(socket_inodes(std::process::id().cast_signed()).unwrap().contains(&found.unwrap().inode));
    }

    #[test]
    fn reads_table_with_name_that_is_not_utf8() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, b"1:cpu:/caf\xe9\n0::/tasks\n").unwrap();
        let groups: ProcessCGroups = read(file.path().to_str().unwrap()).unwrap();
        assert_eq!(groups.0[1].pathname, "/tasks");
    }
}
