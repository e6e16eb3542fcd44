//! Finds the apps and jobs that use a secret, and the secrets that a definition lacks.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;

use super::passwords::has_passwords_in;
use crate::domain::{Access, AppId, JobId, Object, RunSpec};
use crate::state::ClusterState;

/// Maximum number of apps and jobs that an error names.
const NAMED_USERS_MAX: usize = 5;

/// An app, a pod or a job whose definition names a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretUser<'a> {
    App(&'a AppId),
    Job(&'a JobId),
}

impl fmt::Display for SecretUser<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App(app) => app.fmt(f),
            Self::Job(job) => write!(f, "job {job}"),
        }
    }
}

impl SecretUser<'_> {
    pub fn is_visible_to(self, caller: &impl Borrow<Access>) -> bool {
        caller.borrow().can_see(match self {
            Self::App(app) => Object::App(app),
            Self::Job(job) => Object::Job(job.as_str()),
        })
    }
}

fn definitions(state: &ClusterState) -> impl Iterator<Item = (SecretUser<'_>, &RunSpec)> {
    let apps =
        state.apps.values().filter_map(|row| Some((SecretUser::App(&row.id), &state.current(&row.id)?.spec)));
    apps.chain(state.jobs.values().map(|row| (SecretUser::Job(&row.id), &row.definition.spec)))
}

/// By name of the secret. Reads every app and job.
pub fn secret_users(state: &ClusterState) -> BTreeMap<String, Vec<SecretUser<'_>>> {
    let mut users: BTreeMap<String, Vec<SecretUser>> = BTreeMap::new();
    for (user, spec) in definitions(state) {
        let mut names = spec.secret_names();
        names.extend(spec.password_secrets().map(|(_, name)| name));
        names.into_iter().for_each(|name| users.entry(name).or_default().push(user));
    }
    users
}

/// One warning for each secret of a definition that the cluster lacks.
pub fn missing_secrets(state: &ClusterState, spec: &RunSpec) -> Vec<String> {
    let missing = spec.secret_names().into_iter().filter(|name| !state.secrets.contains(name));
    let warning = |name: String| {
        if spec.secret_revisions.contains_key(&name) {
            format!("secret {name} was deleted; the app keeps its last value")
        } else {
            format!("secret {name} is not in the cluster; set it, or put it into the agents' --secrets-dir")
        }
    };
    missing.map(warning).collect()
}

/// `None` if there are none. Users outside the caller's scope are only counted.
pub fn describe_secret_users(state: &ClusterState, access: &Access, name: &str) -> Option<String> {
    let users: Vec<SecretUser> = definitions(state)
        .filter(|(_, spec)| spec.has_secret(name) || has_passwords_in(spec, name))
        .map(|(user, _)| user)
        .collect();
    let visible = users.iter().filter(|user| user.is_visible_to(access));
    let mut names: Vec<String> = visible.take(NAMED_USERS_MAX).map(ToString::to_string).collect();
    let others = users.len() - names.len();
    names.extend((others > 0).then(|| format!("{others} other apps or jobs")));
    (!users.is_empty()).then(|| names.join(", "))
}
