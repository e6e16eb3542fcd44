//! Simulates changes of the cluster on a copy of its state.
//!
//! A [`Simulation`] runs the real planner, scheduler and `state::apply` with simulated agents until
//! nothing changes. [`Outcome`] compares the result with the initial state, [`rebalance()`] finds instances to
//! move, and [`resilience_report()`] finds agents whose loss leaves instances pending.

mod outcome;
mod rebalance;
mod resilience;
mod simulated_agents;
mod simulation;

pub use outcome::{AgentName, AppOutcome, FreeResources, InstanceChange, Outcome};
pub use rebalance::{LOAD_GAP, MoveLimits, RebalancePlan, Relocation, rebalance};
pub use resilience::{CriticalAgent, ResilienceReport, resilience_report};
pub use simulated_agents::simulated_agent_updates;
pub use simulation::{ROUNDS_MAX, Simulation};
