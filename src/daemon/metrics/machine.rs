//! Metrics of the memory and the disks of this machine. Agents have them, too.

use std::sync::Arc;

use tokio::sync::watch;

use crate::domain::machine_usage::MachineUsage;
use crate::telemetry::{Source, metrics};

pub(in crate::daemon) fn source(latest: watch::Receiver<Option<Arc<MachineUsage>>>) -> Source {
    Box::new(move |samples| {
        let Some(usage) = latest.borrow().clone() else { return };
        samples.set_count(&metrics::MACHINE_MEMORY, &["used"], usage.memory.used);
        samples.set_count(&metrics::MACHINE_MEMORY, &["free"], usage.memory.free);
        // Docker can have two, of which the fuller one counts.
        let mut directories = Vec::from_iter(&usage.directories);
        directories.sort_by_key(|it| (it.kind, std::cmp::Reverse(it.bytes.percent())));
        directories.dedup_by_key(|it| it.kind);
        for directory in directories {
            for (metric, capacity) in
                [(&metrics::DISK_SPACE, directory.bytes), (&metrics::DISK_INODES, directory.inodes)]
            {
                samples.set_count(metric, &[directory.kind.as_str(), "used"], capacity.used);
                samples.set_count(metric, &[directory.kind.as_str(), "free"], capacity.free);
            }
        }
        for (volume, size) in &usage.volumes {
            if let Some(app) = volume.parse_app() {
                samples.set_count(&metrics::VOLUME_SIZE, &[app.as_str(), volume.short()], size.bytes);
            }
        }
    })
}
