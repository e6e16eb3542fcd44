//! `platformd dev`: masters and agents of a whole cluster, or of several datacenters, in one process, on loopback.

mod agents;
mod app;
mod datacenters;
mod dir;
mod ingress;
mod output;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio_util::sync::DropGuard;

use self::agents::{DevAgent, runtime_options, start_agents};
use self::app::Given;
use self::dir::DevDir;
use self::output::{DevCluster, print_line, report_apps, report_failures};
use super::dns::{self, BoundDns};
use super::listen::{Bound, bind};
use super::master::{self, MasterConfig, RunningMaster};
use super::process::{failed, panicked};
use super::runtimes;
use super::signals::Stop;
use crate::agent::{AgentDataDir, AgentView, RunningProxy, stop_proxy};
use crate::api;
use crate::cli::ExitError;
use crate::controllers::LivenessLimits;
use crate::domain::{AppId, Timestamp};
use crate::env::{Clock as _, SystemClock};
use crate::exit::IntoExit;
use crate::raft::RaftSettings;
use crate::service::Caller;
use crate::settings::{Address, DevSettings};
use crate::store::StateStore;

/// The cluster of one datacenter.
struct Datacenter {
    settings: DevSettings,
    dir: DevDir,
    proxy: Option<RunningProxy>,
    masters: Vec<RunningMaster>,
    agents: Vec<DevAgent>,
    dns_address: Option<SocketAddr>,
    _dns: Option<DropGuard>,
}

/// Runs until `stop` is requested, a master or an agent fails, or the app file is rejected.
pub(super) async fn run(settings: DevSettings, raft_runtime: &Handle, stop: &Stop) -> Result<(), ExitError> {
    let app = settings.file.as_deref().map(app::read).transpose()?;
    let mut datacenters = Vec::new();
    let started = tokio::select! {
        started = start_all(&settings, raft_runtime, &mut datacenters) => started.map(|()| true),
        // No cleanup: any masters and agents that already run stop when the process exits.
        () = stop.requested() => Ok(false),
    };
    if !matches!(started, Ok(true)) {
        join_all(datacenters.into_iter().map(|datacenter| end_proxy(datacenter.proxy))).await;
        return started.map(drop);
    }
    let ended = tokio::select! {
        () = stop.requested() => Ok(()),
        reason = any_failed(&datacenters) => Err(reason),
        error = deploy_and_report(&settings, &datacenters, app) => Err(error),
    };
    if ended.is_ok() {
        // Agents stop their tasks, each within its kill grace period.
        print_line(&format!(
            "Stopping tasks, agents and masters; state is kept in {}. Press Ctrl-C again to exit at once and \
             leave tasks running for the next start.",
            settings.data_dir.display()
        ));
    }
    join_all(datacenters.into_iter().map(|datacenter| datacenter.stop(ended.is_ok()))).await;
    ended
}

/// Adds each datacenter to `datacenters` once its proxy runs, so that the caller can end that after a failure.
async fn start_all(
    settings: &DevSettings,
    raft_runtime: &Handle,
    datacenters: &mut Vec<Datacenter>,
) -> Result<(), ExitError> {
    let (started, deleted) = datacenters::split(settings)?;
    let ready = Arc::new(DevReady::default());
    for settings in started {
        let (datacenter, dns) = Datacenter::prepare(settings).await?;
        datacenters.push(datacenter);
        if let Some(datacenter) = datacenters.last_mut() {
            datacenter.start(dns, raft_runtime, &ready).await?;
        }
    }
    for settings in deleted {
        let dir = dir::lock(&settings.data_dir, /* fresh */ true)?;
        stop_proxy(&settings.data_dir).await;
        delete_state(&settings, &dir).await?;
    }
    let clusters: Vec<_> = datacenters.iter().map(|it| (&it.settings, it.masters.as_slice())).collect();
    datacenters::link_all(&clusters).await?;
    ready.set(datacenters);
    Ok(())
}

