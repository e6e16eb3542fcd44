//! Starts and stops one master: Raft, API, dispatcher, and the controllers that run while it leads.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::backups::Backups;
use super::cluster_server::{ClusterServer, ConnectionLimits};
use super::joined_agents::JoinedAgents;
use super::metrics::apps::AppMetrics;
use super::{Supervisor, adapters, metrics};
use crate::api;
use crate::controllers::{AgentEligibility, ControllerManager, LeaderStats, LivenessLimits, MasterServices};
use crate::dispatcher::Dispatcher;
use crate::domain::machine_usage::MachineUsage;
use crate::domain::{DatacenterName, Strategy, Timestamp};
use crate::endpoints::{AppHosts, SharedCatalog};
use crate::env::Clock;
use crate::env::net::TcpListener;
use crate::frameworks::{FrameworkLimits, Frameworks};
use crate::image_store::ImageStore;
use crate::keyring::Keyring;
use crate::raft::{self, RaftHandle, RaftSettings, StartError};
use crate::service::ClusterService;
use crate::state::OwnSettings;
use crate::store::{AfterRaise, Master, StateStore};
use crate::telemetry::Registry;

/// Longest wait for each of controllers, dispatcher and API to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Connections of other masters that are queued for the API.
const FORWARDED_QUEUE_MAX: usize = 128;

pub struct MasterConfig {
    pub raft: RaftSettings,
    pub http: Option<TcpListener>,
    /// Serves the same as `http`.
    pub mesos_http: Option<TcpListener>,
    pub https: Option<api::HttpsListener>,
    /// Maximum number of connections to the API.
    pub max_connections: usize,
    pub cluster: TcpListener,
    pub liveness: LivenessLimits,
    pub frameworks: FrameworkLimits,
    /// Strategy for apps that do not choose one. Applies while this master is the leader.
    pub strategy: Strategy,
    /// First and last service port that is assigned while this master is the leader.
    pub service_ports: (u16, u16),
    pub app_hosts: AppHosts,
    /// `None` keeps the name that the cluster has.
    pub datacenter: Option<DatacenterName>,
    /// How long clients may cache addresses from DNS.
    pub dns_ttl: Duration,
    /// Runtime for Raft; `None` uses the caller's runtime.
    pub raft_runtime: Option<Handle>,
    pub credentials: Option<Arc<api::Credentials>>,
    pub audit_log: Option<Arc<api::AuditLog>>,
    pub own_settings: Arc<OwnSettings>,
    /// Whether the certificate of `https` is from `--tls-cert`.
    pub has_own_certificate: bool,
    /// The user that the event history records for requests without credentials.
    pub default_user: Option<Arc<str>>,
    /// Whether ports without credentials or a cluster secret are for everybody, and not only for this process's own users.
    pub is_insecure: bool,
    pub ready: Arc<dyn api::Readiness>,
}

pub struct RunningMaster {
    /// This master, with its advertised addresses.
    pub local_master: Master,
    pub data_dir: PathBuf,
    pub store: Arc<dyn StateStore>,
    pub service: Arc<ClusterService>,
    pub catalog: Arc<SharedCatalog>,
    pub supervisor: Supervisor,
    pub machine_usage: watch::Sender<Option<Arc<MachineUsage>>>,
    raft: RaftHandle,
    raft_runtime: Option<Handle>,
    shutdown: CancellationToken,
    /// Controllers, dispatcher and API, in the order in which they stop.
    tasks: Vec<JoinHandle<()>>,
    accepting: JoinHandle<()>,
}

/// Starts a master whose API answers under any host name.
pub async fn start(config: MasterConfig, clock: Arc<dyn Clock>) -> Result<RunningMaster, StartError> {
    start_for_hosts(config, api::AllowedHosts::Any, clock).await
}

