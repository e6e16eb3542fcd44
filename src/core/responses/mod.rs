//! Fills the bodies of `api_types` from the state.

pub mod access;
pub mod agents;
mod app_data;
mod backup_overview;
pub mod brake;
mod data_work;
pub mod explain;
pub mod failure;
pub mod jobs;
pub mod projects;
mod recoveries;
pub mod rollout;
mod rollout_progress;
pub mod volume_backups;
pub mod volumes;

pub use rollout_progress::{
    RolloutProgress, rollback_target, rollout_progress, traffic_share_of_current_version,
};
