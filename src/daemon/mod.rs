//! Composition root: builds the modules that a master or an agent needs, connects them, and stops them in
//! order. The simulator starts masters and agents through the same functions ([`master::start`],
//! [`agent::start`]).

mod adapters;
pub mod agent;
#[cfg(not(feature = "sim"))]
mod authority;
pub mod backups;
mod cluster_server;
#[cfg(not(feature = "sim"))]
mod credentials_file;
#[cfg(not(feature = "sim"))]
mod dev;
#[cfg(not(feature = "sim"))]
mod dns;
#[cfg(not(feature = "sim"))]
pub(crate) mod engine;
#[cfg(not(feature = "sim"))]
mod https;
mod joined_agents;
#[cfg(not(feature = "sim"))]
mod leftovers;
#[cfg(not(feature = "sim"))]
mod listen;
pub mod master;
#[cfg(not(feature = "sim"))]
mod master_report;
mod metrics;
#[cfg(not(feature = "sim"))]
pub(crate) mod own_ports;
#[cfg(not(feature = "sim"))]
mod process;
#[cfg(not(feature = "sim"))]
mod reload;
#[cfg(not(feature = "sim"))]
mod runtimes;
#[cfg(not(feature = "sim"))]
mod secrets;
#[cfg(not(feature = "sim"))]
mod signals;
mod supervisor;
#[cfg(not(feature = "sim"))]
mod usage_week;

#[cfg(not(feature = "sim"))]
pub(crate) use leftovers::remove_leftovers;
#[cfg(not(feature = "sim"))]
pub(crate) use process::{
    main_runtime, run_master_briefly, serve_agent, serve_dev, serve_master, serve_proxy,
};
#[cfg(not(feature = "sim"))]
pub use signals::Stop;
pub use supervisor::Supervisor;
