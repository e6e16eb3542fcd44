//! App definitions.
//!
//! [`decode_app`] reads full definitions and [`decode_update`] partial ones. A partial definition is merged
//! into the JSON of the current one, and the result is decoded as a full definition.

pub(super) mod container;
pub(super) mod definition;
pub(super) mod encode;
pub(super) mod health;
mod info;
pub(super) mod inputs;
pub(crate) mod lifecycle;
pub(super) mod network;
mod placement;
mod readiness;
pub(super) mod roles;
mod update;
pub(super) mod volumes;

pub use definition::canonical;
pub use definition::{Decoded, decode_app, warnings_about};
pub(crate) use definition::{parse_version, read_app, read_dependencies};
pub use encode::{app_json, created_json, definition_json};
pub use health::write as health_check_json;
pub use info::{AppInfo, Embeds};
pub use readiness::readiness_results_json;
pub use update::{AppUpdate, decode_id, decode_update, decode_update_in};

#[cfg(test)]
mod tests;
