//! Plans edits of apps as a deployment, in steps that each return a value.
//!
//! The order of the steps decides which of several errors a client gets, and the order of its warnings.

mod data_defaults;
mod migrations;
mod order;
mod resolve;
mod validate;
mod warn;

use std::collections::{BTreeMap, BTreeSet};

use super::groups::Edits;
use super::{RequestError, authorization, taken_over};
use crate::domain::{Access, AppId, AppVersion, InstanceId, Plan, RunSpec, SpecVersion};
use crate::planner::{Edit, TargetApp};
use crate::state::{AppChange, ClusterState};

pub(super) use data_defaults::DataDefaults;

/// Sentences for the client, each with the app or project that it is about.
pub(super) type Warnings = Vec<(AppId, String)>;

/// Instances that a scale-down removes first, by app.
pub type InstancesToKill = BTreeMap<AppId, Vec<InstanceId>>;

/// Content of the `StartDeployment` command for a set of edits.
pub(super) struct Planned {
    pub(super) plan: Plan,
    pub(super) changes: Vec<AppChange>,
    pub(super) assigned_ports: Vec<u16>,
    pub(super) created: bool,
    /// See [`super::StartedDeployment::app`].
    pub(super) requested: Option<AppVersion>,
    pub(super) warnings: Warnings,
    /// Apps that the last steps delete. They are not in `changes`.
    pub(super) removed_last: BTreeSet<AppId>,
}

/// The apps of a deployment that has no steps yet.
#[derive(Default)]
pub(super) struct Draft {
    /// Includes the apps that it only waits for, or leaves as they are.
    pub(super) targets: Vec<(AppId, TargetApp)>,
    pub(super) changes: Vec<AppChange>,
}

pub(super) fn plan(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    instances_to_kill: &InstancesToKill,
    version: SpecVersion,
    service_ports: (u16, u16),
) -> Result<Planned, RequestError> {
    authorization::edits(access, state, edits)?;
    validate::new_patterns(state, edits)?;
    let resolved = resolve::apps(access, state, edits, version, service_ports)?;
    let draft = migrations::add(access, state, edits, &resolved.released, version, resolved.draft)?;
    let about_volumes = validate::draft(access, state, edits, &draft)?;
    let about_changes = warn::about_changes(state, edits, &draft.changes);
    let order::Ordered { plan, changes, removed_last } = order::into_steps(access, state, edits, draft)?;
    let renewed = taken_over::renew_taken_over(state, &edits.apps, &plan, version, &changes);
    let warnings = [edits.notes.clone(), resolved.warnings, about_changes, about_volumes];
    Ok(Planned {
        plan: order::with_kills(plan, instances_to_kill),
        changes: changes.into_iter().chain(renewed).collect(),
        assigned_ports: resolved.assigned_ports,
        created: resolved.created,
        requested: resolved.requested,
        warnings: warnings.into_iter().flatten().collect(),
        removed_last,
    })
}

/// The definition that the client sent, unless the edit uses a stored one.
pub fn requested_spec(edit: &Edit) -> Option<&RunSpec> {
    match edit {
        Edit::Create(spec)
        | Edit::Put(spec)
        | Edit::PutBack { spec, .. }
        | Edit::Redefine { spec, .. }
        | Edit::Update { spec, .. } => Some(spec),
        Edit::Rollback(_)
        | Edit::Restore { .. }
        | Edit::Scale(_)
        | Edit::ScaleDown(_)
        | Edit::Restart
        | Edit::Remove => None,
    }
}
