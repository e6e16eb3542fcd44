//! The user who runs `init`, also through sudo.

use std::path::PathBuf;
use std::process::Command;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::layout::Layout;
use crate::cli::{ExitError, exit_code};

pub(super) struct Caller {
    pub(super) name: String,
    /// The directory for the user's settings, such as `~/.config`.
    pub(super) config_home: PathBuf,
    /// Set if this process runs as root on behalf of another user.
    ids: Option<(Uid, Gid)>,
}

impl Caller {
    /// `None` if the user has no home directory.
    pub(super) fn find(layout: &Layout) -> Option<Self> {
        if layout.root.is_some() {
            return Some(Self { name: "admin".to_owned(), config_home: layout.path("config"), ids: None });
        }
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let id = |name| variable(name)?.parse::<u32>().ok().filter(|id| *id != u32::MAX);
        let sudo = id("SUDO_UID").zip(id("SUDO_GID")).filter(|(uid, _)| *uid != 0 && geteuid().is_root());
        if let Some((uid, gid)) = sudo {
            let (name, home) = account(uid)?;
            let ids = Some((Uid::from_raw(uid), Gid::from_raw(gid)));
            return Some(Self { name, config_home: home.join(".config"), ids });
        }
        let (name, home) = account(geteuid().as_raw()).unzip();
        let home = variable("HOME").map(PathBuf::from).or(home);
        let config_home =
            variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(|| Some(home?.join(".config")))?;
        Some(Self { name: name.unwrap_or_else(|| "admin".to_owned()), config_home, ids: None })
    }

    /// Runs `work` with the user's permissions, so that the user owns its files, and links in the home directory cannot
    /// redirect writes of root.
    pub(super) fn run<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, ExitError> + Send,
    ) -> Result<T, ExitError> {
        let failed = |why: &dyn std::fmt::Display| {
            ExitError::new(exit_code::FAILED, format!("cannot act as user {}: {why}", self.name))
        };
        // On Linux, each thread has its own ids.
        let as_user = || {
            if let Some((uid, gid)) = self.ids {
                let changed = set_thread_groups(&[gid]).and_then(|()| set_thread_res_gid(gid, gid, gid));
                changed.and_then(|()| set_thread_res_uid(uid, uid, uid)).map_err(|error| failed(&error))?;
            }
            work()
        };
        std::thread::scope(|scope| {
            let thread =
                std::thread::Builder::new().spawn_scoped(scope, as_user).map_err(|error| failed(&error))?;
            thread.join().map_err(|_| failed(&"the thread has panicked"))?
        })
    }
}

/// The name and the home directory of a user. `getent` also knows the users of a directory service.
fn account(uid: u32) -> Option<(String, PathBuf)> {
    let uid = uid.to_string();
    let listed = Command::new("getent").args(["passwd", &uid]).output().map(|output| output.stdout);
    let listed = listed.or_else(|_| std::fs::read("/etc/passwd")).ok()?;
    String::from_utf8_lossy(&listed).lines().find_map(|line| match *line.split(':').collect::<Vec<_>>() {
        [name, _, id, _, _, home, _] if id == uid && !home.is_empty() => Some((name.to_owned(), home.into())),
        _ => None,
    })
}
