//! Runs a master, an agent, the proxy or `dev` as the server of this process.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use super::agent::AgentRuntimeParts;
use super::dns::AgentDns;
use super::listen::bind;
use super::master::{MasterConfig, RunningMaster};
use super::reload::{Hangups, ReloadedFiles};
use super::signals::Stop;
use super::{Supervisor, agent, dev, dns, engine, master, own_ports, runtimes, secrets};
use crate::agent::driver::TaskDriver;
use crate::agent::host::reserved_ports::{PortScanSettings, PortScanner};
use crate::agent::{AgentDataDir, AgentSettings, HostDns, HostProxy, KernelPorts, ProxyClient, RunningProxy};
use crate::api;
use crate::cli::{self, ExitError, exit_code};
use crate::controllers::LivenessLimits;
use crate::domain::ProjectSupport;
use crate::env::{self, SystemClock, open_files};
use crate::exit::IntoExit;
use crate::proxy;
use crate::raft::RaftSettings;
use crate::settings::{self, Address, DetectedAddress, DevSettings, LogSettings, MasterSettings, ProxyFlags};
use crate::telemetry;

const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn serve_master(settings: MasterSettings, stop: &Stop) -> Result<(), ExitError> {
    init_server_process(&settings.log)?;
    let (main, raft) = (main_runtime()?, raft_runtime()?);
    run_then_exit(main, run_master(settings, &raft, stop))
}

pub(crate) fn serve_agent(settings: settings::AgentSettings, stop: &Stop) -> Result<(), ExitError> {
    init_server_process(&settings.log)?;
    if let Some(source) = settings.allow_source.clone() {
        source.use_in_errors();
    }
    run_then_exit(main_runtime()?, run_agent(settings, stop))
}

pub(crate) fn serve_dev(settings: DevSettings, stop: &Stop) -> Result<(), ExitError> {
    init_server_process(&settings.log)?;
    let (main, raft) = (main_runtime()?, raft_runtime()?);
    run_then_exit(main, dev::run(settings, &raft, stop))
}

pub(crate) fn serve_proxy(flags: ProxyFlags, stop: &Stop) -> Result<(), ExitError> {
    init_server_process(&LogSettings { filter: "info".to_owned(), format: telemetry::LogFormat::Text })?;
    let usable = |address: SocketAddr| SocketAddr::new(own_ports::usable(address.ip()), address.port());
    let ingress = proxy::IngressSettings {
        http: flags.ingress_http.map(usable),
        https: flags.ingress_https.map(usable),
        group: flags.ingress_group,
        trusted_proxies: flags.trusted_proxies,
    };
    let ended = proxy::run(&flags.socket, own_ports::usable(flags.listen), ingress, stop.requested());
    ended.map_err(|error| ExitError::new(exit_code::FAILED, error.to_string()))
}

/// Uses a runtime of its own, whose end frees all ports and files of the master.
pub(crate) fn run_master_briefly(settings: MasterSettings, stop: CancellationToken) -> Result<(), ExitError> {
    let runtime = main_runtime()?;
    runtime.block_on(run_master(settings, runtime.handle(), &Stop(stop)))
}

fn init_server_process(log: &LogSettings) -> Result<(), ExitError> {
    open_files::raise_limit();
    telemetry::start_tracing(&log.filter, log.format, cli::output::terminal::escape)
        .map_err(|why| ExitError::new(exit_code::USAGE, why))
}

pub(crate) fn main_runtime() -> Result<Runtime, ExitError> {
    let built = Builder::new_multi_thread().enable_all().thread_name("platformd").build();
    built.map_err(|error| thread_error(&error))
}

/// Starts a single-threaded runtime for Raft, so that API and scheduling load does not delay heartbeats.
/// Raft mostly waits for disks and peers; one thread avoids wake-ups between threads. It runs until the
/// process ends.
fn raft_runtime() -> Result<Handle, ExitError> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| thread_error(&error))?;
    let handle = runtime.handle().clone();
    let run = move || runtime.block_on(std::future::pending::<()>());
    let thread = std::thread::Builder::new().name("platformd-raft".to_owned()).spawn(run);
    thread.map(|_| handle).map_err(|error| thread_error(&error))
}

