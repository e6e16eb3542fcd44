//! The JSON formats of the API: `decode_` functions read them, `_json` functions write them.
//!
//! Marathon's peculiarities, such as aliases and legacy fields, are handled here and nowhere else. The formats that the
//! command line needs, too, are in the crate `platformd-wire`.

pub mod changes;
pub mod deployment;
pub mod drain;
pub(super) mod embeds;
pub mod event;
pub mod marathon_event;
pub mod offer;
pub mod queue;
pub mod selector;
pub mod what_if;

pub use platformd_wire::{app, counts, decode, definitions, group, job, join, limits, number, pod, task};

pub use platformd_core::responses::{access, brake, explain, failure, rollout, volumes};
