//! Measures the tasks and the proxy of this agent, and reports to the leader while it is connected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::HostProxy;
use super::driver::{TaskDriver, Usage};
use super::view::AgentView;
use platformd_base::env;
use platformd_core::domain::{Scalar, TaskId};
use platformd_core::protocol::{
    FromAgent, MeasurementChanges, MeasurementPlan, MeasurementReport, REPORT_INTERVAL_MAX, UsageTotals,
};

const WATCHED_REQUESTS_INTERVAL: Duration = Duration::from_secs(1);
const WATCHED_CPUS_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after measuring all tasks is at least so many times as long as that took, since it occupies the container
/// engine.
const PAUSE_FACTOR: u32 = 30;

#[derive(Clone)]
pub(super) struct MeasurementSources {
    pub(super) view: Arc<AgentView>,
    pub(super) driver: Arc<dyn TaskDriver>,
    /// `None` unless this agent reports for the proxy of its host.
    pub(super) proxy: Option<Arc<dyn HostProxy>>,
}

/// Reports over one connection, until it is dropped.
pub(super) struct Reporter {
    plan: watch::Sender<MeasurementPlan>,
    running: JoinHandle<()>,
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.running.abort();
    }
}

impl Reporter {
    pub(super) fn start(sources: MeasurementSources, outbox: &mpsc::Sender<FromAgent>) -> Self {
        let (sender, plan) = watch::channel(MeasurementPlan::default());
        let stream = ReportStream { plan, outbox: outbox.downgrade(), was_empty: true };
        let running = env::spawn(async move {
            tokio::join!(
                report_machine(&sources, stream.clone()),
                report_usage(&sources, stream.clone()),
                report_requests(&sources, stream.clone()),
                report_watched_cpus(&sources, stream.clone()),
                report_watched_requests(&sources, stream),
            );
        });
        Self { plan: sender, running }
    }

    pub(super) fn apply(&self, changes: &MeasurementChanges) {
        self.plan.send_modify(|plan| plan.apply(changes));
    }
}

/// The reports of one kind.
#[derive(Clone)]
struct ReportStream {
    plan: watch::Receiver<MeasurementPlan>,
    /// Weak, because the agent disconnects by dropping its sender.
    outbox: mpsc::WeakSender<FromAgent>,
    was_empty: bool,
}

impl ReportStream {
    fn interval(&self) -> Duration {
        self.plan.borrow().interval
    }

    /// Returns false when the reporter has ended.
    async fn wait_for(&mut self, is_needed: fn(&MeasurementPlan) -> bool) -> bool {
        self.plan.wait_for(is_needed).await.is_ok()
    }

