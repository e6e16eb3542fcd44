//! Decides what a release contains, and what a rollback to an earlier one changes.

use std::collections::{BTreeMap, BTreeSet};

use super::needs::{as_succeeded, unproven_migration};
use super::{Edit, SpecSource, images, replaces_instances, resolve_keys, resolve_secrets};
use crate::domain::group::is_in_group;
use crate::domain::release::{RollbackRequest, SecretChoice};
use crate::domain::{ActionKind, AppId, AppVersion, RunSpec, SpecChange, SpecVersion};
use crate::policy::gate::Gate;
use crate::state::{
    AppRow, ClusterState, Release, ReleaseOutcome, StartDeployment, Ticket, replacing_directories,
};

/// A larger group has no releases, since each names all of its apps.
const APPS_MAX: usize = 1_000;

/// What to record for `project` if `start` changes more than numbers: its release, and before it what ran until then, if
/// that worked and is no release. `named` are the apps of the request, and `about` has the author's part.
pub fn new_releases(
    state: &ClusterState,
    project: &AppId,
    start: &StartDeployment,
    named: &BTreeSet<&AppId>,
    about: &Release,
) -> Vec<Release> {
    if state.apps_in_group(project.as_str()).nth(APPS_MAX).is_some() {
        return Vec::new();
    }
    let previous = state.releases_of(project).pop();
    // A subgroup that no release has named may be a project of its own.
    let is_member = |app: &AppId| {
        app.parent() == project.as_str()
            || named.contains(app) && is_in_group(app.as_str(), project.as_str())
            || previous.is_some_and(|previous| previous.apps.contains_key(app))
    };
    let members = state.apps_in_group(project.as_str()).filter(|app| is_member(app));
    let members: Vec<_> = members.filter_map(|app| state.apps.get(app)).collect();
    let apps = members.iter().map(|row| (row.id.clone(), row.version)).collect();
    let mut release =
        Release { deployment: Some(start.id.clone()), at: start.version.0, apps, ..about.clone() };
    let gate = Gate::new(state, state.now);
    for change in start.changes.iter().filter(|change| is_member(&change.app)) {
        release.apps.insert(change.app.clone(), start.version);
        if replaces_instances(state, change) || gate.has_unfinished_upgrade(&change.app) {
            release.changed.insert(change.app.clone());
        }
        if change.expected.is_none() {
            release.created.insert(change.app.clone());
        }
    }
    for action in start.plan.steps.iter().flat_map(|step| &step.actions) {
        if action.kind == ActionKind::Stop && release.apps.remove(&action.app).is_some() {
            release.changed.insert(action.app.clone());
        }
    }
    if release.changed.is_empty() || !(1..=APPS_MAX).contains(&release.apps.len()) {
        return Vec::new();
    }
    // Other changes may have finished a cancelled release. A rollback would skip it.
    let is_finished = previous.is_some_and(|it| it.outcome == ReleaseOutcome::Cancelled)
        && members.iter().all(|row| state.is_last_good(&row.id) || state.works_without_deployment(&row.id));
    let version_of = |row: &AppRow| row.last_good.filter(|_| !is_finished).unwrap_or(row.version);
    let worked: BTreeMap<AppId, SpecVersion> =
        members.iter().map(|row| (row.id.clone(), version_of(row))).collect();
    // An app also lacks a good version if another one has held up its first deployment.
    let works =
        |app: &AppId| state.app_instances(app).any(|row| state.serves(row) && !state.is_outdated(row));
    let have_all_worked = || members.iter().all(|row| row.last_good.is_some() || works(&row.id));
    match worked.values().max() {
        Some(latest) if is_finished || previous.is_none() && have_all_worked() => {
            vec![Release { at: latest.0, apps: worked, ..Release::default() }, release]
        }
        _ => vec![release],
    }
}

