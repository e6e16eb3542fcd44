//! Tells agents with a revoked key of their removal, and remembers which of them still call.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::{Dispatcher, fence};
use platformd_base::transport::{Connection, KeyResponse, PublicKey};
use platformd_core::protocol::ToRemovedAgent;

/// A removed agent calls at least every 15 s. After this time without a call, it counts as switched off.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The time of the latest call with each revoked key. The state limits the number of such keys.
#[derive(Default)]
pub struct RevokedKeyCalls(Mutex<BTreeMap<String, Instant>>);

impl RevokedKeyCalls {
    pub fn keys(&self) -> Vec<String> {
        self.recent().keys().cloned().collect()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut calls = self.0.lock();
        calls.retain(|_, at| at.elapsed() < SILENCE_MAX);
        calls
    }
}

impl Dispatcher {
    pub fn revoked_key_calls(&self) -> Arc<RevokedKeyCalls> {
        Arc::clone(&self.revoked_key_calls)
    }

    /// The key of the connection, if it is one that no agent has now.
    pub fn revoked_key(&self, connection: &Connection) -> Option<PublicKey> {
        connection.agent_key().filter(|key| !self.store.snapshot().joins.has_key(&key.to_string()))
    }

    /// Reads nothing from the connection.
    ///
    /// # Errors
    /// If the connection fails, or this master no longer leads.
    pub async fn serve_removed(&self, mut connection: Connection, key: PublicKey) -> io::Result<()> {
        connection.send(&KeyResponse::Revoked { revoked: key }).await?;
        let leadership = self.store.leadership().borrow().clone();
        if !leadership.is_leader {
            let leader = leadership.leader.map(|master| master.cluster);
            return connection.send(&ToRemovedAgent::Redirect { leader }).await;
        }
        let view = self.store.consistent_snapshot().await.map_err(io::Error::other)?;
        let key = key.to_string();
        let Some((removed, fence)) = view.removed_agent(&key).zip(fence(&view, leadership.term)) else {
            return Ok(());
        };
        if self.revoked_key_calls.recent().insert(key, Instant::now()).is_none() {
            tracing::warn!(agent = %removed.agent, hostname = removed.hostname, "removed agent called");
        }
        connection.send(&ToRemovedAgent::Removed { fence }).await
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn forgets_an_agent_that_no_longer_calls() {
        let calls = RevokedKeyCalls::default();
        calls.recent().insert("key".to_owned(), Instant::now());
        tokio::time::advance(SILENCE_MAX / 2).await;
        assert_eq!(calls.keys(), ["key"]);
        tokio::time::advance(SILENCE_MAX / 2).await;
        assert!(calls.keys().is_empty());
    }
}
