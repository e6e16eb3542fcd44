//! The brake in `/v1/status` and `/v1/brake`. The command line reads the same types.

use serde::{Deserialize, Serialize};

use crate::state::{AgentAvailability, BrakeCause, ClusterState};

/// Maximum number of apps in [`BrakeStatus::Restored::differences`].
const DIFFERENCES_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum BrakeStatus {
    LostAgents {
        since: String,
        /// When the brake is released at the latest.
        until: String,
        /// Lost agents that have not returned.
        agents_unreachable: usize,
    },
    Restored {
        since: String,
        /// Time of the latest change that the restored state contains.
        state_at: String,
        /// Agents that have not connected since the restore. Their tasks are not compared.
        agents_not_reported: usize,
        differences: Vec<AppDifference>,
        differences_left_out: usize,
    },
}

/// What the release of the brake does to the tasks of an app, or of a run of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppDifference {
    pub app: String,
    /// Whether the state contains the app.
    pub is_known: bool,
    pub stops: usize,
    pub starts: usize,
    /// Those of `stops` that run although the state does not know them.
    #[serde(default)]
    pub unknown: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentBrake {
    /// `None` if the brake is off.
    pub brake: Option<BrakeStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrakeRelease {
    /// `None` if the brake was off.
    pub released: Option<BrakeStatus>,
}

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
                let all = state.changes_after_release();
                let listed = all.iter().take(DIFFERENCES_MAX).map(|(app, changes)| AppDifference {
                    app: app.to_string(),
                    is_known: state.version_to_launch(app).is_some(),
                    stops: changes.stops,
                    starts: changes.starts,
                    unknown: changes.unknown,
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
