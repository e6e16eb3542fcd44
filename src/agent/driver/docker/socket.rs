//! Chooses the socket of the container engine.

use std::path::{Path, PathBuf};

use super::DEFAULT_SOCKET;

/// File that marks an agent which has used Docker, with its socket. Such an agent starts even if Docker does not answer,
/// and waits for it, since its containers may still run.
pub const MARKER: &str = "runtime-docker";

/// The socket of Podman for root.
const PODMAN_SOCKET: &str = "/run/podman/podman.sock";
/// Sockets of rootless engines, below `XDG_RUNTIME_DIR`.
const USER_SOCKETS: [&str; 2] = ["docker.sock", "podman/podman.sock"];

/// `flag` is `--docker-socket`. `marker` is the file in which an agent that has used an engine keeps its socket: such an
/// agent waits for that engine instead of choosing another one, since its containers are there.
pub fn choose(flag: Option<&Path>, marker: &Path) -> PathBuf {
    let used = || {
        let text = std::fs::read_to_string(marker).ok()?;
        Some(PathBuf::from(if text.is_empty() { DEFAULT_SOCKET } else { &text }))
    };
    let user_dir = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    let chosen = flag.map(Path::to_path_buf).or_else(from_docker_host).or_else(used);
    chosen.unwrap_or_else(|| first_existing(user_dir.as_deref(), Path::exists))
}

fn from_docker_host() -> Option<PathBuf> {
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty())?;
    let socket = host.strip_prefix("unix://").map(PathBuf::from);
    if socket.is_none() {
        tracing::warn!("ignored DOCKER_HOST, which is not unix://PATH; the engine must run on this machine");
    }
    socket
}

fn first_existing(user_dir: Option<&Path>, exists: impl Fn(&Path) -> bool) -> PathBuf {
    let of_user = user_dir.into_iter().flat_map(|dir| USER_SOCKETS.map(|name| dir.join(name)));
    let mut sockets = std::iter::once(DEFAULT_SOCKET.into()).chain(of_user).chain([PODMAN_SOCKET.into()]);
    sockets.find(|socket: &PathBuf| exists(socket)).unwrap_or_else(|| DEFAULT_SOCKET.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_docker_to_rootless_engines_and_those_to_podman_of_root() {
        let order = [DEFAULT_SOCKET, "/user/docker.sock", "/user/podman/podman.sock", PODMAN_SOCKET];
        for first in 0..=order.len() {
            let exists = |path: &Path| order[first..].iter().any(|socket| Path::new(socket) == path);
            let expected = order.get(first).unwrap_or(&DEFAULT_SOCKET);
            assert_eq!(first_existing(Some(Path::new("/user")), exists), Path::new(expected));
        }
    }
}
