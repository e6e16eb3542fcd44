//! `GET /v1/usage` of an agent: CPUs and memory that its running tasks use at the moment, and the recent requests to its
//! proxy. `app=ID` restricts both to one app.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::HostProxy;
use crate::driver::{TaskDriver, TaskHandle, Usage};
use crate::view::AgentView;
use platformd_core::domain::{TaskId, TaskState};

/// Time between the two measurements from which CPU usage is computed.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of tasks that are measured concurrently.
const CONCURRENT_MAX: usize = 16;

/// `{"tasks": [{"id": …, "cpus": 0.25, "mem": 12.5}], "traffic": …}`, with the memory in MiB.
pub(crate) async fn usage_json(
    view: &AgentView,
    driver: &dyn TaskDriver,
    proxy: Option<&dyn HostProxy>,
    app: Option<&str>,
) -> Value {
    let before = measure(view, driver, app).await;
    if !before.is_empty() {
        sleep(SAMPLE_INTERVAL).await;
    }
    let after = measure(view, driver, app).await;
    let tasks = after.iter().filter_map(|(id, (at, now))| {
        let (start, earlier) = before.get(id)?;
        let cpus = now.cpu_time.saturating_sub(earlier.cpu_time).as_secs_f64() / (*at - *start).as_secs_f64();
        let mebibytes = f64::from(u32::try_from(now.memory_bytes >> 10).unwrap_or(u32::MAX)) / 1024.0;
        Some(json!({ "id": id.as_str(), "cpus": cpus, "mem": mebibytes }))
    });
    let traffic = proxy.map(|proxy| proxy.recent_traffic(app));
    json!({ "tasks": tasks.collect::<Vec<_>>(), "traffic": traffic })
}

async fn measure(
    view: &AgentView,
    driver: &dyn TaskDriver,
    app: Option<&str>,
) -> BTreeMap<TaskId, (Instant, Usage)> {
    let running = view.tasks().into_iter().filter(|task| task.status.state == TaskState::Running);
    let wanted = running.filter(|task| app.is_none_or(|app| app == task.launch.app));
    let measurements: Vec<_> =
        wanted.filter_map(|task| task.handle).map(|handle| measure_one(driver, handle)).collect();
    let measured = stream::iter(measurements).buffer_unordered(CONCURRENT_MAX);
    measured.filter_map(std::future::ready).collect().await
}

async fn measure_one(driver: &dyn TaskDriver, handle: TaskHandle) -> Option<(TaskId, (Instant, Usage))> {
    let usage = driver.usage(&handle).await?;
    Some((handle.task, (Instant::now(), usage)))
}
