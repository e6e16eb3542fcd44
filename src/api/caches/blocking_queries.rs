//! Wakes blocking queries when their result may have changed.
//!
//! One task per master compares each state with the one before and wakes only the requests that wait for a changed
//! topic. A blocking query costs no more than its connection and an entry here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use platformd_base::env;
use platformd_base::store::{StateStore, View};
use platformd_core::endpoints::SharedCatalog;
use platformd_core::state::ClusterState;

/// What a request waits for. A spurious wakeup is harmless, but costs time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// One key of the key/value store.
    Key(String),
    /// All keys with a prefix.
    Prefix(String),
    Sessions,
    /// Any change of agents, apps or instances.
    Catalog,
    /// The instances of a service in the catalog.
    Service(String),
}

/// The topics in which two states differ.
fn changed_topics(old: &ClusterState, new: &ClusterState) -> BTreeSet<Topic> {
    let mut topics = BTreeSet::new();
    for change in new.kv.entries.changes_since(&old.kv.entries) {
        let key = change.key;
        topics.insert(Topic::Key(key.clone()));
        let prefixes = (0..=key.len()).filter_map(|end| key.get(..end));
        topics.extend(prefixes.map(|prefix| Topic::Prefix(prefix.to_owned())));
    }
    if !new.kv.sessions.changes_since(&old.kv.sessions).is_empty() {
        topics.insert(Topic::Sessions);
    }
    let is_catalog_changed = !new.agents.changes_since(&old.agents).is_empty()
        || !new.instances.changes_since(&old.instances).is_empty()
        || !new.versions.changes_since(&old.versions).is_empty()
        || !new.apps.changes_since(&old.apps).is_empty();
    if is_catalog_changed {
        topics.insert(Topic::Catalog);
    }
    topics
}

#[derive(Default)]
pub struct BlockingQueries {
    topics: Mutex<Topics>,
    catalog: Arc<SharedCatalog>,
    /// Notified when the last request has ended.
    idle: Notify,
    leader_index: tokio::sync::Mutex<Option<LeaderIndex>>,
}

#[derive(Default)]
struct Topics {
    is_running: bool,
    senders: BTreeMap<Topic, watch::Sender<()>>,
}

/// Log index that included every acknowledged write when the leader was asked.
#[derive(Clone, Copy)]
struct LeaderIndex {
    asked_at: Instant,
    index: u64,
}

/// Wakes one blocking query.
pub(crate) struct Wakeup {
    owner: Arc<BlockingQueries>,
    topic: Topic,
    receiver: watch::Receiver<()>,
}

impl Wakeup {
    /// Completes when the topic has changed since the last call.
    pub(crate) async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Wakeup {
    fn drop(&mut self) {
        let mut topics = self.owner.topics.lock();
        // The receiver of this request still counts.
        if topics.senders.get(&self.topic).is_some_and(|sender| sender.receiver_count() <= 1) {
            topics.senders.remove(&self.topic);
        }
        if topics.senders.is_empty() {
            self.owner.idle.notify_one();
        }
    }
}

impl BlockingQueries {
    /// `catalog` is this master's service catalog.
    pub fn new(catalog: Arc<SharedCatalog>) -> Self {
        Self { catalog, ..Self::default() }
    }

    /// Subscribes to changes that happen after this call. Read the state afterwards, so that no change is missed.
    pub(crate) fn subscribe(self: &Arc<Self>, store: &Arc<dyn StateStore>, topic: Topic) -> Wakeup {
        let mut topics = self.topics.lock();
        let receiver = match topics.senders.get(&topic) {
            Some(sender) => sender.subscribe(),
            None => {
                let (sender, receiver) = watch::channel(());
                topics.senders.insert(topic.clone(), sender);
                receiver
            }
        };
        if !topics.is_running {
            topics.is_running = true;
            let applied = store.applied_index();
            env::spawn(Arc::clone(self).run(Arc::clone(store), applied, store.snapshot()));
        }
        drop(topics);
        Wakeup { owner: Arc::clone(self), topic, receiver }
    }

    /// Wakes requests until none are left.
    async fn run(
        self: Arc<Self>,
        store: Arc<dyn StateStore>,
        mut applied: watch::Receiver<u64>,
        mut seen: View,
    ) {
        let mut seen_catalog = self.catalog.at(&seen);
        loop {
            let is_stopped = tokio::select! {
                changed = applied.changed() => changed.is_err(),
                () = self.idle.notified() => false,
            };
            let current = store.snapshot();
            let mut changed = changed_topics(&seen, &current);
            let catalog = self.catalog.at(&current);
            changed.extend(catalog.services_changed_since(&seen_catalog).into_iter().map(Topic::Service));
            seen_catalog = catalog;
            seen = current;
            let mut topics = self.topics.lock();
            if is_stopped || topics.senders.is_empty() {
                topics.is_running = false;
                return;
            }
            for sender in changed.iter().filter_map(|topic| topics.senders.get(topic)) {
                sender.send_replace(());
            }
        }
    }

    /// Returns the leader's log index, fetched after this call began. Concurrent calls share one request to the
    /// leader, so that many clients can reconnect at once after a change of leader.
    pub(crate) async fn leader_index<E>(&self, ask: impl Future<Output = Result<u64, E>>) -> Result<u64, E> {
        let arrived_at = Instant::now();
        let mut cached = self.leader_index.lock().await;
        if let Some(cached) = cached.filter(|cached| cached.asked_at > arrived_at) {
            return Ok(cached.index);
        }
        let asked_at = Instant::now();
        let index = ask.await?;
        *cached = Some(LeaderIndex { asked_at, index });
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use platformd_base::env::ManualClock;
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_core::state::{Command, KvOperation, KvWrite};

    #[tokio::test]
    async fn change_wakes_only_requests_for_its_topic() {
        let memory = Arc::new(InMemoryStore::new(Arc::new(ManualClock::at(1_000))));
        let (store, queries): (Arc<dyn StateStore>, _) =
            (memory.clone(), Arc::new(BlockingQueries::default()));
        let topics = [
            Topic::Key("a/b".into()),
            Topic::Prefix("a/".into()),
            Topic::Key("a/c".into()),
            Topic::Prefix("b".into()),
            Topic::Sessions,
            Topic::Catalog,
            Topic::Service("web".into()),
        ];
        let mut waiting = topics.map(|topic| queries.subscribe(&store, topic));
        let write = KvWrite { key: "a/b".into(), ..KvWrite::default() };
        memory.record(vec![Command::ChangeKeys { operations: vec![KvOperation::Set(write)] }]);
        waiting[0].changed().await;
        let woken = waiting.iter_mut().skip(1).map(|it| it.changed().now_or_never().is_some());
        assert_eq!(woken.collect::<Vec<_>>(), [true, false, false, false, false, false]);
    }
}
