//! Starts a proxy and sends it routing tables, as an agent does.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use platformd::domain::{AppId, ClusterId, TaskId};
use platformd::protocol::{
    Endpoint, Fence, IngressChanges, IngressReport, ProxyReport, Routes, RoutesApplied, ServiceRoutes,
    ServiceTraffic, TrafficMode,
};
use platformd::transport::Connection;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::backend::Backend;
use crate::spawned::{DEADLINE, Process, free_addresses};

pub struct Proxy {
    pub process: Process,
    pub socket: PathBuf,
    /// Also for the next process.
    pub flags: Vec<String>,
    _dir: tempfile::TempDir,
}

impl Proxy {
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    pub fn start_with(flags: &[&str]) -> Self {
        Self::spawn(flags, Process::start)
    }

    pub fn start_after(shell_command: &str, flags: &[&str]) -> Self {
        Self::spawn(flags, |arguments| Process::start_after(shell_command, arguments))
    }

    /// The proxy of `PLATFORMD_PREVIOUS_BINARY`, if that names an earlier release.
    pub fn start_previous() -> Self {
        let Some(binary) = std::env::var_os("PLATFORMD_PREVIOUS_BINARY") else { return Self::start() };
        Self::spawn(&[], |arguments| {
            let mut command = Command::new(binary);
            command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
            Process::spawn(command)
        })
    }

    fn spawn(flags: &[&str], start: impl FnOnce(&[String]) -> Process) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("proxy.sock");
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        Self { process: start(&arguments(&socket, &flags)), socket, flags, _dir: dir }
    }

    /// Starts a proxy that takes over from this one. Returns the previous process.
    pub async fn replace(&mut self) -> Process {
        let previous =
            std::mem::replace(&mut self.process, Process::start(&arguments(&self.socket, &self.flags)));
        let pid = self.process.pid().as_raw_nonzero().get();
        until("the next proxy takes over", async || {
            // A previous proxy without clients may end before the next one listens.
            let stream = UnixStream::connect(&self.socket).await;
            stream.is_ok_and(|stream| stream.peer_cred().unwrap().pid() == Some(pid))
        })
        .await;
        previous
    }

    pub async fn connect_agent(&self) -> Agent {
        until("the proxy listens on its socket", async || UnixStream::connect(&self.socket).await.is_ok())
            .await;
        let stream = UnixStream::connect(&self.socket).await.unwrap();
        let mut agent =
            Agent { connection: Connection::local(stream), index: 0, ingress: IngressReport::default() };
        // The proxy reports its state to each new connection.
        let report = agent.report().await;
        agent.index = report.fence.map_or(0, |fence| fence.index);
        agent.ingress = report.ingress;
        agent
    }
}

fn arguments(socket: &Path, flags: &[String]) -> Vec<String> {
    let listen = (!flags.iter().any(|flag| flag.starts_with("--listen"))).then_some("--listen=127.0.0.1");
    let arguments = ["proxy", "--socket", socket.to_str().unwrap()].into_iter().chain(listen);
    arguments.map(str::to_owned).chain(flags.iter().cloned()).collect()
}

pub struct Agent {
    connection: Connection,
    /// Of the latest table.
    pub index: u64,
    /// From the first report.
    pub ingress: IngressReport,
}

impl Agent {
    /// Replaces the whole table and waits until it is applied.
    pub async fn apply(&mut self, services: Vec<ServiceRoutes>) -> RoutesApplied {
        self.update(true, services, IngressChanges::default()).await
    }

    /// Changes parts of the table and waits until they are applied.
    pub async fn change(&mut self, services: Vec<ServiceRoutes>, ingress: IngressChanges) -> RoutesApplied {
        self.update(false, services, ingress).await
    }

    async fn update(
        &mut self,
        full: bool,
        services: Vec<ServiceRoutes>,
        ingress: IngressChanges,
    ) -> RoutesApplied {
        self.index += 1;
        self.send(Routes { fence: fence(self.index), full, services, removed: Vec::new(), ingress }).await;
        let index = self.index;
        self.report_with(|report| report.fence.as_ref().is_some_and(|fence| fence.index == index)).await
    }

    pub async fn send(&mut self, routes: Routes) {
        self.connection.send(&routes).await.unwrap();
    }

    pub async fn report(&mut self) -> RoutesApplied {
        let received = timeout(DEADLINE, self.connection.receive::<ProxyReport>()).await;
        let received = received.expect("the proxy reports").unwrap();
        received.expect("the proxy keeps the connection open").routes
    }

    /// Waits for statistics of a port that include this many requests.
    pub async fn traffic_after(&mut self, port: u16, requests: u64) -> ServiceTraffic {
        loop {
            // Makes the proxy report even if nothing has changed.
            self.send(Routes {
                fence: fence(self.index),
                full: false,
                services: vec![],
                removed: vec![],
                ingress: Default::default(),
            })
            .await;
            let report = self.connection.receive::<ProxyReport>().await.unwrap().unwrap();
            let traffic = report.traffic.services.into_iter().find(|service| service.service_port == port);
            match traffic.filter(|it| it.results.iter().map(|(_, count)| count).sum::<u64>() >= requests) {
                Some(traffic) => return traffic,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Waits for a report that meets the condition.
    pub async fn report_with(&mut self, condition: impl Fn(&RoutesApplied) -> bool) -> RoutesApplied {
        loop {
            let report = self.report().await;
            if condition(&report) {
                return report;
            }
        }
    }
}

/// Repeats `check` until it returns true.
pub async fn until(what: &str, check: impl AsyncFn() -> bool) {
    let repeated = async {
        while !check().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, repeated).await.expect(what);
}

pub fn fence(index: u64) -> Fence {
    Fence { cluster: ClusterId::new("c"), epoch: 0, term: 1, index }
}

pub fn free_port() -> u16 {
    free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap()
}

pub fn routes(service_port: u16, mode: TrafficMode, backends: &[&Backend]) -> ServiceRoutes {
    let endpoints = backends.iter().map(|backend| endpoint(&backend.name, backend.port)).collect();
    ServiceRoutes {
        service_port,
        app: AppId::parse("/web").unwrap(),
        mode,
        endpoints,
        exposure: Default::default(),
    }
}

pub fn endpoint(name: &str, port: u16) -> Endpoint {
    Endpoint { task: TaskId::new(name), host: "127.0.0.1".to_owned(), port, weight: 1 }
}
