//! Tests of the task drivers. All drivers pass the shared [`suite`].

mod docker;
mod fake;
mod host_volumes;
mod pod;
mod process;
mod suite;
mod volume_archive;
