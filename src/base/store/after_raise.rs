//! Holds proposals back until the leader has raised the cluster to [`Level::MIN`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Leadership, PROPOSE_TIMEOUT, ProposeError, ReadError, StateStore, View};
use platformd_core::domain::Level;
use platformd_core::state::{Applied, Command};

/// For all but the controllers, which raise the level. Commands are planned for that level, and `apply` would give them
/// another meaning at a lower one.
pub struct AfterRaise(pub Arc<dyn StateStore>);

impl AfterRaise {
    async fn raised(&self) -> Result<(), ProposeError> {
        let mut applied = self.0.applied_index();
        while self.0.snapshot().level() < Level::MIN {
            if !self.0.leadership().borrow().is_leader || applied.changed().await.is_err() {
                return Err(ProposeError::NotLeader);
            }
        }
        Ok(())
    }
}

impl StateStore for AfterRaise {
    fn snapshot(&self) -> View {
        self.0.snapshot()
    }

    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        self.0.consistent_snapshot()
    }

    fn propose(
        &self,
        commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        if self.0.snapshot().level() >= Level::MIN {
            return self.0.propose(commands, term);
        }
        Box::pin(async move {
            timeout(PROPOSE_TIMEOUT, self.raised()).await.map_err(|_| ProposeError::Busy)??;
            self.0.propose(commands, term).await
        })
    }

    fn applied_index(&self) -> watch::Receiver<u64> {
        self.0.applied_index()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::env::ManualClock;
    use crate::store::in_memory::InMemoryStore;

    #[tokio::test(start_paused = true)]
    async fn records_nothing_before_the_level_is_raised() {
        let inner = Arc::new(InMemoryStore::new(Arc::new(ManualClock::at(1_000))));
        let store = AfterRaise(inner.clone());
        assert_eq!(store.propose(Vec::new(), None).await.unwrap_err(), ProposeError::Busy);

        let mut waiting = store.propose(Vec::new(), None);
        assert!((&mut waiting).now_or_never().is_none());
        let raised = inner.record(vec![Command::RaiseLevel { level: Level::MIN }]);
        assert_eq!((raised.index, waiting.await.unwrap().index), (1, 2));
    }
}
