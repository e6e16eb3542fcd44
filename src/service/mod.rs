//! Requests of clients, independent of HTTP and JSON.
//!
//! [`ClusterService`] plans changes of apps one after another, each based on the result of the previous one.

mod app_health;
mod authorization;
mod autoscaling;
mod brake;
mod caller;
mod certificates;
mod change_queue;
mod datacenters;
mod definitions;
mod deployments;
mod drain;
mod edits;
mod error;
mod flags;
pub mod frameworks;
mod groups;
mod hosts;
mod jobs;
mod joins;
mod key_status;
mod kv;
mod level;
pub mod progress;
mod quotas;
mod rebalance;
mod rollouts;
mod secrets;
mod service_ports;
mod tasks;
mod tokens;
mod volumes;
mod what_if;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::domain::{AgentId, AppId, AppVersion, DeploymentId, RunSpec, SpecVersion, Strategy};
use crate::env::Clock;
use crate::keyring::Keyring;
use crate::state::{Applied, Command, InstanceRow, RequestKey};
use crate::store::{SessionRenewals, StateStore};
use crate::what_if::ResilienceReport;

pub use crate::planner::unsuccessful_versions;
pub use app_health::{AppHealth, app_health};
pub use authorization::{authorize_output, authorize_task, can_use_session};
pub use caller::Caller;
pub use certificates::{CertificateReason, CertificateSource, HostStatus, NewCertificate, host_statuses};
use change_queue::ChangeQueue;
pub use datacenters::check_new_link;
pub use definitions::{AppPreview, Definitions, Preview};
pub use drain::{BlockedRelocation, DrainDeadline, DrainProgress, drain_progress, find_agent};
pub use error::ServiceError;
pub use flags::{FLAGS_PREFIX, Flag, FlagType, FlagUpdate, find_flag, flags, is_on_for};
pub use groups::GroupEdit;
pub use jobs::{JobError, NewSchedules, ScheduleChange, StartedRun};
pub use joins::{
    JOIN_TOKEN_PREFIX, JOIN_TOKEN_TTL, find_unregistered_agent, secret_digest, unregistered_agents,
};
pub use key_status::{KeyStatus, key_status};
pub use kv::{KEY_BYTES_MAX, KvOutcome, OPERATIONS_MAX, VALUE_BYTES_MAX};
pub use rebalance::{MOVES_DEFAULT, MOVES_MAX, MOVES_PER_APP_DEFAULT};
pub use rollouts::{RolloutProgress, rollback_target, rollout_progress, traffic_share_of_current_version};
pub use secrets::{Replace, SecretOutcome, SecretUser, missing_secrets, secret_users};
pub use tasks::KillMode;
pub use tokens::{TOKEN_PREFIX, token_digest};
pub use volumes::{
    PURGED_VOLUMES_MAX, RestoreMode, check_restore, find_volume, is_volume_name, volume_agent,
};
pub use what_if::{ADDED_AGENTS_MAX, AddedAgents, SIMULATIONS_MAX, WhatIf};

/// Maximum number of concurrent deployments. Source: Marathon's `max_running_deployments`.
pub const DEPLOYMENTS_MAX: usize = 100;

/// First and last service port that is assigned automatically, unless `--service-ports` says otherwise.
pub const SERVICE_PORTS: (u16, u16) = (10_000, 20_000);

#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// Cancels running deployments of the same apps.
    pub force: bool,
    /// Idempotency key: a repeated request returns the first result.
    pub request: Option<RequestKey>,
    pub caller: Caller,
    /// The path of the request, if Marathon's events report it.
    pub app_uri: Option<String>,
}

/// A deployment that a request started.
#[derive(Clone, Debug)]
pub struct StartedDeployment {
    pub deployment: DeploymentId,
    /// New version of the changed apps.
    pub version: SpecVersion,
    /// Whether the request created an app.
    pub created: bool,
    /// Log index of the change.
    pub index: u64,
    /// After [`Edit::Create`]: the app as requested, without assigned service ports.
    pub app: Option<AppVersion>,
    /// About the definitions in the request, each with its app.
    pub warnings: Vec<(AppId, String)>,
}

