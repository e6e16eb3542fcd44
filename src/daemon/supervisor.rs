//! Notices when a background task of a master or an agent panics.
//!
//! The runtime would only log the panic. A master would then keep leading without its controllers, and no other would take
//! over.

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::env;

/// Has the name of the first task that has panicked.
#[derive(Clone, Default)]
pub struct Supervisor(watch::Sender<Option<&'static str>>);

impl Supervisor {
    /// The task goes on if the handle is dropped.
    pub(super) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output: Send> + Send + 'static,
    ) -> JoinHandle<()> {
        self.watch(name, env::spawn(async move { drop(work.await) }))
    }

    /// Returns a handle that stands for `task`.
    pub(super) fn watch(&self, name: &'static str, task: JoinHandle<()>) -> JoinHandle<()> {
        let (panicked, task) = (self.0.clone(), AbortOnDropHandle::new(task));
        env::spawn(async move {
            if task.await.is_err_and(|error| error.is_panic()) {
                panicked.send_modify(|first| *first = first.or(Some(name)));
            }
        })
    }

    /// Waits until a task has panicked, and returns its name. The process should then exit.
    pub async fn wait_for_panic(&self) -> &'static str {
        let mut panicked = self.0.subscribe();
        panicked.wait_for(Option::is_some).await.ok().and_then(|name| *name).unwrap_or_default()
    }
}
