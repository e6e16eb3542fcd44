//! Runs one controller: a pass after each change of the state, with backoff and throttling.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{Controller, ControllerError, LeaderStore};
use platformd_core::state::ClusterState;

/// First backoff after a proposal that failed or had no effect. Doubles each time.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Ratio of the pause after a pass to the duration of the pass, for controllers that scan everything. Limits them to 5 % of
/// one CPU.
const THROTTLE_FACTOR: u32 = 19;

/// Shorter pauses are skipped, so that passes under about 5 ms are not throttled.
const THROTTLE_MIN: Duration = Duration::from_millis(100);

/// Longest pause after a pass. It bounds how long a change waits to be processed.
const THROTTLE_MAX: Duration = Duration::from_secs(2);

/// Longest pause for each app, job, agent and instance. In a small cluster, a long pass only means that the machine was busy.
const THROTTLE_PER_ROW: Duration = Duration::from_micros(100);

/// Most log entries concern few controllers. One that finds nothing to do in many passes in quick succession runs only once
/// per interval, until it proposes something or the entries become rare again.
const IDLE_PASS_INTERVAL: Duration = Duration::from_millis(10);
const IDLE_PASSES_AT_ONCE_MAX: u32 = 20;

#[derive(Default)]
struct IdlePasses {
    /// When the latest passes would have ended if each had taken an interval.
    paced_until: Option<Instant>,
}

impl IdlePasses {
    /// Returns the pause before the next pass.
    fn record(&mut self, is_idle: bool, now: Instant) -> Duration {
        let until = self.paced_until.map_or(now, |until| until.max(now)) + IDLE_PASS_INTERVAL;
        self.paced_until = is_idle.then_some(until);
        let ahead = self.paced_until.map_or(Duration::ZERO, |until| until - now);
        ahead.saturating_sub(IDLE_PASS_INTERVAL * IDLE_PASSES_AT_ONCE_MAX)
    }
}

enum Wake {
    Ended,
    Reconcile,
}

/// Runs a pass after each change of the state, when `wake` changes, and at the time that the
/// previous pass returned. Returns when the term ends.
pub(super) async fn run_controller(
    mut controller: Box<dyn Controller>,
    store: LeaderStore,
    mut wake: watch::Receiver<u64>,
    ended: CancellationToken,
) {
    let mut applied = store.applied_index();
    let mut failures = 0;
    let mut idle_passes = IdlePasses::default();
    loop {
        applied.borrow_and_update();
        wake.borrow_and_update();
        if !controller.runs_after_restore() && store.snapshot().0.is_braked_after_restore() {
            match next_wake(&mut applied, &mut wake, None, &ended).await {
                Wake::Ended => return,
                Wake::Reconcile => continue,
            }
        }
        let (started_at, time_proposing_before) = (Instant::now(), store.time_proposing());
        let entries_before = store.proposed_entries();
        let result = tokio::select! {
            biased;
            () = ended.cancelled() => return,
            result = controller.reconcile() => result,
        };
        let next_check_at = match result {
            Ok(next_check_at) => {
                failures = 0;
                next_check_at
            }
            Err(ControllerError::TermEnded) => return,
            Err(ControllerError::ProposalFailed(error)) => {
                failures += 1;
                tracing::warn!(controller = controller.name(), %error, failures, "proposal failed");
                Some(Instant::now())
            }
        };
        let compute_time =
            started_at.elapsed().saturating_sub(store.time_proposing().saturating_sub(time_proposing_before));
        let retries = failures.max(store.consecutive_noops());
        if retries > 0 && back_off(retries, &ended).await {
            return;
        }
        if controller.scans_everything()
            && let Some(pause) = throttle(compute_time, rows(&store.snapshot().0))
            && tokio::time::timeout(pause, ended.cancelled()).await.is_ok()
        {
            return;
        }
        let pause = idle_passes.record(store.proposed_entries() == entries_before, Instant::now());
        if !pause.is_zero() && tokio::time::timeout(pause, ended.cancelled()).await.is_ok() {
            return;
        }
        match next_wake(&mut applied, &mut wake, next_check_at, &ended).await {
            Wake::Ended => return,
            Wake::Reconcile => {}
        }
    }
}

async fn next_wake(
    applied: &mut watch::Receiver<u64>,
    wake: &mut watch::Receiver<u64>,
    next_check_at: Option<Instant>,
    ended: &CancellationToken,
) -> Wake {
    let timer = async {
        match next_check_at {
            Some(at) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = ended.cancelled() => Wake::Ended,
        changed = applied.changed() => if changed.is_ok() { Wake::Reconcile } else { Wake::Ended },
        changed = wake.changed() => if changed.is_ok() { Wake::Reconcile } else { Wake::Ended },
        () = timer => Wake::Reconcile,
    }
}

/// Returns whether the term ended during the wait.
async fn back_off(retries: u32, ended: &CancellationToken) -> bool {
    let wait = BACKOFF_MIN.saturating_mul(1 << retries.saturating_sub(1).min(10)).min(BACKOFF_MAX);
    tokio::time::timeout(wait, ended.cancelled()).await.is_ok()
}

fn rows(state: &ClusterState) -> usize {
    state.apps.len() + state.jobs.len() + state.agents.len() + state.instances.len()
}

/// The pause after a pass.
fn throttle(compute_time: Duration, rows: usize) -> Option<Duration> {
    let max = THROTTLE_PER_ROW.saturating_mul(u32::try_from(rows).unwrap_or(u32::MAX)).min(THROTTLE_MAX);
    Some(compute_time.saturating_mul(THROTTLE_FACTOR).min(max)).filter(|pause| *pause >= THROTTLE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_pass_causes_a_pause_only_in_a_large_cluster() {
        let millis = Duration::from_millis;
        assert_eq!(throttle(millis(500), 20), None);
        assert_eq!(throttle(millis(4), 100_000), None);
        assert_eq!(throttle(millis(10), 100_000), Some(millis(190)));
        assert_eq!(throttle(millis(500), 100_000), Some(THROTTLE_MAX));
    }

    #[test]
    fn pauses_only_after_many_idle_passes_in_quick_succession() {
        let (mut passes, mut now) = (IdlePasses::default(), Instant::now());
        for _ in 0..IDLE_PASSES_AT_ONCE_MAX {
            assert_eq!(passes.record(true, now), Duration::ZERO);
        }
        for _ in 0..100 {
            assert_eq!(passes.record(true, now), IDLE_PASS_INTERVAL);
            now += IDLE_PASS_INTERVAL;
        }
        assert_eq!(passes.record(false, now), Duration::ZERO, "it has work again");
        for _ in 0..100 {
            assert_eq!(passes.record(true, now), Duration::ZERO);
            now += IDLE_PASS_INTERVAL;
        }
    }
}
