//! The freezer of a container's cgroup, in version 1 or 2. Only root can write to it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use procfs::ProcessCGroup;
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use platformd_base::env;
use platformd_base::env::proc_files::{all_pids, cgroups};

const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);
/// Anything shorter is a name, which could be a part of any path.
const ID_CHARS: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Freezer {
    V1(PathBuf),
    V2(PathBuf),
}

impl Freezer {
    /// Searches all processes, since the engine does not answer when this is needed.
    pub(super) async fn find(container: &str) -> Option<Self> {
        let id = Some(container.to_owned()).filter(|id| id.len() == ID_CHARS)?;
        env::blocking(move || all_pids().find_map(|pid| Self::among(&cgroups(pid), &id))).await
    }

    /// A container may have cgroups of its own below the one that Docker freezes.
    fn among(groups: &[ProcessCGroup], id: &str) -> Option<Self> {
        let scope = format!("docker-{id}.scope");
        let dir = |controller: &str| {
            let group = groups.iter().find(|group| group.controllers.join(",") == controller)?;
            let path = group.pathname.strip_prefix('/')?;
            let own =
                Path::new(path).ancestors().filter(|it| it.ends_with(id) || it.ends_with(&scope)).last()?;
            Some(Path::new("/sys/fs/cgroup").join(controller).join(own))
        };
        dir("freezer").map(Self::V1).or_else(|| dir("").map(Self::V2))
    }

    pub(super) fn thaw(&self) -> io::Result<()> {
        match self {
            Self::V1(dir) => fs::write(dir.join("freezer.state"), "THAWED"),
            Self::V2(dir) => fs::write(dir.join("cgroup.freeze"), "0"),
        }
    }

    /// Returns once no process runs.
    pub(super) async fn freeze(&self) -> io::Result<()> {
        let (dir, (control, request), (report, done)) = match self {
            Self::V1(dir) => (dir, ("freezer.state", "FROZEN"), ("freezer.state", "FROZEN")),
            Self::V2(dir) => (dir, ("cgroup.freeze", "1"), ("cgroup.events", "frozen 1")),
        };
        let deadline = Instant::now() + FREEZE_TIMEOUT;
        while Instant::now() < deadline {
            fs::write(dir.join(control), request)?;
            if fs::read_to_string(dir.join(report))?.contains(done) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(text: &str, id: &str) -> Option<Freezer> {
        let groups: procfs::ProcessCGroups = procfs::FromRead::from_read(text.as_bytes()).unwrap();
        Freezer::among(&groups.0, id)
    }

    #[test]
    fn finds_the_cgroup_that_docker_freezes() {
        let v1 = find("3:cpu:/docker/ab\n2:freezer:/docker/ab\n0::/docker/ab\n", "ab");
        assert_eq!(v1, Some(Freezer::V1("/sys/fs/cgroup/freezer/docker/ab".into())));
        let v2 = find("0::/system.slice/docker-ab.scope/init.scope\n", "ab");
        assert_eq!(v2, Some(Freezer::V2("/sys/fs/cgroup/system.slice/docker-ab.scope".into())));
        assert_eq!(find("0::/docker/abc\n", "ab"), None);
    }
}
