//! Replaces a proxy without losing requests, for example after an upgrade of the binary.
//!
//! A new proxy connects to the old proxy's handover socket. It gets the sockets, the routing table and the certificates, and accepts
//! connections from then on. The old proxy closes each of its connections after the next response. Until all of them have
//! ended, it gets every table from the new proxy ([`PreviousProxy`]), which merges the reports of both.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::cmsg_space;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::QUEUED_ROUTES_MAX;
use super::private::HostAddresses;
use platformd_base::env;
use platformd_base::transport::Connection;
use platformd_core::protocol::{
    AcmeChallenge, Fence, HostCertificate, IngressChanges, IngressReport, LoadBalancing, ProjectChanges,
    ProxyReport, Routes, RoutesApplied, ServiceRoutes, TrafficMode,
};

/// Timeout for each step of a handover.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Descriptors per message. The kernel allows 253.
const LISTENERS_PER_MESSAGE_MAX: usize = 64;
/// One-byte payloads: `LISTENERS` accompanies descriptors, and `END` follows the last such message.
const LISTENERS: u8 = 1;
const END: u8 = 0;
/// All certificates together may exceed the size of a message.
const CERTIFICATES_PER_MESSAGE_MAX: usize = 200;

/// A socket of a service port, of the ingress or of the resolver.
pub type SharedSocket = Arc<dyn AsFd + Send + Sync>;

/// What a proxy gets from the one that it replaces.
pub struct Inheritance<Socket> {
    pub sockets: Vec<Socket>,
    pub state: ProxyState,
    pub certificates: Vec<HostCertificate>,
}

/// Follows the sockets. Proxies without an ingress send and read this message as [`Routes`].
#[derive(Serialize, Deserialize)]
pub struct ProxyState {
    pub fence: Fence,
    pub full: bool,
    pub services: Vec<ServiceRoutes>,
    /// Whether the sender can read tables with host names and all modes.
    #[serde(default)]
    pub has_ingress: bool,
    #[serde(default)]
    pub listeners: IngressReport,
    #[serde(default)]
    pub challenges: Vec<AcmeChallenge>,
    #[serde(default)]
    pub cluster_hosts: HostAddresses,
    #[serde(default)]
    pub projects: ProjectChanges,
    #[serde(default)]
    pub load_balancing: LoadBalancing,
    /// Number of the messages with certificates that follow.
    #[serde(default)]
    pub certificate_messages: usize,
}

impl ProxyState {
    pub fn new(fence: Fence, services: Vec<ServiceRoutes>) -> Self {
        Self {
            fence,
            full: true,
            services,
            has_ingress: true,
            listeners: IngressReport::default(),
            challenges: Vec::new(),
            cluster_hosts: HostAddresses::new(),
            projects: ProjectChanges::default(),
            load_balancing: LoadBalancing::default(),
            certificate_messages: 0,
        }
    }
}

/// Path of the socket to which the next proxy connects for a handover.
pub fn socket_path(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("next")
}

