//! The frequent reports: requests per version of upgrades that are judged, and the load of autoscaled apps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::error_window::ErrorWindow;
use platformd_core::domain::{
    AgentId, AppId, ErrorRate, Load, RolloutPhase, Scalar, SpecVersion, TaskId, VersionErrorRates,
};
use platformd_core::protocol::Watch;
use platformd_core::state::{AgentRow, ClusterState};

/// Maximum number of upgrades that are judged at the same time.
const JUDGED_APPS_MAX: usize = 1_000;

/// A version is judged by its requests of this time.
const JUDGED_PERIOD: Duration = Duration::from_secs(300);

/// The rate of requests is the average of this time.
const LOAD_PERIOD: Duration = Duration::from_secs(10);

/// Older measurements count as missing.
const CPUS_AGE_MAX: Duration = Duration::from_secs(15);
const REQUESTS_AGE_MAX: Duration = Duration::from_secs(5);

/// A proxy keeps serving without its agent. If it had requests when the reports ended, they count as missing for so long.
const SILENT_PROXY_KEPT: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(super) struct WatchedApps {
    judged: BTreeMap<AppId, JudgedUpgrade>,
    autoscaled: BTreeMap<AppId, AppLoad>,
    /// The proxies whose latest report had requests to autoscaled apps.
    busy_proxies: BTreeMap<AgentId, (Instant, BTreeSet<AppId>)>,
}

#[derive(Default)]
struct JudgedUpgrade {
    /// The `last_config_change` of the new version.
    config: SpecVersion,
    /// Until the new version got all requests.
    old: ErrorWindow,
    old_in_canary: ErrorWindow,
    new_in_canary: ErrorWindow,
    new_in_bake: ErrorWindow,
    /// Since the start of the phase, for a canary that gets too few requests within [`JUDGED_PERIOD`].
    whole_canary: VersionErrorRates,
}

#[derive(Default)]
struct AppLoad {
    /// `None` while requests are not watched.
    requests_since: Option<Instant>,
    requests: ErrorWindow,
    cpus: BTreeMap<TaskId, (Instant, Scalar)>,
}

fn phase(state: &ClusterState, app: &AppId) -> Option<RolloutPhase> {
    Some(state.begun_rollout(app)?.phase)
}

/// The upgrades that are judged or soon will be, each with its new configuration.
fn judged_upgrades(state: &ClusterState) -> impl Iterator<Item = (&AppId, SpecVersion)> {
    let upgrades = state.deployments.values().filter(|row| !row.is_rollback);
    upgrades.flat_map(|row| row.plan.upgraded_apps()).filter_map(move |app| {
        let current = state.current(app).filter(|it| it.spec.upgrade.options.judges_requests())?;
        let is_judged = phase(state, app)? != RolloutPhase::Replacing && current.spec.has_counted_requests();
        is_judged.then_some((app, current.last_config_change))
    })
}

impl WatchedApps {
    /// Returns what agents must report. `earlier_errors` has the requests of an app before its upgrade.
    pub(super) fn update(
        &mut self,
        state: &ClusterState,
        autoscaled: &BTreeSet<AppId>,
        now: Instant,
        earlier_errors: impl Fn(&AppId) -> ErrorWindow,
    ) -> BTreeMap<AppId, Watch> {
        let mut watches: BTreeMap<AppId, Watch> = BTreeMap::new();
        let mut earlier = std::mem::take(&mut self.judged);
        for (app, config) in judged_upgrades(state).take(JUDGED_APPS_MAX) {
            let begin = || JudgedUpgrade { config, old: earlier_errors(app), ..JudgedUpgrade::default() };
            let upgrade =
                earlier.remove(app).filter(|upgrade| upgrade.config == config).unwrap_or_else(begin);
            self.judged.insert(app.clone(), upgrade);
            watches.entry(app.clone()).or_default().requests = true;
        }
        self.autoscaled.retain(|app, _| autoscaled.contains(app));
        for app in autoscaled {
            let Some(policy) = state.apps.get(app).and_then(|row| row.autoscaling) else { continue };
            let (load, watch) =
                (self.autoscaled.entry(app.clone()).or_default(), watches.entry(app.clone()).or_default());
            load.requests_since = policy.requests_per_second.map(|_| load.requests_since.unwrap_or(now));
            watch.requests |= policy.requests_per_second.is_some();
            watch.cpus = policy.cpu_percent.is_some();
        }
        watches
    }

    pub(super) fn record_cpus(
        &mut self,
        agent: &AgentId,
        tasks: &[(TaskId, Scalar)],
        state: &ClusterState,
        now: Instant,
    ) {
        for (task, cpus) in tasks {
            if let Some((instance, row)) = state.task(task).filter(|(_, row)| row.agent == *agent)
                && let Some(load) = self.autoscaled.get_mut(&instance.app)
            {
                load.cpus.insert(row.id.clone(), (now, *cpus));
            }
        }
    }

