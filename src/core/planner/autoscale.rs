//! Decides how many instances an autoscaled app needs for its load.
//!
//! The number follows the total load, so instances that are pending or starting do not raise it further. Missing
//! measurements can only hide load, so they never lower it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::domain::{
    AppId, AutoscalePolicy, AutoscaleState, AutoscaleStatus, Load, RunSpec, ScaleCause, SpecVersion,
    Timestamp,
};
use crate::state::{ClusterState, Command, InstanceRow, TaskRow};

/// Shortest time between two steps up. It limits the number of events while the load rises.
const STEP_INTERVAL: Duration = Duration::from_secs(3);

/// For so long after it is ready, an instance may use CPU to compile and fill caches.
const WARM_UP: Duration = Duration::from_secs(60);

/// What the autoscaler of one app knows from its earlier passes. With the default, no instance stops for a cooldown.
#[derive(Clone, Debug, Default)]
pub struct AutoscaleMemory {
    /// Policy, version and number of instances at the previous pass.
    previous: Option<(AutoscalePolicy, SpecVersion, u32)>,
    /// The numbers needed within the cooldown that no later one has reached, highest first.
    peaks: VecDeque<(Duration, u32)>,
    lowered_by_user_at: Option<Duration>,
    raised_at: Option<Duration>,
    /// The time of the latest log entry, and when it was first seen.
    entry_at: (Timestamp, Duration),
}

impl AutoscaleMemory {
    /// Notices what users have changed. Steps of the autoscaler keep the version.
    fn observe(&mut self, policy: AutoscalePolicy, version: SpecVersion, instances: u32, now: Duration) {
        let Some((earlier_policy, earlier_version, earlier)) =
            self.previous.replace((policy, version, instances))
        else {
            self.peaks.push_back((now, instances));
            return;
        };
        if version != earlier_version && instances != earlier {
            self.lowered_by_user_at = (instances < earlier).then_some(now);
            self.peaks = [(now, instances)].into();
        }
        self.lowered_by_user_at.take_if(|at| policy != earlier_policy || now >= *at + policy.cooldown());
    }

    /// The time of the log, which stands still while nothing is written.
    fn log_time(&mut self, state: &ClusterState, now: Duration) -> Timestamp {
        if self.entry_at.0 != state.now {
            self.entry_at = (state.now, now);
        }
        state.now.plus(now.saturating_sub(self.entry_at.1))
    }

    /// Returns the highest number that was needed within the cooldown.
    fn record(&mut self, needed: u32, cooldown: Duration, now: Duration) -> u32 {
        self.peaks.retain(|(at, peak)| *peak > needed && now < *at + cooldown);
        self.peaks.push_back((now, needed));
        self.peaks.front().map_or(needed, |(_, peak)| *peak)
    }
}

/// What the measurements say.
struct Demand {
    /// The highest number that a target asks for, without the limits. `None` if nothing was measured.
    needed: Option<(u32, ScaleCause)>,
    /// Whether nothing is missing that could hide load.
    is_complete: bool,
    status: AutoscaleStatus,
}

/// Rounds up.
fn quotient(dividend: u64, divisor: u64) -> u32 {
    u32::try_from(dividend.div_ceil(divisor.max(1))).unwrap_or(u32::MAX)
}