/// Why a release cannot be restored.
pub fn obstacle(state: &ClusterState, release: &Release) -> Option<String> {
    if release.outcome != ReleaseOutcome::Succeeded {
        // A rollback would take its migration for done.
        return Some("it has not succeeded".to_owned());
    }
    if let Some(migration) = unfinished_migration(state, release) {
        return Some(format!("its migration {migration} has not succeeded"));
    }
    for (app, version) in &release.apps {
        let Some(stored) = state.versions.get(&(app.clone(), *version)) else {
            return Some(format!("its version of {app} is no longer stored"));
        };
        let lacks_image = stored.spec.stored_images().any(|image| !state.stored_images.contains(image));
        if lacks_image && !stored.spec.is_writing_service() {
            return Some(format!("its image of {app} was deleted to make room"));
        }
    }
    None
}

/// A release of stopped apps succeeds without running the migrations that it changes.
fn unfinished_migration<'a>(state: &'a ClusterState, release: &'a Release) -> Option<&'a AppId> {
    let changed = release.apps.iter().filter(|(app, _)| release.changed.contains(*app));
    changed
        .filter(|(app, version)| unproven_migration(state, app, **version) == Some(app))
        .map(|(app, _)| app)
        .next()
}

/// Whether a later rollback went back to before `release`.
pub fn is_undone(releases: &[&Release], release: &Release) -> bool {
    let mut later = releases.iter().filter(|other| other.number > release.number);
    let next = later.find(|other| other.outcome != ReleaseOutcome::Failed);
    next.and_then(|next| next.restores).is_some_and(|target| target < release.number)
}

/// The last release that worked before the latest one. Repeated rollbacks go further back.
fn default_target<'a>(state: &ClusterState, releases: &[&'a Release]) -> Option<&'a Release> {
    let find = |number: u32| releases.iter().copied().find(|release| release.number == number);
    let latest = *releases.last()?;
    let has_worked = |release: &&Release| {
        release.outcome == ReleaseOutcome::Succeeded && unfinished_migration(state, release).is_none()
    };
    let mut candidates = releases.iter().copied().filter(has_worked);
    if latest.outcome != ReleaseOutcome::Succeeded {
        return latest.restores.map_or_else(|| candidates.next_back(), find);
    }
    let mut origin = latest;
    while let Some(number) = origin.restores {
        origin = find(number).filter(|earlier| earlier.number < origin.number)?;
    }
    candidates.rfind(|release| release.number < origin.number && !is_undone(releases, release))
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RollbackError {
    #[error("{0} has no earlier release that worked; 'platformd releases {0}' lists its releases")]
    NoEarlierRelease(AppId),
    #[error("{0} has no release {1}; 'platformd releases {0}' lists those that are kept")]
    UnknownRelease(AppId, u32),
    #[error("release {0} cannot be restored, because {1}; deploy its files again")]
    Obstacle(u32, String),
    #[error("release {0} has no service '{1}'; name a service as 'platformd ps' shows it")]
    UnknownService(u32, String),
    #[error(
        "{writer} has data, and its secret {secret} had another value in release {release}; pass --secrets current if \
         the database has the new password by now, and otherwise --secrets old"
    )]
    OtherSecret { writer: AppId, secret: String, release: u32 },
}

pub struct Rollback<'a> {
    pub target: &'a Release,
    pub edits: Vec<(AppId, Edit)>,
    /// What stays as it is, and why.
    pub notes: Vec<(AppId, String)>,
}

pub fn plan_rollback<'a>(
    state: &'a ClusterState,
    project: &AppId,
    request: &RollbackRequest,
) -> Result<Rollback<'a>, RollbackError> {
    let releases = state.releases_of(project);
    let target = match request.to {
        Some(number) => (releases.iter().copied().find(|release| release.number == number))
            .ok_or_else(|| RollbackError::UnknownRelease(project.clone(), number))?,
        None => default_target(state, &releases)
            .ok_or_else(|| RollbackError::NoEarlierRelease(project.clone()))?,
    };
    if let Some(why) = obstacle(state, target) {
        return Err(RollbackError::Obstacle(target.number, why));
    }
    let stored = |(app, version): (&AppId, &SpecVersion)| {
        Some((*version, &**state.versions.get(&(app.clone(), *version))?))
    };
    let versions: Vec<(SpecVersion, &AppVersion)> = target.apps.iter().filter_map(stored).collect();
    if let Some(name) =
        request.include.iter().find(|name| !versions.iter().any(|(_, old)| has_name(project, old, name)))
    {
        return Err(RollbackError::UnknownService(target.number, name.clone()));
    }
    let mut rollback = Rollback { target, edits: Vec::new(), notes: Vec::new() };
    for (version, old) in versions {
        let is_named = request.include.iter().any(|name| has_name(project, old, name));
        rollback.restore(state, (version, old), is_named, request.secrets)?;
    }
    // Other apps that the release lacks were created by hand, and stay.
    let later = releases.iter().filter(|release| release.number > target.number);
    let added: BTreeSet<&AppId> = later.flat_map(|release| &release.created).collect();
    for app in added.into_iter().filter(|app| !target.apps.contains_key(*app)) {
        rollback.remove(state, app);
    }
    Ok(rollback)
}

