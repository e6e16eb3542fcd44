//! Work of a controller that outlasts one pass.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;

use super::manager::propagate_panic;
use platformd_base::env;

/// At most one task for each key. They end when this is dropped, and so with the term.
pub(super) struct BackgroundTasks<K>(BTreeMap<K, AbortOnDropHandle<()>>);

impl<K: Ord> BackgroundTasks<K> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn is_running(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    /// Drops `work` if a task has this key.
    pub(super) fn start(&mut self, key: K, work: impl Future<Output = ()> + Send + 'static) {
        self.0.entry(key).or_insert_with(|| AbortOnDropHandle::new(env::spawn(work)));
    }

    /// Call this before taking a snapshot, which then has what these tasks have proposed. The panic of a task becomes that
    /// of its controller.
    pub(super) fn remove_finished(&mut self) {
        self.0.retain(|_, task| {
            let result = task.now_or_never();
            let is_running = result.is_none();
            propagate_panic(result);
            is_running
        });
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[tokio::test]
    async fn runs_one_task_for_each_key_and_passes_on_its_panic() {
        let mut tasks = BackgroundTasks::new();
        tasks.start("waits", std::future::pending());
        tasks.start("waits", async { panic!("a second task has started") });
        tasks.start("ends", async {});
        tokio::task::yield_now().await;
        tasks.remove_finished();
        assert!(tasks.is_running(&"waits") && !tasks.is_running(&"ends"));

        tasks.start("panics", async { panic!("a bug") });
        tokio::task::yield_now().await;
        assert!(catch_unwind(AssertUnwindSafe(|| tasks.remove_finished())).is_err());
    }
}
