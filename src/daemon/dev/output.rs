//! Lines that `platformd dev` prints about apps: the address of each, or a command that explains why it is pending.
//!
//! A few apps get a line each; many apps share one line with counts.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::agent::ProxyClient;
use crate::domain::{AppId, SpecVersion, Timestamp};
use crate::env::net::TcpStream;
use crate::state::{ClusterState, TaskFailure};
use crate::store::{StateStore, View};

/// Maximum number of apps that get a line each.
const REPORTED_APPS_MAX: usize = 4;

/// Maximum number of failures that are printed for each version of an app.
const REPORTED_FAILURES_MAX: u32 = 3;

/// Longest wait for the first tasks of all apps together.
const RUNNING_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait for a running task to listen on its port.
const LISTENING_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest wait for the proxy to serve the service port once the app listens. An app without health checks takes longer.
const SERVED_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Prints a line. A closed standard output does not stop the cluster.
pub(super) fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", crate::cli::output::terminal::escape(line));
}

pub(super) struct DevCluster<'a> {
    pub(super) store: &'a Arc<dyn StateStore>,
    /// Address of the API.
    pub(super) http: &'a str,
    /// `None` with `--proxy off`.
    pub(super) proxy: Option<&'a ProxyClient>,
}

/// Prints the status of `apps` and a command to try.
pub(super) async fn report_apps(
    cluster: &DevCluster<'_>,
    apps: &[AppId],
    print_line: &mut (dyn FnMut(&str) + Send),
) {
    let DevCluster { store, http, .. } = cluster;
    report_until(Instant::now() + RUNNING_TIMEOUT, cluster, apps, print_line).await;
    let Some(first) = apps.first() else {
        print_line(&format!("Try      platformd run --url {http} --name hello -- 'exec sleep 1000'"));
        return;
    };
    let view = store.snapshot();
    let running = apps.iter().find(|app| matches!(AppStatus::of(app, &view), AppStatus::Running(_)));
    let app = running.unwrap_or(first);
    print_line(&format!("Try      platformd ps --url {http} {app}"));
}

