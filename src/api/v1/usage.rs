//! `GET /v1/usage`: CPUs and memory that apps and agents use at the moment, and the requests that apps get, as the agents
//! measure them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::timeout;

use super::agent_client;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_core::api_types::usage::{
    CpusAndMemory, Traffic, UnavailableAgent, Usage, UsageLimits, UsageRow,
};
use platformd_core::domain::{AgentInfo, AppId, AppVersion, Resources, Scalar, TaskId};
use platformd_core::protocol::{AppTraffic, DurationHistogram, RecentTraffic};

/// Maximum number of agents that are queried concurrently. Each takes half a second to respond.
const CONCURRENT_MAX: usize = 256;
/// Longest wait for an agent.
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest response of an agent: enough for ten thousand tasks.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

#[derive(Deserialize)]
struct AgentUsage {
    tasks: Vec<TaskUsage>,
    /// `None` if the agent has no proxy.
    #[serde(default)]
    traffic: Option<RecentTraffic>,
}

#[derive(Deserialize)]
struct TaskUsage {
    id: String,
    cpus: f64,
    /// In MiB.
    mem: f64,
}

/// Requests per second, from all proxies.
#[derive(Default)]
struct TrafficSum {
    requests: f64,
    errors: f64,
    abandoned: f64,
    connections: f64,
    durations: DurationHistogram,
}

impl TrafficSum {
    fn add(&mut self, app: &AppTraffic, millis: u64) {
        let count = |count: u64| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        let rate = |events| count(events) * 1000.0 / count(millis.max(1000));
        self.requests += rate(app.requests);
        self.errors += rate(app.errors);
        self.abandoned += rate(app.abandoned);
        self.connections += rate(app.connections);
        self.durations.add(&app.durations);
    }

    fn rates(&self) -> Traffic {
        let millis = |share| self.durations.quantile(share).map(|time| round(time.as_secs_f64() * 1000.0));
        Traffic {
            requests_per_second: round(self.requests),
            errors_per_second: round(self.errors),
            abandoned_per_second: round(self.abandoned),
            connections_per_second: round(self.connections),
            p50_millis: millis(0.5),
            p99_millis: millis(0.99),
        }
    }
}

fn round(amount: f64) -> f64 {
    (amount * 1000.0).round() / 1000.0
}

/// Used and requested resources, summed over tasks.
#[derive(Clone, Debug, Default, PartialEq)]
struct UsageSum {
    tasks: usize,
    cpus: f64,
    mem: f64,
    requested: Resources,
}

impl UsageSum {
    fn add(&mut self, task: &TaskUsage, requested: &Resources) {
        self.tasks += 1;
        self.cpus += task.cpus;
        self.mem += task.mem;
        self.requested = self.requested.plus(requested);
    }

    fn limits(&self, version: Option<&AppVersion>) -> Option<UsageLimits> {
        let spec = version.map(|version| &version.spec).filter(|spec| spec.is_compose_service())?;
        let of_all = |limit: Scalar| {
            Scalar::from_thousandths(limit.thousandths().saturating_mul(self.tasks as u64)).to_f64()
        };
        Some(UsageLimits { cpus: spec.cpu_limit().map(of_all), mem: spec.memory_limit().map(of_all) })
    }

    fn row(&self, name: &str, total: &Resources) -> UsageRow {
        let used = CpusAndMemory { cpus: round(self.cpus), mem: round(self.mem) };
        let totals = CpusAndMemory { cpus: total.cpus.to_f64(), mem: total.mem.to_f64() };
        UsageRow { name: name.to_owned(), tasks: self.tasks, used, totals, ..UsageRow::default() }
    }
}

