//! Runs containers with one driver and plain processes with another.

use std::net::IpAddr;
use std::path::Path;
#[cfg(not(feature = "sim"))]
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
#[cfg(not(feature = "sim"))]
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::command::RunningCommand;
use super::image_store::ImageStore;
#[cfg(not(feature = "sim"))]
use super::kept_output::KeptOutput;
#[cfg(not(feature = "sim"))]
use super::task_inputs::TaskInputs;
use super::{
    CheckExit, DriverError, Ended, OutputRange, OutputStream, Started, TaskDriver, TaskHandle, Usage,
};
use platformd_core::domain::{CheckCommand, TaskLaunch, Timestamp};
#[cfg(not(feature = "sim"))]
use platformd_core::domain::{InstanceId, TaskId, VolumeContent};
use platformd_core::protocol::ExecRequest;

/// A task is considered still running if `wait` does not return within this time.
#[cfg(not(feature = "sim"))]
const ENDED_TIMEOUT: Duration = Duration::from_millis(200);

pub struct CombinedDriver {
    containers: Option<Arc<dyn TaskDriver>>,
    processes: Option<Arc<dyn TaskDriver>>,
    #[cfg(not(feature = "sim"))]
    ended_output: Option<KeptOutput>,
    #[cfg(not(feature = "sim"))]
    inputs: Option<TaskInputs>,
}

impl CombinedDriver {
    /// Refuses tasks whose driver is `None`.
    pub fn new(containers: Option<Arc<dyn TaskDriver>>, processes: Option<Arc<dyn TaskDriver>>) -> Self {
        Self {
            containers,
            processes,
            #[cfg(not(feature = "sim"))]
            ended_output: None,
            #[cfg(not(feature = "sim"))]
            inputs: None,
        }
    }

    /// Gives tasks their artifacts and secrets.
    #[cfg(not(feature = "sim"))]
    #[must_use]
    pub fn with_inputs(self, inputs: TaskInputs) -> Self {
        Self { inputs: Some(inputs), ..self }
    }

    /// Stores the output of tasks in `dir` when they are removed, up to `bytes_max`.
    #[cfg(not(feature = "sim"))]
    #[must_use]
    pub fn keep_output_in(self, dir: PathBuf, bytes_max: u64) -> Self {
        Self { ended_output: Some(KeptOutput::new(dir, bytes_max)), ..self }
    }

    #[cfg(not(feature = "sim"))]
    async fn keep_output(&self, driver: &dyn TaskDriver, handle: &TaskHandle) {
        let Some(kept) = &self.ended_output else { return };
        // An earlier attempt to remove the task may have saved the output.
        let Ok(output) = driver.output(handle, OutputRange::default()).await else { return };
        if let Err(error) = kept.save(handle, output, driver.output_kept_since(handle)).await {
            tracing::warn!(task = %handle.task, %error, "failed to keep the output of an ended task");
        }
    }

    #[cfg(not(feature = "sim"))]
    async fn kept_output(
        &self,
        handle: &TaskHandle,
        range: OutputRange,
    ) -> Result<OutputStream, DriverError> {
        let kept = self.ended_output.as_ref().ok_or(DriverError::Missing)?;
        let read = kept.read(&handle.task, range).await;
        let read = read.map_err(|error| DriverError::Failed(format!("cannot read the output: {error}")))?;
        read.ok_or(DriverError::Missing)
    }

    #[cfg(not(feature = "sim"))]
    fn with_kept_fallback(
        &self,
        handle: &TaskHandle,
        range: OutputRange,
        output: OutputStream,
    ) -> OutputStream {
        match &self.ended_output {
            Some(kept) => kept.clone().with_kept_fallback(handle.task.clone(), range, output),
            None => output,
        }
    }

    /// Fails while another task or pod uses the same persistent volumes. An earlier task of the instance may still run
    /// if the agent lost its record.
    #[cfg(not(feature = "sim"))]
    async fn check_no_other_task(&self, task: &TaskId) -> Result<(), DriverError> {
        let task = task.without_container();
        let instance = task.parts().map(|(instance, _)| instance);
        for other in self.list().await? {
            let other_task = other.task.without_container();
            let has_same_volumes =
                other_task != task && other_task.parts().map(|(instance, _)| instance) == instance;
            if has_same_volumes && timeout(ENDED_TIMEOUT, self.wait(&other)).await.is_err() {
                let reason = format!("{} still uses the persistent volumes", other.task);
                return Err(DriverError::Unavailable {
                    driver_name: self.name(),
                    reason,
                    had_no_effect: true,
                });
            }
        }
        Ok(())
    }

