//! Tests of whole clusters, with each master and agent as a separate process.

mod agents;
mod cli;
mod dev;
mod dns;
mod docker;
mod drain;
mod events;
mod exec;
mod fleet;
mod harness;
mod health;
mod inputs;
mod jobs;
mod kv;
mod leftovers;
mod logs;
mod masters;
mod members;
mod placement;
mod secured;
mod service_ports;
mod signals;
mod traffic;
mod upgrades;
mod volumes;
mod what_if;
