//! Tells whether the kernel's OOM killer caused the end of a task.
//!
//! A cgroup only counts kills. A task may survive the loss of a worker, and end much later for another reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::driver::cgroup::TaskCgroups;

/// A kill is recent for one to two intervals. A large process needs a moment to release its memory.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OomKills {
    pub(super) count: u64,
    pub(super) is_recent: bool,
    /// False if the host ran out of memory while the task was within its limit.
    pub(super) has_reached_limit: bool,
}

pub(super) struct OomWatch {
    cgroups: TaskCgroups,
    /// Number of kills that are no longer recent.
    earlier: Arc<AtomicU64>,
}

impl OomWatch {
    /// Starts a thread that runs until this process ends. If that fails, every kill counts as recent.
    pub(super) fn start(cgroups: &TaskCgroups) -> Self {
        let watch = Self { cgroups: cgroups.clone(), earlier: Arc::default() };
        let (cgroups, earlier) = (cgroups.clone(), Arc::clone(&watch.earlier));
        let sample = move || {
            loop {
                let count = cgroups.oom_kills();
                thread::sleep(SAMPLE_INTERVAL);
                earlier.store(count, Ordering::Relaxed);
            }
        };
        let thread = thread::Builder::new().name("oom".to_owned()).stack_size(super::THREAD_STACK_BYTES);
        let _best_effort = thread.spawn(sample);
        watch
    }

    pub(super) fn kills(&self) -> OomKills {
        let earlier = self.earlier.load(Ordering::Relaxed);
        let count = self.cgroups.oom_kills();
        OomKills {
            count,
            is_recent: count > earlier,
            has_reached_limit: self.cgroups.may_have_reached_memory_limit(),
        }
    }
}
