//! Runs slow operations in the background: driver calls, health checks, scans and timers.
//!
//! Each operation sends its result to the event loop as an [`Input`].

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::AgentDependencies;
use super::checks::check_target::{CheckContext, CheckTarget};
use super::checks::health::{self, HealthProbe, PROBES_MAX};
use super::checks::readiness_probe::probe_until_ready;
use super::checks::{open_ports, release_probe};
use super::core::effect::{Input, PortInUse, Timer};
use super::core::task_network::TaskNetwork;
use super::driver::image_store::ImageVolumeStore;
use super::driver::{DriverError, TaskDriver, TaskHandle};
use super::evidence;
use super::secret_mask::TaskSecrets;
use super::storage::checkpoint::Checkpoints;
use super::storage::saver::DISK_TIMEOUT;
use super::volume_holds::VolumeHolds;
use super::{HostProxy, PortProbe, VolumeManager};
use platformd_base::env;
use platformd_base::telemetry::RuntimeMetrics;
use platformd_core::domain::image::{ImageDigests, PullResult};
use platformd_core::domain::{
    FailedResponse, InstanceId, LaunchCheck, LaunchReadinessCheck, PortRanges, SpecVersion, TaskId,
    TaskLaunch, UnusedImage, VolumeAction,
};
use platformd_core::protocol::{ImagePull, ImageReport};

/// Maximum number of concurrent starts. More would only slow down the container runtime.
const STARTS_MAX: usize = 32;
/// Maximum number of concurrent stops and removals. Separate from starts, which may wait for images.
const STOPS_MAX: usize = 32;

/// Maximum number of ended tasks whose output is read concurrently.
const OUTPUTS_MAX: usize = 4;

/// Interval at which the progress of pulls is reported.
const PULLS_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of waiting requests about volumes. Further ones are dropped: listings repeat, and so do the actions
/// that answer them.
const VOLUME_REQUESTS_MAX: usize = 256;

enum VolumeRequest {
    /// Holds the instances that have tasks.
    List(BTreeSet<InstanceId>),
    Change(Vec<(InstanceId, VolumeAction)>),
}

/// Dropping this value cancels the operations. Tasks keep running.
pub(super) struct Operations {
    driver: Arc<dyn TaskDriver>,
    volume_requests: mpsc::Sender<VolumeRequest>,
    holds: Arc<VolumeHolds>,
    pub(super) port_probe: Option<Arc<dyn PortProbe>>,
    proxy: Option<Arc<dyn HostProxy>>,
    metrics: RuntimeMetrics,
    probe_host: String,
    results: mpsc::Sender<Input>,
    running: JoinSet<()>,
    checks: BTreeMap<TaskId, Vec<AbortHandle>>,
    start_cancellations: BTreeMap<TaskId, CancellationToken>,
    /// The pull for the successor of each task. Dropping an entry cancels it.
    pulls: BTreeMap<TaskId, (SpecVersion, AbortHandle, DropGuard)>,
    start_permits: Arc<Semaphore>,
    stop_permits: Arc<Semaphore>,
    probe_permits: Arc<Semaphore>,
    output_permits: Arc<Semaphore>,
    /// One, so that the checks of a hung disk do not use up the threads.
    disk_permits: Arc<Semaphore>,
}

impl Operations {
    pub(super) fn new(
        dependencies: AgentDependencies,
        probe_host: String,
        holds: Arc<VolumeHolds>,
        results: mpsc::Sender<Input>,
    ) -> Self {
        Self {
            driver: dependencies.driver,
            volume_requests: mpsc::channel(1).0,
            holds,
            port_probe: dependencies.ports,
            proxy: dependencies.proxy,
            metrics: dependencies.metrics,
            probe_host,
            results,
            running: JoinSet::new(),
            checks: BTreeMap::new(),
            start_cancellations: BTreeMap::new(),
            pulls: BTreeMap::new(),
            start_permits: Arc::new(Semaphore::new(STARTS_MAX)),
            stop_permits: Arc::new(Semaphore::new(STOPS_MAX)),
            probe_permits: Arc::new(Semaphore::new(PROBES_MAX)),
            output_permits: Arc::new(Semaphore::new(OUTPUTS_MAX)),
            disk_permits: Arc::new(Semaphore::new(1)),
        }
    }

