//! The data model: apps, instances, tasks, agents, resources, and their validation rules.
//!
//! Independent of JSON, HTTP, the clock and the replicated state.

pub mod access;
pub mod address;
pub mod agent;
pub mod agent_conditions;
pub mod agent_limits;
pub mod allowed_groups;
mod app_data;
mod architecture;
pub mod artifact;
pub mod attribute;
pub mod autoscaling;
pub mod capabilities;
pub mod command_secret;
pub mod confinement;
pub mod constraint;
pub mod container;
pub mod datacenter;
pub mod dcos;
pub mod deployment;
pub mod error_rate;
pub mod every_agent;
pub mod evidence;
mod file_content;
pub mod fingerprint;
pub mod framework;
pub mod grant;
pub mod group;
pub mod hazard;
pub mod health_check;
pub mod hidden;
pub mod host_route;
pub mod id;
pub mod image;
pub mod image_volume;
pub mod instance;
pub mod job;
pub mod launch;
pub mod level;
pub mod like;
mod log_sink;
mod machine;
pub mod machine_ports;
pub mod machine_usage;
pub mod offer;
pub mod owner;
mod password_file;
pub mod pattern;
pub mod pod;
pub mod policy;
pub mod port;
mod port_access;
pub mod preferences;
pub mod project;
mod project_label;
mod project_network;
mod protection;
pub mod proxy_tags;
pub mod quota;
pub mod readiness_check;
mod receiver_kind;
mod registry_login;
pub mod release;
pub mod request_log;
pub mod residency;
pub mod resources;
pub mod role;
pub mod rollout;
pub mod routed_port;
pub mod run_spec;
pub mod schedule;
mod scopes;
pub mod secret;
pub mod service_name;
mod service_resources;
pub mod setting;
pub mod sign_on;
mod sparse_spec;
pub mod stored_image;
pub mod stored_volume;
pub mod task;
pub mod time;
pub mod validate;
pub mod violation;
pub mod volume_backup;

