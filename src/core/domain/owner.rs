//! The kinds of workload that own instances, and what follows from the kind alone.
//!
//! `state::owner` has the answers that need the state, and `state::apply::owner` the effects. Every `match` on an
//! [`Owner`] names all kinds, so that the compiler lists what a new kind must answer.

use super::id::FRAMEWORK_MARK;
use super::{AppId, JobId, RunId};

/// What an instance belongs to. Each variant has the id under which its instances and versions are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    /// An app or a pod. It may have been removed.
    App(&'a AppId),
    /// A run of a job; see [`AppId::of_run`]. It may have ended.
    Run(&'a AppId),
    /// A framework; see [`AppId::of_framework`]. It may have been removed.
    Framework(&'a AppId),
}

impl AppId {
    /// The kind of workload that this id names. Only the ids of runs and frameworks have a capital letter.
    pub fn owner(&self) -> Owner<'_> {
        if !self.as_str().bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Owner::App(self);
        }
        let is_framework =
            self.as_str().rsplit('/').next().is_some_and(|name| name.starts_with(FRAMEWORK_MARK));
        if is_framework { Owner::Framework(self) } else { Owner::Run(self) }
    }
}

impl<'a> Owner<'a> {
    /// The inverse of [`AppId::of_run`].
    pub fn job_and_run(self) -> Option<(JobId, RunId)> {
        match self {
            Self::App(_) | Self::Framework(_) => None,
            Self::Run(id) => {
                let (job, run) = id.as_str().strip_prefix('/')?.rsplit_once('/')?;
                Some((JobId::parse(&job.replace('/', ".")).ok()?, RunId::new(run)))
            }
        }
    }

    /// The path that a scope must cover. A run has that of its job.
    pub fn scope_path(self) -> &'a str {
        match self {
            Self::App(id) | Self::Framework(id) => id.as_str(),
            Self::Run(id) => id.parent(),
        }
    }

    /// Whether its tasks and events appear in Marathon's API.
    pub fn is_visible_in_v2(self) -> bool {
        match self {
            Self::App(_) => true,
            Self::Run(_) | Self::Framework(_) => false,
        }
    }

    /// Whether clients find its instances in DNS and in the service catalog.
    pub fn has_endpoints(self) -> bool {
        match self {
            Self::App(_) => true,
            Self::Run(_) | Self::Framework(_) => false,
        }
    }

    /// Whether an instance may be replaced by one on another agent.
    pub fn can_relocate(self) -> bool {
        match self {
            Self::App(_) => true,
            // It would start from the beginning.
            Self::Run(_) | Self::Framework(_) => false,
        }
    }

    /// Whether its tasks are meant to end, so that it matters how they did.
    pub fn has_outcome(self) -> bool {
        match self {
            Self::App(_) => false,
            Self::Run(_) | Self::Framework(_) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::Timestamp;

    #[test]
    fn tells_runs_from_apps() {
        let job = JobId::parse("shop.db.backup").unwrap();
        for random in [0, 26, 61, u128::MAX] {
            let run = RunId::at(Timestamp::default(), random);
            let id = AppId::of_run(&job, &run);
            assert_eq!(id.owner(), Owner::Run(&id));
            assert_eq!(id.owner().job_and_run(), Some((job.clone(), run)));
            assert_eq!(id.owner().scope_path(), "/shop/db/backup");
        }
        let app = AppId::parse("/shop/db/backup/20260105131259aaaaa").unwrap();
        assert_eq!((app.owner(), app.owner().job_and_run()), (Owner::App(&app), None));
    }
}