    /// Boxed, so that tokio's code for a task is compiled once.
    pub(super) fn run(&mut self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.running.spawn(work.boxed())
    }

    fn spawn(&mut self, work: impl Future<Output = Input> + Send + 'static) -> AbortHandle {
        let results = self.results.clone();
        self.run(env::inherit_rng(async move {
            let input = work.await;
            let _ = results.send(input).await;
        }))
    }

    /// Queues an input that needs no work.
    pub(super) fn report(&mut self, input: Input) {
        self.spawn(std::future::ready(input));
    }

    pub(super) fn start(&mut self, launch: Box<TaskLaunch>, check_ports: bool) {
        let (driver, permits) = (self.driver.clone(), self.start_permits.clone());
        let call = self.timed_call("start", launch.needs_runtime());
        let port_probe = self.port_probe.clone().filter(|_| check_ports);
        let (proxy, holds) = (self.proxy.clone(), self.holds.clone());
        let cancellation = CancellationToken::new();
        self.start_cancellations.insert(launch.task.clone(), cancellation.clone());
        self.spawn(async move {
            let task = launch.task.clone();
            let _permit = tokio::select! {
                biased;
                () = cancellation.cancelled() => {
                    let driver_name = call.driver_name;
                    let reason = "the start was cancelled".to_owned();
                    let error = DriverError::Unavailable { driver_name, reason, had_no_effect: true };
                    return Input::TaskStarted { task, result: Err(error) };
                }
                permit = holds.wait_to_start(&launch).then(|()| permits.acquire()) => permit,
            };
            let ports = PortRanges::of(launch.ports.iter().map(|port| port.host));
            if let Some(proxy) = proxy.as_ref().filter(|_| check_ports) {
                proxy.wait_until_closed(&ports).await;
            }
            if let Err(error) = protect_private_ports(proxy.as_deref(), &launch).await {
                return Input::TaskStarted { task, result: Err(error) };
            }
            if let Some(probe) = port_probe {
                let ports = env::blocking(move || ports_in_use(&*probe, &ports)).await;
                if !ports.is_empty() {
                    return Input::PortConflict { task, ports };
                }
            }
            let result = call.run(driver.start(&launch, cancellation)).await;
            Input::TaskStarted { task, result }
        });
    }

    pub(super) fn set_logins(&self, logins: crate::driver::image_store::Logins) {
        if let Some(images) = self.driver.images() {
            images.set_logins(logins);
        }
    }

    pub(super) fn cancel_start(&mut self, task: &TaskId) {
        if let Some(cancellation) = self.start_cancellations.get(task) {
            cancellation.cancel();
        }
    }

    pub(super) fn wait(&mut self, handle: TaskHandle) {
        let (driver, results) = (self.driver.clone(), self.results.clone());
        self.spawn(async move {
            let result = driver.wait(&handle).await;
            let has_ended = matches!(result, Ok(_) | Err(DriverError::Interrupted(_)));
            if has_ended && driver.has_unchanged_data(&handle).await {
                let _ = results.send(Input::DataUnchanged(handle.task.clone())).await;
            }
            Input::TaskEnded { task: handle.task, result }
        });
    }

    pub(super) fn withdraw(&mut self, handle: TaskHandle) {
        let (driver, holds, results) = (self.driver.clone(), self.holds.clone(), self.results.clone());
        self.run(env::inherit_rng(async move {
            holds.wait_to_stop(&handle.task).await;
            if !driver.withdraw(&handle).await {
                let _ = results.send(Input::TaskKept(handle.task)).await;
            }
        }));
    }

    pub(super) fn stop(&mut self, handle: TaskHandle, grace: Duration) {
        let (driver, permits) = (self.driver.clone(), self.stop_permits.clone());
        let (call, holds) = (self.timed_call("stop", handle.needs_runtime()), self.holds.clone());
        self.spawn(async move {
            holds.wait_to_stop(&handle.task).await;
            let _permit = permits.acquire().await;
            let result = call.run(driver.stop(&handle, grace)).await;
            if env::injected_bugs::skips_exit_wait() {
                let ended =
                    crate::driver::Ended { exit: Default::default(), at: None, message: String::new() };
                return Input::TaskEnded { task: handle.task, result: Ok(ended) };
            }
            Input::StopSent { task: handle.task, result }
        });
    }