    #[cfg(feature = "sim")]
    async fn keep_output(&self, _: &dyn TaskDriver, _: &TaskHandle) {}

    #[cfg(feature = "sim")]
    async fn kept_output(&self, _: &TaskHandle, _: OutputRange) -> Result<OutputStream, DriverError> {
        Err(DriverError::Missing)
    }

    #[cfg(feature = "sim")]
    fn with_kept_fallback(&self, _: &TaskHandle, _: OutputRange, output: OutputStream) -> OutputStream {
        output
    }

    fn driver_for(&self, is_container: bool) -> Result<&dyn TaskDriver, DriverError> {
        let (driver, refusal) = if is_container {
            (
                &self.containers,
                "this agent has no Docker engine; start one, and the agent with --runtime docker or auto",
            )
        } else {
            (
                &self.processes,
                "this agent runs containers only; give the app an image, or start the agent with --runtime process or auto",
            )
        };
        driver.as_deref().ok_or_else(|| DriverError::Refused(refusal.to_owned()))
    }

    /// Returns the driver of the task, and the handle in the form that this driver expects.
    fn resolve(&self, handle: &TaskHandle) -> Result<(&dyn TaskDriver, TaskHandle), DriverError> {
        let driver = self.driver_for(handle.container.is_some())?;
        let container = handle.container.clone().filter(|id| !id.is_empty());
        Ok((driver, TaskHandle { container, ..handle.clone() }))
    }
}

