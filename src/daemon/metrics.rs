//! The sources of the metrics of a master.

pub(super) mod apps;
pub(super) mod certificates;
pub(super) mod cluster;
pub(super) mod datacenters;
pub(super) mod machine;
pub(super) mod usage;
pub(super) mod volume_backups;