    /// Drops the report if the connection is congested, so that it never displaces a status update.
    fn send(&mut self, report: MeasurementReport) {
        let outbox = self.outbox.upgrade().filter(|outbox| outbox.capacity() > outbox.max_capacity() / 2);
        if let Some(outbox) = outbox.filter(|_| !(self.was_empty && report.is_empty())) {
            self.was_empty = report.is_empty();
            let _may_be_closed = outbox.try_send(FromAgent::Measured(report));
        }
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

struct TaskSample {
    app: String,
    at: Instant,
    /// `None` if the driver could not measure the task.
    usage: Option<Usage>,
}

async fn sample_tasks(
    sources: &MeasurementSources,
    is_wanted: impl Fn(&str) -> bool,
) -> BTreeMap<TaskId, TaskSample> {
    let mut samples = BTreeMap::new();
    for (handle, app) in sources.view.running_tasks() {
        if is_wanted(&app) {
            let usage = sources.driver.usage(&handle).await;
            samples.insert(handle.task, TaskSample { app, at: Instant::now(), usage });
        }
    }
    samples
}

async fn report_machine(sources: &MeasurementSources, mut stream: ReportStream) {
    let mut changes = sources.view.machine_usage.subscribe();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let latest = changes.borrow_and_update().clone();
        if let Some(usage) = latest {
            stream.send(MeasurementReport::Machine(usage));
            sleep(stream.interval()).await;
        }
    }
}

async fn report_usage(sources: &MeasurementSources, mut stream: ReportStream) {
    let mut previous: Option<(Instant, BTreeMap<TaskId, TaskSample>)> = None;
    loop {
        let started_at = Instant::now();
        let samples = sample_tasks(sources, |_| true).await;
        if let Some((at, earlier)) = &previous {
            let millis = micros(started_at - *at) / 1_000;
            stream.send(MeasurementReport::Usage { millis, apps: usage_by_app(earlier, &samples) });
        }
        previous = Some((started_at, samples));
        sleep((started_at.elapsed() * PAUSE_FACTOR).min(REPORT_INTERVAL_MAX).max(stream.interval())).await;
    }
}

fn usage_by_app(
    earlier: &BTreeMap<TaskId, TaskSample>,
    samples: &BTreeMap<TaskId, TaskSample>,
) -> Vec<(String, UsageTotals)> {
    let mut apps: BTreeMap<String, UsageTotals> = BTreeMap::new();
    for (task, sample) in samples {
        let Some(usage) = sample.usage else { continue };
        // A new task began at 0. After a failed measurement, the start of the period is unknown.
        let before = earlier.get(task).map(|earlier| earlier.usage.unwrap_or(usage)).unwrap_or_default();
        let sum = apps.entry(sample.app.clone()).or_default();
        sum.tasks += 1;
        sum.cpu_micros += micros(usage.cpu_time.saturating_sub(before.cpu_time));
        sum.throttled_micros += micros(usage.throttled.saturating_sub(before.throttled));
        sum.memory_bytes += usage.memory_bytes;
    }
    apps.into_iter().collect()
}

async fn report_watched_cpus(sources: &MeasurementSources, mut stream: ReportStream) {
    let mut earlier: BTreeMap<TaskId, TaskSample> = BTreeMap::new();
    while !earlier.is_empty() || stream.wait_for(|plan| plan.watched.values().any(|watch| watch.cpus)).await {
        let plan = stream.plan.clone();
        let samples = sample_tasks(sources, move |app| plan.borrow().watch(app).cpus).await;
        let cpus = samples.iter().filter_map(|(task, sample)| {
            let before = earlier.get(task)?;
            let used = sample.usage?.cpu_time.checked_sub(before.usage?.cpu_time)?;
            let thousandths = micros(used).checked_div(micros(sample.at - before.at) / 1_000)?;
            Some((task.clone(), Scalar::from_thousandths(thousandths)))
        });
        stream.send(MeasurementReport::TaskCpus(cpus.collect()));
        earlier = samples;
        sleep(WATCHED_CPUS_INTERVAL).await;
    }
}

async fn report_requests(sources: &MeasurementSources, mut stream: ReportStream) {
    let Some(proxy) = &sources.proxy else { return };
    proxy.take_app_requests(); // Those without a leader belong to an unknown time.
    loop {
        let started_at = Instant::now();
        sleep(stream.interval()).await;
        let millis = micros(started_at.elapsed()) / 1_000;
        stream.send(MeasurementReport::Requests { millis, apps: proxy.take_app_requests() });
    }
}

async fn report_watched_requests(sources: &MeasurementSources, mut stream: ReportStream) {
    let Some(proxy) = &sources.proxy else { return };
    let is_needed: fn(&MeasurementPlan) -> bool = |plan| plan.watched.values().any(|watch| watch.requests);
    if !stream.wait_for(is_needed).await {
        return;
    }
    // The leader may still wait for the end of the requests that an earlier connection reported.
    stream.was_empty = false;
    while !stream.was_empty || stream.wait_for(is_needed).await {
        let tasks = proxy.take_task_requests(&|app| stream.plan.borrow().watch(app.as_str()).requests);
        stream.send(MeasurementReport::TaskRequests(tasks));
        sleep(WATCHED_REQUESTS_INTERVAL).await;
    }
}
