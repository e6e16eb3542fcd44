//! Pods: their definitions, and the status of their containers.

mod container;
mod decode;
mod encode;
mod status;

pub use decode::decode_pod;
pub(super) use encode::containers_json;
pub use encode::{definition_json, pod_json};
pub use status::status_json;

#[cfg(test)]
mod tests;
