//! The dependencies of request handlers, with traits for those that the API must not depend on directly.

pub(super) mod access_control;
mod audit_log;

use std::borrow::Cow;
use std::sync::Arc;

use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub use self::access_control::AccessControl;
pub use self::audit_log::AuditLog;
use crate::caches::app_lists::AppLists;
use crate::caches::blocking_queries::BlockingQueries;
use crate::caches::encoded_apps::EncodedApps;
use crate::caches::event_feed::EventFeed;
use crate::error::ApiError;
use platformd_base::env::Clock;
use platformd_base::store::{Leadership, Master, MasterHealth, StateStore, View};
use platformd_base::telemetry::Registry;
use platformd_base::transport::Security;
use platformd_core::domain::{AgentId, Level, PullProgress, Strategy, Timestamp};
use platformd_core::endpoints::{ClosedPort, Ingresses, SharedCatalog};
use platformd_core::scheduler::{IneligibleAgents, draining_agents};
use platformd_core::state::ClusterState;
use platformd_master::agent_client::AgentClient;
use platformd_master::frameworks::Frameworks;
use platformd_master::image_store::ImageStore;
use platformd_master::links::Links;
use platformd_master::measurements::Measurements;
use platformd_master::service::ClusterService;
use platformd_master::service::status::KnownMaster;
use platformd_master::webhooks::Deliveries;

/// One pointer, because axum clones it many times for each request.
pub type Context = Arc<ApiState>;

/// Shared by all request handlers.
#[derive(Clone)]
pub struct ApiState {
    pub service: Arc<ClusterService>,
    pub frameworks: Arc<Frameworks>,
    pub images: Arc<ImageStore>,
    pub clock: Arc<dyn Clock>,
    pub access: AccessControl,
    /// This master, with its advertised addresses.
    pub local_master: Master,
    /// Decides the response to `/ping`. `/ready` has more conditions, see [`ApiState::not_ready_reason`].
    pub ready: Arc<dyn Readiness>,
    /// Placement strategy of apps that do not set one.
    pub strategy: Strategy,
    pub metrics: Arc<Registry>,
    pub members: Arc<dyn Members>,
    pub backups: Arc<dyn Backups>,
    pub step_down: Arc<dyn StepDown>,
    pub availability: Arc<dyn AvailabilitySource>,
    /// Current only on the leader.
    pub measurements: Arc<Measurements>,
    /// The service catalog.
    pub catalog: Arc<SharedCatalog>,
    pub app_lists: Arc<AppLists>,
    pub encoded_apps: Arc<EncodedApps>,
    pub events: Arc<EventFeed>,
    pub blocking_queries: Arc<BlockingQueries>,
    /// To other datacenters.
    pub links: Arc<Links>,
    /// Authenticates this master and the agents that it sends requests to.
    pub security: Security,
    /// The agents that the leader cannot reach, each with the address that it has tried.
    pub unreached_agents: watch::Sender<std::collections::BTreeMap<AgentId, String>>,
    pub deliveries: Deliveries,
    pub web: Arc<dyn WebContent>,
}

impl ApiState {
    pub fn store(&self) -> &Arc<dyn StateStore> {
        self.service.store()
    }

    pub fn agents(&self) -> AgentClient {
        AgentClient::new(Arc::clone(self.store()), self.security.clone())
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.clock.now_millis())
    }

    pub fn leadership(&self) -> Leadership {
        self.store().leadership().borrow().clone()
    }

    pub fn is_leader(&self) -> bool {
        self.leadership_watch().borrow().is_leader
    }

    pub fn leadership_watch(&self) -> watch::Receiver<Leadership> {
        self.store().leadership()
    }

    /// Registered agents that get no new tasks. Only the leader tracks their connections, so other masters
    /// return only draining agents.
    pub fn ineligible_agents(&self, state: &ClusterState) -> IneligibleAgents {
        if self.is_leader() { self.availability.ineligible_agents(state) } else { draining_agents(state) }
    }

    /// Service ports on which the proxies of agents do not listen. `None` if this master is not the leader.
    pub fn closed_ports(&self) -> Option<Vec<(AgentId, ClosedPort)>> {
        self.is_leader().then(|| self.availability.closed_ports())
    }

    /// `None` if this master is not the leader.
    pub fn ingresses(&self, state: &ClusterState) -> Option<Ingresses> {
        self.is_leader().then(|| self.availability.ingresses(state))
    }

    /// State that includes every acknowledged write, or with `stale` this master's copy. For a token with a scope it has
    /// only that scope, unless the route has `Scoping::Open` or `Scoping::Handler`.
    ///
    /// # Errors
    /// 503 if no majority of masters confirms the state in time, or with `stale` if this master has no copy.
    pub async fn read(&self, stale: bool) -> Result<View, ApiError> {
        let whole = if !stale {
            self.store().consistent_snapshot().await?
        } else if let Some(why) = self.members.non_member_reason() {
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why));
        } else {
            self.store().snapshot()
        };
        Ok(self.access.restrict(whole).await)
    }

    /// Why this master is not ready, or `None` if it is.
    pub fn not_ready_reason(&self) -> Option<String> {
        let reason = self.ready.not_ready_reason().or_else(|| self.members.non_member_reason());
        reason.or_else(|| self.members.no_leader_reason()).or_else(|| self.no_leader_reason())
    }

    /// Why there is no leader that can handle requests, or `None` if there is one.
    fn no_leader_reason(&self) -> Option<String> {
        let leadership = self.leadership();
        let why = match &leadership.leader {
            _ if leadership.is_leader => return None,
            Some(leader) if leader.node != self.local_master.node => return None,
            Some(_) => "This master was elected but cannot reach a majority of masters.",
            None => "There is no leader, or this master cannot reach it.",
        };
        Some(format!("{why} Check the other masters; use stale=true to read the copy of this one."))
    }
}

