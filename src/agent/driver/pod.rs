//! Runs pods: several containers as one task, with one network and one lifecycle.
//!
//! To the wrapped driver, each container is a task, whose id consists of the pod's task id and the container's name.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio_util::sync::CancellationToken;

use super::command::RunningCommand;
use super::image_store::ImageStore;
use super::task_dir::{self, task_dir};
use super::{
    DriverError, Ended, OutputRange, OutputStream, PodHandle, Started, TaskDriver, TaskHandle, Usage,
    pod_output,
};
use crate::core::exit_text::describe_exit;
use crate::driver::CheckExit;
use crate::driver_types::{NETWORK_CONTAINER, NETWORK_IMAGE};
use platformd_core::domain::{
    CheckCommand, InstanceId, KILL_GRACE, LaunchContainer, PodContainer, TaskLaunch, Timestamp, VolumeContent,
};
use platformd_core::protocol::ExecRequest;

pub struct PodDriver {
    /// Runs the individual containers, and all tasks that are not pods.
    driver: Arc<dyn TaskDriver>,
    /// Parent directory of the tasks' directories.
    tasks: PathBuf,
}

impl PodDriver {
    pub fn new(driver: Arc<dyn TaskDriver>, tasks: PathBuf) -> Self {
        Self { driver, tasks }
    }

    async fn start_pod(
        &self,
        pod: &TaskLaunch,
        cancellation: &CancellationToken,
    ) -> Result<Started, DriverError> {
        let (mut network, mut containers, mut ip_addresses) = (None, Vec::new(), Vec::new());
        if let Some(launch) = network_launch(pod) {
            let started =
                self.start_container(pod, (NETWORK_CONTAINER, &launch), false, cancellation).await?;
            (network, ip_addresses) = (Some(started.handle), started.ip_addresses);
        }
        for container in &pod.containers {
            let launch = container_launch(pod, container, network.as_ref());
            let may_exist = network.is_some() || !containers.is_empty();
            let started =
                self.start_container(pod, (&container.name, &launch), may_exist, cancellation).await?;
            // Podman repeats the addresses for each container that joins the network.
            if ip_addresses.is_empty() {
                ip_addresses = started.ip_addresses;
            }
            let step = container
                .is_init
                .then(|| cancellation.run_until_cancelled(self.driver.wait(&started.handle)));
            let may_go_on = match OptionFuture::from(step).await {
                None => true,
                Some(Some(Err(error @ DriverError::Unavailable { .. }))) => {
                    return Err(with_container_name(error, &container.name, true));
                }
                Some(ended) => matches!(ended, Some(Ok(ended)) if ended.exit.code == Some(0)),
            };
            containers.push(started.handle);
            // The wait for the pod reports the failure, with the output of the step.
            if !may_go_on {
                break;
            }
        }
        let started = Some(PodHandle::new(containers, network, pod));
        Ok(Started { handle: TaskHandle { pod: started, ..TaskHandle::new(pod.task.clone()) }, ip_addresses })
    }

    /// Removes the whole pod if the start fails for good.
    async fn start_container(
        &self,
        pod: &TaskLaunch,
        (name, launch): (&str, &TaskLaunch),
        may_exist: bool,
        cancellation: &CancellationToken,
    ) -> Result<Started, DriverError> {
        let error = match self.driver.start(launch, cancellation.clone()).await {
            Ok(started) => return Ok(started),
            Err(error) => with_container_name(error, name, may_exist),
        };
        if matches!(error, DriverError::Unavailable { .. }) {
            return Err(error); // The next attempt finds the containers that run.
        }
        Err(match self.clean_up(pod).await {
            Err(unavailable @ DriverError::Unavailable { .. }) => {
                with_container_name(unavailable, name, true)
            }
            _ => error, // The agent removes what is left.
        })
    }

