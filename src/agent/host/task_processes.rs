//! Finds out which processes and sockets of this machine belong to a task. Source: proc(5).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::{fs, io};

use crate::Listener;
use crate::driver::docker::SANDBOX_INSIDE;
use crate::driver::{SANDBOX, TaskHandle};
use platformd_base::env::process::process_on_port;
use platformd_base::env::process_identity::all_pids;
use platformd_core::domain::TaskId;

/// Only the container of a task has that task's sandbox at this mount point, whatever the engine.
pub(crate) fn is_in_container(pid: i32, task: &TaskId) -> bool {
    let mount = format!("/{task}/{SANDBOX} {SANDBOX_INSIDE} ");
    fs::read(format!("/proc/{pid}/mountinfo"))
        .is_ok_and(|mounts| String::from_utf8_lossy(&mounts).contains(&mount))
}

/// Who listens on a TCP port of the host. Slow: searches all processes.
pub(crate) fn find_listener(port: u16, task: &TaskHandle) -> Listener {
    let Ok(table) = fs::read_to_string("/proc/net/tcp") else { return Listener::Unknown };
    let table = table + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    let sockets: BTreeSet<String> = table.lines().filter_map(|line| listening_socket(line, port)).collect();
    if sockets.is_empty() {
        return Listener::Nobody;
    }
    let processes = processes_among(task, &children());
    let mut is_certain = !processes.is_empty();
    for pid in processes {
        match has_any(pid, &sockets) {
            Ok(true) => return Listener::Task,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => is_certain = false,
            Ok(false) | Err(_) => {}
        }
    }
    match process_on_port(port) {
        None if !is_certain => Listener::Unknown,
        process => Listener::Other(process),
    }
}

/// The name that the socket in this line has in `/proc/PID/fd`, if it listens on `port`.
fn listening_socket(line: &str, port: u16) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let local_port = u16::from_str_radix(fields.get(1)?.rsplit(':').next()?, 16).ok()?;
    let inode = fields.get(9)?;
    (local_port == port && *fields.get(3)? == "0A").then(|| format!("socket:[{inode}]"))
}

/// The one of `tasks` whose processes have opened the TCP connection from `peer` to `local`. Slow: searches all processes.
pub(crate) fn find_client(peer: SocketAddr, local: SocketAddr, tasks: &[TaskHandle]) -> Option<TaskId> {
    let ends = [peer, local].map(|address| (address.ip().to_canonical(), address.port()));
    // By network namespace. A container may have its own, with its own sockets.
    let mut sockets: BTreeMap<PathBuf, BTreeSet<String>> = BTreeMap::new();
    let mut has_socket = |pid: i32| {
        let Ok(namespace) = fs::read_link(format!("/proc/{pid}/ns/net")) else { return false };
        let sockets = sockets.entry(namespace).or_insert_with(|| {
            let tables = ["tcp", "tcp6"]
                .map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
            tables
                .iter()
                .flat_map(|table| table.lines())
                .filter_map(|line| connected_socket(line, ends))
                .collect()
        });
        !sockets.is_empty() && has_any(pid, sockets).unwrap_or(false)
    };
    let children = children();
    let processes = |task: &TaskHandle| {
        let mut all = processes_among(task, &children);
        all.retain(|pid| task.container.as_ref().is_none_or(|id| has_container_cgroup(*pid, id)));
        // If the shim of a process has died, its parent is one that also has other tasks, and this agent.
        let is_too_wide = all.contains(&1) || all.contains(&std::process::id().cast_signed());
        if is_too_wide { BTreeSet::new() } else { all }
    };
    let owner = tasks.iter().find(|task| processes(task).into_iter().any(&mut has_socket));
    owner.map(|task| task.task.clone())
}

/// Another container may imitate the mounts of this one, but not its cgroup. A user of the machine may imitate both, but
/// only in a user namespace of their own.
fn has_container_cgroup(pid: i32, container: &str) -> bool {
    let users = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/user")).ok();
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    !container.is_empty() && cgroups.contains(container) && users(&pid.to_string()) == users("self")
}

/// The name that the socket in this line has in `/proc/PID/fd`, if it has these two ends: its own, then the other.
fn connected_socket(line: &str, ends: [(IpAddr, u16); 2]) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (found, inode) = ([parse_end(fields.get(1)?)?, parse_end(fields.get(2)?)?], fields.get(9)?);
    (found == ends).then(|| format!("socket:[{inode}]"))
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse_end(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for word in address.as_bytes().chunks(8) {
        bytes.extend(u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes());
    }
    let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()?;
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

fn has_any(pid: i32, sockets: &BTreeSet<String>) -> io::Result<bool> {
    for descriptor in fs::read_dir(format!("/proc/{pid}/fd"))? {
        match fs::read_link(descriptor?.path()) {
            Ok(file) if file.to_str().is_some_and(|file| sockets.contains(file)) => return Ok(true),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

/// By parent.
fn children() -> BTreeMap<i32, Vec<i32>> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, parent) in all_pids().filter_map(|pid| Some((pid, parent(pid)?))) {
        children.entry(parent).or_default().push(pid);
    }
    children
}

/// The processes in the container or below the shim of a task, with their descendants, which may have another root
/// directory.
fn processes_among(task: &TaskHandle, children: &BTreeMap<i32, Vec<i32>>) -> BTreeSet<i32> {
    let mut pending: Vec<i32> = match task.container {
        Some(_) => all_pids().filter(|pid| is_in_container(*pid, &task.task)).collect(),
        None => task.pid.and_then(parent).into_iter().collect(),
    };
    let mut found = BTreeSet::new();
    while let Some(pid) = pending.pop() {
        if found.insert(pid) {
            pending.extend(children.get(&pid).into_iter().flatten());
        }
    }
    found
}

fn parent(pid: i32) -> Option<i32> {
    let status = fs::read(format!("/proc/{pid}/status")).ok()?;
    String::from_utf8_lossy(&status).lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_ends_of_a_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let [own, other] =
            [client.local_addr(), client.peer_addr()].map(|it| it.map(|it| (it.ip(), it.port())).unwrap());
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let find =
            |ends| table.lines().filter_map(|line| connected_socket(line, ends)).collect::<BTreeSet<_>>();
        assert!(has_any(std::process::id().cast_signed(), &find([own, other])).unwrap());
        assert!(find([own, ([127, 0, 0, 2].into(), other.1)]).is_empty());
    }

    #[test]
    fn does_not_take_process_of_host_for_container() {
        assert!(!is_in_container(std::process::id().cast_signed(), &TaskId::new("web.instance-1._app.1")));
    }
}
