//! Decides which changes a command follows, so that clients need no rules of their own.

mod latest;
mod volume_users;

use std::collections::BTreeSet;

use self::latest::Deployments;
use super::{AppHealth, app_health, key_status};
use platformd_core::api_types::apps::AppStatus;
use platformd_core::api_types::awaited::{AwaitedChanges, Subject};
use platformd_core::api_types::progress::ChangeKind;
use platformd_core::api_types::status::ProblemCode;
use platformd_core::domain::{AppId, AppVersion, RunSpec, Timestamp, secret_name};
use platformd_core::planner::{can_update_keys, changed_keys};
use platformd_core::state::ClusterState;

/// `None` if [`Subject::Id`] names no app and no group. Call it on a blocking thread.
pub fn awaited_changes(state: &ClusterState, subject: &Subject, now: Timestamp) -> Option<AwaitedChanges> {
    let deployments = Deployments::of(state);
    let mut awaited = AwaitedChanges::default();
    match subject {
        Subject::Id(app) if state.apps.contains(app) => {
            deployments.add_latest(app, Timestamp::default(), &mut awaited);
            add_pending(state, &deployments, [app], &mut awaited);
        }
        Subject::Id(group) => {
            let members = || state.apps_in_group(group.as_str());
            members().next()?;
            deployments.add_group(group, &mut awaited);
            add_pending(state, &deployments, members(), &mut awaited);
            awaited.stopped = members().filter(|app| is_app_stopped(state, app)).cloned().collect();
        }
        Subject::VolumeOf(owner) => {
            let apps = volume_users::starting_apps(state, owner).into_iter();
            awaited.changes = apps.filter_map(|app| deployments.present(app, ChangeKind::Scale)).collect();
        }
        Subject::Secrets(names) => {
            let names: BTreeSet<String> = names.iter().map(|name| secret_name(name)).collect();
            let changed_at = |spec: &RunSpec| {
                let used = spec.secret_names().into_iter().filter(|name| names.contains(name));
                used.filter_map(|name| Some(state.secrets.get(&name)?.index)).max()
            };
            add_users(state, &deployments, changed_at, &mut awaited);
        }
        Subject::Key(key) => {
            let index = state.kv.index_of_key(key);
            let changed_at = |spec: &RunSpec| spec.keys().any(|used| used == key).then_some(index);
            add_users(state, &deployments, changed_at, &mut awaited);
        }
        Subject::Down(apps) => {
            let named: BTreeSet<&AppId> = apps.iter().collect();
            for health in app_health(state, None, now).iter().filter(|it| named.contains(it.app)) {
                if is_down(state, health) {
                    // Unlike a definition, this accepts instances of any version.
                    awaited.changes.extend(deployments.present(health.app, ChangeKind::Scale));
                }
                if is_app_stopped(state, health.app) {
                    awaited.stopped.push(health.app.clone());
                }
            }
        }
    }
    Some(awaited)
}

fn is_stopped(spec: &RunSpec) -> bool {
    spec.instances == 0 && !spec.is_on_every_agent()
}

fn is_app_stopped(state: &ClusterState, app: &AppId) -> bool {
    state.current(app).is_some_and(|current| is_stopped(&current.spec))
}

/// Adds the apps for which `changed_at` returns the log index of a new value. Deployments from before that do not count.
fn add_users(
    state: &ClusterState,
    deployments: &Deployments<'_>,
    changed_at: impl Fn(&RunSpec) -> Option<u64>,
    awaited: &mut AwaitedChanges,
) {
    let mut users = Vec::new();
    for current in state.apps.values().filter_map(|row| state.current(&row.id)) {
        if !is_stopped(&current.spec)
            && let Some(index) = changed_at(&current.spec)
        {
            let app = &current.app;
            if let Some((since, _)) = state.app_versions(app).find(|(_, it)| it.keys_index >= index) {
                deployments.add_latest(app, since.0, awaited);
            }
            for (at, usable) in changed_keys(state, current) {
                if let Err(why) = usable
                    && at == index
                {
                    awaited.failure = Some(format!("{app} keeps the earlier value, since {why}"));
                }
            }
            users.push(app);
        }
    }
    add_pending(state, deployments, users, awaited);
}

fn add_pending<'a>(
    state: &ClusterState,
    deployments: &Deployments<'_>,
    apps: impl IntoIterator<Item = &'a AppId>,
    awaited: &mut AwaitedChanges,
) {
    let is_pending = |app: &&AppId| key_status(state, app).is_pending;
    awaited.pending = apps.into_iter().filter(is_pending).cloned().collect();
    // The new value may repair a migration that blocks the others.
    let groups: BTreeSet<&str> = awaited.pending.iter().map(AppId::parent).collect();
    let neighbours = groups.into_iter().flat_map(|group| state.apps_in_group(group));
    if !neighbours.filter(is_pending).any(|app| can_update_keys(state, app)) {
        let pending = awaited.pending.iter();
        awaited.earlier =
            pending.filter_map(|app| deployments.present(app, ChangeKind::Definition)).collect();
    }
}

fn is_down(state: &ClusterState, health: &AppHealth<'_>) -> bool {
    match health.status {
        _ if health.desired > 0 && health.finished >= health.desired => false,
        AppStatus::Failing | AppStatus::Deploying | AppStatus::Unhealthy | AppStatus::Pending => true,
        // A migration stays failed after its rollback.
        AppStatus::Failed => !state.current(health.app).is_some_and(AppVersion::is_migration),
        _ => matches!(health.problem, Some(ProblemCode::AppStarting | ProblemCode::AppUnreachable)),
    }
}
