//! What agents measure for the leader.
//!
//! All apps are reported rarely, as sums per app. Apps that a decision depends on are watched: reported often, per task.
//! Of consecutive empty reports of a kind only the first is sent, and no report is sent again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{DURATION_BOUNDS_MICROS, DurationHistogram, RequestResult};
use crate::domain::machine_usage::MachineUsage;
use crate::domain::{AppId, ErrorRate, Scalar, TaskId};

/// The shortest and the longest interval of the reports about all apps.
pub const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(10);
pub const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(120);

/// What the leader wants to know. Each connection begins with the default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeasurementPlan {
    pub interval: Duration,
    pub watched: BTreeMap<AppId, Watch>,
}

impl Default for MeasurementPlan {
    fn default() -> Self {
        Self { interval: REPORT_INTERVAL_MIN, watched: BTreeMap::new() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    pub requests: bool,
    pub cpus: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasurementChanges {
    pub interval: Duration,
    /// The default ends the watch of an app.
    pub watches: Vec<(AppId, Watch)>,
}

impl MeasurementPlan {
    /// `None` if the plans are equal.
    pub fn changes_since(&self, earlier: &Self) -> Option<MeasurementChanges> {
        let ended = earlier.watched.keys().filter(|app| !self.watched.contains_key(*app));
        let changed = self.watched.iter().filter(|(app, watch)| earlier.watched.get(*app) != Some(*watch));
        let mut watches: Vec<_> = ended.map(|app| (app.clone(), Watch::default())).collect();
        watches.extend(changed.map(|(app, watch)| (app.clone(), *watch)));
        let is_changed = !watches.is_empty() || self.interval != earlier.interval;
        is_changed.then_some(MeasurementChanges { interval: self.interval, watches })
    }

    pub fn apply(&mut self, changes: &MeasurementChanges) {
        self.interval = changes.interval.clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX);
        self.watched.extend(changes.watches.iter().cloned());
        self.watched.retain(|_, watch| *watch != Watch::default());
    }

    pub fn watch(&self, app: &str) -> Watch {
        self.watched.get(app).copied().unwrap_or_default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeasurementReport {
    /// What the agent's tasks have used in the last `millis`, by app or run of a job.
    Usage {
        millis: u64,
        apps: Vec<(String, UsageTotals)>,
    },
    /// The HTTP requests and gRPC calls that the proxy of the host got in the last `millis`.
    Requests {
        millis: u64,
        apps: Vec<(AppId, RequestTotals)>,
    },
    /// The CPUs that the tasks of watched apps have used since the previous report.
    TaskCpus(Vec<(TaskId, Scalar)>),
    /// The requests that the proxy has sent to the tasks of watched apps since the previous report. Each attempt counts.
    TaskRequests(Vec<(TaskId, ErrorRate)>),
    Machine(Arc<MachineUsage>),
}

impl MeasurementReport {
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Usage { apps, .. } => apps.is_empty(),
            Self::Requests { apps, .. } => apps.is_empty(),
            Self::TaskCpus(tasks) => tasks.is_empty(),
            Self::TaskRequests(tasks) => tasks.is_empty(),
            Self::Machine(_) => false,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageTotals {
    pub tasks: u32,
    pub cpu_micros: u64,
    /// Time for which the CPU limit kept the tasks from running.
    pub throttled_micros: u64,
    /// At the end of the period.
    pub memory_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestTotals {
    /// In the order of [`RequestResult::ALL`]. Release 0.2 reads exactly six, so the others have a field of their own.
    pub results: [u64; 6],
    pub further_results: [u64; 4],
    /// Responses by [`DURATION_BOUNDS_MICROS`], and those that took longer.
    pub durations: [u64; DURATION_BOUNDS_MICROS.len() + 1],
    pub sum_micros: u64,
}

impl RequestTotals {
    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::saturating_add);
    }

    /// Replaces each count with `operation` of it and the count of `other`.
    pub fn combine(&mut self, other: &Self, operation: fn(u64, u64) -> u64) {
        let own = self.results.iter_mut().chain(&mut self.further_results).chain(&mut self.durations);
        let others = other.results.iter().chain(&other.further_results).chain(&other.durations);
        for (own, other) in own.zip(others).chain([(&mut self.sum_micros, &other.sum_micros)]) {
            *own = operation(*own, *other);
        }
    }

    pub fn by_result(&self) -> impl Iterator<Item = (RequestResult, u64)> {
        RequestResult::ALL.into_iter().zip(self.results.into_iter().chain(self.further_results))
    }

    pub fn set_results(&mut self, count: impl Fn(RequestResult) -> u64) {
        let own = self.results.iter_mut().chain(&mut self.further_results);
        own.zip(RequestResult::ALL).for_each(|(own, result)| *own = count(result));
    }

    pub fn error_rate(&self) -> ErrorRate {
        let sum = |is_counted: fn(RequestResult) -> bool| {
            let counted = self.by_result().filter(|(result, _)| is_counted(*result));
            counted.map(|(_, count)| count).fold(0, u64::saturating_add)
        };
        let (requests, errors) = (sum(|_| true), sum(RequestResult::is_error));
        ErrorRate { requests, errors, abandoned: sum(|it| it == RequestResult::Abandoned), ended: requests }
    }

    pub fn histogram(&self) -> DurationHistogram {
        let [.., beyond] = self.durations;
        let buckets = DURATION_BOUNDS_MICROS.into_iter().zip(self.durations).collect();
        DurationHistogram { buckets, beyond, sum_micros: self.sum_micros }
    }
}
