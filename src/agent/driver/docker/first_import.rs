//! Fails the checks of a database while it fills a new directory.
//!
//! The images of PostgreSQL, MySQL and MongoDB import through a temporary server on a socket or on loopback. Their usual
//! checks pass against it, and the first passed check would end the protection of the import.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use procfs::process::Process;

use super::DockerDriver;
use super::engine::ContainerInfo;
use crate::backups::fingerprint::has_file;
use crate::driver::DriverError;
use platformd_base::env;
use platformd_base::env::proc_files;
use platformd_core::domain::TaskId;

/// In the task's directory, from a start on an empty directory until a check has passed.
const MARK_FILE: &str = "first-import";
/// The engine's name server listens here in the network of each container.
const ENGINE_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The flag of a listening socket in `/proc/net/unix`. Source: `__SO_ACCEPTCON` in the kernel.
const ACCEPTS: &str = "00010000";

impl DockerDriver {
    pub(super) async fn note_first_import(&self, task: &TaskId, roots: Vec<PathBuf>) -> io::Result<()> {
        let mark = self.task_file(task, MARK_FILE);
        env::blocking(
            move || if roots.iter().all(|it| has_file(it)) { Ok(()) } else { std::fs::write(mark, "") },
        )
        .await
    }

    /// Call it after a check has passed.
    pub(super) async fn check_import_is_over(
        &self,
        task: &TaskId,
        container: ContainerInfo,
    ) -> Result<(), DriverError> {
        let mark = self.task_file(task, MARK_FILE);
        env::blocking(move || {
            if !mark.exists() {
                return Ok(());
            }
            if has_temporary_server(&container) == Some(true) {
                return Err(DriverError::Failed(
                    "its server listens only on loopback or a socket, as during a first import (if it always does, set \
                     upgradeStrategy.waitForDataWork to false)"
                        .to_owned(),
                ));
            }
            let _next_check_tries_again = std::fs::remove_file(mark);
            Ok(())
        })
        .await
    }
}

/// A container that listens nowhere has none: it may be a worker with the image of a web app. `None` if the agent cannot see
/// the container's sockets.
fn has_temporary_server(container: &ContainerInfo) -> Option<bool> {
    if container.inspect.config.as_ref()?.exposed_ports.as_ref()?.is_empty() {
        return Some(false);
    }
    let pid = i32::try_from(container.inspect.state.as_ref()?.pid?).ok()?;
    // The engine may count processes in another namespace than the agent.
    proc_files::cgroups(pid).iter().find(|group| group.pathname.contains(&container.id))?;
    let process = Process::new(pid).ok()?;
    let sockets = process.tcp().ok()?.into_iter().chain(process.tcp6().unwrap_or_default());
    let listeners = sockets.filter(|socket| socket.state == procfs::net::TcpState::Listen);
    let addresses: Vec<IpAddr> = listeners.map(|socket| socket.local_address.ip()).collect();
    Some(listens_only_locally(&addresses, &proc_files::read_text(&format!("/proc/{pid}/net/unix")).ok()?))
}

fn listens_only_locally(addresses: &[IpAddr], unix_sockets: &str) -> bool {
    let has_socket = unix_sockets.lines().any(|line| line.split_whitespace().nth(3) == Some(ACCEPTS));
    addresses.iter().all(|address| address.to_canonical().is_loopback())
        && (has_socket || addresses.iter().any(|address| *address != ENGINE_RESOLVER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_a_temporary_server_from_a_real_one_and_from_a_worker() {
        let listening =
            "0000000000000000: 00000002 00000000 00010000 0001 01 2712 /run/postgresql/.s.PGSQL.5432";
        let connected = "0000000000000000: 00000003 00000000 00000000 0001 03 2713";
        for (addresses, sockets, expected) in [
            ("127.0.0.11", listening, true),
            ("127.0.0.11 127.0.0.1 ::1 ::ffff:127.0.0.1", "", true),
            ("127.0.0.1 0.0.0.0", listening, false),
            ("::", listening, false),
            ("127.0.0.11", connected, false),
        ] {
            let parsed: Vec<IpAddr> = addresses.split(' ').map(|it| it.parse().unwrap()).collect();
            assert_eq!(listens_only_locally(&parsed, sockets), expected, "{addresses} {sockets}");
        }
    }
}