pub async fn start_for_hosts(
    config: MasterConfig,
    hosts: api::AllowedHosts,
    clock: Arc<dyn Clock>,
) -> Result<RunningMaster, StartError> {
    let data_dir = config.raft.data_dir.clone();
    let (http, https) = (config.raft.advertise_http.clone(), config.raft.advertise_https.clone());
    let cluster = config.raft.advertise_cluster.clone();
    let security = config.raft.security.clone();
    let raft = start_raft(config.raft, config.raft_runtime.clone(), &clock).await?;
    let local_master = Master { node: raft.node(), http, https, cluster };
    let store: Arc<dyn StateStore> = Arc::new(AfterRaise(raft.store()));
    let (shutdown, supervisor) = (CancellationToken::new(), Supervisor::default());

    let keyring = Keyring::new(security.sealing_keys());
    let reloaded = keyring.clone();
    let reloading = security.clone().follow_sealing_keys(move |keys| reloaded.set_keys(keys));
    supervisor.spawn("keyring", shutdown.clone().run_until_cancelled_owned(reloading));
    let dispatcher =
        Dispatcher::with_keyring(Arc::clone(&store), adapters::master_addresses(&raft), keyring.clone());
    dispatcher.proxies().set_app_hosts(config.app_hosts);
    dispatcher.set_master_urls(adapters::master_urls(&raft));
    let catalog = dispatcher.catalog();
    let service = ClusterService::new(Arc::clone(&store), Arc::clone(&clock), config.strategy);
    let service = Arc::new(service.with_service_ports(config.service_ports).with_keyring(keyring.clone()));
    let frameworks = Arc::new(Frameworks::new(Arc::clone(&store), Arc::clone(&clock)));
    let (address, peers) = (local_master.http.clone(), adapters::peers(&raft));
    let images = Arc::new(ImageStore::new(&data_dir, address, Arc::clone(&service), security.clone(), peers));
    // Layers are files on the real disk.
    #[cfg(not(feature = "sim"))]
    supervisor.spawn("image store", shutdown.clone().run_until_cancelled_owned(Arc::clone(&images).run()));
    let registry = Arc::new(Registry::master());
    let eligibility = AgentEligibility::new(dispatcher.sessions(), config.liveness);
    add_state_metrics(&registry, &store, &eligibility, &raft, Arc::clone(&clock));
    registry.add_source(metrics::certificates::source(Arc::clone(&store), Arc::clone(&clock)));
    registry.add_source(metrics::volume_backups::source(Arc::clone(&store), Arc::clone(&clock)));
    registry.add_source(metrics::usage::source(Arc::clone(&store), dispatcher.measurements()));
    let notified = Arc::clone(&dispatcher);
    let links = Arc::new(api::Links::new(Arc::clone(&catalog), move || notified.notify_catalog_changed()));
    supervisor.spawn("links to datacenters", Arc::clone(&links).run(Arc::clone(&service), shutdown.clone()));
    registry.add_source(metrics::datacenters::source(Arc::clone(&links), Arc::clone(&service)));
    let leader_stats = Arc::new(LeaderStats::default());
    let stats = Arc::clone(&leader_stats);
    registry.add_source(Box::new(move |samples| metrics::cluster::leader_metrics(&stats, samples)));
    let machine_usage = watch::Sender::default();
    registry.add_source(metrics::machine::source(machine_usage.subscribe()));
    let backups = Arc::new(Backups::new(Arc::clone(&store), Arc::clone(&clock), keyring.clone()));
    #[cfg(not(feature = "sim"))]
    {
        let (own, has_own_certificate) = (Arc::clone(&config.own_settings), config.has_own_certificate);
        let reporter = super::master_report::MasterReporter {
            membership: raft.membership(),
            own,
            has_own_certificate,
            usage: machine_usage.subscribe(),
        };
        reporter.publish(&[]);
        let reporting = shutdown.clone().run_until_cancelled_owned(reporter.run(Arc::clone(&store)));
        supervisor.spawn("checks of settings", reporting);
    }
    #[cfg(not(feature = "sim"))]
    {
        let (store, clock, measurements) =
            (Arc::clone(&store), Arc::clone(&clock), dispatcher.measurements());
        let recorder =
            super::usage_week::UsageRecorder { store, measurements, security: security.clone(), clock };
        supervisor.spawn(
            "usage recorder",
            shutdown.clone().run_until_cancelled_owned(recorder.run(data_dir.clone())),
        );
    }
    let mut controllers = ControllerManager {
        store: raft.store(),
        clock: Arc::clone(&clock),
        connections: dispatcher.sessions(),
        members: Arc::new(adapters::Levels(raft.clone())),
        proxies: dispatcher.proxies(),
        measurements: dispatcher.measurements(),
        limits: config.liveness,
        stats: leader_stats,
        metrics: registry.scheduling(),
        strategy: config.strategy,
        renewals: service.session_renewals(),
        offered: frameworks.offered_agents(),
        keyring: keyring.clone(),
        datacenter: config.datacenter,
        dns_ttl: config.dns_ttl,
        own_settings: config.own_settings,
        backups: Some(Arc::clone(&backups) as _),
        // They need the context of the API.
        services: None,
    };
    let framework_agents = Arc::new(adapters::FrameworkAgents {
        eligibility: eligibility.clone(),
        sessions: dispatcher.sessions(),
    });
    let sampled = Arc::clone(&backups);
    registry.add_source(Box::new(move |samples| sampled.sample(samples)));
    let marks_strangers = config.credentials.is_none() && !config.is_insecure;
    let api_state = api::ApiState {
        service: Arc::clone(&service),
        frameworks: Arc::clone(&frameworks),
        images: Arc::clone(&images),
        clock,
        local_master: local_master.clone(),
        strategy: config.strategy,
        ready: config.ready,
        access: api::AccessControl::new(config.credentials, config.audit_log),
        metrics: registry,
        members: Arc::new(adapters::Members(raft.membership())),
        backups: Arc::clone(&backups) as Arc<dyn api::Backups>,
        step_down: Arc::new(adapters::StepDown { raft: raft.clone(), runtime: config.raft_runtime.clone() }),
        availability: Arc::new(adapters::AvailabilitySource {
            eligibility,
            proxies: dispatcher.proxies(),
            pulls: dispatcher.pulls(),
            revoked_key_calls: dispatcher.revoked_key_calls(),
        }),
        measurements: dispatcher.measurements(),
        catalog: Arc::clone(&catalog),
        app_lists: Arc::default(),
        encoded_apps: Arc::default(),
        events: Arc::default(),
        blocking_queries: Arc::new(api::BlockingQueries::new(Arc::clone(&catalog))),
        links,
        security: security.clone(),
        web: Arc::new(crate::web::Embedded),
        unreached_agents: watch::Sender::default(),
        deliveries: Default::default(),
    };
    let context = Arc::new(api_state);
    context.metrics.add_source(api::problem_metrics(&context));
    controllers.services = Some(MasterServices {
        service: Arc::clone(&service),
        agents: context.agents(),
        images: Arc::clone(&images),
        encoder: backups,
        status: api::status_source(&context),
        deliveries: context.deliveries.clone(),
        unreached_agents: context.unreached_agents.clone(),
    });
    let router = api::with_default_user(api::router(context), config.default_user);
    let (to_api, forwarded) = mpsc::channel(FORWARDED_QUEUE_MAX);
    let listeners = api::Listeners {
        http: config.http,
        mesos_http: config.mesos_http,
        https: config.https,
        forwarded: Some(forwarded),
        marks_strangers,
    };
    let tasks = vec![
        supervisor.spawn("controllers", controllers.run(shutdown.clone())),
        supervisor.spawn("frameworks", frameworks.run(framework_agents, config.frameworks, shutdown.clone())),
        supervisor.watch("dispatcher", dispatcher.start(shutdown.clone())),
        supervisor
            .spawn("API", api::serve_all(listeners, router, hosts, config.max_connections, shutdown.clone())),
    ];
    let raft_runtime = config.raft_runtime;
    let server = ClusterServer {
        refuses_strangers: !security.is_on() && !config.is_insecure,
        joined_agents: JoinedAgents::start(&raft, &security),
        security,
        raft: raft.clone(),
        raft_runtime: raft_runtime.clone(),
        dispatcher,
        images,
        api: to_api,
        shutdown: shutdown.clone(),
        limits: ConnectionLimits::new(config.max_connections),
    };
    let accepting = supervisor.spawn("cluster port", server.accept(config.cluster));
    Ok(RunningMaster {
        local_master,
        data_dir,
        store,
        service,
        catalog,
        supervisor,
        machine_usage,
        raft,
        raft_runtime,
        shutdown,
        tasks,
        accepting,
    })
}

