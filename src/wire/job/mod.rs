//! Metronome's JSON of jobs, schedules and runs.

mod decode;
mod encode;
mod explain;
mod run;
mod skipped;
#[cfg(test)]
mod tests;

pub use decode::{DecodedJob, decode_job, decode_schedule};
pub use encode::{
    Embeds, ExplainContext, job_json, queue_json, run_json, run_list_json, schedule_json, started_run_json,
    stopped_run_json,
};
pub use explain::job_explanation_json;
pub use skipped::SkippedTime;
