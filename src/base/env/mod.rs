//! Access to the system that the simulator replaces: time, sockets, files, background tasks and randomness.
//!
//! Code that runs in the simulator uses these instead of `std` and `tokio`, so that `tests/sim` can run whole
//! clusters deterministically: with the feature `sim` the same names refer to the simulation. `tokio::time` is
//! used directly, since the simulator controls it.

#[cfg(target_os = "linux")]
pub mod bridges;
pub mod client_socket;
pub mod clock;
pub mod credentials_file;
pub mod docker_config;
pub mod fs;
pub mod injected_bugs;
#[cfg(all(target_os = "linux", not(feature = "sim")))]
mod local_users;
pub mod net;
pub mod open_files;
pub mod private_file;
#[cfg(target_os = "linux")]
pub mod proc_files;
#[cfg(all(target_os = "linux", not(feature = "sim")))]
pub mod process;
#[cfg(target_os = "linux")]
pub mod process_identity;
pub mod tasks;
pub mod text;

pub use client_socket::{ClientSocket, IdleTimer};
pub use clock::{Clock, ManualClock, SystemClock};
pub use tasks::{blocking, inherit_rng, ordered_uuid, random_u64, random_uuid, spawn};
