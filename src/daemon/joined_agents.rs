//! The master's side of agents with a key of their own: checks their keys, and keeps their list of masters current.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::dispatcher::Dispatcher;
use crate::env;
use crate::raft::RaftHandle;
use crate::store::StateStore;
use crate::transport::{AgentKeys, Connection, DIAL_TIMEOUT, KeyStatus, MasterList, Security};

/// How often the members and the cluster secret are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Agents reconnect within this time, so that their handshakes do not all come at once.
const RECONNECT_SPREAD_MILLIS: u64 = 1_000;

#[derive(Clone)]
pub(super) struct JoinedAgents {
    pub(super) keys: AgentKeys,
    masters: watch::Receiver<MasterList>,
}

impl JoinedAgents {
    /// The background task ends with the last clone.
    pub(super) fn start(raft: &RaftHandle, security: &Security) -> Self {
        let (membership, is_secured, security) = (raft.membership(), security.is_on(), security.clone());
        let current = move || {
            let addresses = membership.members().into_iter().map(|member| member.at.cluster_address);
            let addresses = addresses.filter(|address| !address.is_empty()).collect();
            MasterList { addresses, keys: security.master_keys() }
        };
        let (sender, masters) = watch::channel(current());
        if is_secured {
            env::spawn(async move {
                while timeout(CHECK_INTERVAL, sender.closed()).await.is_err() {
                    let latest = current();
                    if *sender.borrow() != latest {
                        sender.send_replace(latest);
                    }
                }
            });
        }
        Self { keys: agent_keys(raft.store()), masters }
    }

    /// Sends the list of masters, which such an agent expects first on every connection. Returns its later changes.
    pub(super) async fn greet(&self, connection: &mut Connection) -> Option<watch::Receiver<MasterList>> {
        let mut changes = self.masters.clone();
        let masters = changes.borrow_and_update().clone();
        timeout(DIAL_TIMEOUT, connection.send(&masters)).await.ok()?.ok().map(|()| changes)
    }

    /// Sends the list of masters, and then serves the agent until that list changes. The agent connects again at once.
    pub(super) async fn serve(
        &self,
        dispatcher: Arc<Dispatcher>,
        mut connection: Connection,
        shutdown: &CancellationToken,
    ) {
        let Some(mut changes) = self.greet(&mut connection).await else { return };
        let outdated = shutdown.child_token();
        let end_when_outdated = async {
            let _ = changes.changed().await;
            sleep(Duration::from_millis(env::random_u64() % RECONNECT_SPREAD_MILLIS)).await;
            outdated.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = dispatcher.serve(connection, outdated.clone()) => {}
            () = end_when_outdated => {}
        }
    }
}

fn agent_keys(store: Arc<dyn StateStore>) -> AgentKeys {
    AgentKeys::new(move |key| {
        let has_leader = store.leadership().borrow().leader.is_some();
        let view = store.snapshot();
        match view.joins.has_key(&key.to_string()) {
            true => KeyStatus::Valid,
            false if view.removed_agent(&key.to_string()).is_some() => KeyStatus::Revoked,
            false if has_leader && view.cluster.is_some() => KeyStatus::Unknown,
            false => KeyStatus::Undecided,
        }
    })
}