    pub(super) fn reload(&mut self, handle: TaskHandle, launch: Box<TaskLaunch>) {
        let driver = self.driver.clone();
        self.spawn(async move {
            let result = driver.reload(&handle, &launch).await;
            Input::TaskReloaded { task: handle.task, index: launch.reload_index, result }
        });
    }

    pub(super) fn collect_evidence(
        &mut self,
        handle: TaskHandle,
        responses: Vec<FailedResponse>,
        secrets: TaskSecrets,
    ) {
        let (driver, permits) = (self.driver.clone(), self.output_permits.clone());
        self.spawn(async move {
            let _permit = permits.acquire().await;
            let evidence = evidence::collect(&*driver, &handle, responses, &secrets.mask()).await;
            Input::EvidenceCollected { task: handle.task, evidence }
        });
    }

    pub(super) fn remove(&mut self, handle: TaskHandle) {
        let (driver, permits) = (self.driver.clone(), self.stop_permits.clone());
        let call = self.timed_call("remove", handle.needs_runtime());
        self.start_cancellations.remove(&handle.task);
        self.spawn(async move {
            let _permit = permits.acquire().await;
            let result = call.run(driver.remove(&handle)).await;
            Input::TaskRemoved { task: handle.task, result }
        });
    }

    pub(super) fn list(&mut self) {
        let driver = self.driver.clone();
        self.spawn(async move { Input::TasksListed(driver.list().await) });
    }

    /// Handles requests about volumes one at a time and in order, until the agent shuts down.
    pub(super) fn manage_volumes(&mut self, data_dir: &Path, retention: Duration) {
        let mut volumes = VolumeManager::open(data_dir, retention, self.driver.clone());
        let (sender, mut requests) = mpsc::channel(VOLUME_REQUESTS_MAX);
        self.volume_requests = sender;
        let results = self.results.clone();
        self.run(env::inherit_rng(async move {
            while let Some(request) = requests.recv().await {
                let input = match request {
                    VolumeRequest::List(with_tasks) => {
                        Some(Input::VolumesListed(volumes.list(&with_tasks).await))
                    }
                    VolumeRequest::Change(actions) => {
                        volumes.perform(actions).await.then_some(Input::VolumesChanged)
                    }
                };
                if let Some(input) = input {
                    let _ = results.send(input).await;
                }
            }
        }));
    }

    pub(super) fn list_volumes(&mut self, with_tasks: BTreeSet<InstanceId>) {
        let _ = self.volume_requests.try_send(VolumeRequest::List(with_tasks));
    }

    pub(super) fn change_volumes(&mut self, mut actions: Vec<(InstanceId, VolumeAction)>) {
        actions.retain(|(volume, action)| *action == VolumeAction::Keep || !self.holds.is_read(volume));
        let _ = self.volume_requests.try_send(VolumeRequest::Change(actions));
    }

    fn timed_call(&self, operation: &'static str, is_container: bool) -> TimedCall {
        let driver_name = if is_container { "docker" } else { "process" };
        TimedCall { metrics: self.metrics.clone(), driver_name, operation }
    }

    /// Determines which of `ports` are in use. `ports` must not include the ports of the agent's own tasks.
    pub(super) fn scan_ports(&mut self, ports: PortRanges) {
        let Some(probe) = self.port_probe.clone() else { return };
        self.spawn(async move { Input::PortsScanned(env::blocking(move || probe.in_use(&ports)).await) });
    }

    pub(super) fn check_runtime(&mut self) {
        let (driver, metrics) = (self.driver.clone(), self.metrics.clone());
        self.spawn(async move {
            let started_at = Instant::now();
            let error = driver.check_available().await.err();
            if let Some(DriverError::Unavailable { driver_name, .. }) = &error {
                metrics.called(driver_name, "ping", true, started_at.elapsed());
            }
            Input::RuntimeChecked(error.map(|error| error.to_string()))
        });
    }

