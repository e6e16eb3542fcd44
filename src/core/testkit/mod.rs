//! Test support, compiled for tests and with feature `testkit` only.
//!
//! * [`an_app`], [`an_agent`], [`a_container`]: builders with valid defaults
//! * [`TestCluster`]: planner, scheduler and state without Raft, network or real agents

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::missing_panics_doc)]

mod builders;
mod test_cluster;

pub use crate::what_if::simulated_agent_updates;
pub use builders::{AgentBuilder, AppBuilder, a_container, an_agent, an_app};
pub use test_cluster::TestCluster;
