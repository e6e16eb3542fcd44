//! Places pending instances with the scheduler and proposes their launch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::agent_eligibility::IneligibleAgentsCache;
use super::leader_store::instant_of;
use super::pending_burst::PendingBurst;
use super::{AgentEligibility, Controller, ControllerError, LeaderStats, LeaderStore};
use platformd_base::env::blocking;
use platformd_base::store::{OfferHold, OfferedAgents, View};
use platformd_base::telemetry::SchedulingMetrics;
use platformd_core::domain::{AgentId, AppId, SpecVersion, Strategy, Timestamp};
use platformd_core::scheduler::{CycleReport, PlacementIndex, make_room, placements_per_cycle};
use platformd_core::state::{ClusterState, Command, Placement};

/// How often to check again while instances are pending and agents are ineligible. A message from a silent
/// agent does not wake the controller.
const INELIGIBLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum placements per log entry, about 300 KiB. Larger entries would delay other proposals.
const PLACEMENTS_PER_ENTRY: usize = 1_024;

/// With this many pending instances, a cycle takes about 4 ms and therefore runs on a thread for blocking work.
const BLOCKING_CYCLE_MIN: usize = 1_024;

/// Making room reads all tasks. It happens at most this often, and takes at most a tenth of the time.
const MAKE_ROOM_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Scheduling {
    store: LeaderStore,
    eligibility: AgentEligibility,
    ineligible: IneligibleAgentsCache,
    offered: Arc<OfferedAgents>,
    /// The last cycle found no other agents than those that frameworks were just offered.
    needs_offered: bool,
    stats: Arc<LeaderStats>,
    metrics: SchedulingMetrics,
    placement_index: PlacementIndex,
    burst: PendingBurst,
    make_room_at: Instant,
}

impl Scheduling {
    pub(super) fn new(
        store: LeaderStore,
        eligibility: AgentEligibility,
        offered: Arc<OfferedAgents>,
        stats: Arc<LeaderStats>,
        metrics: SchedulingMetrics,
        strategy: Strategy,
    ) -> Self {
        Self {
            store,
            eligibility,
            ineligible: IneligibleAgentsCache::default(),
            offered,
            needs_offered: false,
            stats,
            metrics,
            placement_index: PlacementIndex::new(strategy),
            burst: PendingBurst::default(),
            make_room_at: Instant::now(),
        }
    }

    async fn cycle(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        let started_at = Instant::now();
        self.placement_index.update(&view);
        let max = placements_per_cycle(view.agents.len());
        let delay = self.burst.delay(self.placement_index.pending(), max, started_at);
        if delay.is_some() {
            return Ok(delay);
        }
        if !self.placement_index.has_pending() {
            LeaderStats::set(&self.stats.pending, 0);
            return self.make_room(&[]).await;
        }
        let hold =
            if std::mem::take(&mut self.needs_offered) { OfferHold::Exclusive } else { OfferHold::Recent };
        let avoided = self.offered.at_least(hold);
        let has_avoided = !avoided.is_empty();
        let report = self.decide(&view, max, avoided, now).await;
        self.burst.record_cycle(report.left);
        self.needs_offered = has_avoided && hold == OfferHold::Recent && !report.blocked.is_empty();
        self.metrics.cycle(report.placements.len(), started_at.elapsed());
        LeaderStats::set(&self.stats.pending, report.left);
        let has_ineligible = has_avoided || !self.ineligible.agents(&self.eligibility, &view).is_empty();
        let recheck_at =
            (!report.blocked.is_empty() && has_ineligible).then(|| started_at + INELIGIBLE_CHECK_INTERVAL);
        let next_check_at = report.next_check_at.map(|moment| instant_of(moment, now));
        self.launch(report.placements, view.index).await?;
        let room_at = self.make_room(&report.blocked).await?;
        let wake_at = [next_check_at, recheck_at, room_at, self.needs_offered.then_some(started_at)];
        Ok(wake_at.into_iter().flatten().min())
    }

