//! Connects the executor API to the event loop: the queue of calls, the streams of events, and the variables that tell an
//! executor where and who it is.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use tokio::sync::{mpsc, oneshot};

use super::core::executors::ExecutorCall;
use super::driver::SANDBOX;
use platformd_base::env;
use platformd_core::domain::{AgentInfo, TaskId, TaskLaunch};
use platformd_core::mesos::Encoding;
use platformd_core::mesos::executor::Event;
use platformd_core::protocol::IdentityToken;

/// Calls that wait for the event loop. Further requests wait for room.
const CALLS_MAX: usize = 64;

/// The stream of an executor is closed when this many events wait for it.
pub(super) const EVENTS_MAX: usize = 10_000;

/// Messages of the framework are dropped while this many events wait, since each may have 1 MiB.
const EVENTS_BEFORE_MESSAGE_MAX: usize = 256;

/// The agent as its executors, and other clients of Mesos' APIs, see it.
pub struct ExecutorHost {
    pub(super) info: AgentInfo,
    pub(super) tasks_dir: PathBuf,
    pub(super) requests: mpsc::Sender<ExecutorRequest>,
    /// Tokens are derived from the agent's identity, so they stay valid after a restart without being stored.
    key: hmac::Key,
}

pub(super) struct ExecutorRequest {
    pub(super) executor: TaskId,
    pub(super) call: ExecutorCall,
    /// Replaces the executor's stream.
    pub(super) stream: Option<EventStream>,
    /// Dropped without a message if the executor has ended.
    pub(super) done: oneshot::Sender<()>,
}

pub(super) struct EventStream {
    pub(super) encoding: Encoding,
    pub(super) records: mpsc::Sender<Vec<u8>>,
}

/// The event loop's side.
pub(super) struct Executors {
    pub(super) host: Arc<ExecutorHost>,
    pub(super) requests: mpsc::Receiver<ExecutorRequest>,
    /// `None` if the agent has closed it, which the core does not know yet.
    streams: BTreeMap<TaskId, Option<EventStream>>,
}

impl Executors {
    pub(super) fn new(info: AgentInfo, identity: &IdentityToken, tasks_dir: PathBuf) -> Self {
        // The first release did not give every agent an identity token.
        let secret: String = match identity.expose() {
            "" => (0..4).map(|_| format!("{:016x}", env::random_u64())).collect(),
            token => token.to_owned(),
        };
        let (sender, requests) = mpsc::channel(CALLS_MAX);
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        Self {
            host: Arc::new(ExecutorHost { info, tasks_dir, requests: sender, key }),
            requests,
            streams: BTreeMap::new(),
        }
    }

    /// Closes the executor's earlier stream.
    pub(super) fn subscribe(&mut self, executor: TaskId, stream: EventStream) {
        self.streams.insert(executor, Some(stream));
    }

    pub(super) fn forget(&mut self, executor: &TaskId) {
        self.streams.remove(executor);
    }

    /// Does nothing if the executor is not connected. Closes its stream if it does not read.
    pub(super) fn send(&mut self, executor: &TaskId, event: &Event) {
        let Some(slot) = self.streams.get_mut(executor) else { return };
        let Some(stream) = slot else { return };
        let is_dropped =
            event.message.is_some() && EVENTS_MAX - stream.records.capacity() > EVENTS_BEFORE_MESSAGE_MAX;
        if !is_dropped && stream.records.try_send(stream.encoding.record(event)).is_err() {
            *slot = None;
        }
    }

    /// The executors whose streams were closed since the last call.
    pub(super) fn take_disconnected(&mut self) -> Vec<TaskId> {
        let mut closed = Vec::new();
        self.streams.retain(|executor, stream| {
            let is_open = stream.as_ref().is_some_and(|stream| !stream.records.is_closed());
            closed.extend((!is_open).then(|| executor.clone()));
            is_open
        });
        closed
    }
}

impl ExecutorHost {
    fn token(&self, executor: &TaskId) -> String {
        format!("{executor}:{}", URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, executor.as_str().as_bytes())))
    }

    /// The executor that has got this token.
    pub(super) fn verify(&self, token: &str) -> Option<TaskId> {
        let (executor, signature) = token.rsplit_once(':')?;
        hmac::verify(&self.key, executor.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        Some(TaskId::new(executor))
    }

    /// `--http`, with the machine's address in place of a wildcard.
    fn endpoint(&self) -> String {
        let Some(listen) =
            self.info.http.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified())
        else {
            return self.info.http.clone();
        };
        let own = self.info.ip_address.as_ref().and_then(|address| address.parse::<IpAddr>().ok());
        let own = own.filter(|own| own.is_ipv4() || listen.is_ipv6());
        SocketAddr::new(own.unwrap_or([127, 0, 0, 1].into()), listen.port()).to_string()
    }

    /// Does nothing unless `launch` is that of an executor.
    pub(super) fn add_variables(&self, launch: &mut TaskLaunch) {
        if launch.executor_ids().is_none() {
            return;
        }
        let sandbox = self.tasks_dir.join(launch.task.as_str()).join(SANDBOX);
        let variables = [
            ("MESOS_AGENT_ENDPOINT", self.endpoint()),
            ("MESOS_SLAVE_PID", format!("slave(1)@{}", self.endpoint())),
            ("MESOS_DIRECTORY", sandbox.display().to_string()),
            ("MESOS_EXECUTOR_AUTHENTICATION_TOKEN", self.token(&launch.task)),
            ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", format!("{}ms", launch.kill_grace.as_millis())),
            // Whatever the framework has asked for, executors survive the agent for as long as other tasks do.
            ("MESOS_CHECKPOINT", "1".to_owned()),
            ("MESOS_RECOVERY_TIMEOUT", "52weeks".to_owned()),
            ("MESOS_SUBSCRIPTION_BACKOFF_MAX", "2secs".to_owned()),
        ];
        launch.env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    }
}