async fn start_raft(
    settings: RaftSettings,
    runtime: Option<Handle>,
    clock: &Arc<dyn Clock>,
) -> Result<RaftHandle, StartError> {
    let starting = raft::start(settings, Arc::clone(clock));
    match runtime {
        Some(runtime) => match runtime.spawn(starting).await {
            Ok(started) => started,
            Err(error) => Err(StartError::Raft(error.to_string())),
        },
        None => starting.await,
    }
}

fn add_state_metrics(
    registry: &Registry,
    store: &Arc<dyn StateStore>,
    eligibility: &AgentEligibility,
    raft: &RaftHandle,
    clock: Arc<dyn Clock>,
) {
    let (store, eligibility, raft) = (Arc::clone(store), eligibility.clone(), raft.clone());
    let app_metrics = AppMetrics::default();
    registry.add_source(Box::new(move |samples| {
        metrics::cluster::state_metrics(&store, samples);
        app_metrics.sample(&store.snapshot(), Timestamp::from_millis(clock.now_millis()), samples);
        metrics::cluster::agent_metrics(&store, &eligibility, samples);
        metrics::cluster::log_metrics(&raft.stats(), samples);
    }));
}

impl RunningMaster {
    /// Measures the machine until this master stops.
    #[cfg(not(feature = "sim"))]
    pub(super) fn start_monitor(&self, warning_percent: u8) {
        let (data_dir, latest) = (self.data_dir.clone(), self.machine_usage.clone());
        let monitor =
            crate::agent::host::usage::UsageMonitor { data_dir, driver: None, warning_percent, latest };
        self.supervisor
            .spawn("usage monitor", self.shutdown.clone().run_until_cancelled_owned(monitor.run()));
    }