fn demand(
    state: &ClusterState,
    app: &AppId,
    spec: &RunSpec,
    policy: &AutoscalePolicy,
    load: &Load,
    now: Timestamp,
) -> Demand {
    let cpus = policy.full_cpus(spec);
    let can_serve = state.can_serve(app);
    // Instances that are not ready often use much CPU to start.
    let (serving, others): (Vec<&InstanceRow>, Vec<&InstanceRow>) = state
        .app_instances(app)
        .filter(|row| row.is_counted() && row.is_live())
        .partition(|row| can_serve(row));
    let mut demand = Demand {
        needed: None,
        is_complete: !serving.is_empty() && others.is_empty() && state.brake().is_none(),
        status: AutoscaleStatus::default(),
    };
    let mut needs = Vec::new();
    if let Some(target) = policy.cpu_percent {
        let tasks = serving.iter().filter_map(|row| row.task.as_ref());
        let measured: Vec<(&TaskRow, u64)> = tasks
            .filter_map(|task| Some((task, load.cpus.get(&task.id)?.thousandths().saturating_mul(100))))
            .collect();
        demand.is_complete &= measured.len() == serving.len();
        if !measured.is_empty() {
            let allowed = cpus.thousandths().saturating_mul(target.into());
            let counted = |(task, used): &(&TaskRow, u64)| {
                let is_warm = task.ready_at.or(task.started_at).is_some_and(|at| now.since(at) >= WARM_UP);
                if is_warm { *used } else { allowed.min(*used) }
            };
            let used = measured.iter().map(|(_, used)| *used).fold(0, u64::saturating_add);
            let percent = quotient(used, cpus.thousandths().saturating_mul(measured.len() as u64));
            demand.status.cpu_percent = Some(percent);
            let needed = quotient(measured.iter().map(counted).fold(0, u64::saturating_add), allowed);
            needs.push((needed, ScaleCause::Cpu { percent, target }));
        }
    }
    if let Some(target) = policy.requests_per_second {
        demand.is_complete &= load.has_all_requests;
        let requests = load.requests_per_second.thousandths();
        if load.has_all_requests || requests > 0 {
            // Beside a canary, each version has the desired number.
            let instances = u64::from(spec.instances).min(serving.len() as u64);
            let per_second = quotient(requests, 1_000 * instances.max(1));
            demand.status.requests_per_second = Some(per_second);
            needs.push((
                quotient(requests, 1_000 * u64::from(target)),
                ScaleCause::Requests { per_second, target },
            ));
        }
    }
    demand.needed = needs.into_iter().max_by_key(|(needed, _)| *needed);
    demand
}

/// One pass for one app. `now` is the time since any fixed moment. `None` if the app is not autoscaled.
pub fn autoscale(
    state: &ClusterState,
    app: &AppId,
    load: &Load,
    memory: &mut AutoscaleMemory,
    now: Duration,
) -> Option<(AutoscaleStatus, Option<Command>)> {
    let (row, spec) = (state.apps.get(app)?, &state.current(app)?.spec);
    let (policy, instances) = (row.autoscaling?, spec.instances);
    memory.observe(policy, row.version, instances, now);
    let Demand { needed, is_complete, status } =
        demand(state, app, spec, &policy, load, memory.log_time(state, now));
    let reason_to_rest = match instances {
        0 => Some(AutoscaleState::Stopped),
        _ if policy.conflict(spec).is_some() => Some(AutoscaleState::Unsupported),
        _ => state.app_deployments(app).next().map(|_| AutoscaleState::Deploying),
    };
    let step =
        |to, cause| Command::Autoscale { app: app.clone(), version: row.version, from: instances, to, cause };
    let has_rested = memory.raised_at.is_none_or(|at| now >= at + STEP_INTERVAL);
    if let Some(reason) = reason_to_rest {
        memory.record(instances, policy.cooldown(), now);
        let can_rise = reason == AutoscaleState::Deploying && has_rested && state.can_grow_in_canary(app);
        let raised = needed.map(|(needed, cause)| (policy.limit(needed), cause));
        let raised = raised.filter(|(to, _)| can_rise && *to > instances);
        memory.raised_at = raised.map(|_| now).or(memory.raised_at);
        return Some((
            AutoscaleStatus { state: reason, ..status },
            raised.map(|(to, cause)| step(to, cause)),
        ));
    }
    let limits = ScaleCause::Limits { min: policy.min, max: policy.max };
    let (needed, cause) = needed.unwrap_or((instances, limits));
    let desired = policy.limit(if is_complete { needed } else { needed.max(instances) });
    let peak = policy.limit(memory.record(desired, policy.cooldown(), now));
    let is_held = desired > instances && memory.lowered_by_user_at.is_some();
    let can_rise = !is_held && has_rested;
    let (to, cause) = match policy.limit(instances) {
        limited if limited != instances => (limited, limits),
        _ if desired > instances && can_rise => {
            memory.raised_at = Some(now);
            (desired, cause)
        }
        _ => (peak.min(instances), cause),
    };
    let reason = match desired {
        _ if is_held => AutoscaleState::ScaledByUser,
        _ if needed > policy.max => AutoscaleState::AtMaximum,
        _ if !is_complete => AutoscaleState::NoMeasurements,
        desired if desired < to => AutoscaleState::CoolingDown,
        _ => AutoscaleState::Steady,
    };
    Some((AutoscaleStatus { state: reason, ..status }, (to != instances).then(|| step(to, cause))))
}
