//! Reads resources, ports and processes of this machine.

#[cfg(not(feature = "sim"))]
pub(super) mod port_probe;
#[cfg(not(feature = "sim"))]
pub mod reserved_ports;
#[cfg(not(feature = "sim"))]
pub mod resources;
#[cfg(not(feature = "sim"))]
pub(super) mod sock_diag;
#[cfg(not(feature = "sim"))]
pub(super) mod task_processes;
#[cfg(not(feature = "sim"))]
pub mod usage;
