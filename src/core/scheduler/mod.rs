//! Chooses an agent for each pending instance.
//!
//! A [`PlacementIndex`] is updated with each new state and runs scheduling cycles; [`run_cycle`] runs a single
//! one. [`fn@make_room`] stops instances for those of a higher priority. [`make_offers`] lists free resources. [`funnel`] and [`fn@explain`] report why instances are pending.
//! The module is pure: the same state, time and excluded agents give the same result.

mod constraints;
mod cycle;
mod every_agent;
mod explain;
mod feasibility;
mod free_capacity;
mod hash_map;
mod held_room;
mod host_paths;
mod index;
mod interner;
mod launch_queue;
mod make_room;
mod misplaced;
mod offer_funnel;
mod offers;
mod ports;
#[cfg(test)]
mod preference_tests;
mod project_host;
mod project_volume;
mod rank;
mod rejection;
mod requirements;
mod roles;
#[cfg(test)]
mod room_tests;
mod scorer;
mod surplus;
mod view;
mod volume_move;

pub use cycle::{CycleReport, PLACEMENTS_MAX, PendingApp, placements_per_cycle, run_cycle};
pub use every_agent::every_agent_targets;
pub use explain::{
    AgentScore, Explanation, FailingChecks, InfeasibleAgent, InstanceCounts, PLACED_MAX, PlacedTask,
    ReasonSummary, Suggestion, UnmetRequirement, awaited_volume_notes, brake_note, describe_backup, explain,
    lost_volume_note, recovery_advice, staying_note, stop_obstacle, successor_obstacle,
};
pub use held_room::HeldRoom;
pub use host_paths::host_agent_for;
pub use index::PlacementIndex;
pub use launch_queue::{PendingCounts, PendingGroup, count_pending, pending};
pub use make_room::{Claimants, OVERTAKEN_FOR, make_room};
pub use misplaced::{count_fitting, fits_on_other_host, load, misplaced, only_host, share};
pub use offer_funnel::{Funnel, ReasonCount, UnusedOffer, funnel};
pub use offers::{Offers, WithheldOffer, make_offers};
pub use rejection::RejectionReason;
pub use scorer::ScoreComponent;
pub(crate) use surplus::Surplus;
pub use view::{
    IneligibleAgents, IneligibleReason, SchedulingView, agent_status, drain_status, draining_agents,
};
pub use volume_move::{check_move_target, choose_move_target, choose_restore_agent};