fn has_name(project: &AppId, version: &AppVersion, name: &str) -> bool {
    let id = version.app.as_str();
    version.spec.name_in_project(&version.app) == Some(name)
        || id == format!("{project}/{name}")
        || id.trim_start_matches('/') == name.trim_start_matches('/')
}

impl Rollback<'_> {
    fn restore(
        &mut self,
        state: &ClusterState,
        (version, old): (SpecVersion, &AppVersion),
        is_named: bool,
        secrets: Option<SecretChoice>,
    ) -> Result<(), RollbackError> {
        let (app, release) = (&old.app, self.target.number);
        let spec = restored_spec(state, (version, old), secrets);
        let running = running_version(state, app);
        let is_writer =
            old.spec.is_writing_service() || running.is_some_and(|(_, it)| it.spec.is_writing_service());
        let old_credentials =
            running.map(|(_, it)| old.spec.other_credentials(app, &it.spec)).unwrap_or_default();
        if let Some(value) = old_credentials.first()
            && is_writer
            && secrets.is_none()
        {
            return Err(RollbackError::OtherSecret {
                writer: app.clone(),
                secret: value.secret.clone(),
                release,
            });
        }
        // A migration goes back without running. Another command that has ended would run again.
        let would_repeat = !old.spec.is_migration() && state.has_app_finished(app);
        if is_named || !(is_writer || would_repeat) {
            if spec.is_migration()
                && unproven_migration(state, app, version).is_none()
                && state.current(app).is_none_or(|it| spec.diff(&it.spec) == SpecChange::Replace)
            {
                let ticket = state.order.of_version(app, version).and_then(|order| order.ticket);
                let is_met =
                    |it: Ticket| Gate::new(state, state.now).is_met(app, as_succeeded(state, app, it));
                let effect = if spec.instances == 0 || ticket.is_none_or(is_met) {
                    "but does not run; the data stays as it is"
                } else {
                    "which has yet to run on the present data"
                };
                self.notes.push((app.clone(), format!("{app} gets its old definition, {effect}")));
            }
            self.add(state, version, old, spec);
            return Ok(());
        }
        let remedy =
            format!("--include {} restores it", old.spec.name_in_project(app).unwrap_or(app.as_str()));
        let Some((running_version, running)) = running else {
            self.notes.push((app.clone(), format!("{app} stays deleted, since it writes data; {remedy}")));
            return Ok(());
        };
        let mut kept = RunSpec { instances: spec.instances, ..running.spec.clone() };
        if is_writer && secrets == Some(SecretChoice::Old) {
            kept.secret_revisions
                .extend(old_credentials.into_iter().map(|value| (value.secret, value.revision)));
        }
        if spec.diff(&kept) == SpecChange::Replace
            || !images::runs_same(state, app, old.last_config_change, running.last_config_change)
        {
            let is_moved =
                !replacing_directories(&spec.data_directories(), &kept.data_directories()).is_empty();
            let why = match (is_writer, is_moved) {
                (true, true) => "it writes data, and so stays in its new directory",
                (true, false) => "it writes data",
                (false, _) => "it would run again",
            };
            self.notes.push((app.clone(), format!("{app} is not rolled back, since {why}; {remedy}")));
        }
        self.add(state, running_version, running, kept);
        Ok(())
    }

    /// Leaves out an app that is as it should be, since the caller may not be allowed to change it.
    fn add(&mut self, state: &ClusterState, version: SpecVersion, source: &AppVersion, spec: RunSpec) {
        let app = &source.app;
        let is_same = state.current(app).is_some_and(|current| {
            current.spec == spec
                && images::runs_same(state, app, source.last_config_change, current.last_config_change)
        });
        if unproven_migration(state, app, version).is_some() {
            let release = self.target.number;
            let what = if source.is_migration() { "has" } else { "needs a migration that has" };
            let note = format!(
                "{app} is not rolled back, since its version in release {release} {what} not succeeded"
            );
            return self.notes.extend((!is_same).then(|| (app.clone(), note)));
        }
        if !is_same && spec.instances == 0 && source.spec.instances > 0 && !spec.is_migration() {
            self.notes.push((app.clone(), format!("{app} stays stopped; 'platformd start {app}' starts it")));
        }
        // A cancelled rollback has restored the definition, but not the instances.
        let is_unfinished = self.target.apps.get(app) == Some(&version) && state.has_outdated_instances(app);
        if !is_same || is_unfinished || state.app_deployments(app).next().is_some() {
            self.edits.push((app.clone(), Edit::Restore { spec: Box::new(spec), version }));
        }
    }

    fn remove(&mut self, state: &ClusterState, app: &AppId) {
        let Some(current) = state.current(app) else { return };
        if !current.is_service_with_data() {
            return self.edits.push((app.clone(), Edit::Remove));
        }
        let release = self.target.number;
        let note = format!(
            "{app} is not in release {release}, but stays, since it has data; 'platformd delete {app}' deletes it"
        );
        self.notes.push((app.clone(), note));
        // It still waits for other apps of the deployment that the rollback ends.
        if state.app_instances(app).next().is_none() && !current.spec.is_on_every_agent() {
            self.edits.push((app.clone(), Edit::Scale(0)));
        }
    }
}