/// In the response, the `totals` of an agent are its resources. For an app, they are what its measured tasks request. With
/// `app`, the response is about that app alone, and also has `instances`: its tasks.
pub(crate) async fn show(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let agents = view.agents.values().filter(|row| row.can_run_tasks()).map(|row| Arc::clone(&row.info));
    let app_filter = query.get("app");
    let path = app_filter.map_or_else(
        || "/v1/usage".to_owned(),
        |app| format!("/v1/usage?app={}", utf8_percent_encode(app, NON_ALPHANUMERIC)),
    );
    let requests: Vec<_> =
        agents.map(|agent| query_agent(Arc::clone(&context), agent, path.clone())).collect();
    let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_MAX);
    let (mut agents, mut unavailable) = (BTreeMap::new(), BTreeMap::new());
    let mut apps: BTreeMap<AppId, UsageSum> = BTreeMap::new();
    let mut instances = Vec::new();
    let is_shown = |app: &AppId| context.access.scope().is_none_or(|scope| scope.covers_app(app));
    let (mut proxies, mut traffic) = (BTreeSet::new(), BTreeMap::<AppId, TrafficSum>::new());
    while let Some((agent, response)) = responses.next().await {
        let response = match response {
            Ok(response) => response,
            Err(reason) => {
                unavailable.insert(agent.hostname.clone(), reason);
                continue;
            }
        };
        // Counts each proxy once, because the agents of `platformd dev` share one.
        if let Some(RecentTraffic { proxy, millis, apps: received }) = response.traffic
            && proxies.insert(proxy)
        {
            for app in received.iter().filter(|it| app_filter.is_none_or(|id| id == it.app)) {
                if let Some(id) = AppId::parse(&app.app).ok().filter(is_shown) {
                    traffic.entry(id).or_default().add(app, millis);
                }
            }
        }
        let mut sum = UsageSum::default();
        for task in &response.tasks {
            let Some((instance, row)) = view.task(&TaskId::new(task.id.as_str())) else { continue };
            if app_filter.is_some_and(|id| id != instance.app.as_str()) {
                continue;
            }
            sum.add(task, &row.resources);
            apps.entry(instance.app.clone()).or_default().add(task, &row.resources);
            if app_filter.is_some() {
                let mut usage = UsageSum::default();
                usage.add(task, &row.resources);
                instances.push(UsageRow {
                    host: Some(agent.hostname.clone()),
                    limits: usage
                        .limits(view.versions.get(&(instance.app.clone(), instance.version)).map(|it| &**it)),
                    ..usage.row(&task.id, &row.resources)
                });
            }
        }
        if app_filter.is_none() || sum.tasks > 0 {
            let row = sum.row(&agent.hostname, &agent.totals);
            agents.insert((agent.hostname.clone(), agent.id.clone()), row);
        }
    }
    for app in traffic.keys() {
        apps.entry(app.clone()).or_default();
    }
    let apps = apps.iter().map(|(id, sum)| UsageRow {
        traffic: traffic.get(id).map(TrafficSum::rates),
        limits: sum.limits(view.current(id)),
        ..sum.row(id.as_str(), &sum.requested)
    });
    let body = Usage {
        machines: if app_filter.is_none() { super::machines::describe(&context, &view) } else { Vec::new() },
        agents: agents.into_values().collect(),
        apps: apps.collect(),
        instances: app_filter.map(|_| instances),
        unavailable: unavailable
            .into_iter()
            .map(|(name, reason)| UnavailableAgent { name, reason })
            .collect(),
    };
    Ok((StatusCode::OK, Json(body)).into_response())
}

async fn query_agent(
    context: Context,
    agent: Arc<AgentInfo>,
    path: String,
) -> (Arc<AgentInfo>, Result<AgentUsage, String>) {
    let usage = read_usage(&context, &agent, &path).await;
    (agent, usage)
}

async fn read_usage(context: &Context, agent: &AgentInfo, path: &str) -> Result<AgentUsage, String> {
    let request = agent_client::request(context, agent, Method::GET, path, None);
    let response = timeout(AGENT_TIMEOUT, request).await.map_err(|_| "no response".to_owned())?;
    let response = response.map_err(|error| error.message().to_owned())?;
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
