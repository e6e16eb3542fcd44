//! What agents and proxies have measured, in the memory of the leader. None of it enters the log, and a new leader begins
//! with only the coarse `week`.
//!
//! `series` keeps the rare reports about all apps, for graphs, metrics and error rates. `watched` keeps the frequent ones
//! about apps whose upgrade is judged or that are autoscaled. Times are monotonic, so a change of the clock moves nothing.

mod error_window;
mod series;
mod watched;
mod week;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use self::series::AllSeries;
pub use self::series::{AppTotals, HISTORY, Point, Rates, STEP};
use self::watched::WatchedApps;
pub use self::week::{PERIOD, Summary, WEEK, WeekFiles};
use platformd_core::domain::machine_usage::MachineUsage;
use platformd_core::domain::{AgentId, AppId, AutoscaleStatus, ErrorRate, Load, VersionErrorRates};
use platformd_core::protocol::{
    MeasurementPlan, MeasurementReport, REPORT_INTERVAL_MAX, REPORT_INTERVAL_MIN,
};
use platformd_core::state::ClusterState;

/// In larger clusters, reports are rarer, so that the leader gets at most so many per second, about so many tasks.
const REPORTS_PER_SECOND_MAX: usize = 200;
const TASKS_PER_SECOND_MAX: usize = 5_000;

/// The period that [`Measurements::recent_errors`] covers, unless reports are rarer.
const RECENT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Measurements {
    /// Not set in the simulator.
    pub week: OnceLock<WeekFiles>,
    plan: watch::Sender<Arc<MeasurementPlan>>,
    series: Mutex<AllSeries>,
    /// Locked before `series` where both are needed.
    watched: Mutex<WatchedApps>,
    machines: Mutex<BTreeMap<AgentId, Arc<MachineUsage>>>,
    autoscaling: Mutex<BTreeMap<AppId, AutoscaleStatus>>,
}

fn report_interval(agents: usize, tasks: usize) -> Duration {
    let seconds = agents.div_ceil(REPORTS_PER_SECOND_MAX).max(tasks.div_ceil(TASKS_PER_SECOND_MAX));
    let seconds = u64::try_from(seconds).unwrap_or_default().next_multiple_of(REPORT_INTERVAL_MIN.as_secs());
    Duration::from_secs(seconds).clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX)
}

impl Measurements {
    /// What agents are to report.
    pub fn plan(&self) -> watch::Receiver<Arc<MeasurementPlan>> {
        self.plan.subscribe()
    }

    pub fn record(&self, agent: &AgentId, report: MeasurementReport, state: &ClusterState, now: Instant) {
        match report {
            MeasurementReport::Usage { millis, apps } => {
                self.series.lock().record_usage(agent, millis, &apps, state, now);
            }
            MeasurementReport::Requests { millis, apps } => {
                self.series.lock().record_requests(agent, millis, &apps, state, now);
            }
            MeasurementReport::Machine(usage) => {
                self.machines.lock().extend(usage.is_within_limits().then(|| (agent.clone(), usage)));
            }
            MeasurementReport::TaskCpus(tasks) => self.watched.lock().record_cpus(agent, &tasks, state, now),
            MeasurementReport::TaskRequests(tasks) => {
                self.watched.lock().record_requests(agent, &tasks, state, now);
            }
        }
    }

    /// Forgets what decisions are based on, since agents may have reported to another leader meanwhile.
    pub fn begin_term(&self) {
        *self.watched.lock() = WatchedApps::default();
        self.autoscaling.lock().clear();
    }

    /// Watches the `autoscaled` apps, and those whose upgrade is judged.
    pub fn update_watches(&self, state: &ClusterState, autoscaled: &BTreeSet<AppId>, now: Instant) {
        let earlier_errors = |app: &AppId| self.series.lock().errors(app).cloned().unwrap_or_default();
        let watched = self.watched.lock().update(state, autoscaled, now, earlier_errors);
        // The interval grows with the cluster at once. It shrinks only once per step, since each change goes to all agents.
        let needed = report_interval(state.agents.len(), state.instances.len());
        self.change_plan(|plan| MeasurementPlan { interval: plan.interval.max(needed), watched });
    }

    /// Adds a point to the history of each app, and drops what is outdated. Call it once per [`STEP`].
    pub fn end_step(&self, state: &ClusterState, now: Instant) {
        self.series.lock().end_step(state, now);
        self.machines.lock().retain(|agent, _| state.agents.contains(agent));
        let interval = report_interval(state.agents.len(), state.instances.len());
        self.change_plan(|plan| MeasurementPlan { interval, watched: plan.watched.clone() });
    }

    fn change_plan(&self, change: impl FnOnce(&MeasurementPlan) -> MeasurementPlan) {
        self.plan.send_if_modified(|plan| {
            let changed = change(plan);
            let is_changed = changed != **plan;
            if is_changed {
                *plan = Arc::new(changed);
            }
            is_changed
        });
    }

    /// The points of the last [`HISTORY`], oldest first; without `app` those of the whole cluster.
    pub fn history(&self, app: Option<&AppId>, now: Instant) -> Vec<Point> {
        self.series.lock().history(app, now)
    }

    /// Of the points that are younger than `age`.
    pub fn summaries(&self, age: Duration, now: Instant) -> Vec<Summary> {
        self.series.lock().summaries(age, now)
    }

    /// The latest report of each agent.
    pub fn machines(&self) -> BTreeMap<AgentId, Arc<MachineUsage>> {
        self.machines.lock().clone()
    }

    /// Of each app that was ever measured.
    pub fn totals(&self) -> BTreeMap<AppId, AppTotals> {
        self.series.lock().totals()
    }

    /// The apps that have failed requests lately, and the length of that period.
    pub fn recent_errors(&self, now: Instant) -> (Vec<(AppId, ErrorRate)>, Duration) {
        let period = RECENT.max(self.plan.borrow().interval + STEP);
        (self.series.lock().recent_errors(period, now), period)
    }

    /// Of the requests that were reported between these times ago.
    pub fn error_rate(&self, app: &AppId, ages: Range<Duration>, now: Instant) -> ErrorRate {
        self.series.lock().errors(app).map(|window| window.sum(ages, now)).unwrap_or_default()
    }

    /// `None` unless the upgrade of the app is being judged.
    pub fn version_errors(
        &self,
        app: &AppId,
        state: &ClusterState,
        now: Instant,
    ) -> Option<VersionErrorRates> {
        self.watched.lock().version_errors(app, state, now)
    }

    /// Of all upgrades that are being judged.
    pub fn all_version_errors(
        &self,
        state: &ClusterState,
        now: Instant,
    ) -> BTreeMap<AppId, VersionErrorRates> {
        self.watched.lock().all_version_errors(state, now)
    }

    /// Of all autoscaled apps.
    pub fn loads(&self, state: &ClusterState, now: Instant) -> Vec<(AppId, Load)> {
        self.watched.lock().loads(state, now)
    }

    pub fn set_autoscale_statuses(&self, statuses: BTreeMap<AppId, AutoscaleStatus>) {
        *self.autoscaling.lock() = statuses;
    }

    pub fn autoscale_status(&self, app: &AppId) -> Option<AutoscaleStatus> {
        self.autoscaling.lock().get(app).copied()
    }
}
