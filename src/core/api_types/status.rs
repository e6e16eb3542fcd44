//! `GET /v1/status`: the cluster in numbers, and everything that needs attention.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::brake::BrakeStatus;
use super::usage::CpusAndMemory;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterStatus {
    pub index: u64,
    /// By status.
    pub agents: BTreeMap<String, usize>,
    /// Without unreachable agents, as are `totals` and `used`.
    pub agent_versions: BTreeMap<String, usize>,
    pub apps: usize,
    pub apps_not_ready: usize,
    /// Apps that are not among `apps_not_ready`, but have an instance that does not listen.
    pub apps_not_listening: usize,
    pub instances: ReadyInstances,
    pub deployments: usize,
    pub brake: Option<BrakeStatus>,
    pub totals: CpusAndMemory,
    pub used: CpusAndMemory,
    /// The part of `used.cpus` that stands for services without a reservation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placeholder_cpus: Option<f64>,
    /// Whether backups of the state stay unencrypted, because the cluster has a secret but no recovery key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_recovery_key: bool,
    pub problems: Vec<Problem>,
    /// Agents, and failing, unhealthy or pending apps, that are beyond the limits of `problems`.
    pub problems_left_out: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReadyInstances {
    pub desired: usize,
    pub ready: usize,
    /// Those of `ready` that have no checks and have not opened their ports.
    pub not_listening: usize,
}

/// Something that needs attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Problem {
    pub code: ProblemCode,
    /// `None` if it is of a kind that this release does not know.
    #[serde(flatten)]
    pub subject: Option<Subject>,
    /// Follows the subject and a colon.
    pub message: String,
    /// For an app: `message` without the numbers of instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<String>,
    /// The name of the machine, if the subject is an agent's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// See [`ProblemCode::is_transient`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_transient: bool,
}

impl Problem {
    pub fn new(code: ProblemCode, subject: Subject, message: String) -> Self {
        Self { code, subject: Some(subject), message, is_transient: code.is_transient(), ..Self::default() }
    }

    /// `address` is that of its API.
    pub fn unreachable_master(address: String) -> Self {
        Self::new(ProblemCode::MasterUnreachable, Subject::Master(address), "is unreachable".to_owned())
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.subject, &self.machine) {
            (Some(Subject::Agent(host)), Some(name)) => write!(f, "agent {name} ({host}): ")?,
            (Some(subject), _) => write!(f, "{subject}: ")?,
            (None, _) => {}
        }
        f.write_str(&self.message)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Subject {
    App(String),
    Datacenter(String),
    /// Its host name.
    Agent(String),
    /// The address of its API.
    Master(String),
    Job(String),
    /// A part of the whole cluster, such as `brake`.
    Cluster(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App(name) | Self::Cluster(name) => f.write_str(name),
            Self::Datacenter(name) => write!(f, "datacenter {name}"),
            Self::Agent(name) => write!(f, "agent {name}"),
            Self::Master(address) => write!(f, "master {address}"),
            Self::Job(id) => write!(f, "job {id}"),
        }
    }
}