/// The current version, or the earlier one that still runs if no instance of the current one has been placed. The last good
/// one if the app has none, and waits for a migration.
pub fn running_version<'a>(state: &'a ClusterState, app: &AppId) -> Option<(SpecVersion, &'a AppVersion)> {
    let row = state.apps.get(app)?;
    let mut version = row
        .last_good
        .filter(|_| Gate::new(state, state.now).lacks_run(app) && !state.is_last_good(app))
        .unwrap_or(row.version);
    if !state.app_instances(app).any(|row| row.task.is_some() && !state.is_outdated(row))
        && let Some(row) = state.app_instances(app).find(|row| row.is_live())
    {
        version = row.version;
    }
    Some((version, state.versions.get(&(app.clone(), version))?))
}

/// `old` with today's number of instances, and today's values of the user's own keys and secrets.
fn restored_spec(
    state: &ClusterState,
    (version, old): (SpecVersion, &AppVersion),
    secrets: Option<SecretChoice>,
) -> RunSpec {
    let (app, mut spec) = (&old.app, old.spec.clone());
    let current = state.current(app);
    if let Some(current) = current {
        spec.instances = current.spec.instances;
        if let Some(placement) = &mut spec.placement {
            // A stopped app stays stopped.
            placement.every_agent &= current.spec.instances > 0 || current.spec.is_on_every_agent();
        }
    }
    spec.reset_keys();
    // Planning the deployment reports the keys that are missing.
    let _missing = resolve_keys(state, app, current, &mut spec);
    resolve_secrets(state, app, SpecSource::Edited, &mut spec);
    for (secret, revision) in &old.spec.secret_revisions {
        spec.secret_revisions.entry(secret.clone()).or_insert(*revision);
    }
    for value in old.spec.release_values(app) {
        if !value.is_credential || secrets != Some(SecretChoice::Current) {
            spec.secret_revisions.insert(value.secret, value.revision);
        }
    }
    // A migration that was turned off has never run.
    if state.order.of_version(app, version).is_some_and(|order| order.is_off) {
        spec.instances = 0;
    }
    spec
}