impl Datacenter {
    /// Locks the directory, binds the address of DNS, and starts the proxy.
    async fn prepare(mut settings: DevSettings) -> Result<(Self, Option<BoundDns>), ExitError> {
        let dir = dir::lock(&settings.data_dir, settings.fresh)?;
        dir.resume_resources(&mut settings)?;
        if settings.fresh {
            stop_proxy(&settings.data_dir).await;
        }
        let dns = dns::bind(settings.dns.clone()).await?;
        let ingress = ingress::resume(&settings.ingress, &settings.data_dir).await;
        let client = |listen| {
            runtimes::proxy_client(&settings.data_dir, listen, ingress, /* closes_ports */ false)
        };
        let proxy = settings.proxy.map(client).transpose()?.map(RunningProxy::start);
        let dns_address = dns.as_ref().and_then(BoundDns::address);
        let (masters, agents) = (Vec::new(), Vec::new());
        Ok((Self { settings, dir, proxy, masters, agents, dns_address, _dns: None }, dns))
    }

    async fn start(
        &mut self,
        dns: Option<BoundDns>,
        raft_runtime: &Handle,
        ready: &Arc<DevReady>,
    ) -> Result<(), ExitError> {
        (self.masters, self.agents) =
            start(&self.settings, &self.dir, raft_runtime, ready, self.proxy.as_ref()).await?;
        self.dir.save_resources(self.settings.resources_text.as_deref());
        self._dns =
            dns.zip(self.masters.first()).map(|(dns, master)| dns.start(dns::catalog_of_master(master)));
        Ok(())
    }

    /// After a failure, tasks and proxy keep running; the next start adopts them.
    async fn stop(self, is_requested: bool) {
        if is_requested {
            stop_all(self.agents, self.masters).await;
            end_proxy(self.proxy).await;
        } else {
            stop_all(Vec::new(), self.masters).await;
        }
    }

    async fn print_addresses(&self) {
        let Self { settings, masters, .. } = self;
        let Some(first) = masters.first() else { return };
        let http = &first.local_master.http;
        if settings.datacenters > Some(1) {
            print_line(&format!("Datacenter {}", settings.datacenter_name()));
        }
        print_line(&format!(
            "API      http://{http}  (web UI: /ui/, documentation: /ui/docs/, metrics: /metrics)"
        ));
        if let Some(context) =
            crate::cli::client::contexts::current_name().filter(|_| settings.datacenter == 1)
        {
            let advice = format!("for this cluster: export PLATFORMD_URL=http://{http}");
            print_line(&format!("Note     commands without --url go to context {context}; {advice}"));
        }
        if settings.cluster.port() == 0 {
            let addresses: Vec<&str> =
                masters.iter().map(|master| master.local_master.cluster.as_str()).collect();
            print_line(&format!("Cluster  {}  (pass as --masters to add agents)", addresses.join(",")));
        }
        if let Some(dns) = self.dns_address {
            print_line(&format!("DNS      {dns}  (dig @{} -p {} APP.service.consul)", dns.ip(), dns.port()));
        }
        if let Some(proxy) = &self.proxy {
            ingress::announce(&proxy.client, &settings.ingress, &settings.data_dir).await;
        }
    }

    /// Deploys the apps of the file, or else finds those of an earlier run.
    async fn deploy(&self, file: Option<&Given>) -> Result<Vec<AppId>, ExitError> {
        if let Some(Given::Apps(definition, _)) = file {
            let caller = Caller { user: current_user(), ..Caller::default() };
            app::put(&self.masters, &caller, definition).await?;
            return Ok(definition.app_ids());
        }
        let stores: Vec<_> = self.masters.iter().map(|master| Arc::clone(&master.store)).collect();
        let resumed = app::find_resumed(&stores, &mut |line: &str| print_line(line)).await;
        if let (Some(Given::Project(project)), Some(first)) = (file, self.masters.first()) {
            let addresses =
                self.masters.iter().flat_map(|it| [&it.local_master.http, &it.local_master.cluster]);
            let ports = addresses.filter_map(|address| address.rsplit(':').next()?.parse().ok());
            app::deploy_project(project, &first.local_master.http, ports.collect()).await?;
        }
        Ok(resumed)
    }

    fn cluster(&self) -> Option<DevCluster<'_>> {
        let (first, proxy) = (self.masters.first()?, self.proxy.as_ref().map(|proxy| &*proxy.client));
        Some(DevCluster { store: &first.store, http: &first.local_master.http, proxy })
    }
}

async fn end_proxy(proxy: Option<RunningProxy>) {
    if let Some(proxy) = proxy {
        proxy.stop().await;
    }
}

