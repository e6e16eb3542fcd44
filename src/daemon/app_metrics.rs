//! Metrics by app: instances by state, failures by cause, and results of deployments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use crate::domain::{AppId, TaskState};
use crate::state::event::{DeploymentChange, InstanceChange};
use crate::state::{ClusterState, Event, EventId};
use crate::telemetry::Samples;
use crate::telemetry::metrics::{self, Metric};

/// Maximum number of apps with their own time series. The others are added up, since each app adds ten series.
pub(super) const APPS_MAX: usize = 200;

/// Value of the label `app` for apps beyond [`APPS_MAX`].
pub(super) const OTHER: &str = "other";

/// Counts events since the first scrape of this master. Each scrape adds the events since the previous one.
#[derive(Default)]
pub struct AppMetrics(Mutex<Counters>);

#[derive(Default)]
struct Counters {
    /// `None` before the first scrape.
    cursor: Option<EventId>,
    /// Apps with their own time series: the oldest ones, so that new apps do not displace them.
    apps: BTreeSet<AppId>,
    /// Counts by metric name, app, and failure cause or deployment result.
    counts: BTreeMap<(&'static str, String, &'static str), u64>,
}

impl AppMetrics {
    pub fn sample(&self, view: &ClusterState, samples: &mut Samples) {
        let mut counters = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counters.select_apps(view);
        counters.count_events(view);
        for metric in [&metrics::APP_FAILURES, &metrics::APP_DEPLOYMENTS] {
            for ((_, app, value), count) in
                counters.counts.iter().filter(|((name, ..), _)| *name == metric.name)
            {
                samples.set_count(metric, &[app, value], *count);
            }
        }
        let mut instances: BTreeMap<(&str, &'static str), u64> = BTreeMap::new();
        for row in view.instances.values() {
            let Some(state) = view.instance_state(row) else { continue };
            *instances.entry((counters.label(&row.app), state.as_str())).or_default() += 1;
        }
        for ((app, state), count) in instances {
            samples.set_count(&metrics::APP_INSTANCES, &[app, state], count);
        }
    }
}

impl Counters {
    fn select_apps(&mut self, view: &ClusterState) {
        let removed: Vec<AppId> = self.apps.iter().filter(|app| !view.apps.contains(*app)).cloned().collect();
        for app in &removed {
            self.apps.remove(app);
            self.counts.retain(|(_, label, _), _| label != app.as_str());
        }
        if self.apps.len() < APPS_MAX && self.apps.len() < view.apps.len() {
            let mut others: Vec<_> = view.apps.values().filter(|row| !self.apps.contains(&row.id)).collect();
            others.sort_by_key(|row| row.created);
            self.apps.extend(others.iter().take(APPS_MAX - self.apps.len()).map(|row| row.id.clone()));
        }
    }

    fn label<'a>(&self, app: &'a AppId) -> &'a str {
        if self.apps.contains(app) { app.as_str() } else { OTHER }
    }

    fn count_events(&mut self, view: &ClusterState) {
        let latest = EventId::end_of(view.history.latest_index());
        let cursor = self.cursor.replace(latest).unwrap_or(latest);
        for past in view.history.notable_after(cursor) {
            match past.event {
                Event::Instance(event) => {
                    if let Some(cause) = cause(&event.change) {
                        self.count(&metrics::APP_FAILURES, &event.app, cause);
                    }
                }
                Event::Deployment(event) => {
                    let result = match event.change {
                        DeploymentChange::Finished => "finished",
                        DeploymentChange::Cancelled => "cancelled",
                        DeploymentChange::Failed { .. } => "failed",
                        _ => continue,
                    };
                    for app in &event.apps {
                        self.count(&metrics::APP_DEPLOYMENTS, app, result);
                    }
                }
                _ => {}
            }
        }
    }

    fn count(&mut self, metric: &Metric, app: &AppId, value: &'static str) {
        let label = self.label(app).to_owned();
        *self.counts.entry((metric.name, label, value)).or_default() += 1;
    }
}

/// Why a task failed, if it did.
fn cause(change: &InstanceChange) -> Option<&'static str> {
    match change {
        InstanceChange::State { out_of_memory: true, .. } => Some("out_of_memory"),
        InstanceChange::State { state, not_started, .. } => match state {
            TaskState::Failed | TaskState::Error if *not_started => Some("start"),
            TaskState::Failed | TaskState::Error => Some("exit"),
            TaskState::Lost | TaskState::Gone | TaskState::Dropped => Some("lost"),
            _ => None,
        },
        InstanceChange::StoppingUnhealthy { .. } => Some("health"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Registry;
    use crate::testkit::{TestCluster, an_app};

    fn lines(app_metrics: &std::sync::Arc<AppMetrics>, state: &ClusterState) -> Vec<String> {
        let (registry, app_metrics, state) = (Registry::master(), app_metrics.clone(), state.clone());
        registry.add_source(Box::new(move |samples| app_metrics.sample(&state, samples)));
        let text = registry.render(None).body;
        text.lines().filter(|line| line.starts_with("platformd_app_")).map(str::to_owned).collect()
    }

    #[test]
    fn counts_failures_and_deployments_since_first_scrape() {
        let mut test_cluster = TestCluster::with_agents(1);
        let app_metrics = std::sync::Arc::default();
        test_cluster.put(&an_app("/web"));
        assert_eq!(lines(&app_metrics, &test_cluster.state), Vec::<String>::new());
        let id = test_cluster.run_one("/web");
        test_cluster.report_state(&id, TaskState::Failed);
        test_cluster.put(&an_app("/web").cmd("new"));
        test_cluster.put(&an_app("/missing-image"));
        let id = test_cluster.create("/missing-image", 1).remove(0);
        test_cluster.place();
        test_cluster.report_state(&id, TaskState::Failed);
        let expected = [
            "platformd_app_instances{app=\"/missing-image\",state=\"pending\"} 1.0",
            "platformd_app_instances{app=\"/web\",state=\"pending\"} 1.0",
            "platformd_app_task_failures_total{app=\"/missing-image\",cause=\"start\"} 1.0",
            "platformd_app_task_failures_total{app=\"/web\",cause=\"exit\"} 1.0",
            "platformd_app_deployments_total{app=\"/missing-image\",result=\"cancelled\"} 1.0",
            "platformd_app_deployments_total{app=\"/web\",result=\"cancelled\"} 1.0",
        ];
        for _repeated_scrape in 0..2 {
            assert_eq!(lines(&app_metrics, &test_cluster.state), expected);
        }
        test_cluster.remove(&an_app("/web"));
        assert!(lines(&app_metrics, &test_cluster.state).iter().all(|line| !line.contains("\"/web\"")));
    }

    #[test]
    fn adds_up_values_of_apps_beyond_limit() {
        let mut test_cluster = TestCluster::with_agents(1);
        for number in 0..APPS_MAX + 5 {
            let app = format!("/app-{number}");
            test_cluster.put(&an_app(&app));
            test_cluster.create(&app, 1);
        }
        let lines = lines(&std::sync::Arc::default(), &test_cluster.state);
        assert_eq!(lines.len(), APPS_MAX + 1);
        assert!(lines.contains(&"platformd_app_instances{app=\"other\",state=\"pending\"} 5.0".to_owned()));
    }
}
