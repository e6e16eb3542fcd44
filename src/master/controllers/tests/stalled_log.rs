//! Proposals that are committed long after the controllers have given up on them.

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::*;
use platformd_base::store::{Leadership, PROPOSE_TIMEOUT, ProposeError, ReadError, View};
use platformd_core::state::Applied;

type Entry = (Vec<Command>, oneshot::Sender<Applied>);

/// While it is stalled, it appends entries, but commits none.
pub(crate) struct Log {
    store: Arc<InMemoryStore>,
    uncommitted: Mutex<Option<Vec<Entry>>>,
}

impl Log {
    pub(crate) fn new(store: Arc<InMemoryStore>) -> Self {
        Self { store, uncommitted: Mutex::default() }
    }

    pub(crate) fn stall(&self) {
        *self.uncommitted.lock() = Some(Vec::new());
    }

    pub(super) fn has_uncommitted(&self, matches: impl Fn(&Command) -> bool) -> bool {
        self.uncommitted.lock().iter().flatten().flat_map(|entry| &entry.0).any(matches)
    }

    pub(crate) fn commit(&self) {
        for (commands, proposer) in self.uncommitted.lock().take().unwrap() {
            let _may_have_given_up = proposer.send(self.store.record(commands));
        }
    }
}

impl StateStore for Log {
    fn snapshot(&self) -> View {
        self.store.snapshot()
    }

    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        self.store.consistent_snapshot()
    }

    fn propose(
        &self,
        commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        let (proposer, applied) = oneshot::channel();
        match self.uncommitted.lock().as_mut() {
            Some(entries) => entries.push((commands, proposer)),
            None => return self.store.propose(commands, term),
        }
        Box::pin(async {
            let result = tokio::time::timeout(PROPOSE_TIMEOUT, applied).await;
            result.map(Result::unwrap).map_err(|error| ProposeError::OutcomeUnknown(error.to_string()))
        })
    }

    fn applied_index(&self) -> watch::Receiver<u64> {
        self.store.applied_index()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }
}

/// The log stalls with the entry that creates the only instance of `/db`.
async fn stalled_at_creation() -> Cluster {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.deploy(&an_app("/db").instances(1));
    for _ in 0..10 {
        cluster.log.stall();
        cluster.advance(SECOND).await;
        if cluster.log.has_uncommitted(|it| matches!(it, Command::CreateInstances { .. })) {
            return cluster;
        }
        cluster.log.commit();
    }
    panic!("no instance was proposed");
}

async fn assert_one_instance_after_commit(mut cluster: Cluster) {
    cluster.log.commit();
    assert_eq!(cluster.state().instances.values().count(), 1);
    cluster.advance(5 * SECOND).await;
    assert_eq!(cluster.running("/db"), 1);
    assert!(cluster.state().deployments.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn creates_no_second_instance_when_the_majority_returns_in_the_same_term() {
    for stall in [SECOND, 3 * PROPOSE_TIMEOUT] {
        let mut cluster = stalled_at_creation().await;
        cluster.store.set_leader(1, false);
        cluster.advance(SECOND).await;
        cluster.store.set_leader(1, true);
        cluster.advance(stall).await;
        assert_one_instance_after_commit(cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn creates_no_second_instance_after_a_proposal_has_timed_out() {
    let mut cluster = stalled_at_creation().await;
    cluster.advance(3 * PROPOSE_TIMEOUT).await;
    assert_one_instance_after_commit(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn creates_no_second_instance_when_an_earlier_entry_cancels_the_deployment() {
    let mut cluster = stalled_at_creation().await;
    cluster.store.record(vec![Command::CancelDeployment { deployment: DeploymentId::new("d1") }]);
    cluster.advance(SECOND).await;
    assert_one_instance_after_commit(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn slow_commit_of_a_deployment_does_not_throttle_the_reconciler() {
    let mut cluster = stalled_at_creation().await;
    cluster.store.record(vec![Command::CancelDeployment { deployment: DeploymentId::new("d1") }]);
    cluster.advance(SECOND).await;
    cluster.log.commit();
    cluster.advance(2 * STEP).await;

    cluster.deploy(&an_app("/db").instances(2));
    cluster.store.record(vec![Command::CancelDeployment { deployment: DeploymentId::new("d2") }]);
    cluster.advance(2 * STEP).await;
    assert_eq!(cluster.state().instances.values().count(), 2);
    cluster.stop().await;
}