/// Prints tasks that fail after `started`, until the store stops.
pub(super) async fn report_failures(
    cluster: &DevCluster<'_>,
    started: Timestamp,
    print_line: &mut (dyn FnMut(&str) + Send),
) {
    let DevCluster { store, http, .. } = cluster;
    let (mut applied, mut previous) = (store.applied_index(), View::default());
    let mut counts: BTreeMap<(AppId, SpecVersion), u32> = BTreeMap::new();
    loop {
        let view = store.snapshot();
        for app in view.apps_changed_since(&previous) {
            let failure = |state: &ClusterState| state.apps.get(&app)?.last_failure.clone();
            let is_new =
                |latest: &TaskFailure| latest.at >= started && failure(&previous).as_ref() != Some(latest);
            let Some(latest) = failure(&view).filter(is_new) else { continue };
            let count = counts.entry((app.clone(), latest.version)).or_default();
            *count += 1;
            if *count <= REPORTED_FAILURES_MAX {
                print_line(&format!("Failed   {app}: {}", latest.message));
            }
            if *count == REPORTED_FAILURES_MAX {
                print_line(&format!(
                    "         to see its output: platformd logs --previous {app} --url {http}"
                ));
            }
        }
        previous = view;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

async fn report_until(
    until: Instant,
    cluster: &DevCluster<'_>,
    apps: &[AppId],
    print_line: &mut (dyn FnMut(&str) + Send),
) {
    let DevCluster { store, http, .. } = cluster;
    if apps.len() > REPORTED_APPS_MAX {
        let counts = count_by_status(until, store, apps).await;
        print_line(&format!("Apps     {}: platformd ps --url {http}", summary(&counts)));
        let view = store.snapshot();
        if let Some(pending) = apps.iter().find(|app| AppStatus::of(app, &view) == AppStatus::Pending) {
            print_line(&format!("         to see why one is pending: {}", explain_command(pending, http)));
        }
        return;
    }
    // Concurrently, so that a pending app does not delay the lines of the others.
    let report = |app| async move { (app, timeout_at(until, app_report(cluster, app)).await) };
    let mut reports: FuturesUnordered<_> = apps.iter().map(report).collect();
    while let Some((app, report)) = reports.next().await {
        let report = report.unwrap_or_else(|_| AppStatus::of(app, &store.snapshot()).describe(app, http));
        print_line(&format!("App      {app} {report}"));
    }
}

#[derive(PartialEq, Eq)]
enum AppStatus {
    /// At least one task runs.
    Running(Option<FirstPort>),
    ScaledToZero,
    /// All instances have done their work, as a migration does.
    Finished,
    Pending,
    /// No task runs, and the last one failed.
    Failing,
}

#[derive(PartialEq, Eq)]
struct FirstPort {
    /// `host:port` of a task.
    address: String,
    service_port: u16,
}

impl AppStatus {
    fn of(app: &AppId, state: &ClusterState) -> Self {
        let serving = state.app_instances(app).find(|row| row.is_serving(/* health checks */ 0));
        if let Some(task) = serving.and_then(|row| row.task.as_ref()) {
            let service_ports = state.current(app).map(|app_version| app_version.spec.service_ports());
            return Self::Running(task.ports.first().map(|port| FirstPort {
                address: format!("{}:{port}", task.hostname),
                service_port: service_ports.into_iter().flatten().next().unwrap_or_default(),
            }));
        }
        let mut counted = state.app_instances(app).filter(|row| row.is_counted()).peekable();
        if counted.peek().is_some() && counted.all(|row| row.is_finished && !state.is_outdated(row)) {
            return Self::Finished;
        }
        let failure = state.apps.get(app).and_then(|row| row.last_failure.as_ref());
        let has_failed = |since: SpecVersion| failure.is_some_and(|failure| failure.version >= since);
        match state.current(app) {
            // An app that runs on every agent has 0 instances until the first agent registers.
            Some(app_version) if app_version.spec.instances == 0 && !app_version.spec.is_on_every_agent() => {
                Self::ScaledToZero
            }
            Some(app_version) if has_failed(app_version.last_config_change) => Self::Failing,
            _ => Self::Pending,
        }
    }

    fn is_final(&self) -> bool {
        !matches!(self, Self::Pending | Self::Failing)
    }

    fn describe(&self, app: &AppId, http: &str) -> String {
        match self {
            Self::Running(Some(FirstPort { address, .. })) => {
                format!("is running but does not listen on {address} yet")
            }
            Self::Running(None) => "is running, without a port".to_owned(),
            Self::ScaledToZero => "is scaled to 0".to_owned(),
            Self::Finished => "has finished".to_owned(),
            Self::Pending => format!("is pending; to see why: {}", explain_command(app, http)),
            Self::Failing => {
                format!("is failing; to see its output: platformd logs --previous {app} --url http://{http}")
            }
        }
    }

    fn label(&self) -> &'static str {
        match self {
            Self::Running(_) => "running",
            Self::ScaledToZero => "scaled to 0",
            Self::Finished => "finished",
            Self::Pending => "pending",
            Self::Failing => "failing",
        }
    }
}

fn explain_command(app: &AppId, http: &str) -> String {
    format!("platformd explain {app} --url http://{http}")
}

/// Waits until the first task of an app listens on its port, and describes the app.
async fn app_report(cluster: &DevCluster<'_>, app: &AppId) -> String {
    let DevCluster { store, http, proxy } = cluster;
    let mut applied = store.applied_index();
    loop {
        let status = AppStatus::of(app, &store.snapshot());
        if let AppStatus::Running(Some(port)) = &status
            && timeout(LISTENING_TIMEOUT, wait_until_listening(&port.address)).await.is_ok()
        {
            return match proxy {
                Some(proxy) => served_address(proxy, port).await,
                None => format!("answers at http://{}", port.address),
            };
        }
        // `changed` fails when the store has stopped.
        if status.is_final() || applied.changed().await.is_err() {
            return status.describe(app, http);
        }
    }
}

/// Describes where an app answers. Prefers the service port, which balances requests over all instances.
async fn served_address(proxy: &ProxyClient, port: &FirstPort) -> String {
    let FirstPort { address, service_port } = port;
    let served = async {
        while !proxy.is_served(*service_port) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(SERVED_TIMEOUT, served).await.is_ok() {
        return format!("answers at http://{}:{service_port}", proxy.host());
    }
    match proxy.closed_reason(*service_port) {
        Some(reason) => {
            format!("answers at http://{address} (service port {service_port} is closed: {reason})")
        }
        None => format!("answers at http://{address} (and at port {service_port} once it is ready)"),
    }
}

async fn wait_until_listening(address: &str) {
    while TcpStream::connect(address).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Counts apps by status once none is pending, at the latest at `until`.
async fn count_by_status(
    until: Instant,
    store: &Arc<dyn StateStore>,
    apps: &[AppId],
) -> BTreeMap<&'static str, usize> {
    loop {
        let view = store.snapshot();
        let (mut counts, mut are_final) = (BTreeMap::new(), true);
        for app in apps {
            let status = AppStatus::of(app, &view);
            *counts.entry(status.label()).or_default() += 1;
            are_final &= status.is_final();
        }
        if are_final || Instant::now() >= until {
            return counts;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn summary(counts: &BTreeMap<&'static str, usize>) -> String {
    counts.iter().map(|(status, count)| format!("{count} {status}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::ManualClock;
    use crate::store::in_memory::InMemoryStore;
    use crate::testkit::{AppBuilder, TestCluster, an_agent, an_app, stop_listening};

    const SHORT: Duration = Duration::from_millis(300);

    /// Lines that are printed for `apps` on a cluster with one agent: this machine, with one port.
    async fn reported_lines(apps: &[AppBuilder], port: u16) -> Vec<String> {
        let mut test_cluster = TestCluster::default();
        let mut info = an_agent("here").ports(port, port).info();
        info.hostname = "127.0.0.1".to_owned();
        test_cluster.record(vec![crate::state::Command::RegisterAgent {
            info: Box::new(info),
            held_ports: Default::default(),
            identity_token: None,
        }]);
        apps.iter().for_each(|app| drop(test_cluster.deploy(app)));
        test_cluster.settle();
        let store = InMemoryStore::new(Arc::new(ManualClock::at(1))).with_initial_state(test_cluster.state);
        let store: Arc<dyn StateStore> = Arc::new(store);
        let ids: Vec<AppId> = apps.iter().map(AppBuilder::id).collect();
        let mut lines = Vec::new();
        let cluster = DevCluster { store: &store, http: "api", proxy: None };
        report_until(Instant::now() + SHORT, &cluster, &ids, &mut |line| lines.push(line.to_owned())).await;
        lines
    }

    #[tokio::test]
    async fn reports_running_apps_despite_pending_app() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let apps = [an_app("/a-big").cpus(500.0), an_app("/hello").any_ports(1), an_app("/z").instances(0)];
        let mut lines = reported_lines(&apps, port).await;
        assert_eq!(
            lines.pop().unwrap(),
            "App      /a-big is pending; to see why: platformd explain /a-big --url http://api"
        );
        lines.sort();
        let answers = format!("App      /hello answers at http://127.0.0.1:{port}");
        assert_eq!(lines, [answers, "App      /z is scaled to 0".to_owned()]);
    }

    #[tokio::test]
    async fn reports_finished_migration() {
        let migration =
            an_app("/migrate").with(|spec| spec.completion = Some(crate::domain::Completion::Required));
        assert_eq!(reported_lines(&[migration], 1).await, ["App      /migrate has finished"]);
    }

    #[tokio::test]
    async fn reports_running_app_that_does_not_listen_yet() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        stop_listening(listener);
        let lines = reported_lines(&[an_app("/mute").any_ports(1)], port).await;
        assert_eq!(lines, [format!("App      /mute is running but does not listen on 127.0.0.1:{port} yet")]);
    }

    #[tokio::test]
    async fn summarizes_status_of_many_apps() {
        let mut apps: Vec<AppBuilder> = (0..4).map(|n| an_app(&format!("/a{n}"))).collect();
        apps.push(an_app("/none").instances(0));
        assert_eq!(
            reported_lines(&apps, 31_000).await,
            ["Apps     4 running, 1 scaled to 0: platformd ps --url api"]
        );
        apps.push(an_app("/big").cpus(500.0));
        let lines = reported_lines(&apps, 31_000).await;
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(lines[0].contains("1 pending, "), "{lines:?}");
        assert!(lines[1].ends_with("pending: platformd explain /big --url http://api"), "{lines:?}");
    }
}
