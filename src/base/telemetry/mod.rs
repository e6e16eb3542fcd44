//! Metrics ([`Registry`], with the table of all metrics in [`metrics`]), logging ([`start_tracing`]) and error
//! formatting ([`error_chain()`]).

mod encode;
mod error_chain;
mod handles;
mod marathon_json;
pub mod metrics;
mod process;
mod registry;
mod samples;
mod tracing;

#[cfg(test)]
mod tests;

pub use encode::RenderedMetrics;
pub use error_chain::error_chain;
pub use handles::{ApiMetrics, InFlight, RuntimeMetrics, SchedulingMetrics};
pub use registry::{Registry, Source};
pub use samples::{SampledHistogram, Samples};
pub use tracing::{LogFormat, check_filter, start_tracing};
