//! Adds what a request says about migrations: which ones it asks to run, and which runs its new versions need.

use std::collections::BTreeMap;

use super::Draft;
use crate::domain::{Access, AppId, AppVersion, Level, RunSpec, SpecVersion};
use crate::planner::needs::{self, NEEDS_MAX};
use crate::planner::{Edit, SpecSource, change_app, renew_app, replaces_instances};
use crate::policy::gate::{Blocked, Gate, Verdict};
use crate::requests::groups::Edits;
use crate::requests::{RequestError, authorization, requested_spec, rollbacks};
use crate::state::{AppChange, ClusterState};

/// `released` are the apps with dependencies that get a new definition.
pub(super) fn add(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    released: &[AppId],
    version: SpecVersion,
    Draft { mut targets, changes }: Draft,
) -> Result<Draft, RequestError> {
    let gate = Gate::new(state, state.now);
    let mut positions: BTreeMap<AppId, usize> =
        targets.iter().enumerate().map(|(at, (app, _))| (app.clone(), at)).collect();
    let mut changes = Changes {
        positions: changes.iter().enumerate().map(|(at, it)| (it.app.clone(), at)).collect(),
        changes,
    };
    let forward = || edits.apps.iter().filter(|(_, edit)| edit.restored_version().is_none());
    let target = |app: &AppId| Some(&targets.get(*positions.get(app)?)?.1);
    let spec_of = |app: &AppId| Some(&target(app)?.as_ref()?.0);

    let retried =
        forward().filter(|(app, edit)| spec_of(app).is_some_and(|spec| is_retried(&gate, app, edit, spec)));
    let repeated =
        released.iter().filter_map(|app| Some(repeated_before(&gate, app, spec_of(app)?))).flatten();
    let mut asked: BTreeMap<AppId, RunSpec> = BTreeMap::new();
    for app in retried.map(|(app, _)| app).chain(repeated) {
        let spec = match target(app) {
            None => state.current(app).map(|current| &current.spec),
            Some(Some((spec, false))) => Some(spec),
            // It is removed, or runs again anyway.
            Some(_) => None,
        };
        // A run that is under way does the same work, and must not be interrupted.
        if let Some(spec) = spec.filter(|spec| spec.instances > 0 && !state.has_running_migration(app))
            && authorization::app(access, state, app).is_ok()
        {
            asked.insert(app.clone(), spec.clone());
        }
    }
    for (app, spec) in asked {
        changes.set(change_app(state, &app, spec.clone(), version, SpecSource::Restarted));
        let at = *positions.entry(app.clone()).or_insert(targets.len());
        targets.splice(at..targets.len().min(at + 1), [(app, Some((spec, true)))]);
    }
    for (app, edit) in forward() {
        let is_turned_off = matches!(edit, Edit::Create(spec) | Edit::Put(spec) if spec.is_migration() && spec.instances == 0);
        // With a change, it is rolled back if it fails, and becomes the last good version if not.
        let needs_change = (is_turned_off && !gate.is_waived(app))
            || gate.has_unfinished_upgrade(app)
            || matches!(gate.verdict(app), Verdict::Blocked(Blocked::Behind(_)));
        // A repeated request follows the deployment that is running.
        if needs_change && changes.get_mut(app).is_none() && state.app_deployments(app).next().is_none() {
            changes.set(renew_app(state, app, version));
        }
        if let Some(order) = changes.get_mut(app).and_then(|change| change.order.as_mut()) {
            order.is_off |= is_turned_off;
        }
    }

    let mut changes = changes.changes;
    let restored =
        edits.apps.iter().filter(|(_, edit)| edit.restored_version().is_some()).map(|(app, _)| app);
    let defined = forward().filter(|(_, edit)| requested_spec(edit).is_some()).map(|(app, _)| app);
    needs::assign(state, &edits.groups, &mut changes, &restored.collect(), &defined.collect());
    changes.iter().try_for_each(|change| check(state, change))?;
    rollbacks::check_migrations(access, state, edits)?;
    Ok(Draft { targets, changes })
}

/// In the order of the request.
struct Changes {
    changes: Vec<AppChange>,
    positions: BTreeMap<AppId, usize>,
}

impl Changes {
    fn get_mut(&mut self, app: &AppId) -> Option<&mut AppChange> {
        self.changes.get_mut(*self.positions.get(app)?)
    }

    fn set(&mut self, change: Option<AppChange>) {
        let Some(change) = change else { return };
        if let Some(known) = self.get_mut(&change.app) {
            *known = change;
        } else {
            self.positions.insert(change.app.clone(), self.changes.len());
            self.changes.push(change);
        }
    }
}

/// Whether an app that the request names gets another chance, although its definition stays.
fn is_retried(gate: &Gate<'_>, app: &AppId, edit: &Edit, spec: &RunSpec) -> bool {
    let state = gate.state();
    // A repeated request follows the attempt that is running.
    let Some(current) = state.current(app).filter(|_| state.app_deployments(app).all(|it| it.is_rollback))
    else {
        return false;
    };
    if current.is_migration() {
        let needs_user = gate.lacks_run(app) && gate.verdict(app).cause() == Some(app);
        let is_started = match current.spec.instances {
            0 => !gate.has_finished(app),
            before => spec.instances > before,
        };
        return needs_user || is_started || (requested_spec(edit).is_some() && gate.has_failed_last_run(app));
    }
    // The removal of a restart policy replaces no instance by itself.
    let must_run = current.spec.restart_policy().is_some()
        && spec.completion.is_none()
        && spec.restart_policy().is_none();
    state.app_instances(app).any(|row| row.has_failed || (must_run && row.is_finished))
}

/// The migrations of its group that run again before a new definition of an app that depends directly on them.
fn repeated_before<'a>(gate: &Gate<'a>, app: &AppId, spec: &RunSpec) -> Vec<&'a AppId> {
    let state = gate.state();
    let direct = spec.dependencies.iter().filter_map(|id| state.apps.get(id.as_str()));
    let repeated = direct.filter(|row| {
        let ticket = state.order.of_version(&row.id, row.version).and_then(|order| order.ticket);
        spec.instances > 0
            && row.id.parent() == app.parent()
            && ticket.is_some_and(|it| !gate.is_overtaken(&row.id, it))
    });
    repeated.map(|row| &row.id).collect()
}

fn check(state: &ClusterState, change: &AppChange) -> Result<(), RequestError> {
    let Some(new) = change.content.as_deref() else { return Ok(()) };
    if change.order.as_ref().is_some_and(|order| order.needs.len() > NEEDS_MAX) {
        return Err(RequestError::Invalid(format!(
            "{} depends on more than {NEEDS_MAX} migrations, counting those of its dependencies; merge some of them",
            new.app
        )));
    }
    let old = state.current(&new.app);
    let is_started = new.spec.instances > 0 && old.is_none_or(|it| it.spec.instances == 0);
    let is_replaced = replaces_instances(state, change);
    let is_gated = |it: &AppVersion| {
        (it.is_migration() && (is_started || is_replaced))
            || (is_replaced && old.is_some() && it.spec.is_database())
    };
    // At level 7, the beginning of its step would end the wait.
    let is_waiting = new.spec.instances > 0
        && state.apps.get(&new.app).is_some_and(|row| !row.awaited_migrations.is_empty());
    if state.level() < Level::V0_5 && (change.order.is_some() || is_waiting || is_gated(new)) {
        return Err(RequestError::NeedsLevel(Level::V0_5));
    }
    Ok(())
}
