//! Changes of the key/value store and its sessions.
//!
//! A change that would have no effect, or would fail, is answered without a log entry. Clients that wait for a lock, or
//! that write the same values every minute, therefore do not grow the log.

use std::sync::Arc;

use super::{Caller, ClusterService, ServiceError, authorization};
use platformd_base::store::SessionRenewals;
use platformd_core::domain::Timestamp;
use platformd_core::state::{
    ClusterState, Command, KvFailures, KvOperation, KvResult, KvStore, Refusal, Session,
};

/// Largest value of a key, and of all values of a transaction together.
pub const VALUE_BYTES_MAX: usize = 512 * 1024;

/// Longest key.
pub const KEY_BYTES_MAX: usize = 4096;

/// Maximum number of operations in a transaction.
pub const OPERATIONS_MAX: usize = 64;

/// Maximum number of keys.
const KEYS_MAX: usize = 100_000;

/// Maximum memory for all keys and values. Every master has them in memory and in each snapshot.
const STORE_BYTES_MAX: usize = 64 * 1024 * 1024;

const SESSIONS_MAX: usize = 10_000;

/// The results of all operations, or the operations that failed.
pub type KvOutcome = Result<Vec<KvResult>, KvFailures>;

impl ClusterService {
    /// Renewals of sessions on this master.
    pub fn session_renewals(&self) -> Arc<SessionRenewals> {
        Arc::clone(&self.renewals)
    }

    /// Carries out all operations, or none if one fails.
    ///
    /// # Errors
    /// `Invalid` if the store is full, and any error from proposing the command.
    pub async fn change_keys(
        &self,
        caller: &Caller,
        operations: Vec<KvOperation>,
    ) -> Result<KvOutcome, ServiceError> {
        caller.note_objects(operations.iter().map(KvOperation::key));
        authorization::keys(&caller.access, &self.store.snapshot(), &operations)?;
        let now = Timestamp::from_millis(self.clock.now_millis());
        if outcome_if_noop(&self.store.snapshot(), &operations, now).is_some() {
            // The local snapshot may be stale if another master is the leader now.
            let view = self.store.consistent_snapshot().await?;
            if let Some(outcome) = outcome_if_noop(&view, &operations, now) {
                caller.note_unchanged();
                return Ok(outcome);
            }
        }
        check_store_limits(&self.store.snapshot().kv, &operations)?;
        let applied = self.propose_unguarded(caller, vec![Command::ChangeKeys { operations }]).await?;
        match applied.refusal() {
            Some(Refusal::KvFailed(failures)) => Ok(Err(failures.clone())),
            Some(other) => Err(other.clone().into()),
            None => Ok(Ok(applied.kv_results.into_iter().flat_map(|(_, results)| results).collect())),
        }
    }

    /// # Errors
    /// `Invalid` if there are too many sessions, and any error from proposing the command.
    pub async fn create_session(&self, caller: &Caller, session: Session) -> Result<(), ServiceError> {
        if self.store.snapshot().kv.sessions.len() >= SESSIONS_MAX {
            let message =
                format!("There are {SESSIONS_MAX} sessions. Destroy some, or create them with a TTL.");
            return Err(ServiceError::Invalid(message));
        }
        caller.note_object(session.id.as_str());
        let session = Session { scope: caller.access.scope.clone(), ..session };
        self.propose(caller, vec![Command::CreateSession(Box::new(session))]).await?;
        Ok(())
    }

    /// Ends a session, if it exists.
    ///
    /// # Errors
    /// Any error from proposing the command.
    pub async fn end_session(&self, caller: &Caller, id: &str) -> Result<(), ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        authorization::session(&caller.access, &state, id)?;
        if state.kv.sessions.contains(id) {
            self.propose(caller, vec![Command::EndSessions { sessions: vec![id.to_owned()] }]).await?;
        }
        Ok(())
    }

    /// Restarts the TTL of a session. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// If this master cannot confirm that it is the leader.
    pub async fn renew_session(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Option<Arc<Session>>, ServiceError> {
        caller.note_unchanged();
        authorization::session(&caller.access, &self.store.snapshot(), id)?;
        let is_renewed = self.renewals.renew(id);
        // Confirm leadership after the renewal. A later leader then cannot have started its TTL timer before the renewal.
        let view = self.store.consistent_snapshot().await?;
        Ok(view.kv.sessions.get(id).filter(|_| is_renewed).cloned())
    }
}