/// Defines [`ProblemCode`] with the name of each code, and the list of all.
macro_rules! problem_codes {
    ($($(#[$doc:meta])* $code:ident = $name:literal,)+) => {
        /// Those of apps come first, the most urgent at the top.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum ProblemCode {
            $($(#[$doc])* #[serde(rename = $name)] $code,)+
            /// Sent by another release.
            #[default]
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl ProblemCode {
            /// Without `Unknown`.
            pub const ALL: &[Self] = &[$(Self::$code),+];

            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)+
                    Self::Unknown => "unknown",
                }
            }
        }
    };
}

problem_codes! {
    AppFailing = "app_failing",
    /// An instance fails a health check.
    AppUnhealthy = "app_unhealthy",
    /// An instance has waited for an agent for longer than a placement takes.
    AppPending = "app_pending",
    /// During an upgrade no instance serves, and a new one has been starting for more than a minute.
    AppDown = "app_down",
    UpgradePaused = "upgrade_paused",
    /// Instances are missing, and some are on unreachable agents.
    AppUnreachable = "app_unreachable",
    /// Instances are missing for another reason.
    AppStarting = "app_starting",
    /// The app's deployment has ended, and instances still have an earlier definition, or wait for a migration.
    UpgradeCancelled = "upgrade_cancelled",
    /// A task has failed recently, and was replaced.
    AppRecovering = "app_recovering",
    /// The kernel has killed a task for lack of memory within the last hour.
    AppOutOfMemory = "app_out_of_memory",
    /// Many requests to the app fail.
    AppErrors = "app_errors",
    /// Clearly more requests fail than before the app's latest upgrade.
    UpgradeErrors = "upgrade_errors",
    UpgradeRolledBack = "upgrade_rolled_back",
    /// A migration or a start that no deadline stops takes long.
    LongDataWork = "long_data_work",
    /// All instances share one host, although one fits on another.
    AppOnOneHost = "app_on_one_host",
    /// The release of the brake starts or stops tasks of the app.
    AppDiffers = "app_differs",
    ServicePortClosed = "service_port_closed",
    /// A part of a project is on a host without an instance of an app that declares a UDP port.
    UdpPortUnreachable = "udp_port_unreachable",
    HostNotServed = "host_not_served",
    /// The certificate of a host name expires soon, or has expired.
    CertificateExpiring = "certificate_expiring",
    /// The first order by ACME for a host name has failed.
    CertificateOrderFailed = "certificate_order_failed",
    AgentUnavailable = "agent_unavailable",
    /// An available agent has a condition, or volumes that nobody uses.
    AgentCondition = "agent_condition",
    /// Different apps fail to start on the agent, and run on others.
    AgentFailingStarts = "agent_failing_starts",
    /// An agent has joined, but never registered.
    AgentUnregistered = "agent_unregistered",
    /// An agent was removed, but still calls.
    AgentRemoved = "agent_removed",
    /// The link to another datacenter is down, or was disconnected.
    DatacenterUnreachable = "datacenter_unreachable",
    MasterUnreachable = "master_unreachable",
    /// A reachable master lacks log entries that are some seconds old.
    MasterLagging = "master_lagging",
    MasterDiskFull = "master_disk_full",
    /// A disk of a master or an agent has reached its `--disk-warning`.
    DiskFilling = "disk_filling",
    ClockSkew = "clock_skew",
    /// The latest run of a job has failed.
    JobFailing = "job_failing",
    /// A run of a job is on an unreachable agent.
    RunUnreachable = "run_unreachable",
    BrakeOn = "brake_on",
    /// An app or a project waits for a volume that is not on the disk, or whose agent is unreachable or takes no tasks.
    VolumeUnavailable = "volume_unavailable",
    /// A volume was given up, so that its app or project waits or has started empty.
    VolumeLost = "volume_lost",
    /// A deleted volume does not expire, because it may be the only copy.
    VolumeKept = "volume_kept",
    /// Apps have volumes, and no admin has set a store or turned backups off.
    VolumeUnprotected = "volume_unprotected",
    BackupFailing = "backup_failing",
    /// The latest backup of a volume, or of the state to the same target, has failed.
    VolumeBackupFailing = "volume_backup_failing",
    /// Two scheduled times have come since its latest complete backup.
    VolumeBackupOverdue = "volume_backup_overdue",
    /// The store has lost data or backups.
    VolumeBackupDamaged = "volume_backup_damaged",
    /// A backup had less than a tenth of the size of the previous one.
    VolumeShrunk = "volume_shrunk",
    /// An app writes to a directory of the host, which no backup has.
    HostDirectoryUnprotected = "host_directory_unprotected",
    /// No instance has the data that an earlier one had in a `VOLUME` of its image.
    ImageVolumeUnused = "image_volume_unused",
    /// An app has data in a `VOLUME` of its image, which no backup has.
    ImageVolumeUnprotected = "image_volume_unprotected",
    ResticMissing = "restic_missing",
    SecretsUnreadable = "secrets_unreadable",
    /// A master has a flag that contradicts a setting of the cluster, or lacks one that other masters have.
    SettingDiffers = "setting_differs",
    /// A setting does not work on a master or an agent.
    SettingFailing = "setting_failing",
    /// An agent without a firewall runs tasks with private or protected ports.
    PrivatePortOpen = "private_port_open",
    /// An agent is connected, but the leader cannot reach it at its address.
    AgentAddressUnreachable = "agent_address_unreachable",
    /// No master has all layers of a stored image that an app or a job uses.
    ImageMissing = "image_missing",
    /// A master has not copied stored images that other masters have.
    MasterLacksImages = "master_lacks_images",
    /// The leader's latest request to a webhook or a heartbeat URL has failed.
    ReceiverFailing = "receiver_failing",
}

impl ProblemCode {
    /// Whether an app lacks instances, and may not get them by waiting.
    pub fn is_urgent_for_app(self) -> bool {
        matches!(self, Self::AppFailing | Self::AppUnhealthy | Self::AppPending | Self::AppDown)
    }

    /// Whether an app does not have the instances of its definition. These problems turn into each other.
    pub fn is_about_instances(self) -> bool {
        self.is_urgent_for_app()
            || matches!(
                self,
                Self::UpgradePaused | Self::AppUnreachable | Self::AppStarting | Self::UpgradeCancelled
            )
    }

    /// Whether it passes by itself, or follows from the problem of an agent. Nobody needs to be alerted.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::AppUnreachable | Self::AppStarting | Self::AppRecovering)
    }
}
