//! Connection to the leader: any master redirects to it. Reconnects after failures.
//!
//! Handles redirects and heartbeats, and forwards other messages as [`ConnectionEvent`]s.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout, timeout_at};

use platformd_base::env;
use platformd_base::transport::{
    Connection, ConnectionReceiver, ConnectionSender, Dialed, Purpose, Security,
};
use platformd_core::domain::Level;
use platformd_core::protocol::{
    Fence, FromAgent, FromMaster, ToRemovedAgent, can_skip_heartbeat_ack, protocol_version,
};

pub(super) const MASTERS_TOO_OLD: &str = "a master is older than 0.4.0; upgrade all masters to 0.4.0 first";

/// Delay before the next master is tried. Doubles up to [`RECONNECT_DELAY_MAX`].
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Longer than an election usually takes.
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(1);
/// Delay after a refusal, which usually needs an operator. Doubles up to [`REFUSED_DELAY_MAX`].
const REFUSED_DELAY: Duration = Duration::from_secs(2);
const REFUSED_DELAY_MAX: Duration = Duration::from_secs(15);
/// Longest wait for the response to a registration, which may need a commit.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The agent reconnects if the leader is silent for this many heartbeat intervals plus [`SILENCE_MARGIN`]. The first
/// heartbeat in that time may be `quiet`, which requests no response.
const HEARTBEATS_MISSED_MAX: u32 = 4;
const SILENCE_MARGIN: Duration = Duration::from_millis(500);
/// Lower and upper bound of the heartbeat interval that a master may request.
const HEARTBEAT_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(10));
/// Time without a leader after which a warning is logged. Longer than an election usually takes.
const WARN_DELAY: Duration = Duration::from_secs(2);
/// Protects against masters that redirect to one another.
const REDIRECTS_MAX: u32 = 3;
/// Number of unsent messages after which the agent reconnects. It then sends its whole state again.
const OUTBOX_MESSAGES_MAX: usize = 1024;

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all events are messages")]
pub(super) enum ConnectionEvent {
    /// Connected to a master that expects a registration. Drop the sender to disconnect.
    Connected(mpsc::Sender<FromAgent>),
    MessageReceived(FromMaster),
    /// See [`ToRemovedAgent::Removed`].
    Removed(Fence),
    /// The leader offers a protocol below that of [`Level::MIN`]. None of its messages is passed on.
    MastersTooOld,
    Disconnected,
}

enum ConnectionEnd {
    /// Contains the leader's address, if there is a leader.
    Redirected(Option<String>),
    Refused(String),
    Removed(Fence),
    MastersTooOld,
    ClosedByAgent,
    Failed(io::Error),
}

struct LeaderConnection {
    masters: Vec<String>,
    security: Security,
    events: mpsc::Sender<ConnectionEvent>,
    next_master: usize,
    failures: u32,
    redirects: u32,
    refusals: u32,
    disconnected_since: Instant,
    is_warning_logged: bool,
    /// Since the last registration.
    has_logged_old_masters: bool,
    last_error: String,
}

/// Runs until the receiver of `events` is dropped.
pub(super) async fn run(masters: Vec<String>, security: Security, events: mpsc::Sender<ConnectionEvent>) {
    let mut connection = LeaderConnection {
        masters,
        security,
        events,
        next_master: usize::try_from(env::random_u64() % 1024).unwrap_or(0),
        failures: 0,
        redirects: 0,
        refusals: 0,
        disconnected_since: Instant::now(),
        is_warning_logged: false,
        has_logged_old_masters: false,
        last_error: "no response".to_owned(),
    };
    let mut leader = None;
    while !connection.events.is_closed() {
        leader = connection.connect_once(leader).await;
    }
}