/// The outcome, if the operations would fail or change nothing.
fn outcome_if_noop(state: &ClusterState, operations: &[KvOperation], now: Timestamp) -> Option<KvOutcome> {
    let mut changed = state.kv.clone();
    match changed.execute(operations, u64::MAX, now.max(state.now)) {
        Ok(results) => changed.entries.changes_since(&state.kv.entries).is_empty().then_some(Ok(results)),
        failed @ Err(_) => Some(failed),
    }
}

/// Requests that run at the same time may exceed the limits together, but not by much.
fn check_store_limits(kv: &KvStore, operations: &[KvOperation]) -> Result<(), ServiceError> {
    let writes = operations.iter().filter_map(KvOperation::written);
    let (mut keys, mut bytes) = (0, 0);
    for write in writes {
        let before = kv.entries.get(&write.key);
        keys += usize::from(before.is_none());
        bytes += match before {
            Some(entry) => write.value.len().saturating_sub(entry.value.len()),
            None => write.key.len() + write.value.len(),
        };
    }
    let problem = if keys > 0 && kv.entries.len() + keys > KEYS_MAX {
        format!("{KEYS_MAX} keys")
    } else if bytes > 0 && kv.bytes() + bytes > STORE_BYTES_MAX {
        format!("{} MiB", STORE_BYTES_MAX >> 20)
    } else {
        return Ok(());
    };
    Err(ServiceError::Invalid(format!(
        "The key/value store is full: it holds at most {problem}. Delete some keys."
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_base::env::ManualClock;
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_core::domain::Strategy;
    use platformd_core::state::KvWrite;
    use platformd_core::testkit::TestCluster;

    fn service() -> ClusterService {
        let clock = Arc::new(ManualClock::at(1_000));
        ClusterService::new(
            Arc::new(InMemoryStore::new(clock.clone()).with_initial_state(TestCluster::default().state)),
            clock,
            Strategy::default(),
        )
    }

    fn set(key: &str, value: &str) -> KvOperation {
        KvOperation::Set(KvWrite { key: key.into(), value: value.into(), flags: 0 })
    }

    #[tokio::test]
    async fn changes_without_effect_need_no_log_entry() {
        let service = service();
        service.create_session(&Caller::default(), Session::new("s1")).await.unwrap();
        service.create_session(&Caller::default(), Session::new("s2")).await.unwrap();
        let lock = |session: &str| {
            KvOperation::Lock(KvWrite { key: "l".into(), ..KvWrite::default() }, session.into())
        };
        for operation in [set("a", "x"), lock("s1")] {
            service.change_keys(&Caller::default(), vec![operation]).await.unwrap().unwrap();
        }
        let index = service.store().snapshot().index;
        assert!(service.change_keys(&Caller::default(), vec![set("a", "x")]).await.unwrap().is_ok());
        assert!(service.change_keys(&Caller::default(), vec![lock("s1")]).await.unwrap().is_ok());
        assert!(service.change_keys(&Caller::default(), vec![lock("s2")]).await.unwrap().is_err());
        assert!(
            service
                .change_keys(&Caller::default(), vec![KvOperation::Delete("b".into())])
                .await
                .unwrap()
                .is_ok()
        );
        service.end_session(&Caller::default(), "unknown").await.unwrap();
        assert_eq!(service.store().snapshot().index, index);
    }

    #[test]
    fn rejects_more_keys_than_fit() {
        let mut kv = KvStore::default();
        let value = "x".repeat(VALUE_BYTES_MAX);
        for at in 0..127 {
            kv.execute(&[set(&at.to_string(), &value)], at, Timestamp::default()).unwrap();
        }
        assert_eq!(check_store_limits(&kv, &[set("1", &value)]), Ok(()));
        let error = check_store_limits(&kv, &[set("new", &value)]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "The key/value store is full: it holds at most 64 MiB. Delete some keys."
        );
    }
}