pub use access::{Access, AccessRole, Denial, Object, Permission, Scope, authorize};
pub use address::Address;
pub use agent::{AgentInfo, AgentStatus, Incarnation};
pub use agent_conditions::{AgentConditions, condition_message};
pub use app_data::{AppData, DataKind, DataMount};
pub use architecture::Architecture;
pub use artifact::{ARTIFACT_SCHEMES, Artifact};
pub use attribute::{AttributeValue, Attributes, separator_warning};
pub use autoscaling::{AutoscalePolicy, AutoscaleState, AutoscaleStatus, COOLDOWN_SECONDS, Load, ScaleCause};
pub use capabilities::Capabilities;
pub use constraint::{
    Constraint, HOSTNAME, Operator, attribute_name_of, attribute_value, is_hostname, shadowed_by,
};
pub use container::{
    Container, ContainerKind, DockerImage, FileKey, Network, PortDefinition, PortMapping, PortProtocol,
    Volume,
};
pub use datacenter::DatacenterName;
pub use deployment::{Action, ActionKind, Plan, Step};
pub use error_rate::{ERRORS_MIN, ErrorRate, VersionErrorRates};
pub use evidence::{Evidence, FailedResponse};
pub use file_content::FileContent;
pub use fingerprint::fingerprint;
pub use framework::{ExecutorLaunch, ExecutorUpdate};
pub use grant::{EngineVolume, ExternalVolume, Grant, Grants, Storage};
pub use group::{GroupDefinition, GroupSettings, ROOT_GROUP};
pub use hazard::{Accepted, Hazard, HazardKind};
pub use health_check::{CheckCommand, DEFAULT_CHECK_DELAY, HealthCheck, HealthProtocol};
pub use host_route::{HOST_ROUTES_MAX, HostError, HostRoute, PortHost};
pub use id::{
    AgentId, AppId, ClusterId, DeploymentId, FrameworkId, IdError, InstanceId, JobId, OfferId, RunId, TaskId,
};
pub use image::{ImageDigests, ImageName, PinnedImages, PullProgress, UnusedImage};
pub use instance::Goal;
pub use job::{ConcurrencyPolicy, JobDefinition, RestartPolicy, RunCause, StartedRun};
pub use launch::{
    HostMount, LaunchCheck, LaunchContainer, LaunchReadinessCheck, LaunchVolume, PodContainer, PortBinding,
    Process, ReleaseCheck, TaskLaunch, VolumeSource,
};
pub use level::Level;
pub use like::Like;
pub use log_sink::{LogSinkKind, LogSinkUrl};
pub use machine::{MachineReport, MasterReport, name_for_address};
pub use offer::Offer;
pub use owner::Owner;
pub use password_file::{PasswordFileError, parse_password_file};
pub use pattern::{Pattern, PatternError};
pub use pod::{ContainerSpec, PodSpec, PodVolume, PodVolumeSource, VolumeMount};
pub use policy::{Backoff, KillSelection, Millionths, UnreachableStrategy, UpgradeStrategy};
pub use port::{HostPort, Port, PortDemand, SERVICE_PORTS};
pub use port_access::PortOrigin;
pub use preferences::{Affinity, AttributePreference, Preferences, Spread, Strategy, Target, ValueMatch};
pub use project::{Completion, LaunchProject, Membership};
pub use project_label::SERVICE_LABEL;
pub use project_network::{PROJECT_ADDRESSES, ProjectSupport};
pub use protection::{Passwords, Protection};
pub use quota::{Quota, group_role, quota_role_error, role_and_parents};
pub use readiness_check::{ReadinessCheck, ReadinessResponse, ReadinessResult};
pub use receiver_kind::ReceiverKind;
pub use registry_login::{RegistryLogin, parse_registry};
pub use residency::{Residency, TaskLostBehavior};
pub use resources::{Limit, PortRanges, ResourceKind, ResourceLimits, Resources, Scalar};
pub use role::{ANY_ROLE, AcceptedRoles, Reserved, ResourcePools};
pub use rollout::{
    Canary, FAILURES_MIN, Fallback, KeyChangeAction, MAX_ERROR_PERCENT, PROGRESS_DEADLINE, Pause, Rollout,
    RolloutMode, RolloutOptions, RolloutPhase, Traffic,
};
pub use routed_port::{RoutedPort, TrafficMode, is_in_ingress_group};
pub use run_spec::{AppVersion, EnvKey, RunSpec, SpecChange};
pub use schedule::{ParsedSchedule, Schedule, ScheduleError};
pub use scopes::{Scopes, ScopesError};
pub use secret::{LaunchSecret, SECRET_BYTES_MAX, parse_secret_name, secret_name};
pub use service_name::{NamedPort, ServiceName, dns_label};
pub use service_resources::PLACEHOLDER_CPUS;
pub use setting::{AcmeSettings, BackupSettings, Setting, parse_networks};
pub use stored_image::{Blob, Digest, StoredImageName};
pub use stored_volume::{
    AGENT_VOLUMES_MAX, ENGINE_FREE_BYTES_MIN, ProjectDirectories, Retention, StoredVolume, VOLUME_PATHS_MAX,
    VOLUME_RESERVE_BYTES, VOLUME_RETENTION, VolumeAction, VolumeContent, VolumeStatus, format_size,
};
pub use task::{
    DataTrial, DataVerdict, Exit, HealthResult, KILL_GRACE, MIN_READY, TaskState, TaskStatus, UpdateId,
};
pub use time::{CLOCK_TOLERANCE, SpecVersion, Timestamp, parse_duration};
pub use violation::Violation;
pub use volume_backup::{
    Backup, BackupContext, BackupFindings, BackupOptions, BackupPlan, BackupPolicy, BackupReport,
    BackupStore, BackupTags, CompletedBackup, KeepRule, StoreOptions, VolumeFailure,
};