impl TaskDriver for CombinedDriver {
    fn name(&self) -> &'static str {
        match (&self.containers, &self.processes) {
            (Some(containers), None) => containers.name(),
            (None, Some(processes)) => processes.name(),
            _ => "any",
        }
    }

    fn check_available(&self) -> BoxFuture<'_, Result<(), DriverError>> {
        match &self.containers {
            Some(containers) => containers.check_available(),
            None => std::future::ready(Ok(())).boxed(),
        }
    }

    fn engine_socket(&self) -> Option<&str> {
        self.containers.as_ref()?.engine_socket()
    }

    fn images(&self) -> Option<Arc<dyn ImageStore>> {
        self.containers.as_ref()?.images()
    }

    #[cfg(not(feature = "sim"))]
    fn pull<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        cancellation: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Option<String>, DriverError>> {
        async move {
            let Some((images, inputs)) = self.images().zip(self.inputs.as_ref()) else { return Ok(None) };
            inputs.pull(&*images, launch, cancellation).await
        }
        .boxed()
    }

    fn start<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        cancellation: CancellationToken,
    ) -> BoxFuture<'a, Result<Started, DriverError>> {
        async move {
            let driver = self.driver_for(launch.container.is_some())?;
            #[cfg(not(feature = "sim"))]
            if let Some(inputs) = self.inputs.as_ref().filter(|_| launch.has_inputs()) {
                if launch.has_persistent_volumes() {
                    self.check_no_other_task(&launch.task).await?;
                }
                let started = match inputs.prepare(launch, &cancellation).await {
                    Ok(launch) => {
                        if let Some(images) = self.images() {
                            super::task_inputs::download_trees(&*images, &launch, &cancellation).await?;
                        }
                        driver.start(&launch, cancellation).await
                    }
                    Err(error) => Err(error),
                };
                if matches!(started, Err(DriverError::Refused(_))) {
                    inputs.discard(launch).await;
                }
                return started;
            }
            driver.start(launch, cancellation).await
        }
        .boxed()
    }

    fn wait<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Ended, DriverError>> {
        match self.resolve(handle) {
            Ok((driver, handle)) => async move { driver.wait(&handle).await }.boxed(),
            Err(error) => std::future::ready(Err(error)).boxed(),
        }
    }

    fn stop<'a>(&'a self, handle: &'a TaskHandle, grace: Duration) -> BoxFuture<'a, Result<(), DriverError>> {
        match self.resolve(handle) {
            Ok((driver, handle)) => async move { driver.stop(&handle, grace).await }.boxed(),
            Err(error) => std::future::ready(Err(error)).boxed(),
        }
    }

    fn has_unchanged_data<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, bool> {
        async move {
            let Ok((driver, handle)) = self.resolve(handle) else { return false };
            driver.has_unchanged_data(&handle).await
        }
        .boxed()
    }

    fn withdraw<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, bool> {
        async move {
            let Ok((driver, handle)) = self.resolve(handle) else { return false };
            driver.withdraw(&handle).await
        }
        .boxed()
    }

    fn reload<'a>(
        &'a self,
        handle: &'a TaskHandle,
        launch: &'a TaskLaunch,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            let (driver, handle) = self.resolve(handle)?;
            #[cfg(not(feature = "sim"))]
            if let Some(inputs) = self.inputs.as_ref().filter(|_| launch.has_inputs()) {
                inputs.replace_files(launch).await?;
            }
            driver.reload(&handle, launch).await
        }
        .boxed()
    }

    fn run_check<'a>(
        &'a self,
        handle: &'a TaskHandle,
        command: CheckCommand<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<CheckExit, DriverError>> {
        match self.resolve(handle) {
            Ok((driver, handle)) => async move { driver.run_check(&handle, command, timeout).await }.boxed(),
            Err(error) => std::future::ready(Err(error)).boxed(),
        }
    }

    fn addresses<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Vec<IpAddr>, DriverError>> {
        async move {
            let (driver, handle) = self.resolve(handle)?;
            driver.addresses(&handle).await
        }
        .boxed()
    }

    fn output<'a>(
        &'a self,
        handle: &'a TaskHandle,
        range: OutputRange,
    ) -> BoxFuture<'a, Result<OutputStream, DriverError>> {
        async move {
            let (driver, resolved) = self.resolve(handle)?;
            match driver.output(&resolved, range).await {
                Err(DriverError::Missing) => self.kept_output(handle, range).await,
                result => result.map(|output| self.with_kept_fallback(handle, range, output)),
            }
        }
        .boxed()
    }

    fn output_kept_since<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Option<Timestamp>> {
        async move {
            #[cfg(not(feature = "sim"))]
            if let Some(kept) = &self.ended_output
                && let Some(since) = kept.kept_since(&handle.task).await
            {
                return Some(since);
            }
            let (driver, handle) = self.resolve(handle).ok()?;
            driver.output_kept_since(&handle).await
        }
        .boxed()
    }

    fn usage<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Option<Usage>> {
        async move {
            let (driver, handle) = self.resolve(handle).ok()?;
            driver.usage(&handle).await
        }
        .boxed()
    }

    fn run_command<'a>(
        &'a self,
        handle: &'a TaskHandle,
        request: &'a ExecRequest,
    ) -> BoxFuture<'a, Result<RunningCommand, DriverError>> {
        match self.resolve(handle) {
            Ok((driver, handle)) => async move { driver.run_command(&handle, request).await }.boxed(),
            Err(error) => std::future::ready(Err(error)).boxed(),
        }
    }

    fn delete_container_files<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), DriverError>> {
        match &self.containers {
            Some(containers) => containers.delete_container_files(dir),
            None => std::future::ready(Ok(())).boxed(),
        }
    }

    fn remove<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<(), DriverError>> {
        match self.resolve(handle) {
            Ok((driver, handle)) => async move {
                self.keep_output(driver, &handle).await;
                driver.remove(&handle).await
            }
            .boxed(),
            Err(error) => std::future::ready(Err(error)).boxed(),
        }
    }

    /// Fails if any driver fails, since its tasks would otherwise seem to be missing.
    fn list(&self) -> BoxFuture<'_, Result<Vec<TaskHandle>, DriverError>> {
        async move {
            let mut all = Vec::new();
            for driver in [&self.containers, &self.processes].into_iter().flatten() {
                all.extend(driver.list().await?);
            }
            Ok(all)
        }
        .boxed()
    }

    #[cfg(not(feature = "sim"))]
    fn volumes_dir(&self) -> Option<&Path> {
        Some(&self.inputs.as_ref()?.volumes.persistent)
    }

    #[cfg(not(feature = "sim"))]
    fn list_volumes(&self) -> BoxFuture<'_, Vec<InstanceId>> {
        let Some(inputs) = &self.inputs else { return std::future::ready(Vec::new()).boxed() };
        let volumes = inputs.volumes.clone();
        platformd_base::env::blocking(move || volumes.list()).boxed()
    }

    #[cfg(not(feature = "sim"))]
    fn measure_volumes<'a>(&'a self, instance: &'a InstanceId) -> BoxFuture<'a, VolumeContent> {
        let Some(inputs) = &self.inputs else { return std::future::ready(VolumeContent::default()).boxed() };
        let (volumes, instance) = (inputs.volumes.clone(), instance.clone());
        platformd_base::env::blocking(move || volumes.measure(&instance)).boxed()
    }

    #[cfg(not(feature = "sim"))]
    fn rename_volumes<'a>(
        &'a self,
        from: &'a InstanceId,
        to: &'a InstanceId,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        let Some(inputs) = &self.inputs else { return std::future::ready(Err(DriverError::Missing)).boxed() };
        let (volumes, from, to) = (inputs.volumes.clone(), from.clone(), to.clone());
        let rename =
            move || volumes.rename(&from, &to).map_err(|error| DriverError::Failed(error.to_string()));
        platformd_base::env::blocking(rename).boxed()
    }

    #[cfg(not(feature = "sim"))]
    fn remove_volumes<'a>(&'a self, instance: &'a InstanceId) -> BoxFuture<'a, Result<(), DriverError>> {
        let Some(inputs) = &self.inputs else { return std::future::ready(Ok(())).boxed() };
        let (volumes, instance) = (inputs.volumes.clone(), instance.clone());
        async move {
            let Some(dir) = platformd_base::env::blocking(move || volumes.find(&instance)).await else {
                return Ok(());
            };
            super::task_dir::remove_with(self, dir).await
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::fake::FakeMachine;
    use platformd_core::domain::{LaunchContainer, Process, TaskId};
    use platformd_core::testkit::a_container;

    fn launch(task: &str, is_container: bool) -> TaskLaunch {
        let container = LaunchContainer { host_network: true, ..a_container("web:1") };
        TaskLaunch {
            app: "/web".to_owned(),
            process: Process::Shell("serve".to_owned()),
            container: is_container.then_some(container),
            kill_grace: Duration::ZERO,
            min_ready: Duration::ZERO,
            ..TaskLaunch::empty(TaskId::new(task))
        }
    }

    #[tokio::test]
    async fn routes_containers_and_processes_to_their_drivers() {
        let (engine, host) = (FakeMachine::new(), FakeMachine::new());
        let any = CombinedDriver::new(Some(Arc::new(engine.driver())), Some(Arc::new(host.driver())));
        any.start(&launch("a", true), CancellationToken::new()).await.unwrap();
        any.start(&launch("b", false), CancellationToken::new()).await.unwrap();
        assert_eq!((engine.running().len(), host.running().len()), (1, 1));
        assert_eq!(any.list().await.unwrap().len(), 2);
        engine.set_unavailable(true);
        assert!(matches!(any.list().await, Err(DriverError::Unavailable { .. })));
    }

    #[tokio::test]
    async fn rejects_container_without_container_driver() {
        let host = FakeMachine::new();
        let any = CombinedDriver::new(None, Some(Arc::new(host.driver())));
        let Err(DriverError::Refused(text)) = any.start(&launch("a", true), CancellationToken::new()).await
        else {
            panic!("the container was not refused")
        };
        assert!(text.contains("no Docker engine"), "{text}");
    }

    #[tokio::test]
    async fn finds_task_by_id_only() {
        let (engine, host) = (FakeMachine::new(), FakeMachine::new());
        let any = CombinedDriver::new(Some(Arc::new(engine.driver())), Some(Arc::new(host.driver())));
        for (task, is_container) in [("a", true), ("b", false)] {
            any.start(&launch(task, is_container), CancellationToken::new()).await.unwrap();
            let id_only = TaskHandle::of_launch(&launch(task, is_container));
            any.stop(&id_only, Duration::ZERO).await.unwrap();
            assert_eq!(any.wait(&id_only).await.unwrap().exit.signal, Some(15));
            any.remove(&id_only).await.unwrap();
            assert!(matches!(any.wait(&id_only).await, Err(DriverError::Missing)));
        }
        assert_eq!(any.list().await.unwrap(), []);
    }
}
