//! What the scheduler, the dispatcher and the API conclude from the state, as further methods of its types.
//!
//! `apply` reaches none of them, so any release may change them. A rule that only the planner and the layers above it need
//! belongs in `planner`, and a sentence for users in `responses`.

mod data_work;
mod deleted_volumes;
mod failed_starts;
pub mod gate;
mod image_volumes;
mod pulls;
mod starting_dependencies;
mod volume_backups;
mod writers;
