//! Decides which instances to create and to stop. The scheduler chooses their agents.
//!
//! [`plan_deployment`] turns a change of apps into steps, [`advance()`] carries out the current step of a
//! deployment, and [`reconcile()`] keeps apps at their number of instances. All are functions of the
//! state, so repeating one before its intents are recorded does no harm.

mod advance;
mod app_instances;
mod autoscale;
mod brake;
mod capacity;
pub mod certificates;
mod change_app;
mod config_keys;
mod dependency_order;
mod drain_deadline;
mod early_starts;
mod edit;
mod every_agent;
mod final_failures;
mod images;
mod intent;
mod jobs;
mod kept_volumes;
mod kill_selection;
mod like;
mod migrations;
pub mod needs;
mod plan;
mod prune;
mod reconcile;
pub mod recoveries;
pub mod releases;
mod relocate;
mod restore;
mod restored_volumes;
mod rollback;
mod rollout;
pub mod scheduled_backups;
mod secrets;
pub mod stored_images;
mod trials;
mod unhealthy;
mod unreachable;
mod unready;
mod unsuccessful;
pub mod volume_backups;
pub mod volume_moves;

pub use advance::advance;
pub use autoscale::{AutoscaleMemory, autoscale};
pub use brake::{MissingAgents, plan_brake};
pub use change_app::{SpecSource, change_app, next_version, renew_app, replaces_instances};
pub use config_keys::{can_update_keys, changed_keys, resolve_keys, take_current_values, update_keys};
pub use dependency_order::CyclicDependencies;
pub use edit::{Definitions, Edit};
pub use every_agent::fit_to_agents;
pub use intent::Intent;
pub use jobs::{JobIntent, JobPlan, JobPlanner, plan_start};
#[cfg(test)]
pub(crate) use kill_selection::victims;
pub use like::run_like;
pub use plan::{TargetApp, plan_deployment};
pub use prune::postpone_removals;
pub use reconcile::{Reconciler, Reconciliation, reconcile};
pub use relocate::starts_replacement_first;
pub use restore::rollback_target;
pub use restored_volumes::{VolumePlan, plan_restored_volumes};
pub use rollback::{NewIds, advance_deployments, rollout_failure};
pub use rollout::{RolloutCounts, promote, rollout_counts};
pub use secrets::{kept_credentials, resolve_secrets};
pub use unready::unready_reason;
pub use unsuccessful::{record_unsuccessful, unsuccessful_versions};

/// Maximum instances per [`Intent::Create`], so that log entries stay small.
pub const INSTANCES_PER_CREATE_MAX: u32 = 1_000;

/// Maximum instances created for one app per pass. The next pass creates more, unless the app was
/// changed in the meantime.
const CREATED_PER_PASS_MAX: u32 = 50_000;

#[cfg(test)]
mod tests;