    pub(super) fn record_requests(
        &mut self,
        agent: &AgentId,
        tasks: &[(TaskId, ErrorRate)],
        state: &ClusterState,
        now: Instant,
    ) {
        let mut loaded = BTreeSet::new();
        for (task, rate) in tasks {
            // The task may have ended with these requests, and its instance may have another one already.
            let Some(instance) = task.parts().and_then(|(id, _)| state.instances.get(&id)) else { continue };
            let app = &instance.app;
            if let Some(load) = self.autoscaled.get_mut(app) {
                load.requests.add(*rate, LOAD_PERIOD, now);
                loaded.insert(app.clone());
            }
            if let Some((upgrade, phase)) = self.judged.get_mut(app).zip(phase(state, app)) {
                let is_new = state.config_of(instance) == Some(upgrade.config);
                upgrade.record(*rate, is_new, phase, now);
            }
        }
        if loaded.is_empty() {
            self.busy_proxies.remove(agent);
        } else {
            self.busy_proxies.insert(agent.clone(), (now, loaded));
        }
    }

    pub(super) fn version_errors(
        &self,
        app: &AppId,
        state: &ClusterState,
        now: Instant,
    ) -> Option<VersionErrorRates> {
        let config = state.current(app)?.last_config_change;
        let upgrade = self.judged.get(app).filter(|upgrade| upgrade.config == config)?;
        let recent = |window: &ErrorWindow| window.sum(Duration::ZERO..JUDGED_PERIOD, now);
        let rollout = state.begun_rollout(app)?;
        match rollout.phase {
            RolloutPhase::Canary => {
                let rates = VersionErrorRates {
                    old: recent(&upgrade.old_in_canary),
                    new: recent(&upgrade.new_in_canary),
                };
                let has_enough = rates.missing_requests(&state.current(app)?.spec.upgrade.options) == 0;
                Some(if has_enough { rates } else { upgrade.whole_canary })
            }
            RolloutPhase::Baking => {
                let old = rollout.baseline.unwrap_or_else(|| upgrade.old.sum_of_last(JUDGED_PERIOD));
                Some(VersionErrorRates { old, new: recent(&upgrade.new_in_bake) })
            }
            RolloutPhase::Starting | RolloutPhase::Replacing => None,
        }
    }

    pub(super) fn all_version_errors(
        &self,
        state: &ClusterState,
        now: Instant,
    ) -> BTreeMap<AppId, VersionErrorRates> {
        self.judged
            .keys()
            .filter_map(|app| Some((app.clone(), self.version_errors(app, state, now)?)))
            .collect()
    }

    /// Also drops outdated measurements.
    pub(super) fn loads(&mut self, state: &ClusterState, now: Instant) -> Vec<(AppId, Load)> {
        let age = |at: &Instant| now.duration_since(*at);
        self.busy_proxies
            .retain(|agent, (at, _)| age(at) < SILENT_PROXY_KEPT && state.agents.contains(agent));
        let silent = self.busy_proxies.values().filter(|(at, _)| age(at) >= REQUESTS_AGE_MAX);
        let incomplete: BTreeSet<&AppId> = silent.flat_map(|(_, apps)| apps).collect();
        let cannot_report = |row: &AgentRow| row.has_reachable_proxy() && !row.info.is_supported();
        let can_count = self.autoscaled.values().any(|load| load.requests_since.is_some())
            && state.has_proxies()
            && !state.agents.values().any(|row| cannot_report(row));
        let mut loads = Vec::new();
        for (app, load) in &mut self.autoscaled {
            load.cpus.retain(|_, (at, _)| age(at) < CPUS_AGE_MAX);
            let requests = load.requests.sum(Duration::ZERO..LOAD_PERIOD, now).requests;
            let thousandths = requests.saturating_mul(1_000) / LOAD_PERIOD.as_secs();
            let has_whole_period = load.requests_since.is_some_and(|since| age(&since) >= LOAD_PERIOD);
            let load = Load {
                cpus: load.cpus.iter().map(|(task, (_, cpus))| (task.clone(), *cpus)).collect(),
                requests_per_second: Scalar::from_thousandths(thousandths),
                has_all_requests: can_count && has_whole_period && !incomplete.contains(app),
            };
            loads.push((app.clone(), load));
        }
        loads
    }
}

impl JudgedUpgrade {
    fn record(&mut self, rate: ErrorRate, is_new: bool, phase: RolloutPhase, now: Instant) {
        let add = |window: &mut ErrorWindow| window.add(rate, JUDGED_PERIOD, now);
        match (phase, is_new) {
            (RolloutPhase::Starting, false) => add(&mut self.old),
            (RolloutPhase::Canary, false) => {
                add(&mut self.old);
                add(&mut self.old_in_canary);
                self.whole_canary.old = self.whole_canary.old.plus(rate);
            }
            (RolloutPhase::Canary, true) => {
                add(&mut self.new_in_canary);
                self.whole_canary.new = self.whole_canary.new.plus(rate);
            }
            (RolloutPhase::Baking, true) => add(&mut self.new_in_bake),
            _ => {}
        }
    }
}
