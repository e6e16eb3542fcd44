//! The messages of Mesos' v1 HTTP APIs, in protobuf and in Mesos' JSON. Names and numbers are those of Mesos 1.11.
//! Fields that platformd has no use for are left out, and ignored in input.

#[macro_use]
mod schema;

mod common;
mod convert;
mod encoding;
pub mod endpoints;
pub mod executor;
mod json;
pub mod operator;
mod protobuf;
pub mod scheduler;
mod task;
#[cfg(test)]
mod tests;
mod values;

pub use common::*;
pub use convert::*;
pub use encoding::{Encoding, RequestError, split_record};
pub use json::Json;
pub use schema::{DecodeError, Message};
pub use task::*;

/// The version of Mesos that platformd reports. Clients refuse anything but digits and dots.
pub const VERSION: &str = "1.11.0";
