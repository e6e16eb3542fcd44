//! Metrics of a master that are computed at each scrape, from a snapshot of the state and from counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::controllers::{AgentEligibility, LeaderStats};
use crate::domain::{Goal, ResourceKind, Resources, TaskState, Timestamp};
use crate::raft::{FSYNC_BUCKETS_US, RaftStats};
use crate::scheduler::{agent_status, count_pending, drain_status};
use crate::state::{AgentAvailability, ClusterState};
use crate::store::StateStore;
use crate::telemetry::{SampledHistogram, Samples, metrics};

/// Leadership, apps, tasks and resources.
pub fn state_metrics(store: &Arc<dyn StateStore>, samples: &mut Samples) {
    let view = store.snapshot();
    let leadership = store.leadership().borrow().clone();
    samples.set_count(&metrics::LEADER, &[], leadership.is_leader.into());
    samples.set_count(&metrics::LEADER_KNOWN, &[], leadership.leader.is_some().into());
    samples.set_count(&metrics::TERM, &[], leadership.term);
    samples.set_count(&metrics::APPLIED_INDEX, &[], view.index);
    samples.set_count(&metrics::APPS, &[], count(view.apps.len()));
    samples.set_count(&metrics::GROUPS, &[], count(count_groups(&view)));
    samples.set_count(&metrics::DEPLOYMENTS, &[], count(view.deployments.len()));
    let is_restored = view.is_braked_after_restore();
    samples.set_count(&metrics::BRAKE, &["restored"], is_restored.into());
    samples.set_count(&metrics::BRAKE, &["lost_agents"], (view.brake().is_some() && !is_restored).into());
    task_metrics(&view, samples);
    resource_metrics(&view, samples);
    quota_metrics(&view, samples);
    job_metrics(&view, samples);
}

fn quota_metrics(view: &ClusterState, samples: &mut Samples) {
    for (role, quota) in view.quotas.iter() {
        let used = view.role_usage(role);
        for kind in ResourceKind::ALL {
            let labels = [role.as_str(), kind.as_str()];
            samples.set(&metrics::QUOTA_USED, &labels, used.amount(kind).to_f64());
            if let Some(limit) = quota.limit(kind) {
                samples.set(&metrics::QUOTA_LIMIT, &labels, limit.to_f64());
            }
        }
    }
}

/// Maximum number of jobs with metrics.
const JOBS_MAX: usize = 200;

fn job_metrics(view: &ClusterState, samples: &mut Samples) {
    for job in view.jobs.values().take(JOBS_MAX) {
        let (id, summary) = (job.id.as_str(), &job.summary);
        samples.set_count(&metrics::JOB_RUNS, &[id, "succeeded"], summary.succeeded);
        samples.set_count(&metrics::JOB_RUNS, &[id, "failed"], summary.failed);
        samples.set_count(&metrics::JOB_ACTIVE, &[id], summary.active.into());
        samples.set_count(&metrics::JOB_FAILING, &[id], view.latest_failed_runs(job).next().is_some().into());
        let last_success = summary.last_success_at.unwrap_or_default().since(Timestamp::default());
        samples.set(&metrics::JOB_LAST_SUCCESS, &[id], last_success.as_secs_f64());
        let history = view.job_histories.get(&job.id);
        let latest =
            history.into_iter().flat_map(|it| it.succeeded.back().into_iter().chain(it.failed.back()));
        if let Some(run) = latest.max_by_key(|run| run.ended_at) {
            samples.set(&metrics::JOB_DURATION, &[id], run.ended_at.since(run.created_at).as_secs_f64());
        }
    }
}

fn task_metrics(view: &ClusterState, samples: &mut Samples) {
    let mut by_state: BTreeMap<TaskState, u64> = TaskState::ALL.map(|state| (state, 0)).into();
    let mut pending_apps = BTreeSet::new();
    for row in view.instances.values() {
        if row.is_pending() {
            pending_apps.insert(&row.app);
        }
        let task = row.task.as_ref().filter(|task| task.is_live() || row.goal == Goal::Running);
        if let Some(task) = task {
            *by_state.entry(task.status.state).or_default() += 1;
        }
    }
    for (state, tasks) in by_state {
        let name = state.as_str().trim_start_matches("TASK_").to_lowercase();
        samples.set_count(&metrics::TASKS, &[&name], tasks);
    }
    let pending: Vec<_> = pending_apps.into_iter().map(|app| count_pending(view, app)).collect();
    let instances: usize = pending.iter().map(|app| app.missing).sum();
    let replacements: usize = pending.iter().map(|app| app.replacements).sum();
    samples.set_count(&metrics::QUEUE_INSTANCES, &[], count(instances));
    samples.set_count(&metrics::QUEUE_REPLACEMENTS, &[], count(replacements));
    samples.set_count(&metrics::QUEUE_APPS, &[], count(pending.len()));
}

