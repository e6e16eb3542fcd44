//! What `status` says about CPUs and memory. Most services of Compose files reserve neither, so it shows what they use.

use serde::Deserialize;

use crate::client::http::{MasterClient, get};
use crate::client::marathon::App;
use platformd_core::api_types::status::ClusterStatus;
use platformd_core::domain::{AppId, PLACEHOLDER_CPUS, SERVICE_LABEL};

/// A point of `GET /v1/usage/history`.
#[derive(Clone, Copy, Default, Deserialize)]
pub(super) struct Measured {
    cpus: Option<f64>,
    mem: Option<f64>,
}

#[derive(Default, Deserialize)]
struct History {
    points: Vec<Measured>,
}

impl Measured {
    /// The leader knows this without waiting for agents.
    pub(super) async fn latest(master: &MasterClient, app: Option<&AppId>) -> Self {
        let query = app.map(|app| format!("?app={app}")).unwrap_or_default();
        let history: History = get(master, &format!("/v1/usage/history{query}")).await.unwrap_or_default();
        history.points.last().copied().unwrap_or_default()
    }
}

/// `measured` is `None` for a cluster without projects, whose apps reserve what they need.
pub(super) fn describe_cluster(status: &ClusterStatus, measured: Option<Measured>) -> [String; 2] {
    let gib = |mem: f64| (mem / 102.4).round() / 10.0;
    let describe = |used: Option<f64>, reserved: f64, total: String| match used {
        Some(used) => format!("{used} of {total} in use, {reserved} reserved"),
        None if measured.is_some() => format!("{reserved} of {total} reserved"),
        None => format!("{reserved} of {total} in use"),
    };
    let (ClusterStatus { used: reserved, totals, .. }, used) = (status, measured.unwrap_or_default());
    let cpus = ((reserved.cpus - status.placeholder_cpus.unwrap_or(0.0)).max(0.0) * 1000.0).round() / 1000.0;
    [
        format!("CPUs:         {}", describe(used.cpus, cpus, totals.cpus.to_string())),
        format!(
            "Memory:       {}",
            describe(used.mem.map(gib), gib(reserved.mem), format!("{} GiB", gib(totals.mem)))
        ),
    ]
}

pub(super) fn describe_app(app: &App, measured: Measured) -> Vec<String> {
    let is_service = app.labels.contains_key(SERVICE_LABEL);
    let cpus = Some(app.cpus).filter(|cpus| !is_service || *cpus > PLACEHOLDER_CPUS.to_f64());
    let mem = Some(app.mem).filter(|mem| !is_service || *mem > 0.0);
    let limit = |name: &str| app.resource_limits.get(name)?.decode_or_default::<Option<f64>>();
    let each = |cpus: Option<f64>, mem: Option<f64>| amounts(cpus, mem).map(|it| it + " for each instance");
    let mut lines = vec![format!("Resources:    {}", each(cpus, mem).as_deref().unwrap_or("none reserved"))];
    let limits = each(limit("cpus"), limit("mem"));
    if is_service || limits.is_some() {
        lines.push(format!("Limits:       {}", limits.as_deref().unwrap_or("none")));
        let used = amounts(measured.cpus, measured.mem.map(f64::ceil)).filter(|_| app.tasks_running > 0);
        lines.extend(used.map(|used| format!("In use:       {used} in total")));
    }
    lines
}

fn amounts(cpus: Option<f64>, mem: Option<f64>) -> Option<String> {
    let parts = [cpus.map(|cpus| format!("{cpus} CPUs")), mem.map(|mem| format!("{mem} MiB"))];
    parts.into_iter().flatten().reduce(|cpus, mem| format!("{cpus}, {mem}"))
}