/// Sends everything that the next proxy needs. On success, the next proxy accepts connections.
pub async fn hand_over(next: UnixStream, inheritance: Inheritance<SharedSocket>) -> io::Result<Connection> {
    let Inheritance { sockets, state, certificates } = inheritance;
    let next = next.into_std()?;
    let next = env::blocking(move || send_listeners(next, &sockets)).await?;
    let mut next = Connection::local(UnixStream::from_std(next)?);
    let parts = certificates.chunks(CERTIFICATES_PER_MESSAGE_MAX);
    timeout(STEP_TIMEOUT, next.send(&ProxyState { certificate_messages: parts.len(), ..state })).await??;
    for part in parts {
        timeout(STEP_TIMEOUT, next.send(&part)).await??;
    }
    match timeout(STEP_TIMEOUT, next.receive::<Routes>()).await?? {
        Some(_confirmation) => Ok(next),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

fn send_listeners(next: StdUnixStream, listeners: &[SharedSocket]) -> io::Result<StdUnixStream> {
    next.set_nonblocking(false)?;
    next.set_write_timeout(Some(STEP_TIMEOUT))?;
    for listeners in listeners.chunks(LISTENERS_PER_MESSAGE_MAX) {
        let descriptors: Vec<BorrowedFd<'_>> = listeners.iter().map(|listener| listener.as_fd()).collect();
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(LISTENERS_PER_MESSAGE_MAX))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&next, &[IoSlice::new(&[LISTENERS])], &mut ancillary, SendFlags::NOSIGNAL)?;
    }
    sendmsg(&next, &[IoSlice::new(&[END])], &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?;
    next.set_nonblocking(true)?;
    Ok(next)
}

/// A handover that the previous proxy has begun.
pub struct Handover {
    connection: Connection,
    fence: Fence,
    has_ingress: bool,
}

impl Handover {
    /// Receives the sockets and the state of the running proxy. `None` if no proxy runs.
    pub async fn receive(control_socket: &Path) -> io::Result<Option<(Self, Inheritance<OwnedFd>)>> {
        let Ok(previous) = UnixStream::connect(socket_path(control_socket)).await else { return Ok(None) };
        let previous = previous.into_std()?;
        let (previous, sockets) = env::blocking(move || receive_listeners(previous)).await?;
        let mut connection = Connection::local(UnixStream::from_std(previous)?);
        let state = timeout(STEP_TIMEOUT, connection.receive::<ProxyState>()).await??;
        let state = state.ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut certificates = Vec::new();
        for _ in 0..state.certificate_messages {
            let part = timeout(STEP_TIMEOUT, connection.receive::<Vec<HostCertificate>>()).await??;
            certificates.extend(part.ok_or(io::ErrorKind::UnexpectedEof)?);
        }
        let handover = Self { connection, fence: state.fence.clone(), has_ingress: state.has_ingress };
        Ok(Some((handover, Inheritance { sockets, state, certificates })))
    }

    /// Tells the previous proxy to stop accepting connections. Call it once this proxy accepts them.
    pub async fn confirm(mut self) -> io::Result<PreviousProxy> {
        let (services, removed, ingress) = Default::default();
        let confirmation = Routes { fence: self.fence, full: false, services, removed, ingress };
        timeout(STEP_TIMEOUT, self.connection.send(&confirmation)).await??;
        // A proxy without clients may end before it reports. This one then has the only listeners, and must go on.
        let report = timeout(STEP_TIMEOUT, self.connection.receive::<ProxyReport>()).await?;
        let report = report.ok().flatten().map(|report| report.routes).unwrap_or_default();
        let (routes, unsent) = mpsc::channel(QUEUED_ROUTES_MAX);
        let (reports, latest_report) = watch::channel(report);
        env::spawn(exchange(self.connection, unsent, reports));
        Ok(PreviousProxy { routes, report: latest_report, has_ingress: self.has_ingress })
    }
}

fn receive_listeners(previous: StdUnixStream) -> io::Result<(StdUnixStream, Vec<OwnedFd>)> {
    previous.set_nonblocking(false)?;
    previous.set_read_timeout(Some(STEP_TIMEOUT))?;
    let mut listeners = Vec::new();
    let mut kind = [END];
    loop {
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(LISTENERS_PER_MESSAGE_MAX))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        if recvmsg(&previous, &mut [IoSliceMut::new(&mut kind)], &mut ancillary, flags)?.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for message in ancillary.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                listeners.extend(descriptors);
            }
        }
        if kind == [END] {
            previous.set_nonblocking(true)?;
            return Ok((previous, listeners));
        }
    }
}

/// Handle to the previous proxy, which runs until its client connections have ended.
pub struct PreviousProxy {
    routes: mpsc::Sender<Routes>,
    report: watch::Receiver<RoutesApplied>,
    has_ingress: bool,
}

impl PreviousProxy {
    /// Forwards a routing table to the previous proxy.
    pub async fn apply(&self, mut routes: Routes) {
        if !self.has_ingress {
            // It would end at a mode that it does not know. Its connections keep the mode that they began with.
            for service in routes.services.iter_mut().filter(|service| service.mode != TrafficMode::Http) {
                service.mode = TrafficMode::Tcp;
            }
            routes.ingress = IngressChanges::default();
        }
        // Fails when the process has ended.
        let _ = self.routes.send(routes).await;
    }

    /// Waits for a report. Returns `false` when the process has ended.
    pub async fn changed(&mut self) -> bool {
        self.report.changed().await.is_ok()
    }

    /// Merges the latest report of the previous proxy into `report`, which is this proxy's.
    pub fn merge_reports(&self, mut report: RoutesApplied) -> RoutesApplied {
        let previous = self.report.borrow();
        if let (Some(ours), Some(theirs)) = (&report.fence, &previous.fence)
            && !theirs.is_at_least(ours)
        {
            report.fence = Some(theirs.clone());
        }
        report.busy.extend(previous.busy.iter().cloned());
        report.busy.sort();
        report.busy.dedup();
        report
    }
}

async fn exchange(
    connection: Connection,
    mut unsent: mpsc::Receiver<Routes>,
    reports: watch::Sender<RoutesApplied>,
) {
    let (mut sender, mut receiver) = connection.split();
    loop {
        tokio::select! {
            Some(routes) = unsent.recv() => {
                if !matches!(timeout(STEP_TIMEOUT, sender.send(&routes)).await, Ok(Ok(()))) {
                    return;
                }
            }
            received = receiver.receive::<ProxyReport>() => match received {
                Ok(Some(report)) => drop(reports.send_replace(report.routes)),
                _ => return,
            },
        }
    }
}
