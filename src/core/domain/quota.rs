//! Quotas: the limits and the weight of a role.

use serde::{Deserialize, Serialize};

use super::role::{ROLE_BYTES_MAX, role_error};
use super::run_spec::lifecycle::is_default_priority;
use super::{ANY_ROLE, Owner, ResourceKind, Scalar};

/// A resource without a value has no limit. Memory and disk are in MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quota {
    pub cpus: Option<Scalar>,
    pub mem: Option<Scalar>,
    pub disk: Option<Scalar>,
    pub gpus: Option<Scalar>,
    /// Divides the role's share of the cluster. Above 0.
    pub weight: Scalar,
    /// The highest priority that a deployer may give. Needs [`Level::V0_5`](super::Level::V0_5).
    #[serde(skip_serializing_if = "is_default_priority")]
    pub max_priority: i32,
}

impl Default for Quota {
    fn default() -> Self {
        Self {
            cpus: None,
            mem: None,
            disk: None,
            gpus: None,
            weight: Scalar::from_thousandths(1_000),
            max_priority: 0,
        }
    }
}

impl Quota {
    pub fn limit(&self, kind: ResourceKind) -> Option<Scalar> {
        match kind {
            ResourceKind::Cpus => self.cpus,
            ResourceKind::Mem => self.mem,
            ResourceKind::Disk => self.disk,
            ResourceKind::Gpus => self.gpus,
        }
    }
}

/// As [`role_error`], but allows nested roles such as `team/shop`.
pub fn quota_role_error(name: &str) -> Option<&'static str> {
    if name.len() > ROLE_BYTES_MAX || !name.contains('/') {
        return role_error(name);
    }
    name.split('/').find_map(|part| match part {
        "" | ANY_ROLE => Some("a role must have a name before and after each /"),
        _ => role_error(part),
    })
}

/// `a/b/c`, `a/b` and `a`.
pub fn role_and_parents(role: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(role), |role| Some(role.rsplit_once('/')?.0))
}

/// The role for which an app or a job counts: the path of its group, or `*`. It does not depend on the definition, so no
/// definition can evade a quota.
pub fn group_role(owner: Owner<'_>) -> &str {
    let path = owner.scope_path().trim_start_matches('/');
    path.rsplit_once('/').map_or(ANY_ROLE, |(group, _)| group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{AppId, JobId, RunId, Timestamp};

    #[test]
    fn counts_apps_and_jobs_for_their_group() {
        for (app, job, role) in
            [("/web", "web", "*"), ("/a/web", "a.web", "a"), ("/a/b/web", "a.b.web", "a/b")]
        {
            let run = AppId::of_run(&JobId::parse(job).unwrap(), &RunId::at(Timestamp::default(), 0));
            assert_eq!(group_role(AppId::parse(app).unwrap().owner()), role);
            assert_eq!(group_role(run.owner()), role);
        }
        assert_eq!(role_and_parents("a/b/c").collect::<Vec<_>>(), ["a/b/c", "a/b", "a"]);
    }

    #[test]
    fn accepts_nested_roles_only_with_valid_parts() {
        for name in ["*", "a", "a/b"] {
            assert_eq!(quota_role_error(name), None, "{name}");
        }
        for name in ["", "/a", "a/", "a//b", "a/*", "a/..", "a b", &"a/".repeat(100)] {
            assert!(quota_role_error(name).is_some(), "{name}");
        }
    }
}
