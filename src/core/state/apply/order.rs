//! Records runs of migrations, and what happens to data. It decides nothing, so that the rules of the gate can change.

use std::collections::BTreeSet;

use super::Recorder;
use crate::domain::{AppId, AppVersion, DataVerdict, InstanceId, Level, SpecVersion, TaskState};
use crate::state::{
    AppChange, ClusterState, DataRow, DeploymentRow, InstanceRow, MigrationRun, Refusal, RunOutcome, TaskRow,
};

/// Runs that are kept of each migration. Forgetting one costs at most another run.
const RUNS_MAX: usize = 64;

/// Changes of a service's directories that are kept.
const DIRECTORIES_MAX: usize = 32;

/// Call this before the app changes.
pub(super) fn record_version(state: &mut ClusterState, change: &AppChange, version: SpecVersion) {
    let mut versions = state.current(&change.app).into_iter().chain(change.content.as_deref());
    if state.level() >= Level::V0_5 && versions.any(|it| it.is_migration() || it.is_service_with_data()) {
        state.order.changed_at = state.index;
    }
    if let Some(order) = &change.order {
        state.order.versions.insert((change.app.clone(), version), (**order).clone());
    }
}

/// A migration that was about to be launched must not begin after the end of its deployment.
pub(super) fn record_deployment_end(state: &mut ClusterState, row: &DeploymentRow) {
    let has_migration =
        row.remaining_apps().any(|app| state.current(app).is_some_and(AppVersion::is_migration));
    if state.level() >= Level::V0_5 && has_migration {
        state.order.changed_at = state.index;
    }
}

/// Whether the leader chooses the version with which an instance of the app starts.
pub(super) fn has_needs(state: &ClusterState, app: &AppId) -> bool {
    let order = state.apps.get(app).and_then(|row| state.order.of_version(app, row.version));
    order.is_some_and(|order| !order.needs.is_empty())
}

/// Whether the gate may have closed for an instance since the scheduler saw the state `seen_at`.
pub(super) fn is_stale(state: &ClusterState, id: &InstanceId, seen_at: u64) -> bool {
    seen_at < state.order.changed_at
        && state.instances.get(id).is_some_and(|row| state.order.of_version(&row.app, row.version).is_some())
}

pub(super) fn set_version(
    state: &mut ClusterState,
    app: &AppId,
    (expected, version): (SpecVersion, SpecVersion),
    instances: &[InstanceId],
    record: &mut Recorder,
) {
    let found = state.apps.get(app).map(|row| row.version);
    if found != Some(expected) || !state.versions.contains(&(app.clone(), version)) {
        return record.refuse(Refusal::VersionConflict { app: app.clone(), expected: Some(expected), found });
    }
    for id in instances {
        if let Some(row) = state.instances.get_mut(id).filter(|row| row.app == *app && row.is_pending()) {
            row.version = version;
        }
    }
    super::rollouts::record_progress(state, app);
}

pub(super) fn record_launch(state: &mut ClusterState, id: &InstanceId) {
    let Some(row) = state.instances.get(id) else { return };
    let Some(ticket) = state.order.of_version(&row.app, row.version).and_then(|it| it.ticket) else { return };
    let (app, index) = (row.app.clone(), state.index);
    let instances = state.effective_spec(row).map_or(1, |spec| spec.instances.max(1));
    let mut runs = state.order.runs_of(&app).to_vec();
    let has_others = |run: &&mut MigrationRun| {
        run.ticket == ticket
            && matches!(run.outcome, RunOutcome::Open | RunOutcome::Aborted)
            && (!run.members.is_empty() || run.missing < instances)
    };
    if let Some(run) = runs.last_mut().filter(has_others) {
        run.members.insert(id.clone());
    } else {
        let (members, outcome) = (BTreeSet::from([id.clone()]), RunOutcome::Open);
        runs.push(MigrationRun { ticket, span: (index, index), members, missing: instances, outcome });
    }
    if runs.len() > RUNS_MAX {
        let key = |run: &MigrationRun| (run.ticket.definition, run.outcome);
        let is_repeated =
            |at: &usize| runs.iter().skip(at + 1).any(|it| Some(key(it)) == runs.get(*at).map(key));
        runs.remove((0..runs.len()).find(is_repeated).unwrap_or(0));
    }
    state.order.runs.insert(app, runs);
}

/// Call this after the instance is marked as finished or failed.
pub(super) fn record_end(state: &mut ClusterState, id: &InstanceId) {
    let Some(row) = state.instances.get(id) else { return };
    let (Some(task), index) = (&row.task, state.index) else { return };
    if !state.order.runs.contains(&row.app) {
        return;
    }
    let mut runs = state.order.runs.get_mut(&row.app).into_iter().flatten();
    let Some(run) = runs.rfind(|run| run.members.contains(id)) else { return };
    run.members.remove(id);
    // A spare copy may end after the work is done.
    if run.outcome == RunOutcome::Succeeded {
        return;
    }
    run.span.1 = index;
    run.missing = run.missing.saturating_sub(row.is_finished.into());
    if run.missing == 0 {
        run.outcome = RunOutcome::Succeeded;
    } else if row.has_failed {
        run.outcome = RunOutcome::Failed;
    } else if has_run(task) && !row.is_finished && run.outcome == RunOutcome::Open {
        run.outcome = RunOutcome::Aborted;
    }
}