fn resource_metrics(view: &ClusterState, samples: &mut Samples) {
    let mut used = [0.0; 5];
    let mut capacity = [0.0; 5];
    for row in view.agents.values() {
        add(&mut used, &row.used);
        if row.availability == AgentAvailability::Registered {
            add(&mut capacity, &row.info.totals);
        }
    }
    let kinds = ["cpus", "mem", "disk", "gpus", "ports"];
    for ((kind, capacity), used) in kinds.into_iter().zip(capacity).zip(used) {
        samples.set(&metrics::CAPACITY, &[kind], capacity);
        samples.set(&metrics::USED, &[kind], used);
    }
}

fn add(sums: &mut [f64; 5], resources: &Resources) {
    let Resources { cpus, mem, disk, gpus, ports } = resources;
    let amounts = [cpus.to_f64(), mem.to_f64(), disk.to_f64(), gpus.to_f64(), f64::from(ports.count())];
    for (sum, amount) in sums.iter_mut().zip(amounts) {
        *sum += amount;
    }
}

/// Counts the groups, excluding the root group.
fn count_groups(view: &ClusterState) -> usize {
    let mut groups = BTreeSet::new();
    for row in view.apps.values() {
        let mut path = row.id.parent();
        while path != "/" && groups.insert(path) {
            path =
                path.rsplit_once('/').map_or("/", |(parent, _)| if parent.is_empty() { "/" } else { parent });
        }
    }
    groups.len()
}

/// Every status that [`agent_status`] and [`drain_status`] return. All are reported, also those without agents.
const AGENT_STATUSES: [&str; 6] = ["ready", "silent", "disconnected", "unreachable", "draining", "drained"];

/// Counts agents by status. Only the leader reports it. The drain status takes precedence, so that no alert about
/// unreachable agents fires during maintenance.
pub fn agent_metrics(store: &Arc<dyn StateStore>, eligibility: &AgentEligibility, samples: &mut Samples) {
    if !store.leadership().borrow().is_leader {
        return;
    }
    let view = store.snapshot();
    let ineligible_agents = eligibility.ineligible_agents(&view);
    let mut by_status: BTreeMap<&str, u64> = AGENT_STATUSES.map(|status| (status, 0)).into();
    for row in view.agents.values() {
        let status = drain_status(&view, &row.info.id);
        let status = status.unwrap_or_else(|| agent_status(row, &ineligible_agents).as_str());
        *by_status.entry(status).or_default() += 1;
    }
    for (status, agents) in by_status {
        samples.set_count(&metrics::AGENTS, &[status], agents);
    }
}

fn count(value: usize) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// Raft log and snapshots on disk.
#[expect(clippy::cast_precision_loss, reason = "far below 2^52 microseconds")]
pub fn log_metrics(stats: &RaftStats, samples: &mut Samples) {
    samples.set_count(&metrics::LAST_INDEX, &[], stats.last_index);
    samples.set_count(&metrics::LOG_SIZE, &[], stats.log_bytes);
    samples.set_count(&metrics::SNAPSHOT_SIZE, &[], stats.snapshot_bytes);
    samples.set_count(&metrics::SNAPSHOTS, &[], stats.snapshots);
    samples.set(&metrics::SNAPSHOT_WRITE, &[], stats.snapshot_ms as f64 / 1e3);
    let seconds = |us: u64| us as f64 / 1e6;
    let counts = stats.fsync_buckets.iter().copied();
    let flushes = SampledHistogram {
        buckets: FSYNC_BUCKETS_US.into_iter().map(seconds).zip(counts).collect(),
        beyond: stats.fsync_buckets.get(FSYNC_BUCKETS_US.len()).copied().unwrap_or_default(),
        sum: seconds(stats.fsync_us),
    };
    samples.set_histogram(&metrics::LOG_FLUSH, flushes);
}

/// Counters of the controllers.
pub fn leader_metrics(stats: &LeaderStats, samples: &mut Samples) {
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    samples.set(&metrics::LEADERSHIP, &[], stats.leading_for().as_secs_f64());
    samples.set_count(&metrics::TERMS_LED, &[], read(&stats.terms));
    samples.set_count(&metrics::STALLS, &[], read(&stats.stalls));
    samples.set_count(&metrics::AGENTS_LOST, &[], read(&stats.agents_lost));
}