fn thread_error(error: &std::io::Error) -> ExitError {
    ExitError::new(
        exit_code::FAILED,
        format!("cannot start threads: {error}; raise the process limit (ulimit -u)"),
    )
}

/// Runs `work` and leaks the runtime, since the Raft thread may still use it. The process exits right after.
fn run_then_exit<T>(runtime: Runtime, work: impl Future<Output = T>) -> T {
    let result = runtime.block_on(work);
    std::mem::forget(runtime);
    result
}

/// Waits until a background task panics, or Raft fails, for example because the disk does not accept writes. The process
/// should exit with the returned error.
pub(super) async fn failed(master: &RunningMaster) -> ExitError {
    tokio::select! {
        biased;
        error = raft_failed(master) => error,
        error = panicked(&master.supervisor) => error,
    }
}

pub(super) async fn panicked(supervisor: &Supervisor) -> ExitError {
    let task = supervisor.wait_for_panic().await;
    let text = format!("stopped by a bug in the {task}; start again, and report the panic in the log");
    ExitError::new(exit_code::FAILED, text)
}

async fn raft_failed(master: &RunningMaster) -> ExitError {
    let mut failed = master.failed();
    let reason = match failed.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone().unwrap_or_default(),
        Err(_) => "Raft stopped".to_owned(),
    };
    match master.permanent_failure() {
        Some(error) => error.into_exit(),
        None => fatal_error(&master.data_dir, &reason),
    }
}

fn fatal_error(data_dir: &Path, reason: &str) -> ExitError {
    let dir = data_dir.display();
    let text = format!("cannot write to data directory {dir}: {reason}; check its disk, then restart");
    ExitError::new(exit_code::FAILED, text)
}

/// Masters respond to `/ping` from the start, as Marathon does. Other requests wait for a leader.
struct AlwaysReady;

impl api::Readiness for AlwaysReady {
    fn not_ready_reason(&self) -> Option<String> {
        None
    }
}