    /// Frees the host ports of a pod whose containers have ended.
    async fn end_network(&self, pod: &PodHandle) -> Result<(), DriverError> {
        let Some(network) = &pod.network else { return Ok(()) };
        self.driver.stop(network, Duration::ZERO).await?;
        match self.driver.wait(network).await {
            Err(error @ DriverError::Unavailable { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    /// Stops the containers if they lose their network.
    async fn wait_for_end(&self, pod: &PodHandle) -> Result<Ended, DriverError> {
        let guard = async {
            if let Some(network) = &pod.network {
                match self.driver.wait(network).await {
                    Ok(_) | Err(DriverError::Missing) => self.stop_all(pod, pod.kill_grace).await?,
                    Err(error) => return Err(error),
                }
            }
            std::future::pending().await
        };
        let ended = tokio::select! {
            biased;
            ended = self.wait_for_containers(pod) => ended?,
            failed = guard => return failed,
        };
        self.end_network(pod).await.map(|()| ended)
    }

    async fn clean_up(&self, pod: &TaskLaunch) -> Result<(), DriverError> {
        let handle = TaskHandle::of_launch(pod);
        self.stop(&handle, pod.kill_grace).await?;
        let containers = handle.pod.iter().flat_map(|pod| &pod.containers);
        join_all(containers.map(|container| self.driver.wait(container))).await;
        self.remove(&handle).await
    }

    async fn stop_all(&self, pod: &PodHandle, grace: Duration) -> Result<(), DriverError> {
        let stops = pod.containers.iter().map(|container| self.driver.stop(container, grace));
        join_all(stops).await.into_iter().collect()
    }

    /// Stops the other containers when one has failed, and returns how that one ended. Otherwise waits until all have
    /// ended.
    async fn wait_for_containers(&self, pod: &PodHandle) -> Result<Ended, DriverError> {
        let wait = |container| async move { (container, self.driver.wait(container).await) };
        let mut waits: FuturesUnordered<_> = pod.containers.iter().map(wait).collect();
        let (mut succeeded, mut failed, mut is_missing) = (Vec::new(), Vec::new(), false);
        while let Some((container, result)) = waits.next().await {
            match result {
                Ok(ended) if ended.exit.code == Some(0) => {
                    succeeded.push((container, ended));
                    continue;
                }
                Ok(ended) => failed.push((container, ended)),
                Err(DriverError::Missing) => is_missing = true,
                Err(error) => return Err(error),
            }
            if failed.len() + usize::from(is_missing) == 1 {
                self.stop_all(pod, pod.kill_grace).await?;
            }
        }
        if is_missing {
            return Err(DriverError::Missing);
        }
        // The earliest failure is the cause; the other containers were stopped. End times survive agent restarts.
        let first_failed = failed.into_iter().min_by_key(|(_, ended)| ended.at);
        let last = || succeeded.into_iter().max_by_key(|(_, ended)| ended.at);
        let (container, ended) = first_failed.or_else(last).ok_or(DriverError::Missing)?;
        let message = if ended.message.is_empty() { describe_exit(&ended.exit) } else { ended.message };
        let name = container.task.as_str().rsplit('.').next().unwrap_or_default();
        Ok(Ended { message: format!("container '{name}': {message}"), ..ended })
    }
}

fn network_launch(pod: &TaskLaunch) -> Option<TaskLaunch> {
    let container = LaunchContainer {
        image: NETWORK_IMAGE.to_owned(),
        force_pull: false,
        resolves_tag: false,
        privileged: false,
        parameters: vec![("init".to_owned(), "false".to_owned())],
        volumes: Vec::new(),
        tty: false,
        pull_secret: None,
        has_default_weight: true,
        ..pod.shared_network()?.clone()
    };
    Some(TaskLaunch {
        app: pod.app.clone(),
        container: Some(container),
        ports: pod.ports.clone(),
        ..TaskLaunch::empty(pod.task.of_container(NETWORK_CONTAINER))
    })
}

/// The launch of one container. Unless the pod uses the host's network, it joins `network`, or else publishes the ports.
fn container_launch(pod: &TaskLaunch, container: &PodContainer, network: Option<&TaskHandle>) -> TaskLaunch {
    let mut launch =
        TaskLaunch { task: container.task(), kill_grace: pod.kill_grace, ..container.launch.clone() };
    if let Some(docker) = launch.container.as_mut().filter(|docker| !docker.host_network) {
        if let Some(owner) = network.and_then(|network| network.container.as_ref()) {
            docker.network = Some(format!("container:{owner}"));
        } else {
            launch.ports.clone_from(&pod.ports);
        }
    }
    launch
}

/// Adds the container's name to the error. `may_exist` is true if some containers of the pod may already exist.
fn with_container_name(error: DriverError, name: &str, may_exist: bool) -> DriverError {
    let describe = |text: String| format!("container '{name}': {text}");
    match error {
        DriverError::Refused(text) => DriverError::Refused(describe(text)),
        DriverError::Failed(text) => DriverError::Failed(describe(text)),
        DriverError::Missing | DriverError::Interrupted(_) | DriverError::Stalled(_) => error,
        DriverError::Unavailable { driver_name, reason, had_no_effect } => {
            DriverError::Unavailable { driver_name, reason, had_no_effect: had_no_effect && !may_exist }
        }
    }
}

/// The first container of a pod that is no init step, or the task itself if it is not a pod.
fn main_container(handle: &TaskHandle) -> &TaskHandle {
    handle
        .pod
        .as_ref()
        .and_then(|pod| pod.containers.get(pod.main).or(pod.containers.last()))
        .unwrap_or(handle)
}

impl TaskDriver for PodDriver {
    fn name(&self) -> &'static str {
        self.driver.name()
    }

    fn check_available(&self) -> BoxFuture<'_, Result<(), DriverError>> {
        self.driver.check_available()
    }

    fn engine_socket(&self) -> Option<&str> {
        self.driver.engine_socket()
    }

    fn images(&self) -> Option<Arc<dyn ImageStore>> {
        self.driver.images()
    }

    fn pull<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        cancellation: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Option<String>, DriverError>> {
        self.driver.pull(launch, cancellation)
    }

    fn start<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        cancellation: CancellationToken,
    ) -> BoxFuture<'a, Result<Started, DriverError>> {
        if launch.containers.is_empty() {
            return self.driver.start(launch, cancellation);
        }
        async move { self.start_pod(launch, &cancellation).await }.boxed()
    }

