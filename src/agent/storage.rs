//! What the agent keeps on disk: its identity, task records and volumes.

pub(super) mod checkpoint;
pub(super) mod checksummed_file;
pub(super) mod data_dir;
pub(crate) mod saver;
pub(crate) mod traffic_copy;
pub(super) mod volume_manager;
