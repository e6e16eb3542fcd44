//! Asks agents for the images that they must have before an old instance stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::launch::launch_container;
use super::{Sessions, secrets};
use crate::keyring::Keyring;
use platformd_base::store::StateStore;
use platformd_core::domain::{AgentId, SpecVersion, TaskId, TaskLaunch};
use platformd_core::protocol::ImagePull;
use platformd_core::state::{ClusterState, InstanceRow};

/// Least time between two searches for awaited pulls.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);

/// Interval at which a request is repeated. An agent that is still pulling ignores it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The same after a pull has failed too often and nothing was rolled back. Registries limit requests.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps waking the sessions whose agents have to pull.
pub(super) async fn notify_sessions(
    store: Arc<dyn StateStore>,
    sessions: Arc<Sessions>,
    shutdown: CancellationToken,
) {
    let mut applied = store.applied_index();
    let search = async {
        loop {
            let is_deploying = !store.snapshot().deployments.is_empty();
            if is_deploying && !sessions.is_empty() {
                let state = store.snapshot();
                let apps = state.deployments.values().flat_map(|row| row.plan.upgraded_apps());
                for row in apps.flat_map(|app| state.awaiting_pull(app)) {
                    row.task.iter().for_each(|task| sessions.notify(&task.agent, &row.id));
                }
            }
            sleep(SEARCH_INTERVAL).await;
            if !is_deploying && applied.changed().await.is_err() {
                return;
            }
        }
    };
    shutdown.run_until_cancelled(search).await;
}

/// When each request of one session may be repeated.
#[derive(Default)]
pub(super) struct SentPulls(BTreeMap<(TaskId, SpecVersion), Instant>);

impl SentPulls {
    /// The request that is due for an instance, if it is on `agent`.
    pub(super) fn next(
        &mut self,
        keyring: &Keyring,
        state: &ClusterState,
        agent: &AgentId,
        row: &InstanceRow,
    ) -> Option<ImagePull> {
        let (new, task) = (state.awaited_pull(row)?, row.task.as_ref().filter(|task| task.agent == *agent)?);
        let (now, config) = (Instant::now(), new.last_config_change);
        self.0.retain(|_, due| *due > now);
        if self.0.contains_key(&(task.id.clone(), config)) {
            return None;
        }
        let interval = if state.failed_pull(row).is_some() { RETRY_INTERVAL } else { REPEAT_INTERVAL };
        self.0.insert((task.id.clone(), config), now + interval);
        let of_pod = Vec::from_iter(new.spec.containers().map(|(_, spec)| spec));
        let launches = of_pod.iter().chain([&new.spec]).enumerate().filter_map(|(at, spec)| {
            let mut container =
                launch_container(&row.app, spec, spec.container.as_ref()?, state.pinned_images(new))?;
            container.volumes.clear();
            // Progress is reported under the id of the task. No container of a pod can have such a name.
            let id = task.id.of_container(&format!("_{at}_{:x}", config.0.as_millis()));
            let mut launch =
                TaskLaunch { container: Some(container), fetch: spec.fetch.clone(), ..TaskLaunch::empty(id) };
            secrets::add_for_pull(keyring, state, &new.spec.secret_revisions, &mut launch);
            Some(launch)
        });
        Some(ImagePull { task: task.id.clone(), config, launches: launches.collect() })
    }
}
