//! Says who was stopped for whom, and which room is held.

use std::collections::BTreeMap;

use super::{PLACED_MAX, pluralize};
use crate::domain::{AppId, Resources};
use crate::scheduler::HeldRoom;
use crate::state::ClusterState;

pub(super) fn notes(state: &ClusterState, app: &AppId, held: &HeldRoom, is_stuck: bool) -> Vec<String> {
    let mut stopped: BTreeMap<(AppId, &AppId), usize> = BTreeMap::new();
    for (instance, other) in state.rooms.stopped_for.iter() {
        if let Some(owner) = instance.app().filter(|owner| owner == app || **other == *app) {
            *stopped.entry((owner, other)).or_default() += 1;
        }
    }
    let stopped = stopped.into_iter().take(PLACED_MAX).map(|((owner, other), count)| {
        let (instances, were) =
            (pluralize(count, "instance", "instances"), if count == 1 { "was" } else { "were" });
        // A state with a scope has no apps of other scopes, and must not name them.
        if state.version_to_launch(other).is_none() {
            return format!("{instances} of {owner} {were} stopped for a higher priority.");
        }
        format!("{instances} of {owner} {were} stopped for {other}, which has a higher priority.")
    });
    let (mut own, mut foreign) = (Vec::new(), false);
    for (agent, holds) in &held.by_agent {
        let holds = || holds.iter().filter(|hold| hold.resources != Resources::default());
        if holds().any(|hold| hold.app == *app) && own.len() < PLACED_MAX {
            own.push(state.agent_label(agent));
        }
        foreign |= holds().any(|hold| hold.app != *app);
    }
    let own = (!own.is_empty()).then(|| format!("Room is held for it on {}.", own.join(", ")));
    let foreign = (foreign && is_stuck)
        .then(|| "Some resources do not count as free, since they are held for other instances.".to_owned());
    let spared = is_stuck.then(|| spared_note(state, app)).flatten();
    stopped.chain(own).chain(foreign).chain(spared).collect()
}

/// Why an app waits although others have a lower priority.
fn spared_note(state: &ClusterState, app: &AppId) -> Option<String> {
    let priority = state.priority_of(app);
    if state.rooms.awaited.contains(app) {
        return None;
    }
    let is_replacing = state
        .app_instances(app)
        .any(|row| row.is_live() && (state.is_outdated(row) || state.is_leaving(row)));
    let note = if is_replacing {
        let has_lower =
            priority > 0 || state.apps.values().any(|other| state.priority_of(&other.id) < priority);
        has_lower.then_some(
            "An upgrade or a drain stops no lower priority for its extra instances. Scale such work down meanwhile.",
        )
    } else {
        (priority > 0).then_some(
            "Lower priorities are stopped only if it then fits, and never one with data or the last instance that serves a port.",
        )
    };
    note.map(str::to_owned)
}
