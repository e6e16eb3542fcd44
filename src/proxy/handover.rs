//! Replaces a proxy without losing requests, for example after an upgrade of the binary.
//!
//! A new proxy connects to the old proxy's handover socket. It gets the sockets and the routing table, and accepts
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
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::QUEUED_ROUTES_MAX;
use crate::env;
use crate::protocol::{ProxyReport, Routes, RoutesApplied};
use crate::transport::Connection;

/// Timeout for each step of a handover.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Descriptors per message. The kernel allows 253.
const LISTENERS_PER_MESSAGE_MAX: usize = 64;
/// One-byte payloads: `LISTENERS` accompanies descriptors, and `END` follows the last such message.
const LISTENERS: u8 = 1;
const END: u8 = 0;

/// A listener of a service port, or a socket of the resolver.
pub type SharedSocket = Arc<dyn AsFd + Send + Sync>;

/// Path of the socket to which the next proxy connects for a handover.
pub fn socket_path(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("next")
}

/// Sends everything that the next proxy needs. On success, the next proxy accepts connections.
pub async fn hand_over(
    next: UnixStream,
    listeners: Vec<SharedSocket>,
    routes: Routes,
) -> io::Result<Connection> {
    let next = next.into_std()?;
    let next = env::blocking(move || send_listeners(next, &listeners)).await?;
    let mut next = Connection::local(UnixStream::from_std(next)?);
    timeout(STEP_TIMEOUT, next.send(&routes)).await??;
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

/// What a proxy gets from the one that it replaces.
pub struct Handover {
    pub listeners: Vec<OwnedFd>,
    pub routes: Routes,
    connection: Connection,
}

impl Handover {
    /// Receives the listeners and the routing table of the running proxy. `None` if no proxy runs.
    pub async fn receive(control_socket: &Path) -> io::Result<Option<Self>> {
        let Ok(previous) = UnixStream::connect(socket_path(control_socket)).await else { return Ok(None) };
        let previous = previous.into_std()?;
        let (previous, listeners) = env::blocking(move || receive_listeners(previous)).await?;
        let mut connection = Connection::local(UnixStream::from_std(previous)?);
        let routes = timeout(STEP_TIMEOUT, connection.receive::<Routes>()).await??;
        let routes = routes.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Some(Self { listeners, routes, connection }))
    }

    /// Tells the previous proxy to stop accepting connections. Call it once this proxy accepts them.
    pub async fn confirm(mut self) -> io::Result<PreviousProxy> {
        timeout(STEP_TIMEOUT, self.connection.send(&self.routes)).await??;
        // A proxy without clients may end before it reports. This one then has the only listeners, and must go on.
        let report = timeout(STEP_TIMEOUT, self.connection.receive::<ProxyReport>()).await?;
        let report = report.ok().flatten().map(|report| report.routes).unwrap_or_default();
        let (routes, unsent) = mpsc::channel(QUEUED_ROUTES_MAX);
        let (reports, latest_report) = watch::channel(report);
        env::spawn(exchange(self.connection, unsent, reports));
        Ok(PreviousProxy { routes, report: latest_report })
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
}

impl PreviousProxy {
    /// Forwards a routing table to the previous proxy.
    pub async fn apply(&self, routes: Routes) {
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
