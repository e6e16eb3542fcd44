//! Finds out which processes and sockets of this machine belong to a task. Source: proc(5).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fs, io};

use procfs::net::{TcpState, tcp, tcp6};
use procfs::process::Process;

use crate::Listener;
use crate::driver::docker::SANDBOX_INSIDE;
use crate::driver::{SANDBOX, TaskHandle};
use platformd_base::env::proc_files::{all_pids, cgroups, read_text, socket_inodes};
use platformd_base::env::process::process_on_port;
use platformd_base::env::process_identity::parent_of;
use platformd_core::domain::TaskId;

/// Only the container of a task has that task's sandbox at this mount point, whatever the engine.
pub(crate) fn is_in_container(pid: i32, task: &TaskId) -> bool {
    let mount = format!("/{task}/{SANDBOX} {SANDBOX_INSIDE} ");
    read_text(&format!("/proc/{pid}/mountinfo")).is_ok_and(|mounts| mounts.contains(&mount))
}

/// Who listens on a TCP port of the host. Slow: searches all processes.
pub(crate) fn find_listener(port: u16, task: &TaskHandle) -> Listener {
    let Ok(table) = tcp() else { return Listener::Unknown };
    let all = table.into_iter().chain(tcp6().unwrap_or_default());
    let listeners =
        all.filter(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port);
    let sockets: BTreeSet<u64> = listeners.map(|socket| socket.inode).collect();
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

/// The one of `tasks` whose processes have opened the TCP connection from `peer` to `local`. Slow: searches all processes.
pub(crate) fn find_client(peer: SocketAddr, local: SocketAddr, tasks: &[TaskHandle]) -> Option<TaskId> {
    // By network namespace. A container may have its own, with its own sockets.
    let mut sockets: BTreeMap<PathBuf, BTreeSet<u64>> = BTreeMap::new();
    let mut has_socket = |pid: i32| {
        let Ok(namespace) = fs::read_link(format!("/proc/{pid}/ns/net")) else { return false };
        let sockets = sockets.entry(namespace).or_insert_with(|| connected_sockets(pid, [peer, local]));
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
    let is_member = cgroups(pid).iter().any(|group| group.pathname.contains(container));
    !container.is_empty() && is_member && users(&pid.to_string()) == users("self")
}

/// The inodes of the sockets in the network of a process that have these two ends: their own, then the other.
fn connected_sockets(pid: i32, ends: [SocketAddr; 2]) -> BTreeSet<u64> {
    let canonical = |ends: [SocketAddr; 2]| ends.map(|end| (end.ip().to_canonical(), end.port()));
    let Ok(process) = Process::new(pid) else { return BTreeSet::new() };
    let all = [process.tcp(), process.tcp6()].into_iter().flatten().flatten();
    let connected = all.filter(|it| canonical([it.local_address, it.remote_address]) == canonical(ends));
    connected.map(|socket| socket.inode).collect()
}

fn has_any(pid: i32, sockets: &BTreeSet<u64>) -> io::Result<bool> {
    Ok(!socket_inodes(pid)?.is_disjoint(sockets))
}

/// By parent.
fn children() -> BTreeMap<i32, Vec<i32>> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, parent) in all_pids().filter_map(|pid| Some((pid, parent_of(pid)?))) {
        children.entry(parent).or_default().push(pid);
    }
    children
}

/// The processes in the container or below the shim of a task, with their descendants, which may have another root
/// directory.
fn processes_among(task: &TaskHandle, children: &BTreeMap<i32, Vec<i32>>) -> BTreeSet<i32> {
    let mut pending: Vec<i32> = match task.container {
        Some(_) => all_pids().filter(|pid| is_in_container(*pid, &task.task)).collect(),
        None => task.pid.and_then(parent_of).into_iter().collect(),
    };
    let mut found = BTreeSet::new();
    while let Some(pid) = pending.pop() {
        if found.insert(pid) {
            pending.extend(children.get(&pid).into_iter().flatten());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_ends_of_a_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let [own, other] = [client.local_addr().unwrap(), client.peer_addr().unwrap()];
        let pid = std::process::id().cast_signed();
        assert!(has_any(pid, &connected_sockets(pid, [own, other])).unwrap());
        assert!(connected_sockets(pid, [own, ([127, 0, 0, 2], other.port()).into()]).is_empty());
    }

    #[test]
    fn does_not_take_process_of_host_for_container() {
        assert!(!is_in_container(std::process::id().cast_signed(), &TaskId::new("web.instance-1._app.1")));
    }
}