impl LeaderConnection {
    /// Connects to `leader`, or to the next master if it is `None`, and serves the connection until it ends. Returns the
    /// leader's address after a redirect. Otherwise waits before it returns `None`.
    async fn connect_once(&mut self, leader: Option<String>) -> Option<String> {
        let Some(address) = leader.or_else(|| self.next_address()) else {
            sleep(REFUSED_DELAY_MAX).await;
            return None;
        };
        let security = self.security.clone();
        let end = match self.warn_if_slow(security.dial_with_any_key(&address, Purpose::Agent)).await {
            Ok(Dialed::Accepted(connection)) => self.serve(connection, &address).await,
            Ok(Dialed::Revoked(connection)) => receive_removal(connection).await,
            Err(error) => ConnectionEnd::Failed(error),
        };
        match end {
            ConnectionEnd::Redirected(Some(leader)) if self.redirects < REDIRECTS_MAX => {
                self.redirects += 1;
                tracing::debug!(master = address, leader, "redirected to leader");
                return Some(leader);
            }
            ConnectionEnd::Redirected(_) => {
                tracing::debug!(master = address, "master reported no leader");
                self.redirects = 0;
                self.wait_to_reconnect("master reported no leader").await;
            }
            ConnectionEnd::Refused(reason) => {
                let retry_in = self.next_refused_delay();
                tracing::error!(
                    master = address,
                    reason,
                    ?retry_in,
                    "registration refused; tasks keep running"
                );
                sleep(retry_in).await;
            }
            ConnectionEnd::Removed(fence) => {
                self.redirects = 0;
                tracing::error!(
                    master = address,
                    "this agent was removed; run 'platformd join' with a new token, or 'platformd leave --local'"
                );
                let _ = self.events.send(ConnectionEvent::Removed(fence)).await;
                sleep(self.next_refused_delay()).await;
            }
            ConnectionEnd::MastersTooOld => {
                self.redirects = 0;
                if !std::mem::replace(&mut self.has_logged_old_masters, true) {
                    tracing::error!(
                        master = address,
                        reason = MASTERS_TOO_OLD,
                        "not registered; tasks keep running"
                    );
                }
                let _ = self.events.send(ConnectionEvent::MastersTooOld).await;
                sleep(self.next_refused_delay()).await;
            }
            ConnectionEnd::ClosedByAgent => self.wait_to_reconnect("connection closed by agent").await,
            ConnectionEnd::Failed(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                tracing::error!(master = address, %error, "authentication failed; check the cluster secret or the agent's key");
                sleep(self.next_refused_delay()).await;
            }
            ConnectionEnd::Failed(error) => {
                tracing::debug!(master = address, %error, "connection failed");
                self.wait_to_reconnect(&error.to_string()).await;
            }
        }
        None
    }

    fn next_address(&mut self) -> Option<String> {
        let learned = self.security.learned_masters();
        let further = learned.iter().filter(|address| !self.masters.contains(address));
        let all: Vec<&String> = self.masters.iter().chain(further).collect();
        self.next_master = self.next_master.wrapping_add(1) % all.len().max(1);
        all.get(self.next_master).copied().cloned()
    }

    fn next_refused_delay(&mut self) -> Duration {
        self.is_warning_logged = true; // The refusal itself is logged.
        let delay = REFUSED_DELAY.saturating_mul(1 << self.refusals.min(8)).min(REFUSED_DELAY_MAX);
        self.refusals = self.refusals.saturating_add(1);
        delay
    }

    /// Waits with exponential backoff, and with jitter of up to half the delay.
    async fn wait_to_reconnect(&mut self, reason: &str) {
        let delay = RECONNECT_DELAY.saturating_mul(1 << self.failures.min(8)).min(RECONNECT_DELAY_MAX);
        self.failures = self.failures.saturating_add(1);
        reason.clone_into(&mut self.last_error);
        let half = u64::try_from(delay.as_micros() / 2).unwrap_or(u64::MAX).max(1);
        self.warn_if_slow(sleep(delay / 2 + Duration::from_micros(env::random_u64() % half))).await;
    }