    fn wait<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Ended, DriverError>> {
        match &handle.pod {
            Some(pod) => self.wait_for_end(pod).boxed(),
            None => self.driver.wait(handle),
        }
    }

    fn stop<'a>(&'a self, handle: &'a TaskHandle, grace: Duration) -> BoxFuture<'a, Result<(), DriverError>> {
        match &handle.pod {
            Some(pod) => self.stop_all(pod, grace).boxed(),
            None => self.driver.stop(handle, grace),
        }
    }

    fn has_unchanged_data<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, bool> {
        self.driver.has_unchanged_data(handle)
    }

    fn withdraw<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, bool> {
        self.driver.withdraw(handle)
    }

    fn reload<'a>(
        &'a self,
        handle: &'a TaskHandle,
        launch: &'a TaskLaunch,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        let Some(pod) = &handle.pod else { return self.driver.reload(handle, launch) };
        async move {
            for (handle, container) in pod.containers.iter().zip(&launch.containers) {
                let launch = TaskLaunch { task: container.task(), ..container.launch.clone() };
                match self.driver.reload(handle, &launch).await {
                    Err(DriverError::Missing) => {} // It has ended, and the others may still run.
                    reloaded => reloaded?,
                }
            }
            Ok(())
        }
        .boxed()
    }

    fn run_check<'a>(
        &'a self,
        handle: &'a TaskHandle,
        command: CheckCommand<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<CheckExit, DriverError>> {
        self.driver.run_check(main_container(handle), command, timeout)
    }

    fn addresses<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Vec<IpAddr>, DriverError>> {
        let mut containers =
            handle.pod.iter().flat_map(|pod| pod.network.as_deref().into_iter().chain(&pod.containers));
        self.driver.addresses(containers.find(|container| container.needs_runtime()).unwrap_or(handle))
    }

    fn output<'a>(
        &'a self,
        handle: &'a TaskHandle,
        range: OutputRange,
    ) -> BoxFuture<'a, Result<OutputStream, DriverError>> {
        let Some(pod) = &handle.pod else { return self.driver.output(handle, range) };
        async move {
            let outputs = pod.containers.iter().map(|container| self.driver.output(container, range));
            let outputs: Result<Vec<_>, _> = join_all(outputs).await.into_iter().collect();
            Ok(pod_output::merge(outputs?, range))
        }
        .boxed()
    }

    fn output_kept_since<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Option<Timestamp>> {
        let containers = handle.pod.as_ref().map_or(std::slice::from_ref(handle), |pod| &pod.containers);
        let all = join_all(containers.iter().map(|container| self.driver.output_kept_since(container)));
        all.map(|times| times.into_iter().flatten().max()).boxed()
    }

    fn usage<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Option<Usage>> {
        let Some(pod) = &handle.pod else { return self.driver.usage(handle) };
        async move {
            let usages = join_all(pod.containers.iter().map(|container| self.driver.usage(container))).await;
            // Containers that have ended use nothing.
            usages.into_iter().flatten().reduce(|sum, usage| Usage {
                cpu_time: sum.cpu_time.saturating_add(usage.cpu_time),
                throttled: sum.throttled.saturating_add(usage.throttled),
                memory_bytes: sum.memory_bytes.saturating_add(usage.memory_bytes),
            })
        }
        .boxed()
    }

    fn run_command<'a>(
        &'a self,
        handle: &'a TaskHandle,
        request: &'a ExecRequest,
    ) -> BoxFuture<'a, Result<RunningCommand, DriverError>> {
        self.driver.run_command(main_container(handle), request)
    }

    fn remove<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<(), DriverError>> {
        let Some(pod) = &handle.pod else { return self.driver.remove(handle) };
        async move {
            let removals =
                join_all(pod.containers.iter().map(|container| self.driver.remove(container))).await;
            for (container, removed) in pod.containers.iter().zip(removals) {
                match removed {
                    // Podman removes the container that has the network only after the others.
                    Err(DriverError::Failed(_)) => self.driver.remove(container).await?,
                    removed => removed?,
                }
            }
            self.end_network(pod).await?;
            if let Some(network) = &pod.network {
                self.driver.remove(network).await?;
            }
            task_dir::remove_with(&*self.driver, task_dir(&self.tasks, &handle.task)?).await
        }
        .boxed()
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<TaskHandle>, DriverError>> {
        async move {
            let (containers, mut tasks): (Vec<_>, Vec<_>) =
                self.driver.list().await?.into_iter().partition(|handle| handle.task.pod().is_some());
            let mut pods = BTreeMap::new();
            for container in containers {
                let task = container.task.without_container();
                pods.entry(task).or_insert_with(Vec::new).push(container);
            }
            for (task, mut containers) in pods {
                let previous_agent = containers.iter().find_map(|it: &TaskHandle| it.previous_agent.clone());
                let holder = task.of_container(NETWORK_CONTAINER);
                let network = containers.extract_if(.., |it| it.task == holder).last().map(Box::new);
                let pod = Some(PodHandle { containers, kill_grace: KILL_GRACE, network, main: 0 });
                tasks.push(TaskHandle { previous_agent, pod, ..TaskHandle::new(task) });
            }
            Ok(tasks)
        }
        .boxed()
    }

    fn volumes_dir(&self) -> Option<&std::path::Path> {
        self.driver.volumes_dir()
    }

    fn list_volumes(&self) -> BoxFuture<'_, Vec<InstanceId>> {
        self.driver.list_volumes()
    }

    fn measure_volumes<'a>(&'a self, instance: &'a InstanceId) -> BoxFuture<'a, VolumeContent> {
        self.driver.measure_volumes(instance)
    }

    fn rename_volumes<'a>(
        &'a self,
        from: &'a InstanceId,
        to: &'a InstanceId,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        self.driver.rename_volumes(from, to)
    }

    fn remove_volumes<'a>(&'a self, instance: &'a InstanceId) -> BoxFuture<'a, Result<(), DriverError>> {
        self.driver.remove_volumes(instance)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::core::record::TaskRecord;
    use crate::driver::fake::FakeMachine;
    use platformd_core::domain::{TaskId, Timestamp};

    #[tokio::test(start_paused = true)]
    async fn completes_start_that_runtime_failure_has_interrupted() {
        let (machine, dir) = (FakeMachine::new(), tempfile::tempdir().unwrap());
        let driver = PodDriver::new(Arc::new(machine.driver()), dir.path().to_owned());
        let task = TaskId::new("web.instance-1._app.1");
        let mut pod = TaskRecord::with_id_only(&task, "", Timestamp::default()).launch;
        let container =
            |name: &str| PodContainer { name: name.to_owned(), launch: pod.clone(), is_init: false };
        pod.containers = ["web", "proxy"].map(container).to_vec();

        machine.set_start_duration(Duration::from_secs(2));
        let fail = async {
            sleep(Duration::from_secs(1)).await; // While the first container starts.
            machine.set_unavailable(true);
        };
        let (interrupted, ()) = tokio::join!(driver.start(&pod, CancellationToken::new()), fail);
        assert!(
            matches!(interrupted, Err(DriverError::Unavailable { had_no_effect: false, .. })),
            "{interrupted:?}"
        );
        machine.set_unavailable(false);
        driver.start(&pod, CancellationToken::new()).await.unwrap();
        assert_eq!(machine.running().len(), 2);
        assert!(pod.containers.iter().all(|container| machine.starts(&container.task()) == 1));
    }
}