async fn run_master(settings: MasterSettings, raft_runtime: &Handle, stop: &Stop) -> Result<(), ExitError> {
    let hangups = Hangups::listen()?;
    secrets::check_for_new_master(settings.cluster_secret_file.as_deref(), &settings.data_dir)?;
    let security = secrets::for_master(settings.cluster_secret_file.as_deref())?;
    let credentials = secrets::credentials(settings.http_credentials.as_deref())?;
    let audit_log = secrets::audit_log(settings.audit_log.as_deref())?;
    hangups.reload(ReloadedFiles {
        audit_log: audit_log.clone(),
        credentials: settings.http_credentials.clone().zip(credentials.clone()),
        secret: settings.cluster_secret_file.clone().map(|path| (path, security.clone())),
        load_secret: secrets::for_master,
    });
    let max_connections = settings.checked_max_connections(open_files::api_connections_max())?;
    let max_connections = max_connections.unwrap_or_else(open_files::api_connections_default);
    let mut own_settings = settings.own;
    let certificates = settings.acme_ca_file.as_deref().map(super::https::acme_certificates).transpose()?;
    own_settings.0.extend(certificates.map(|pem| (crate::domain::Setting::AcmeCaFile, pem)));
    let ports = super::https::open(settings.http.as_ref(), settings.https.as_deref()).await?;
    let mesos_http = match &settings.mesos_http {
        Some(address) => Some(bind("--mesos-http", address).await?.listener),
        None => None,
    };
    let cluster = bind("--cluster", &settings.cluster).await?;
    let dns_ttl = settings.dns.as_ref().map_or(Duration::ZERO, |dns| dns.ttl);
    let dns = dns::bind(settings.dns).await?;
    let advertise_cluster = cluster.advertised(&settings.advertise_cluster).to_string();
    let masters = match settings.masters.as_slice() {
        [] => vec![advertise_cluster.clone()],
        masters => masters.iter().map(ToString::to_string).collect(),
    };
    let raft = RaftSettings {
        security,
        advertise_https: ports.advertise_https,
        timing: settings.timing,
        ..RaftSettings::new(settings.data_dir, masters, advertise_cluster, ports.advertise)
    };
    let join: Vec<String> = settings.join.iter().map(ToString::to_string).collect();
    let raft = if join.is_empty() { raft } else { raft.joining(join) };
    let hosts = api::AllowedHosts::of_server(credentials.is_some(), settings.http_hosts);
    let config = MasterConfig {
        raft,
        http: ports.http,
        mesos_http,
        https: ports.https,
        max_connections,
        cluster: cluster.listener,
        strategy: settings.placement_strategy,
        service_ports: settings.service_ports,
        app_hosts: Default::default(),
        datacenter: settings.datacenter,
        dns_ttl,
        frameworks: settings.frameworks,
        liveness: LivenessLimits {
            agent_timeout: settings.agent_timeout,
            restart_grace: settings.agent_restart_grace,
            brake_time: settings.brake_time,
            ..LivenessLimits::default()
        },
        raft_runtime: Some(raft_runtime.clone()),
        credentials,
        audit_log,
        own_settings: Arc::new(own_settings),
        has_own_certificate: settings.https.is_some_and(|https| https.files.is_some()),
        default_user: None,
        is_insecure: settings.is_insecure,
        ready: Arc::new(AlwaysReady),
    };
    let running =
        master::start_for_hosts(config, hosts, Arc::new(SystemClock)).await.map_err(IntoExit::into_exit)?;
    tracing::info!(
        node = running.local_master.node,
        http = running.local_master.http,
        https = running.local_master.https,
        cluster = running.local_master.cluster,
        "master listening"
    );
    running.start_certificates(ports.certificate);
    running.start_monitor(settings.disk_warning);
    let _dns = dns.map(|dns| dns.start(dns::catalog_of_master(&running)));
    let ended = tokio::select! {
            () = stop.requested() => Ok(()),
            reason = failed(&running) => Err(reason),
    reason = address_changed(settings.detected_address) => Err(reason),
        };
    tracing::info!("master stopping");
    running.stop().await;
    ended
}