fn has_run(task: &TaskRow) -> bool {
    task.started_at.is_some() || task.status.exit.is_some()
}

/// Call this for each new status of a task, before its instance gets volumes.
pub(super) fn record_status(
    state: &mut ClusterState,
    id: &InstanceId,
    before: TaskState,
    is_first_ready: bool,
) {
    let Some(row) = state.instances.get(id).filter(|_| state.level() >= Level::V0_5) else { return };
    let Some((version, task)) = state.app_version_of(row).zip(row.task.as_ref()) else { return };
    let known = state.order.data.get(&row.app);
    if version.is_migration() || !state.has_app(row) || (known.is_none() && !version.is_service_with_data()) {
        return;
    }
    let mut data = known.map(|it| DataRow::clone(it)).unwrap_or_default();
    if task.status.state == TaskState::Running && before != TaskState::Running && row.is_counted() {
        let directories = version.spec.data_directories();
        if data.directories.last().is_none_or(|(_, last)| !last.iter().eq(&directories)) {
            data.directories.push((state.index, directories.into_iter().map(str::to_owned).collect()));
            data.directories.drain(..data.directories.len().saturating_sub(DIRECTORIES_MAX));
        }
        // An app that returns after its deletion may have lost its volumes meanwhile.
        if known.is_some() && starts_empty(state, row) {
            (data.generation, data.opened) = (state.index, None);
        }
    }
    if is_first_ready {
        data.ready_at = state.index;
    }
    match task.status.data_verdict {
        Some(DataVerdict::Unchanged) => {}
        Some(DataVerdict::Withdrawn) => data.withdrawn = data.withdrawn.max(Some(row.version)),
        None if task.is_live() || !has_run(task) => {}
        Some(DataVerdict::Changed) | None => data.opened = data.opened.max(Some(row.version)),
    }
    if known.map_or(data != DataRow::default(), |known| **known != data) {
        if known.is_none_or(|it| (it.generation, &it.directories) != (data.generation, &data.directories)) {
            state.order.changed_at = state.index;
        }
        state.order.data.insert(row.app.clone(), data);
    }
}

fn starts_empty(state: &ClusterState, row: &InstanceRow) -> bool {
    state.is_resident(row) && !has_own_volumes(state, &row.app)
}

pub(super) fn has_own_volumes(state: &ClusterState, app: &AppId) -> bool {
    state.app_instances(app).any(|row| row.has_volumes && state.has_app(row))
}

/// Call this after a project, or an instance of an app, has given up its volume.
pub(super) fn record_lost_volume(state: &mut ClusterState, owner: &AppId) {
    // A replica gets its data from the others.
    if has_own_volumes(state, owner) {
        return;
    }
    if state.level() >= Level::V0_5 {
        raise_generation(state, owner);
    } else if state.level() == Level::V0_4 {
        super::level7::empty_volumes::record_end(state, owner);
    }
}

/// Records that an app or a project has other data from now on.
pub(super) fn raise_generation(state: &mut ClusterState, owner: &AppId) {
    let known = state.order.data.get(owner).map(|it| DataRow::clone(it)).unwrap_or_default();
    state.order.data.insert(owner.clone(), DataRow { generation: state.index, opened: None, ..known });
    state.order.changed_at = state.index;
    let apps = state.apps_to_restart(owner).into_iter().map(|it| it.app.clone());
    // Failures without the data say nothing about the next start.
    for app in apps.chain([owner.clone()]).collect::<Vec<AppId>>() {
        if let Some(row) = state.apps.get_mut(&app) {
            (row.delay, row.old_delay) = (None, None);
        }
    }
}

/// Call this after unused versions are dropped.
pub(super) fn collect_garbage(state: &mut ClusterState) {
    let versions = state.order.versions.iter().map(|(key, _)| key);
    for key in versions.filter(|key| !state.versions.contains(*key)).cloned().collect::<Vec<_>>() {
        state.order.versions.remove(&key);
    }
    let mut named: BTreeSet<&str> = BTreeSet::new();
    for version in state.versions.values().filter(|_| !state.order.is_unused()) {
        named.extend([version.app.as_str(), version.app.parent()]);
        named.extend(version.spec.dependencies.iter().map(String::as_str));
    }
    named.extend(state.order.versions.values().flat_map(|it| it.needs.keys().map(AppId::as_str)));
    let owners =
        state.order.runs.iter().map(|(app, _)| app).chain(state.order.data.iter().map(|(app, _)| app));
    for app in owners.filter(|app| !named.contains(app.as_str())).cloned().collect::<Vec<AppId>>() {
        state.order.runs.remove(&app);
        state.order.data.remove(&app);
    }
}