/// The web UI and the documentation.
pub trait WebContent: Send + Sync + 'static {
    /// `path` is relative to `/ui/`.
    fn ui_file(&self, path: &str) -> Option<WebFile>;

    /// `path` is relative to `/ui/docs/`.
    fn docs_file(&self, path: &str) -> Option<WebFile>;

    fn search_docs(&self, words: &str) -> WebFile;
}

pub struct WebFile {
    pub media_type: &'static str,
    pub content: Cow<'static, [u8]>,
}

pub trait Readiness: Send + Sync + 'static {
    /// Why this process is not ready, or `None` if it is.
    fn not_ready_reason(&self) -> Option<String>;
}

pub trait Members: Send + Sync + 'static {
    /// All members, and running masters that are not members. Asks each whether it is reachable, which takes up to
    /// 4 s.
    fn list(&self) -> BoxFuture<'_, Vec<Member>>;

    /// Replaces the master `old` with `new`. Returns when `new` is a voter.
    fn replace(&self, old: u64, new: u64) -> BoxFuture<'_, Result<ReplaceOutcome, ReplaceError>>;

    /// Returns when all of `new` are voters.
    fn add(&self, new: Vec<u64>) -> BoxFuture<'_, Result<(), ReplaceError>>;

    /// Refuses if the masters that stay have no majority.
    fn remove(&self, old: Vec<u64>) -> BoxFuture<'_, Result<(), ReplaceError>>;

    /// Why this master has no usable copy of the state: it is not a member, or has not received the state
    /// yet. A complete sentence.
    fn non_member_reason(&self) -> Option<String>;

    /// Why this master cannot forward requests: it has had no contact with a leader since its start. A
    /// complete sentence.
    fn no_leader_reason(&self) -> Option<String>;

    /// The members, with what this master's latest queries have found. Asks nobody.
    fn known(&self) -> Vec<KnownMaster> {
        Vec::new()
    }

    /// While the cluster forms: the cluster addresses in `--masters` that do not answer.
    fn awaited(&self) -> Vec<String> {
        Vec::new()
    }

    /// The address of the API and the current time of each master whose clock is known.
    fn clocks(&self) -> Vec<(String, Timestamp)> {
        Vec::new()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub master: Master,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// Whether it answers this master.
    pub is_reachable: bool,
    /// Number of log entries that it has not received yet. `None` unless this master is the leader.
    pub entries_behind: Option<u64>,
    /// The version and level that it reported last. `None` if it has not reported to this master.
    pub release: Option<(String, Level)>,
    pub health: MasterHealth,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceOutcome {
    Replaced,
    /// An earlier request has already replaced the member.
    AlreadyReplaced,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplaceError {
    /// No member has the id of the old master. A complete sentence.
    #[error("{0}")]
    NotAMember(String),
    /// The user has to do something first, such as start the new master. A complete sentence.
    #[error("{0}")]
    Conflict(String),
    /// A retry may succeed. A complete sentence.
    #[error("{0}")]
    Unavailable(String),
}

pub trait Backups: Send + Sync + 'static {
    /// The content of a backup file.
    fn encode(&self, view: View) -> BoxFuture<'_, std::io::Result<Vec<u8>>>;

    /// Why the scheduled backups of this master need attention.
    fn problem(&self) -> Option<String>;
}

pub trait StepDown: Send + Sync + 'static {
    /// Starts a transfer of leadership and returns immediately.
    fn step_down(&self);
}

/// What only the leader knows about agents.
pub trait AvailabilitySource: Send + Sync + 'static {
    /// Agents that the scheduler skips, with the reason.
    fn ineligible_agents(&self, state: &ClusterState) -> IneligibleAgents;

    /// Service ports on which the proxies of agents do not listen.
    fn closed_ports(&self) -> Vec<(AgentId, ClosedPort)>;

    /// The reachable agents that serve host names, or should.
    fn ingresses(&self, state: &ClusterState) -> Ingresses;

    /// The keys with which removed agents have recently called this master as the leader.
    fn revoked_keys_in_use(&self) -> Vec<String>;

    /// The pulls that tasks wait for. Only the leader knows them.
    fn pulls(&self) -> Vec<PullProgress>;

    /// Agents whose proxies have not yet applied the routing table for the log index `index`.
    fn agents_with_stale_routes(&self, state: &ClusterState, index: u64) -> Vec<AgentId>;
}