    /// Makes room for what the last cycle has left. Returns when to try again.
    async fn make_room(
        &mut self,
        blocked: &[(AppId, SpecVersion)],
    ) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        let claimants = self.placement_index.claimants(&view, blocked, now);
        let (next_check_at, started_at) =
            (claimants.next_check_at.map(|at| instant_of(at, now)), Instant::now());
        if !claimants.need_pass(&view) {
            return Ok(next_check_at);
        }
        if started_at < self.make_room_at {
            return Ok(Some(self.make_room_at));
        }
        let ineligible = self.ineligible.agents(&self.eligibility, &view).clone();
        let stopped_before = view.rooms.stopped_for.clone();
        let changes = blocking(move || make_room(&view, &claimants, &ineligible, now)).await;
        self.make_room_at = started_at + MAKE_ROOM_INTERVAL.max(started_at.elapsed() * 10);
        if changes.is_empty() {
            return Ok(next_check_at);
        }
        let commands = changes.into_iter().map(|change| Command::MakeRoom(Box::new(change))).collect();
        self.store.propose_without_events(commands).await?;
        for change in self.store.snapshot().0.rooms.stopped_for.changes_since(&stopped_before) {
            if let Some((app, other)) = change.key.app().zip(change.after) {
                self.metrics.preemption(app.owner().scope_path(), other.owner().scope_path());
            }
        }
        Ok(next_check_at)
    }

    async fn decide(
        &mut self,
        view: &View,
        max: usize,
        mut avoided: BTreeSet<AgentId>,
        now: Timestamp,
    ) -> CycleReport {
        let mut ineligible = self.ineligible.agents(&self.eligibility, view);
        if !avoided.is_empty() {
            avoided.extend(ineligible.iter().cloned());
            ineligible = &avoided;
        }
        if self.placement_index.pending() < BLOCKING_CYCLE_MIN {
            return self.placement_index.cycle_up_to(max, view, ineligible, now);
        }
        let (mut placement_index, view, ineligible) =
            (std::mem::take(&mut self.placement_index), View::clone(view), ineligible.clone());
        // If the term ends during the cycle, the index is dropped. The next term builds a new one.
        let (placement_index, report) = blocking(move || {
            let report = placement_index.cycle_up_to(max, &view, &ineligible, now);
            (placement_index, report)
        })
        .await;
        self.placement_index = placement_index;
        report
    }

    /// Proposes placements sorted by agent, so that each agent gets all of its tasks in one message.
    async fn launch(&mut self, mut placements: Vec<Placement>, seen_at: u64) -> Result<(), ControllerError> {
        placements.sort_by(|a, b| a.agent.cmp(&b.agent));
        let mut is_first = true;
        while !placements.is_empty() {
            let rest = placements.split_off(placements.len().min(PLACEMENTS_PER_ENTRY));
            let mut part = std::mem::replace(&mut placements, rest);
            if !std::mem::take(&mut is_first) {
                self.drop_outdated(&mut part);
            }
            if !part.is_empty() {
                self.store.propose(vec![Command::LaunchTasks { placements: part, seen_at }]).await?;
            }
        }
        Ok(())
    }

    /// Drops placements on agents that became ineligible since the cycle began, and of apps in backoff.
    fn drop_outdated(&mut self, placements: &mut Vec<Placement>) {
        let (view, now) = self.store.snapshot();
        let ineligible = self.ineligible.agents(&self.eligibility, &view);
        placements.retain(|placement| {
            !ineligible.contains(&placement.agent) && !is_backing_off(&view, placement, now)
        });
    }
}

fn is_backing_off(state: &ClusterState, placement: &Placement, now: Timestamp) -> bool {
    let row = state.instances.get(&placement.instance);
    let delay = row.and_then(|row| state.launch_delay(&row.app, row.version));
    delay.is_some_and(|delay| delay.until() > now)
}

impl Controller for Scheduling {
    fn name(&self) -> &'static str {
        "scheduling"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.cycle())
    }
}
