//! Collects the warnings about a request that is accepted.

use std::collections::BTreeSet;

use super::Warnings;
use crate::domain::{AppId, AppVersion, Constraint, Operator, RunSpec, VolumeStatus};
use crate::planner::replaces_instances;
use crate::requests::groups::Edits;
use crate::requests::rollbacks;
use crate::scheduler::successor_obstacle;
use crate::state::{AppChange, ClusterState};

/// `changes` must still have the removals that a release leaves to its last steps.
pub(super) fn about_changes(state: &ClusterState, edits: &Edits, changes: &[AppChange]) -> Warnings {
    let mut warnings = rollbacks::older_migrations(state, changes);
    warnings.extend(rollbacks::older_writers(state, edits, changes));
    warnings.extend(waiting_upgrades(state, changes));
    warnings.extend(unknown_names(state, changes));
    warnings
}

/// Only for names that a definition adds, so that scaling an app repeats no warning.
fn unknown_names(state: &ClusterState, changes: &[AppChange]) -> Warnings {
    let versions = || changes.iter().filter_map(|change| change.content.as_deref());
    let new: BTreeSet<&str> = versions().map(|it| it.app.as_str()).collect();
    let exists = |id: &str| {
        let prefix = format!("{}/", id.trim_end_matches('/'));
        new.contains(id)
            || new.range(prefix.as_str()..).next().is_some_and(|it| it.starts_with(&prefix))
            || AppId::parse(id).is_ok_and(|app| state.apps.contains(&app))
            || state.has_group(id)
    };
    let mut warnings = Warnings::new();
    for AppVersion { app, spec, .. } in versions() {
        let known: BTreeSet<_> = state.current(app).into_iter().flat_map(|it| named_apps(&it.spec)).collect();
        for (what, id) in named_apps(spec).filter(|it| !known.contains(it) && !exists(it.1)) {
            warnings.push((
                app.clone(),
                format!("the {what} {id} of {app} has no effect until it exists; check its name"),
            ));
        }
        let is_new =
            |it: &&Constraint| state.current(app).is_none_or(|old| !old.spec.constraints.contains(*it));
        let is_unknown = |it: &&Constraint| {
            !state.agents.is_empty()
                && state.agents.values().all(|row| it.attribute_value_of(&row.info).is_none())
        };
        // The other operators leave the instances pending, with their reason.
        let excluding = spec.constraints.iter().filter(|it| it.operator == Operator::Unlike);
        for Constraint { field, .. } in excluding.filter(is_new).filter(is_unknown) {
            warnings.push((app.clone(), format!("the constraint UNLIKE of {app} has no effect until an agent has the attribute {field:.100}; check its name")));
        }
    }
    warnings
}

fn named_apps(spec: &RunSpec) -> impl Iterator<Item = (&'static str, &str)> {
    let affinities =
        spec.placement.iter().flat_map(|it| &it.affinity).map(|it| ("affinity to", it.app.as_str()));
    spec.dependencies.iter().map(|id| ("dependency", id.as_str())).chain(affinities)
}

fn waiting_upgrades(state: &ClusterState, changes: &[AppChange]) -> Warnings {
    let upgrades = changes.iter().filter(|change| replaces_instances(state, change));
    let describe = |new: &AppVersion| {
        let mut running = state.app_instances(&new.app).filter(|row| row.is_counted() && row.is_serving(0));
        let why = running.find_map(|row| successor_obstacle(state, row, new))?;
        Some((new.app.clone(), format!("the upgrade of {} has to wait, and {why}", new.app)))
    };
    let versions = upgrades.filter_map(|change| change.content.as_deref());
    versions.filter(|new| new.spec.instances > 0 && new.spec.stops_first()).filter_map(describe).collect()
}

/// Says what becomes of the volumes that the app has had earlier. The release of a restored cluster's brake checks this itself.
pub(super) fn earlier_volumes(state: &ClusterState, app: &AppId, spec: &RunSpec) -> Option<String> {
    let holders = || state.app_instances(app).filter(|row| row.has_volumes).count();
    if !spec.is_resident() || state.is_braked_after_restore() || holders() >= spec.instances as usize {
        return None;
    }
    let returning = state.returning_volumes(app, spec);
    if let Some(first) = returning.first() {
        let more =
            if returning.len() > 1 { format!(" and {} more", returning.len() - 1) } else { String::new() };
        let taken =
            || format!("gets its earlier volume {}{more} back, with the data in it", first.instance.short());
        return Some(format!("{app} {}", state.return_obstacle(app, spec, &returning).unwrap_or_else(taken)));
    }
    let volumes = state.persistent_volumes(Some(app));
    let name = volumes.iter().find(|volume| volume.status == VolumeStatus::Unclaimed)?.instance.short();
    Some(format!(
        "new instances start with empty volumes, although {app} has an unclaimed one; see 'platformd volumes restore {name}'"
    ))
}