async fn run_agent(settings: settings::AgentSettings, stop: &Stop) -> Result<(), ExitError> {
    let hangups = Hangups::listen()?;
    let security = secrets::for_agent(settings.cluster_secret_file.as_deref())?;
    let credentials = secrets::credentials(settings.http_credentials.as_deref())?;
    hangups.reload(ReloadedFiles {
        credentials: settings.http_credentials.clone().zip(credentials.clone()),
        secret: settings.cluster_secret_file.clone().map(|path| (path, security.clone())),
        load_secret: secrets::for_agent,
        audit_log: None,
    });
    let http = bind("--http", &settings.http).await?;
    let dns = dns::bind(settings.dns.clone()).await?;
    let agent_dir = AgentDataDir::open(&settings.data_dir, &SystemClock).map_err(IntoExit::into_exit)?;
    let own_address = own_address(&settings).await;
    let publish_on = publish_on(&settings, own_address);
    let proxy = settings
        .proxy
        .map(|listen| {
            runtimes::proxy_client(
                &settings.data_dir,
                listen,
                settings.ingress.clone(),
                /* closes_ports */ true,
            )
        })
        .transpose()?;
    let agent_dns = settings.dns.as_ref().map(|dns| AgentDns::new(dns, proxy.as_ref()));
    let options = runtimes::RuntimeOptions {
        agent: agent_dir.agent_id(),
        data_dir: &settings.data_dir,
        runtime: settings.runtime,
        docker_socket: settings.docker_socket.as_deref(),
        docker_config: settings.docker_config.as_deref(),
        image_gc_percent: settings.image_gc_percent,
        allow: &settings.allow,
        secrets_dir: settings.secrets_dir.as_deref(),
        publish_on,
        name_server: settings.name_server,
        proxy: proxy.as_deref(),
        dev_dir: None,
        log_budget: settings.log_budget,
    };
    let probe_host = match options.publish_on {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        // Requests arrive over IPv6, so a task that listens only on IPv4 must not pass its checks.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        address => address,
    };
    // Connecting to Docker can take long.
    let runtimes = tokio::select! {
        connected = runtimes::connect(&options) => connected?,
        () = stop.requested() => return Ok(()),
    };
    if let Some(reason) = &runtimes.why_no_docker {
        tracing::warn!(reason, "Docker not available; this agent runs processes only until it is restarted");
    }
    runtimes::warn_about_unusable_attributes(&settings.attributes);
    let masters = settings.masters.iter().map(ToString::to_string).collect();
    let hostname = settings.hostname.clone().unwrap_or_else(env::net::machine_name);
    let agent_name = hostname.clone();
    let names = settings.http_hosts.iter().cloned().chain([hostname.clone()]).collect();
    let hosts = api::AllowedHosts::of_server(credentials.is_some(), names);
    let clients = match credentials {
        Some(credentials) => api::AgentClients::Users(credentials),
        None if settings.is_for_masters_only => api::AgentClients::Nobody,
        None if settings.is_insecure => api::AgentClients::Anybody,
        None => api::AgentClients::OwnUsers,
    };
    let unreserved = runtimes::unreserved(&settings.resources, &settings.data_dir)?;
    let resources = (unreserved, settings.resources.reserved.clone());
    let exec = settings.allow.exec.then(|| security.clone());
    let projects = match runtimes.has_docker {
        true => prepare_projects(&settings, proxy.as_deref(), publish_on).await,
        false => ProjectSupport::default(),
    };
    if let Some(reason) = projects.problem.as_ref().filter(|_| proxy.is_some()) {
        tracing::warn!(reason, "this agent runs no Compose projects");
    }
    let peer = projects.peer_port.map(|port| SocketAddr::new(publish_on, port));
    let firewall_problem = match &proxy {
        Some(proxy) => proxy.firewall_obstacle().await,
        None => Some(crate::agent::NO_PROXY_PROBLEM.to_owned()),
    };
    let agent_settings = AgentSettings {
        projects,
        firewall_problem,
        security,
        http: http.address.to_string(),
        ip_address: own_address.map(|address| address.to_string()),
        attributes: settings.attributes.clone(),
        has_docker: runtimes.has_docker,
        refuses_processes: settings.runtime == settings::Runtime::Docker,
        probe_host: probe_host.to_string(),
        volume_retention: settings.volume_retention,
        ..runtimes::settings(masters, hostname, resources, runtimes::boot_id()?)
    };
    let _dns = dns.zip(agent_dns.as_ref()).map(|(dns, agent_dns)| dns.start(agent_dns.catalog()));
    let scanner = PortScanner::start(PortScanSettings {
        data_dir: settings.data_dir.clone(),
        configured: own_ports::configured(&settings, peer),
        cluster_ports: settings.masters.iter().map(Address::port).collect(),
        task_ports: agent_settings.totals.ports.clone(),
        proxy: proxy.clone().zip(settings.proxy),
    })
    .await;
    let mut parts = runtime_parts(runtimes.driver, proxy.as_ref(), agent_dns);
    parts.ports = Some(scanner.ports.clone());
    let running = agent::start(agent_dir, agent_settings, parts).map_err(IntoExit::into_exit)?;
    // The proxy outlives this process, so nothing may fail after its start.
    let proxy = proxy.map(RunningProxy::start);
    let http_shutdown = CancellationToken::new();
    running.supervisor.spawn("port scanner", http_shutdown.clone().run_until_cancelled_owned(scanner.run()));
    running.start_monitor(&settings.data_dir, settings.disk_warning);
    runtimes::start_log_sink(&running, settings.log_sink, agent_name, http_shutdown.clone());
    let server = runtimes::serve(
        &running,
        http.listener,
        &settings.data_dir,
        (clients, hosts),
        exec,
        http_shutdown.clone(),
    );
    let ended = tokio::select! {
        () = stop.requested() => Ok(()),
        reason = panicked(&running.supervisor) => Err(reason),
        reason = address_changed(settings.detected_address) => Err(reason),
    };
    tracing::info!("agent stopping; its tasks keep running");
    running.stop().await;
    drop(proxy);
    http_shutdown.cancel();
    // The server has a time limit of its own.
    let _ = server.await;
    ended
}

