//! Tracks when clients last renewed their sessions. The times are kept only in the leader's memory, since a log entry
//! per renewal would be wasteful.
//!
//! A new leader gives each session its full TTL again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use platformd_core::state::Session;

/// A session ends after this many TTLs without a renewal. Consul does the same: clients rely on the margin between their own
/// deadline, which is one TTL, and the end of the session.
const TTL_MULTIPLIER: u32 = 2;

#[derive(Default)]
pub struct SessionRenewals(Mutex<Renewals>);

#[derive(Default)]
struct Renewals {
    /// When the TTL timer of each session was last started.
    renewed_at: BTreeMap<String, Instant>,
    /// Sessions whose end has been proposed. They can no longer be renewed.
    ending: BTreeSet<String>,
}

impl SessionRenewals {
    /// Restarts the TTL timers of all sessions.
    pub fn start_term(&self) {
        *self.0.lock() = Renewals::default();
    }

    /// Restarts the TTL timer of a session. Returns `false` if it is about to end.
    pub fn renew(&self, session: &str) -> bool {
        let mut renewals = self.0.lock();
        if renewals.ending.contains(session) {
            return false;
        }
        renewals.renewed_at.insert(session.to_owned(), Instant::now());
        true
    }

    /// Returns the expired sessions and the time of the next expiry. Starts the TTL timer of each session that it sees
    /// for the first time.
    pub fn expired<'a>(
        &self,
        sessions: impl Iterator<Item = &'a Arc<Session>>,
    ) -> (Vec<String>, Option<Instant>) {
        let now = Instant::now();
        let (mut expired, mut next) = (Vec::new(), None);
        let mut renewals = self.0.lock();
        let mut before = std::mem::take(&mut renewals.renewed_at);
        let with_ttl = sessions.filter_map(|session| Some((session, session.ttl?)));
        for (session, ttl) in with_ttl {
            let renewed_at = before.remove(&session.id).unwrap_or(now);
            let end = renewed_at + ttl.saturating_mul(TTL_MULTIPLIER);
            if end <= now {
                expired.push(session.id.clone());
            } else {
                next = Some(next.map_or(end, |other: Instant| other.min(end)));
            }
            renewals.renewed_at.insert(session.id.clone(), renewed_at);
        }
        renewals.ending = expired.iter().cloned().collect();
        (expired, next)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    fn session(id: &str, ttl: u64) -> Arc<Session> {
        let ttl = (ttl > 0).then(|| Duration::from_secs(ttl));
        Arc::new(Session { ttl, ..Session::new(id) })
    }

    #[tokio::test(start_paused = true)]
    async fn session_ends_two_ttls_after_its_latest_renewal() {
        let (renewals, sessions) = (SessionRenewals::default(), [session("a", 10), session("b", 0)]);
        let expired = || renewals.expired(sessions.iter()).0;
        assert_eq!(renewals.expired(sessions.iter()).1, Some(Instant::now() + Duration::from_secs(20)));
        advance(Duration::from_secs(19)).await;
        assert!(expired().is_empty() && renewals.renew("a"));
        advance(Duration::from_secs(19)).await;
        assert!(expired().is_empty());
        advance(Duration::from_secs(1)).await;
        assert_eq!(expired(), ["a"]);
        assert!(!renewals.renew("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_gives_each_session_its_full_ttl_again() {
        let (renewals, sessions) = (SessionRenewals::default(), [session("a", 10)]);
        let expired = || renewals.expired(sessions.iter()).0;
        assert!(expired().is_empty());
        advance(Duration::from_secs(19)).await;
        renewals.start_term();
        assert!(expired().is_empty());
        advance(Duration::from_secs(19)).await;
        assert!(expired().is_empty());
        advance(Duration::from_secs(1)).await;
        assert_eq!(expired(), ["a"]);
    }
}
