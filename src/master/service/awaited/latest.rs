//! Finds the latest deployment of apps, whose outcome `wait` reports.

use std::collections::{BTreeMap, BTreeSet};

use platformd_core::api_types::awaited::AwaitedChanges;
use platformd_core::api_types::progress::{Change, ChangeKind};
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::{AppId, DeploymentId, SpecChange, SpecVersion, Timestamp};
use platformd_core::state::{ClusterState, DeploymentOutcome, DeploymentRow, Release, ReleaseOutcome};

/// The running and the recently ended deployments, by app.
pub(super) struct Deployments<'a> {
    state: &'a ClusterState,
    running: BTreeMap<&'a AppId, &'a DeploymentRow>,
    /// Leaves out automatic rollbacks.
    latest: BTreeMap<&'a AppId, &'a DeploymentRow>,
    failed: BTreeSet<&'a DeploymentId>,
}

impl<'a> Deployments<'a> {
    pub(super) fn of(state: &'a ClusterState) -> Self {
        let (mut failed, mut automatic) = (BTreeSet::new(), BTreeSet::new());
        for ended in state.ended_deployments.values() {
            if matches!(ended.outcome, DeploymentOutcome::Failed { .. }) {
                failed.insert(&ended.deployment.id);
                automatic.extend(&ended.replaced_by);
            }
        }
        let mut running: BTreeMap<&AppId, &DeploymentRow> = BTreeMap::new();
        for row in state.deployments.values() {
            running.extend(row.actions().map(|action| (&action.app, &**row)));
        }
        let ended = state.ended_deployments.values().map(|ended| &ended.deployment);
        let all = state.deployments.values().map(|row| &**row).chain(ended);
        let changed = all.flat_map(|row| row.changes.iter().map(move |change| (&change.app, row)));
        let mut latest: BTreeMap<&AppId, &DeploymentRow> = BTreeMap::new();
        // A deployment that finishes a cancelled one replaces instances without changing their definition.
        for (app, row) in running.iter().map(|(app, row)| (*app, *row)).chain(changed) {
            if !automatic.contains(&row.id)
                && latest.get(app).is_none_or(|it| it.started_at <= row.started_at)
            {
                latest.insert(app, row);
            }
        }
        Self { state, running, latest, failed }
    }

    /// What the app is doing now, whatever has failed before.
    pub(super) fn present(&self, app: &AppId, kind: ChangeKind) -> Option<Change> {
        self.change(app, self.running.get(app).copied(), kind)
    }

    fn change(&self, app: &AppId, deployment: Option<&DeploymentRow>, kind: ChangeKind) -> Option<Change> {
        let deployment = deployment.map(|row| row.id.to_string()).unwrap_or_default();
        Some(Change::new(app.clone(), deployment, self.state.apps.get(app)?.version.to_string(), kind))
    }

    /// Deployments before `since` count only while they run.
    pub(super) fn add_latest(&self, app: &AppId, since: Timestamp, awaited: &mut AwaitedChanges) {
        let latest = self.latest.get(app).copied().filter(|row| row.version.0 >= since);
        // The running deployment may be the automatic rollback of the one that has failed.
        let has_failed = latest.is_some_and(|row| self.failed.contains(&row.id));
        let followed = if has_failed { latest } else { self.running.get(app).copied().or(latest) };
        awaited.changes.extend(self.change(app, followed, ChangeKind::Definition));
        // An automatic rollback stays in the list for longer than its cause.
        if awaited.failure.is_none() && latest.is_none_or(|row| row.is_rollback) {
            awaited.failure = forgotten_failure(self.state, app, since);
        }
    }

    /// Failures before the latest release do not count, since that may have made up for them without changing the same apps.
    pub(super) fn add_group(&self, group: &AppId, awaited: &mut AwaitedChanges) {
        let state = self.state;
        let deletion = |app: &AppId, deployment: &DeploymentId, version: String| {
            Change::new(app.clone(), deployment.to_string(), version, ChangeKind::Deletion)
        };
        for (app, row) in &self.running {
            if is_in_group(app.as_str(), group.as_str()) && !state.apps.contains(*app) {
                awaited.changes.push(deletion(app, &row.id, row.version.to_string()));
            }
        }
        let mut latest_releases: BTreeMap<AppId, Option<&Release>> = BTreeMap::new();
        for app in state.apps_in_group(group.as_str()) {
            let releases = app.project().into_iter().chain([group.clone()]).filter_map(|project| {
                *latest_releases.entry(project).or_insert_with_key(|it| state.releases_of(it).pop())
            });
            let naming = releases.filter(|it| it.apps.contains_key(app) || it.changed.contains(app));
            let release = naming.max_by_key(|it| it.at);
            // A release deletes the apps that it omits last.
            if let Some(release) = release
                && release.outcome == ReleaseOutcome::Deploying
                && !release.apps.contains_key(app)
                && let Some(deployment) = &release.deployment
            {
                awaited.changes.push(deletion(app, deployment, release.at.to_string()));
            } else {
                self.add_latest(app, release.map(|it| it.at).unwrap_or_default(), awaited);
            }
        }
    }
}

/// The verdict on the app's latest deployment, if that has failed and has left the list of ended ones.
///
/// Versions do not say who has made them, so one that restores an earlier definition counts as the automatic rollback.
fn forgotten_failure(state: &ClusterState, app: &AppId, since: Timestamp) -> Option<String> {
    let row = state.apps.get(app)?;
    let project = app.project();
    let releases = project.iter().flat_map(|project| state.releases_of(project));
    let changing = releases.filter(|release| release.changed.contains(app));
    let releases: BTreeMap<SpecVersion, &Release> =
        changing.filter_map(|release| Some((*release.apps.get(app)?, release))).collect();
    let has_failed = |version: &SpecVersion| match releases.get(version) {
        Some(release) => release.outcome == ReleaseOutcome::Failed,
        // The app would not have kept a version that has failed.
        None => row.unsuccessful.contains(version) && *version != row.version,
    };
    let mut earlier: Vec<_> = state.app_versions(app).filter(|(at, _)| Some(*at) >= row.created).collect();
    let (mut version, current) = earlier.pop()?;
    if !has_failed(&version) {
        let is_config_change = current.last_config_change == version;
        (version, _) = earlier.pop()?;
        let is_restored = earlier.iter().any(|(_, it)| current.spec.diff(&it.spec) != SpecChange::Replace);
        if !(is_config_change && is_restored && has_failed(&version)) {
            return None;
        }
    }
    if version.0 < since || state.ended_deployments.values().any(|it| it.deployment.version == version) {
        return None;
    }
    let what = match releases.get(&version) {
        Some(release) => format!("release {} of {} has failed", release.number, app.parent()),
        None => format!("the deployment at {version} has failed or was cancelled"),
    };
    Some(format!("{what}, and {app} was not deployed since; 'platformd status {app}' shows its versions"))
}
