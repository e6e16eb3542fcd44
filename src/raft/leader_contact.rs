//! Detects on a follower that the leader no longer responds.
//!
//! openraft reports the last leader until another one is elected. That may never happen, for example if
//! this master is in a minority that is disconnected from the other masters.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::settings::RaftTiming;

/// Records when a leader last sent something to this master.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    /// A leader that has sent nothing for this long counts as silent. An election is over by then.
    timeout: Duration,
    started_at: Instant,
    state: Mutex<State>,
    resumed: Notify,
    disconnected: Notify,
}

#[derive(Debug)]
struct State {
    last: Option<Instant>,
    /// Whether the leader was silent at the last call of [`LeaderContact::remaining`].
    was_silent: bool,
}

impl LeaderContact {
    pub(crate) fn new(timing: RaftTiming) -> Self {
        Self {
            timeout: timing.lease() + timing.election_timeout,
            started_at: Instant::now(),
            state: Mutex::new(State { last: None, was_silent: true }),
            resumed: Notify::new(),
            disconnected: Notify::new(),
        }
    }

    pub(crate) fn record(&self) {
        let mut state = self.state.lock();
        state.last = Some(Instant::now());
        if std::mem::take(&mut state.was_silent) {
            self.resumed.notify_one();
        }
    }

    /// Whether any leader has contacted this master since it started.
    pub(crate) fn has_had_contact(&self) -> bool {
        self.state.lock().last.is_some()
    }

    /// Time until the leader counts as silent. `None` if it already does; the next contact then completes
    /// [`LeaderContact::resumed`].
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        let remaining = state.last.and_then(|last| self.timeout.checked_sub(last.elapsed()));
        let remaining = remaining.filter(|remaining| !remaining.is_zero());
        state.was_silent = remaining.is_none();
        remaining
    }

    /// Completes when a leader sends something after [`LeaderContact::remaining`] returned `None`.
    pub(crate) async fn resumed(&self) {
        self.resumed.notified().await;
    }

    /// Time since the last contact, or else since the start.
    pub(crate) fn silence(&self) -> Duration {
        self.state.lock().last.unwrap_or(self.started_at).elapsed()
    }

    /// Call it when a connection has ended on which a leader sent heartbeats.
    pub(crate) fn record_disconnection(&self) {
        self.disconnected.notify_one();
    }

    pub(crate) async fn disconnected(&self) {
        self.disconnected.notified().await;
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn detects_start_and_end_of_leader_silence() {
        let contact = LeaderContact::new(RaftTiming::default());
        assert!(contact.remaining().is_none() && !contact.has_had_contact());
        contact.record();
        contact.resumed().await;
        assert!(contact.has_had_contact());
        tokio::time::advance(LEADER_TIMEOUT - Duration::from_millis(1)).await;
        assert_eq!(contact.remaining(), Some(Duration::from_millis(1)));
        contact.record();
        let resumed = tokio::time::timeout(Duration::from_millis(1), contact.resumed()).await;
        assert!(resumed.is_err(), "the leader was not silent");
        tokio::time::advance(LEADER_TIMEOUT).await;
        assert_eq!(contact.remaining(), None);
        contact.record();
        contact.resumed().await;
        assert_eq!(contact.remaining(), Some(LEADER_TIMEOUT));
    }
}