async fn prepare_projects(
    settings: &settings::AgentSettings,
    proxy: Option<&ProxyClient>,
    listen: IpAddr,
) -> ProjectSupport {
    let unsupported =
        |problem: String| ProjectSupport { problem: Some(problem), ..ProjectSupport::default() };
    let Some(proxy) = proxy else { return unsupported(crate::agent::NO_PROXY_PROBLEM.to_owned()) };
    let socket = engine::socket_of(settings);
    match env::blocking(move || engine::version(&socket).ok()?.project_problem()).await {
        Some(problem) => unsupported(format!("{problem}; use Docker, as root")),
        None => proxy.projects().prepare(listen, settings.peer_port).await,
    }
}

/// Waits until the machine has another address than the detected one that is in use. The next start takes the new one.
async fn address_changed(detected: Option<DetectedAddress>) -> ExitError {
    let Some(detected) = detected else { return std::future::pending().await };
    let (stored, used) = (detected.stored, detected.used);
    if used != stored {
        tracing::info!(%stored, %used, "this machine has another address than at its installation");
    }
    let mut previous = used;
    loop {
        tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        let detected = detected.clone();
        let current = env::blocking(move || detected.current()).await;
        // An interface that restarts has no address for a moment.
        if current != used && current == previous {
            let text = format!(
                "the address of this machine has changed from {used} to {current}; start again to use it"
            );
            return ExitError::new(exit_code::PORT, text);
        }
        previous = current;
    }
}

/// Returns `--hostname` if it is an IP address, otherwise the local address from which this machine reaches the masters.
async fn own_address(settings: &settings::AgentSettings) -> Option<IpAddr> {
    if let Some(address) = settings.hostname.as_ref().and_then(|name| name.parse().ok()) {
        return Some(address);
    }
    let masters: Vec<String> = settings.masters.iter().map(ToString::to_string).collect();
    let find = move || {
        let from = |any: &str| {
            masters.iter().find_map(|master| {
                // Connecting a UDP socket sends nothing.
                let socket = UdpSocket::bind(any).ok()?;
                socket.connect(master).ok()?;
                Some(socket.local_addr().ok()?.ip())
            })
        };
        // With masters on `::1`, ports are published on 127.0.0.1.
        from("0.0.0.0:0").or_else(|| from("[::]:0").filter(|address| !address.is_loopback()))
    };
    env::blocking(find).await
}

/// Address on which Docker publishes ports: all interfaces, unless all masters are on loopback. In that case, each agent
/// can have its own loopback address, such as `--hostname 127.0.0.2`.
fn publish_on(settings: &settings::AgentSettings, own_address: Option<IpAddr>) -> IpAddr {
    if !settings.masters.iter().all(Address::is_loopback) {
        let is_ipv6 = own_address.is_some_and(|address| address.is_ipv6());
        return if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    }
    let own = settings.hostname.as_ref().and_then(|hostname| hostname.parse().ok());
    own.filter(IpAddr::is_loopback).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

pub(super) fn runtime_parts(
    driver: Arc<dyn TaskDriver>,
    proxy: Option<&Arc<ProxyClient>>,
    dns: Option<Arc<AgentDns>>,
) -> AgentRuntimeParts {
    let proxy = proxy.map(|proxy| Arc::clone(proxy) as Arc<dyn HostProxy>);
    AgentRuntimeParts {
        driver,
        ports: Some(Arc::new(KernelPorts)),
        proxy,
        dns: dns.map(|dns| dns as Arc<dyn HostDns>),
        clock: Arc::new(SystemClock),
    }
}
