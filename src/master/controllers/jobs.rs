//! Starts runs of jobs at their scheduled times, and ends those that wait too long, with [`JobPlanner`].

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::instances::{InstanceIdGenerator, scan};
use super::leader_store::instant_of;
use super::{Controller, ControllerError, LeaderStore};
use platformd_base::env::random_uuid;
use platformd_core::domain::{JobId, RunCause, Timestamp};
use platformd_core::planner::{JobIntent, JobPlanner, plan_start};
use platformd_core::state::{ClusterState, Command};

pub(super) struct Jobs {
    store: LeaderStore,
    planner: JobPlanner,
}

impl Jobs {
    pub(super) fn new(store: LeaderStore) -> Self {
        Self { store, planner: JobPlanner::default() }
    }

    async fn plan(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, now) = self.store.snapshot();
        let mut planner = std::mem::take(&mut self.planner);
        let (planner, plan) = scan(&view, move |view| {
            let plan = planner.plan(view, now);
            (planner, plan)
        })
        .await;
        for (job, first, last) in &plan.missed {
            tracing::warn!(%job, %first, %last, "passed over scheduled times before the last one");
        }
        if !plan.intents.is_empty() {
            let mut ids = InstanceIdGenerator::at(now);
            let missed = plan.missed.into_iter().map(|(job, first, last)| ((job, last), first)).collect();
            let commands =
                plan.intents.into_iter().map(|intent| command(&view, intent, &missed, &mut ids, now));
            self.store.propose(commands.collect()).await?;
        }
        // After a failed proposal, the next pass checks all jobs.
        self.planner = planner;
        Ok(plan.next_check_at.map(|at| instant_of(at, now)))
    }
}

/// `missed` has the first time that a job passed over, by the time that is due instead.
fn command(
    state: &ClusterState,
    intent: JobIntent,
    missed: &BTreeMap<(JobId, Timestamp), Timestamp>,
    ids: &mut InstanceIdGenerator,
    now: Timestamp,
) -> Command {
    match intent {
        JobIntent::Start { job, cause } => {
            let start = plan_start(state, job, cause, now, random_uuid().as_u128(), &mut |run| ids.next(run));
            match start.cause {
                RunCause::Schedule { due, .. } => {
                    let first_missed = missed.get(&(start.job.clone(), due)).copied();
                    Command::StartScheduledRun { start: Box::new(start), first_missed }
                }
                _ => Command::StartRun(Box::new(start)),
            }
        }
        JobIntent::ExpirePinned { run } => {
            let reason = "its host was unavailable or full for too long".to_owned();
            Command::StopRun { run, reason, unless_started: false }
        }
        JobIntent::Expire { run } => {
            let reason = "no task started within startingDeadlineSeconds".to_owned();
            Command::StopRun { run, reason, unless_started: true }
        }
        JobIntent::ReplaceLost { run, instance } => {
            Command::ReplaceLostRunTask { instance, replacement: ids.next(&run) }
        }
    }
}

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        "jobs"
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.plan())
    }
}
