//! Encodes the brake.

use crate::api_types::brake::{AppDifference, BrakeStatus};
use crate::planner::plan_restored_volumes;
use crate::state::{AgentAvailability, BrakeCause, ClusterState};

/// Maximum number of apps in [`BrakeStatus::Restored::differences`].
const DIFFERENCES_MAX: usize = 100;

impl BrakeStatus {
    /// `None` if the brake is off. Reads all instances of a restored cluster.
    pub fn of(state: &ClusterState) -> Option<Self> {
        let brake = state.brake()?;
        let since = brake.since.to_string();
        Some(match &brake.cause {
            BrakeCause::LostAgents { agents, until } => {
                let rows = agents.iter().filter_map(|agent| state.agents.get(agent));
                let unreachable = rows.filter(|row| row.availability != AgentAvailability::Registered);
                Self::LostAgents { since, until: until.to_string(), agents_unreachable: unreachable.count() }
            }
            BrakeCause::Restored { state_at } => {
                let (all, volumes) = (state.changes_after_release(), plan_restored_volumes(state));
                let listed = all.iter().take(DIFFERENCES_MAX).map(|(app, changes)| AppDifference {
                    app: app.to_string(),
                    is_known: state.version_to_launch(app).is_some(),
                    stops: changes.stops,
                    starts: changes.starts,
                    unknown: changes.unknown,
                    adopted_volumes: volumes.get(app).map_or(0, |plan| plan.adoptions.len()),
                    empty_volumes: volumes.get(app).map_or(0, |plan| plan.empty),
                    has_newer_volume: volumes.get(app).is_some_and(|plan| plan.goes_back),
                });
                Self::Restored {
                    since,
                    state_at: state_at.to_string(),
                    agents_not_reported: state.agents_not_reported(),
                    differences: listed.collect(),
                    differences_left_out: all.len().saturating_sub(DIFFERENCES_MAX),
                }
            }
        })
    }
}