/// A change of one app.
#[derive(Clone, Debug)]
pub enum Edit {
    /// Creates the app. Fails if it exists.
    Create(Box<RunSpec>),
    /// Sets the definition, regardless of the current one. Creates the app if it does not exist.
    Put(Box<RunSpec>),
    /// Sets a definition that the caller derived from version `base`, or from nothing if the app did not
    /// exist. Fails with [`ServiceError::VersionConflict`] if the app is at another version now.
    Update {
        spec: Box<RunSpec>,
        base: Option<SpecVersion>,
    },
    /// Restores the definition of an earlier version.
    Rollback(SpecVersion),
    /// Like `Put`, but runs the images that version `images_of` ran.
    PutBack {
        spec: Box<RunSpec>,
        images_of: SpecVersion,
    },
    /// Like `Put` or `PutBack`, but an existing app keeps the number of instances that it has when the change is recorded.
    Redefine {
        spec: Box<RunSpec>,
        images_of: Option<SpecVersion>,
    },
    /// Sets the number of instances.
    Scale(u32),
    /// Lowers the number of instances by this many.
    ScaleDown(u32),
    /// Replaces all instances.
    Restart,
    Remove,
}

pub struct ClusterService {
    store: Arc<dyn StateStore>,
    clock: Arc<dyn Clock>,
    changes: Arc<ChangeQueue>,
    frameworks: Arc<frameworks::Frameworks>,
    /// One permit for each simulation that may run.
    simulations: Arc<tokio::sync::Semaphore>,
    /// The latest complete resilience report, with the agents that were ineligible when it was computed.
    resilience_report: Mutex<Option<(BTreeSet<AgentId>, Arc<ResilienceReport>)>>,
    /// Placement strategy of apps that do not set one.
    strategy: Strategy,
    renewals: Arc<SessionRenewals>,
    keyring: Keyring,
}

impl ClusterService {
    pub fn new(store: Arc<dyn StateStore>, clock: Arc<dyn Clock>, strategy: Strategy) -> Self {
        let simulations = Arc::new(tokio::sync::Semaphore::new(SIMULATIONS_MAX));
        let frameworks = Arc::new(frameworks::Frameworks::new(Arc::clone(&store), Arc::clone(&clock)));
        let changes = Arc::new(ChangeQueue::new(Arc::clone(&store), Arc::clone(&clock)));
        let (resilience_report, renewals, keyring) = Default::default();
        Self {
            store,
            clock,
            changes,
            frameworks,
            simulations,
            resilience_report,
            strategy,
            renewals,
            keyring,
        }
    }

    /// Without it, secrets are stored in the clear.
    #[must_use]
    pub fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    /// Sets the first and the last service port that is assigned automatically.
    #[must_use]
    pub fn with_service_ports(self, service_ports: (u16, u16)) -> Self {
        let mut changes = ChangeQueue::new(Arc::clone(&self.store), Arc::clone(&self.clock));
        changes.service_ports = service_ports;
        Self { changes: Arc::new(changes), ..self }
    }

    pub fn service_ports(&self) -> (u16, u16) {
        self.changes.service_ports
    }

    pub fn frameworks(&self) -> &Arc<frameworks::Frameworks> {
        &self.frameworks
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub fn store(&self) -> &Arc<dyn StateStore> {
        &self.store
    }

    /// Ends the backoff of an app, so that its pending instances are launched now.
    ///
    /// # Errors
    /// `NotFound` if the app has no pending instance.
    pub async fn reset_delay(&self, caller: &Caller, app: &AppId) -> Result<(), ServiceError> {
        let state = self.store.snapshot();
        authorization::app(&caller.access, &state, app)?;
        if !state.app_instances(app).any(InstanceRow::is_pending) {
            return Err(ServiceError::NotFound(format!("Application {app} not found in tasks queue.")));
        }
        self.propose(caller, vec![Command::ResetDelay { app: app.clone() }]).await?;
        Ok(())
    }

    async fn propose(&self, caller: &Caller, commands: Vec<Command>) -> Result<Applied, ServiceError> {
        Ok(self.store.propose(caller.attribute(commands), None).await?)
    }
}