    /// Awaits `step`. Logs a warning when the agent has been without a leader for [`WARN_DELAY`].
    async fn warn_if_slow<T>(&mut self, step: impl Future<Output = T>) -> T {
        tokio::pin!(step);
        if !self.is_warning_logged {
            tokio::select! {
                biased;
                done = &mut step => return done,
                () = sleep_until(self.disconnected_since + WARN_DELAY) => self.log_disconnected(),
            }
        }
        step.await
    }

    fn log_disconnected(&mut self) {
        self.is_warning_logged = true;
        tracing::warn!(
            masters = self.masters.join(","),
            last_error = self.last_error,
            "no leader found; tasks keep running. Check that the masters are running, and check --masters and the cluster secret"
        );
    }

    async fn serve(&mut self, connection: Connection, address: &str) -> ConnectionEnd {
        let (outbox, messages) = mpsc::channel(OUTBOX_MESSAGES_MAX);
        if self.events.send(ConnectionEvent::Connected(outbox)).await.is_err() {
            return ConnectionEnd::ClosedByAgent;
        }
        let (sender, receiver) = connection.split();
        let mut session = Session { events: self.events.clone(), sender, receiver, messages };
        let end = match self.warn_if_slow(session.register()).await {
            Ok(heartbeat_interval) => {
                tracing::info!(leader = address, "registered with the leader");
                (self.failures, self.redirects, self.refusals) = (0, 0, 0);
                self.has_logged_old_masters = false;
                let end = session.run(heartbeat_interval).await;
                match &end {
                    ConnectionEnd::Failed(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                        tracing::info!(leader = address, "the leader closed the connection");
                    }
                    ConnectionEnd::Failed(error) => {
                        tracing::info!(leader = address, %error, "lost the leader");
                    }
                    _ => {}
                }
                (self.disconnected_since, self.is_warning_logged) = (Instant::now(), false);
                end
            }
            Err(end) => end,
        };
        let _ = timeout(SEND_TIMEOUT, session.sender.close()).await;
        let _ = self.events.send(ConnectionEvent::Disconnected).await;
        end
    }
}

async fn receive_removal(mut connection: Connection) -> ConnectionEnd {
    match timeout(REGISTER_TIMEOUT, connection.receive()).await {
        Ok(Ok(Some(ToRemovedAgent::Removed { fence }))) => ConnectionEnd::Removed(fence),
        Ok(Ok(Some(ToRemovedAgent::Redirect { leader }))) => ConnectionEnd::Redirected(leader),
        Ok(Ok(None)) => ConnectionEnd::Failed(io::ErrorKind::UnexpectedEof.into()),
        Ok(Err(error)) => ConnectionEnd::Failed(error),
        Err(_) => ConnectionEnd::Failed(io::ErrorKind::TimedOut.into()),
    }
}

struct Session {
    events: mpsc::Sender<ConnectionEvent>,
    sender: ConnectionSender,
    receiver: ConnectionReceiver,
    /// Messages to send. The agent closes the channel to disconnect.
    messages: mpsc::Receiver<FromAgent>,
}

enum SessionEvent {
    HeartbeatDue,
    Send(Option<FromAgent>),
    Received(Result<FromMaster, ConnectionEnd>),
}

impl Session {
    /// Returns the heartbeat interval that the leader requests.
    async fn register(&mut self) -> Result<Duration, ConnectionEnd> {
        let Ok(registration) = timeout(REGISTER_TIMEOUT, self.messages.recv()).await else {
            return Err(ConnectionEnd::ClosedByAgent);
        };
        self.send(&registration.ok_or(ConnectionEnd::ClosedByAgent)?).await?;
        let deadline = Instant::now() + REGISTER_TIMEOUT;
        let message = receive_message(&self.events, &mut self.receiver, deadline).await?;
        let FromMaster::Welcome { protocol, heartbeat_millis, .. } = &message else {
            return Err(ConnectionEnd::Failed(io::Error::other("unexpected response to the registration")));
        };
        if *protocol < protocol_version(Level::MIN) {
            return Err(ConnectionEnd::MastersTooOld);
        }
        let (min, max) = HEARTBEAT_INTERVALS;
        let heartbeat_interval = Duration::from_millis(*heartbeat_millis).clamp(min, max);
        self.forward(message).await?;
        Ok(heartbeat_interval)
    }