    pub(super) fn check_disk(&mut self, checkpoints: Checkpoints) {
        let (images, permits) = (self.driver.images(), self.disk_permits.clone());
        self.spawn(async move {
            let stall = checkpoints.stall_message();
            let check = async {
                let permit = permits.acquire_owned().await;
                env::blocking(move || (checkpoints.check_disk(), permit).0).await
            };
            Input::DiskChecked(match (timeout(DISK_TIMEOUT, check).await.unwrap_or(Some(stall)), images) {
                (None, Some(images)) => images.check_disk().await,
                (reason, _) => reason,
            })
        });
    }

    /// Reports the progress of pulls whenever it has changed, until the agent shuts down.
    pub(super) fn watch_pulls(&mut self) {
        let (Some(images), results) = (self.driver.images(), self.results.clone()) else { return };
        self.run(async move {
            let mut reported = Vec::new();
            loop {
                sleep(PULLS_INTERVAL).await;
                let pulls = images.pulls();
                if pulls != reported {
                    reported.clone_from(&pulls);
                    let _ = results.send(Input::ImagesChecked(ImageReport::Pulls(pulls))).await;
                }
            }
        });
    }

    /// Does nothing while the same pull is running.
    pub(super) fn pull_images(&mut self, ImagePull { task, config, launches }: ImagePull) {
        self.pulls.retain(|_, (_, operation, _)| !operation.is_finished());
        if self.pulls.get(&task).is_some_and(|(running, ..)| *running == config) {
            return;
        }
        let (driver, cancellation, key) = (self.driver.clone(), CancellationToken::new(), task.clone());
        let guard = cancellation.clone().drop_guard();
        let pull = async move {
            let mut digests = ImageDigests::new();
            for launch in launches {
                let digest = driver.pull(&launch, &cancellation).await.map_err(|error| error.to_string())?;
                digests.extend(launch.container.map(|container| container.image).zip(digest));
            }
            Ok(digests)
        };
        let report =
            move |outcome| Input::ImagesChecked(ImageReport::Pulled(PullResult { task, config, outcome }));
        let operation = self.spawn(pull.map(report));
        self.pulls.insert(key, (config, operation, guard));
    }

    pub(super) fn image_volumes(&self) -> Option<Arc<dyn ImageVolumeStore>> {
        Some(self.driver.images()?.volumes())
    }

    pub(super) fn list_unused_images(&mut self) {
        let (Some(images), results) = (self.driver.images(), self.results.clone()) else { return };
        self.run(async move {
            let unused = images.list_unused().await;
            if !unused.is_empty() {
                let _ = results.send(Input::ImagesChecked(ImageReport::Unused(unused))).await;
            }
        });
    }

    pub(super) fn remove_images(&mut self, unneeded: Vec<UnusedImage>) {
        let Some(images) = self.driver.images() else { return };
        self.run(async move { images.remove(unneeded).await });
    }

    pub(super) fn start_timer(&mut self, delay: Duration, timer: Timer) {
        self.spawn(async move {
            sleep(delay).await;
            Input::TimerFired(timer)
        });
    }

    pub(super) fn start_health_checks(
        &mut self,
        task: &TaskId,
        checks: Vec<(TaskHandle, LaunchCheck)>,
        readiness_check: Option<LaunchReadinessCheck>,
        network: &TaskNetwork,
        is_new_task: bool,
    ) {
        self.stop_health_checks(task);
        let context = self.check_context();
        let mut started = Vec::with_capacity(checks.len());
        for (handle, launch) in checks {
            let port = network.health_check_port(&launch);
            let target = port.map(|port| CheckTarget::new(&context, network, port, launch.check.ipv6));
            let probing = health::probe_repeatedly(HealthProbe {
                launch,
                task: task.clone(),
                handle,
                target,
                is_new_task,
                driver: self.driver.clone(),
                permits: self.probe_permits.clone(),
                holds: self.holds.clone(),
                results: self.results.clone(),
            });
            started.push(self.run(env::inherit_rng(probing)));
        }
        if let Some(launch) = readiness_check {
            let target = CheckTarget::new(&context, network, network.readiness_check_port(&launch), false);
            let (permits, results) = (self.probe_permits.clone(), self.results.clone());
            let probing = probe_until_ready(task.clone(), launch, target, permits, results);
            started.push(self.run(env::inherit_rng(probing)));
        }
        self.checks.insert(task.clone(), started);
    }