async fn start(
    settings: &DevSettings,
    dir: &DevDir,
    raft_runtime: &Handle,
    ready: &Arc<DevReady>,
    proxy: Option<&RunningProxy>,
) -> Result<(Vec<RunningMaster>, Vec<DevAgent>), ExitError> {
    let count = dir.master_count(settings.masters, settings.fresh)?;
    let agents = dir.agent_count(settings.agents, settings.fresh);
    settings.check_agent_count(agents)?;
    // Bind before --fresh deletes anything: a start that fails here must not change the state.
    let listeners = bind_listeners(settings, count).await?;
    if settings.fresh {
        delete_state(settings, dir).await?;
    }
    dir.create_master_dirs(count)?;
    let masters = start_masters(settings, listeners, raft_runtime, ready).await?;
    let cluster: Vec<String> = masters.iter().map(|master| master.local_master.cluster.clone()).collect();
    match start_agents(settings, agents, &cluster, proxy).await {
        Ok(agents) => Ok((masters, agents)),
        Err(error) => {
            stop_all(Vec::new(), masters).await;
            Err(error)
        }
    }
}

/// Prints the addresses of all datacenters and of their apps. Returns only if an app was rejected.
async fn deploy_and_report(
    settings: &DevSettings,
    datacenters: &[Datacenter],
    file: Option<Given>,
) -> ExitError {
    for datacenter in datacenters {
        datacenter.print_addresses().await;
    }
    if datacenters.len() > 1 {
        print_line(
            "Link     commands reach dc2 with --dc dc2; 'platformd datacenters disconnect dc2' cuts the link",
        );
    }
    let mut agents = datacenters.iter().flat_map(|datacenter| &datacenter.agents);
    if let Some(why) = agents.find_map(|agent| agent.why_no_docker.as_ref()) {
        print_line(&format!("Docker   not available ({why}); apps without an image run as processes"));
    }
    let mut started = Timestamp::from_millis(SystemClock.now_millis());
    if let Some(Given::Apps(_, warnings)) = &file {
        warnings.iter().for_each(|warning| print_line(&format!("Warning  {warning}")));
    }
    let mut clusters = Vec::new();
    for datacenter in datacenters {
        match datacenter.deploy(file.as_ref()).await {
            Ok(apps) => clusters.extend(datacenter.cluster().map(|cluster| (cluster, apps))),
            Err(error) => return error,
        }
    }
    // What has happened to a project so far is printed already.
    let is_project = matches!(file, Some(Given::Project(_)));
    if is_project {
        started = Timestamp::from_millis(SystemClock.now_millis());
    }
    let report = async {
        for (cluster, apps) in clusters.iter().filter(|_| !is_project) {
            report_apps(cluster, apps, &mut |line: &str| print_line(line)).await;
        }
        print_line(&format!(
            "State    {} (the next start resumes it, --fresh deletes it). Press Ctrl-C to stop.",
            settings.data_dir.display()
        ));
    };
    let failures = clusters.iter().map(|(cluster, _)| async move {
        report_failures(cluster, started, &mut |line: &str| print_line(line)).await;
    });
    tokio::join!(report, join_all(failures));
    std::future::pending().await
}

/// Stops tasks that an earlier run left, then deletes the state of masters and agents.
async fn delete_state(settings: &DevSettings, dir: &DevDir) -> Result<(), ExitError> {
    for agent in dir.agents() {
        let agent_dir = AgentDataDir::open(&agent, &SystemClock).map_err(IntoExit::into_exit)?;
        let options = runtime_options(settings, &agent_dir, &agent, settings.first_address());
        super::leftovers::stop_tasks(&runtimes::connect(&options).await?.driver).await?;
    }
    dir.delete_state()
}

/// The `--http` and `--cluster` listeners of one master.
type Listeners = (Bound, Bound);

async fn bind_listeners(settings: &DevSettings, count: u8) -> Result<Vec<Listeners>, ExitError> {
    let mut listeners = Vec::new();
    for n in 0..u16::from(count) {
        // Master n listens n ports above the first one; port 0 stays 0.
        let next = |address: &Address| match address.port() {
            0 => address.clone(),
            port => address.with_port(port.saturating_add(n)),
        };
        let http = bind("--http", &next(&settings.http)).await?;
        let cluster = bind("--cluster", &next(&settings.cluster)).await?;
        listeners.push((http, cluster));
    }
    Ok(listeners)
}

