//! Starts and stops one agent with its metrics.

use std::sync::Arc;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Supervisor;
use crate::agent::driver::TaskDriver;
use crate::agent::{
    Agent, AgentDataDir, AgentDependencies, AgentError, AgentSettings, AgentView, HostDns, HostProxy,
    PortProbe,
};
use crate::api::MasterAccess;
use crate::env::Clock;
use crate::telemetry::Registry;

pub struct AgentRuntimeParts {
    pub driver: Arc<dyn TaskDriver>,
    /// Finds ports that other processes use; `None` in the simulator.
    pub ports: Option<Arc<dyn PortProbe>>,
    /// The traffic proxy of this host, if it has one.
    pub proxy: Option<Arc<dyn HostProxy>>,
    /// The DNS server of this host, if this agent updates its catalog.
    pub dns: Option<Arc<dyn HostDns>>,
    pub clock: Arc<dyn Clock>,
}

pub struct RunningAgent {
    pub view: Arc<AgentView>,
    pub executor_host: Arc<crate::agent::ExecutorHost>,
    pub registry: Arc<Registry>,
    pub driver: Arc<dyn TaskDriver>,
    pub proxy: Option<Arc<dyn HostProxy>>,
    pub master_access: MasterAccess,
    pub supervisor: Supervisor,
    shutdown: CancellationToken,
    running: JoinHandle<()>,
}

pub fn start(
    agent_dir: AgentDataDir,
    settings: AgentSettings,
    runtime_parts: AgentRuntimeParts,
) -> Result<RunningAgent, AgentError> {
    let registry = Arc::new(Registry::agent());
    let AgentRuntimeParts { driver, ports, proxy, dns, clock } = runtime_parts;
    if let Some(proxy) = proxy.clone() {
        registry.add_source(Box::new(move |samples| proxy.sample(samples)));
    }
    let master_access = MasterAccess {
        security: settings.security.clone(),
        token_digest: agent_dir.identity_token().digest(),
    };
    let agent = Agent::open(
        agent_dir,
        settings,
        AgentDependencies {
            driver: Arc::clone(&driver),
            ports,
            proxy: proxy.clone(),
            dns,
            clock,
            metrics: registry.runtime(),
        },
    )?;
    let (view, executor_host) = (agent.view(), agent.executor_host());
    let sampled = Arc::clone(&view);
    registry.add_source(Box::new(move |samples| sampled.sample(samples)));
    registry.add_source(super::metrics::machine::source(view.machine_usage.subscribe()));
    let (shutdown, supervisor) = (CancellationToken::new(), Supervisor::default());
    let running = supervisor.spawn("event loop", agent.run(shutdown.clone()));
    Ok(RunningAgent {
        view,
        executor_host,
        registry,
        driver,
        proxy,
        master_access,
        supervisor,
        shutdown,
        running,
    })
}

impl RunningAgent {
    /// Measures the machine until this agent stops.
    #[cfg(not(feature = "sim"))]
    pub(super) fn start_monitor(&self, data_dir: &std::path::Path, warning_percent: u8) {
        let monitor = crate::agent::host::usage::UsageMonitor {
            data_dir: data_dir.to_owned(),
            driver: Some(Arc::clone(&self.driver)),
            warning_percent,
            latest: self.view.machine_usage.clone(),
        };
        self.supervisor
            .spawn("usage monitor", self.shutdown.clone().run_until_cancelled_owned(monitor.run()));
    }

    /// Stops the agent. Its tasks keep running unless `stop_tasks_on_shutdown` is set.
    pub async fn stop(self) {
        self.shutdown.cancel();
        // A panic has been logged already.
        let _ = self.running.await;
    }
}
