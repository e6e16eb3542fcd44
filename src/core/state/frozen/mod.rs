//! The rules that `apply` shares with the planner. They are frozen, since an edit changes how old logs replay.
//!
//! To mend a decision of the leader, give it a rule of its own in `planner` or `policy`, and leave these as they are.
//! `tests/it/tidy/apply_reach.rs` notices an edit, and any function here that `apply` does not reach.

mod awaited_migrations;
mod data_work;
mod dependencies;
mod last_good;
mod migrated_volumes;
mod migration_runs;
mod moved_data;
mod recoveries;
mod replaced_versions;
mod restarts;
mod serving;

pub(super) use migration_runs::MigrationResult;
pub use moved_data::{DataMoves, replacing_directories};
pub use replaced_versions::ReplacedVersion;