    /// Keeps the copy of the authority's certificate, and `own`, up to date until this master stops.
    #[cfg(not(feature = "sim"))]
    pub(super) fn start_certificates(&self, own: Option<super::authority::OwnCertificate>) {
        let certificates = super::authority::Certificates {
            store: Arc::clone(&self.store),
            keyring: self.service.keyring().clone(),
            clock: Arc::new(crate::env::SystemClock),
            data_dir: self.data_dir.clone(),
            own,
        };
        self.supervisor.spawn("certificates", certificates.run(self.shutdown.clone()));
    }

    /// Holds a reason once Raft has failed.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.raft.failed()
    }

    /// Set if Raft has failed for a reason that also prevents the next start.
    pub fn permanent_failure(&self) -> Option<StartError> {
        self.raft
            .too_new()
            .map(StartError::TooNew)
            .or_else(|| self.raft.superseded().map(StartError::Superseded))
            .or_else(|| self.raft.older_peer().map(StartError::OlderPeer))
    }

    /// Transfers leadership, then stops.
    pub async fn stop(self) {
        let raft = self.raft.clone();
        self.on_raft_runtime(async move { raft.transfer_leadership().await }).await;
        self.stop_without_transfer().await;
    }

    /// Stops without a transfer of leadership, for masters that all stop together.
    pub async fn stop_without_transfer(self) {
        self.shutdown.cancel();
        let raft = self.raft.clone();
        let Self { tasks, accepting, raft_runtime, .. } = self;
        for task in tasks {
            let abort = task.abort_handle();
            if timeout(STOP_TIMEOUT, task).await.is_err() {
                abort.abort();
            }
        }
        accepting.abort();
        let stopping = async move { raft.shutdown().await };
        match raft_runtime {
            Some(runtime) => drop(runtime.spawn(stopping).await),
            None => stopping.await,
        }
    }

    async fn on_raft_runtime<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) {
        match &self.raft_runtime {
            Some(runtime) => drop(runtime.spawn(work).await),
            None => drop(work.await),
        }
    }
}
