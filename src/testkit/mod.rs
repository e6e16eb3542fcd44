//! Shared test support, compiled for tests and with feature `testkit` only.
//!
//! * [`an_app`], [`an_agent`], [`a_container`]: builders with valid defaults
//! * [`TestCluster`]: planner, scheduler and state without Raft, network or real agents
//! * [`simulated_agents`]: many agents that use the real protocol but run no tasks
//! * `slow_clients`: clients that keep connections open
//! * `image`: small Docker images, built locally
//! * [`has_programs`], [`has_root`], [`test_not_run`]: report a test that this machine cannot run
//! * [`stop_listening`]: closes a port at once

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::missing_panics_doc)]

#[cfg(not(feature = "sim"))]
pub mod image;
mod not_run;
pub mod simulated_agents;
#[cfg(not(feature = "sim"))]
pub mod slow_clients;

pub use not_run::{has_programs, has_root, not_run, part_not_run, test_not_run};
pub use platformd_base::testkit::{assert_queues_a_burst, stop_listening};
pub use platformd_core::testkit::{
    AgentBuilder, AppBuilder, TestCluster, a_container, an_agent, an_app, simulated_agent_updates,
};