    async fn run(&mut self, heartbeat_interval: Duration) -> ConnectionEnd {
        let silence_max = heartbeat_interval * HEARTBEATS_MISSED_MAX + SILENCE_MARGIN;
        let mut heartbeats = interval(heartbeat_interval);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seq = 0;
        let mut last_received = Instant::now();
        loop {
            let event = tokio::select! {
                biased;
                _ = heartbeats.tick() => SessionEvent::HeartbeatDue,
                message = self.messages.recv() => SessionEvent::Send(message),
                message = receive_message(&self.events, &mut self.receiver, last_received + silence_max) => {
                    SessionEvent::Received(message)
                }
            };
            let result = match event {
                SessionEvent::HeartbeatDue => {
                    seq += 1;
                    let quiet = can_skip_heartbeat_ack(last_received.elapsed(), heartbeat_interval);
                    self.send(&FromAgent::Heartbeat { seq, quiet }).await
                }
                SessionEvent::Send(Some(message)) => {
                    // Any message counts as a heartbeat. But measurements may follow each other without end, and get
                    // no response that would show that the leader is still there.
                    if !matches!(message, FromAgent::Measured(_)) {
                        heartbeats.reset();
                    }
                    self.send(&message).await
                }
                SessionEvent::Send(None) => Err(ConnectionEnd::ClosedByAgent),
                SessionEvent::Received(Ok(message)) => {
                    last_received = Instant::now();
                    self.forward(message).await
                }
                SessionEvent::Received(Err(end)) => Err(end),
            };
            if let Err(end) = result {
                return end;
            }
        }
    }

    async fn send(&mut self, message: &FromAgent) -> Result<(), ConnectionEnd> {
        match timeout(SEND_TIMEOUT, self.sender.send(message)).await {
            Ok(result) => result.map_err(ConnectionEnd::Failed),
            Err(_) => Err(ConnectionEnd::Failed(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Does not block, since [`receive_message`] has waited for capacity.
    async fn forward(&mut self, message: FromMaster) -> Result<(), ConnectionEnd> {
        self.events
            .send(ConnectionEvent::MessageReceived(message))
            .await
            .map_err(|_| ConnectionEnd::ClosedByAgent)
    }
}

/// Waits for capacity in `events` first, and then for a message. If the event loop is slow, heartbeats thus continue and
/// the master is not mistaken for unresponsive.
async fn receive_message(
    events: &mpsc::Sender<ConnectionEvent>,
    receiver: &mut ConnectionReceiver,
    deadline: Instant,
) -> Result<FromMaster, ConnectionEnd> {
    drop(events.reserve().await.map_err(|_| ConnectionEnd::ClosedByAgent)?);
    let received = timeout_at(deadline, receiver.receive::<FromMaster>()).await;
    match received
        .map_err(|_| ConnectionEnd::Failed(io::ErrorKind::TimedOut.into()))?
        .map_err(ConnectionEnd::Failed)?
    {
        None => Err(ConnectionEnd::Failed(io::ErrorKind::UnexpectedEof.into())),
        Some(FromMaster::Redirect { leader }) => Err(ConnectionEnd::Redirected(leader)),
        Some(message) => {
            if let FromMaster::Refuse { reason } = &message {
                let _ = events.send(ConnectionEvent::MessageReceived(message.clone())).await;
                return Err(ConnectionEnd::Refused(reason.clone()));
            }
            Ok(message)
        }
    }
}