    fn check_context(&self) -> CheckContext {
        let (host, driver) = (self.probe_host.clone(), self.driver.clone());
        CheckContext { host, driver, port_probe: self.port_probe.clone() }
    }

    /// Checks whether a task accepts connections. Without a port probe, as in the simulator, tasks have no sockets and
    /// count as listening.
    pub(super) fn check_ports(
        &mut self,
        task: TaskId,
        ports: Vec<u16>,
        network: Box<TaskNetwork>,
        needs_all: bool,
    ) {
        let (context, has_sockets) = (self.check_context(), self.port_probe.is_some());
        let permits = self.probe_permits.clone();
        self.spawn(async move {
            let _permit = permits.acquire().await;
            let is_listening = match needs_all {
                _ if !has_sockets => true,
                true => open_ports::is_listening(&context, &network, &ports).await,
                false => open_ports::has_open_port(&context, &network, &ports).await,
            };
            Input::PortsChecked { task, is_listening }
        });
    }

    pub(super) fn check_release(
        &mut self,
        ports: Vec<u16>,
        network: Box<TaskNetwork>,
        runs_image_check: bool,
    ) {
        let (context, permits, holds) =
            (self.check_context(), self.probe_permits.clone(), self.holds.clone());
        self.spawn(async move {
            let task = network.handle.task.clone();
            // A pause must not catch the start of a command.
            holds.wait_to_stop(&task).await;
            let _permit = permits.acquire().await;
            let mut obstacle = release_probe::check_ports(&context, &network, &ports).await;
            if obstacle.is_none() && runs_image_check {
                obstacle = release_probe::check_image(&context, &network).await;
            }
            Input::ReleaseChecked { task, obstacle }
        });
    }

    pub(super) fn stop_health_checks(&mut self, task: &TaskId) {
        for check in self.checks.remove(task).into_iter().flatten() {
            check.abort();
        }
    }

    /// Waits until an operation ends. Propagates its panic, if any.
    pub(super) async fn next_ended(&mut self) {
        if let Some(Err(error)) = self.running.join_next().await
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Cancels all operations. Tasks keep running.
    pub(super) async fn shut_down(&mut self) {
        self.running.shutdown().await;
    }
}

/// Measures one driver call.
struct TimedCall {
    metrics: RuntimeMetrics,
    driver_name: &'static str,
    operation: &'static str,
}

impl TimedCall {
    async fn run<T>(&self, call: impl Future<Output = Result<T, DriverError>>) -> Result<T, DriverError> {
        let started_at = Instant::now();
        let result = call.await;
        let has_failed = result.as_ref().is_err_and(DriverError::is_runtime_fault);
        self.metrics.called(self.driver_name, self.operation, has_failed, started_at.elapsed());
        result
    }
}

fn ports_in_use(probe: &dyn PortProbe, ports: &PortRanges) -> Vec<PortInUse> {
    let in_use = probe.in_use(ports);
    in_use.iter().map(|port| PortInUse { port, process: probe.process_on(port) }).collect()
}

/// A task does not start while ports that its definition marks as private would be open to all.
async fn protect_private_ports(
    proxy: Option<&dyn HostProxy>,
    launch: &TaskLaunch,
) -> Result<(), DriverError> {
    match proxy {
        Some(proxy) if launch.private_ports.is_empty() && !launch.guarded_ports.is_empty() => {
            let _reported_as_problem = proxy.protect_private_ports().await;
            Ok(())
        }
        _ if launch.private_ports.is_empty() => Ok(()),
        None => Err(DriverError::Refused(
            "private ports need the proxy; remove --proxy off from this agent".to_owned(),
        )),
        Some(proxy) => proxy.protect_private_ports().await.map_err(|error| {
            let advice = "install nftables, and run the agent as root";
            DriverError::Refused(format!("cannot close private ports to other machines: {error}; {advice}"))
        }),
    }
}