async fn start_masters(
    settings: &DevSettings,
    listeners: Vec<Listeners>,
    raft_runtime: &Handle,
    ready: &Arc<DevReady>,
) -> Result<Vec<RunningMaster>, ExitError> {
    let cluster_addresses: Vec<String> =
        listeners.iter().map(|(_, cluster)| cluster.address.to_string()).collect();
    let user = current_user();
    let mut running = Vec::new();
    for (n, (http, cluster)) in listeners.into_iter().enumerate() {
        let data_dir = dir::master_dir(&settings.data_dir, n + 1);
        let raft = RaftSettings::new(
            data_dir,
            cluster_addresses.clone(),
            cluster.address.to_string(),
            http.address.to_string(),
        );
        let config = MasterConfig {
            raft,
            http: Some(http.listener),
            mesos_http: None,
            https: None,
            max_connections: crate::env::open_files::api_connections_default(),
            cluster: cluster.listener,
            strategy: Default::default(),
            service_ports: crate::service::SERVICE_PORTS,
            app_hosts: crate::endpoints::AppHosts::WithLocalhost,
            datacenter: Some(settings.datacenter_name()),
            dns_ttl: Duration::ZERO,
            liveness: LivenessLimits::default(),
            frameworks: Default::default(),
            raft_runtime: Some(raft_runtime.clone()),
            credentials: None,
            audit_log: None,
            own_settings: Default::default(),
            has_own_certificate: false,
            default_user: user.clone(),
            is_insecure: false,
            ready: Arc::clone(ready) as Arc<dyn api::Readiness>,
        };
        let hosts = api::AllowedHosts::ForAllClients(settings.http_hosts.as_slice().into());
        match master::start_for_hosts(config, hosts, Arc::new(SystemClock)).await {
            Ok(master) => {
                master.start_monitor(settings.disk_warning);
                running.push(master);
            }
            Err(error) => {
                stop_all(Vec::new(), running).await;
                return Err(error.into_exit());
            }
        }
    }
    Ok(running)
}

/// Name of the user who runs this process.
fn current_user() -> Option<Arc<str>> {
    let output = std::process::Command::new("id").arg("-un").output().ok()?;
    let name = String::from_utf8(output.stdout).ok()?;
    Some(name.trim()).filter(|name| !name.is_empty()).map(Arc::from)
}

async fn any_failed(datacenters: &[Datacenter]) -> ExitError {
    let mut failures: Vec<futures_util::future::LocalBoxFuture<'_, ExitError>> = Vec::new();
    for datacenter in datacenters {
        for master in &datacenter.masters {
            failures.push(Box::pin(failed(master)));
        }
        for agent in &datacenter.agents {
            failures.push(Box::pin(panicked(&agent.running.supervisor)));
        }
    }
    futures_util::future::select_all(failures).await.0
}

async fn stop_all(agents: Vec<DevAgent>, masters: Vec<RunningMaster>) {
    let agents = agents.into_iter().map(|agent| agent.running.stop());
    join_all(agents).await;
    join_all(masters.into_iter().map(RunningMaster::stop_without_transfer)).await;
}

/// Ready once a master leads and every agent has registered.
#[derive(Default)]
struct DevReady(OnceLock<(Stores, Views)>);

type Stores = Vec<Arc<dyn StateStore>>;
type Views = Vec<Arc<AgentView>>;

impl DevReady {
    fn set(&self, datacenters: &[Datacenter]) {
        let stores = datacenters.iter().flat_map(|it| &it.masters).map(|it| Arc::clone(&it.store)).collect();
        let views = datacenters
            .iter()
            .flat_map(|it| &it.agents)
            .map(|agent| Arc::clone(&agent.running.view))
            .collect();
        // This cannot fail, because `set` is called only once.
        let _ = self.0.set((stores, views));
    }
}

impl api::Readiness for DevReady {
    fn not_ready_reason(&self) -> Option<String> {
        let Some((masters, agents)) = self.0.get() else {
            return Some("masters and agents are starting".to_owned());
        };
        if !masters.iter().any(|master| master.leadership().borrow().is_leader) {
            return Some("no leader is elected yet".to_owned());
        }
        let waiting = agents.iter().filter(|agent| !agent.is_registered()).count();
        (waiting > 0).then(|| format!("{waiting} of {} agents have not registered yet", agents.len()))
    }
}
