//! Tasks and executors: what they run, and their status.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Id, Labels, Nanoseconds, Parameter, Resource, Scalar, Unsupported};

enums! {
    TaskState {
        0 Starting "TASK_STARTING", 1 Running "TASK_RUNNING", 2 Finished "TASK_FINISHED", 3 Failed "TASK_FAILED",
        4 Killed "TASK_KILLED", 5 Lost "TASK_LOST", 6 Staging "TASK_STAGING", 7 Error "TASK_ERROR",
        8 Killing "TASK_KILLING", 9 Dropped "TASK_DROPPED", 10 Unreachable "TASK_UNREACHABLE", 11 Gone "TASK_GONE",
        12 GoneByOperator "TASK_GONE_BY_OPERATOR", 13 Unknown "TASK_UNKNOWN",
    }
    Source { 0 Master "SOURCE_MASTER", 1 Agent "SOURCE_AGENT", 2 Executor "SOURCE_EXECUTOR" }
    Reason {
        0 CommandExecutorFailed "REASON_COMMAND_EXECUTOR_FAILED", 1 ExecutorTerminated "REASON_EXECUTOR_TERMINATED",
        2 ExecutorUnregistered "REASON_EXECUTOR_UNREGISTERED", 3 FrameworkRemoved "REASON_FRAMEWORK_REMOVED",
        4 GcError "REASON_GC_ERROR", 5 InvalidFrameworkid "REASON_INVALID_FRAMEWORKID",
        6 InvalidOffers "REASON_INVALID_OFFERS", 7 MasterDisconnected "REASON_MASTER_DISCONNECTED",
        8 ContainerLimitationMemory "REASON_CONTAINER_LIMITATION_MEMORY", 9 Reconciliation "REASON_RECONCILIATION",
        10 AgentDisconnected "REASON_AGENT_DISCONNECTED", 11 AgentRemoved "REASON_AGENT_REMOVED",
        12 AgentRestarted "REASON_AGENT_RESTARTED", 13 AgentUnknown "REASON_AGENT_UNKNOWN",
        14 TaskInvalid "REASON_TASK_INVALID", 15 TaskUnauthorized "REASON_TASK_UNAUTHORIZED",
        16 TaskUnknown "REASON_TASK_UNKNOWN", 17 ContainerPreempted "REASON_CONTAINER_PREEMPTED",
        18 ResourcesUnknown "REASON_RESOURCES_UNKNOWN", 19 ContainerLimitation "REASON_CONTAINER_LIMITATION",
        20 ContainerLimitationDisk "REASON_CONTAINER_LIMITATION_DISK",
        21 ContainerLaunchFailed "REASON_CONTAINER_LAUNCH_FAILED",
        22 ContainerUpdateFailed "REASON_CONTAINER_UPDATE_FAILED",
        23 ExecutorRegistrationTimeout "REASON_EXECUTOR_REGISTRATION_TIMEOUT",
        24 ExecutorReregistrationTimeout "REASON_EXECUTOR_REREGISTRATION_TIMEOUT",
        25 TaskGroupInvalid "REASON_TASK_GROUP_INVALID", 26 TaskGroupUnauthorized "REASON_TASK_GROUP_UNAUTHORIZED",
        27 IoSwitchboardExited "REASON_IO_SWITCHBOARD_EXITED",
        28 TaskCheckStatusUpdated "REASON_TASK_CHECK_STATUS_UPDATED",
        29 TaskHealthCheckStatusUpdated "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED",
        30 TaskKilledDuringLaunch "REASON_TASK_KILLED_DURING_LAUNCH",
        31 AgentRemovedByOperator "REASON_AGENT_REMOVED_BY_OPERATOR",
        32 AgentReregistered "REASON_AGENT_REREGISTERED",
        33 MaxCompletionTimeReached "REASON_MAX_COMPLETION_TIME_REACHED", 34 AgentDraining "REASON_AGENT_DRAINING",
    }
    ExecutorType { 0 Unknown "UNKNOWN", 1 Default "DEFAULT", 2 Custom "CUSTOM" }
    VariableType { 0 Unknown "UNKNOWN", 1 Value "VALUE", 2 Secret "SECRET" }
    CheckType { 0 Unknown "UNKNOWN", 1 Command "COMMAND", 2 Http "HTTP", 3 Tcp "TCP" }
    ContainerType { 1 Docker "DOCKER", 2 Mesos "MESOS" }
    DockerNetwork { 1 Host "HOST", 2 Bridge "BRIDGE", 3 None "NONE", 4 User "USER" }
    ImageType { 1 Appc "APPC", 2 Docker "DOCKER" }
    VolumeMode { 1 ReadWrite "RW", 2 ReadOnly "RO" }
    IpProtocol { 1 V4 "IPv4", 2 V6 "IPv6" }
    Visibility { 0 Framework "FRAMEWORK", 1 Cluster "CLUSTER", 2 External "EXTERNAL" }
}

messages! {
    Uri {
        1 value: String, 2 executable: Option<bool>, 3 extract: bool = true, 4 cache: Option<bool>,
        5 output_file: Option<String>,
    }
    Variable {
        1 name: String, 2 value: Option<String>, 3 r#type: VariableType = VariableType::Value,
        4 secret: Option<Unsupported>,
    }
    Environment { 1 variables: Vec<Variable> }
    CommandInfo {
        1 uris: Vec<Uri>, 2 environment: Option<Environment>, 3 value: Option<String>, 5 user: Option<String>,
        6 shell: bool = true, 7 arguments: Vec<String>,
    }

    HttpCheck { 1 port: u32, 2 path: Option<String>, 3 scheme: Option<String>, 5 protocol: IpProtocol = IpProtocol::V4 }
    TcpCheck { 1 port: u32, 2 protocol: IpProtocol = IpProtocol::V4 }
    HealthCheck {
        1 http: Option<HttpCheck>, 2 delay_seconds: f64 = 15.0, 3 interval_seconds: f64 = 10.0,
        4 timeout_seconds: f64 = 20.0, 5 consecutive_failures: u32 = 3, 6 grace_period_seconds: f64 = 10.0,
        7 command: Option<CommandInfo>, 8 r#type: Option<CheckType>, 9 tcp: Option<TcpCheck>,
    }
    KillPolicy { 1 grace_period: Option<Nanoseconds> }

    PortMapping { 1 host_port: u32, 2 container_port: u32, 3 protocol: Option<String> }
    IpAddress { 1 protocol: IpProtocol = IpProtocol::V4, 2 ip_address: Option<String> }
    NetworkInfo {
        3 groups: Vec<String>, 4 labels: Option<Labels>, 5 ip_addresses: Vec<IpAddress>, 6 name: Option<String>,
        7 port_mappings: Vec<PortMapping>,
    }
    DockerImage { 1 name: String, 2 credential: Option<Unsupported>, 3 config: Option<Unsupported> }
    Image { 1 r#type: ImageType, 3 docker: Option<DockerImage>, 4 cached: bool = true }
    Volume {
        1 container_path: String, 2 host_path: Option<String>, 3 mode: VolumeMode, 4 image: Option<Unsupported>,
        5 source: Option<Unsupported>,
    }
    DockerInfo {
        1 image: String, 2 network: DockerNetwork = DockerNetwork::Host, 3 port_mappings: Vec<PortMapping>,
        4 privileged: bool = false, 5 parameters: Vec<Parameter>, 6 force_pull_image: Option<bool>,
    }
    MesosInfo { 1 image: Option<Image> }
    ContainerInfo {
        1 r#type: ContainerType, 2 volumes: Vec<Volume>, 3 docker: Option<DockerInfo>, 4 hostname: Option<String>,
        5 mesos: Option<MesosInfo>, 7 network_infos: Vec<NetworkInfo>, 8 linux_info: Option<Unsupported>,
        9 rlimit_info: Option<Unsupported>, 10 tty_info: Option<Unsupported>,
    }

    Port {
        1 number: u32, 2 name: Option<String>, 3 protocol: Option<String>, 4 visibility: Option<Visibility>,
        5 labels: Option<Labels>,
    }
    Ports { 1 ports: Vec<Port> }
    DiscoveryInfo {
        1 visibility: Visibility, 2 name: Option<String>, 3 environment: Option<String>, 4 location: Option<String>,
        5 version: Option<String>, 6 ports: Option<Ports>, 7 labels: Option<Labels>,
    }

    ExecutorInfo {
        1 executor_id: Id, 4 data: Option<Bytes>, 5 resources: Vec<Resource>, 7 command: Option<CommandInfo>,
        8 framework_id: Option<Id>, 9 name: Option<String>, 10 source: Option<String>,
        11 container: Option<ContainerInfo>, 12 discovery: Option<DiscoveryInfo>,
        13 shutdown_grace_period: Option<Nanoseconds>, 14 labels: Option<Labels>, 15 r#type: Option<ExecutorType>,
    }
    TaskInfo {
        1 name: String, 2 task_id: Id, 3 agent_id: Id, 4 resources: Vec<Resource>, 5 executor: Option<Box<ExecutorInfo>>,
        6 data: Option<Bytes>, 7 command: Option<CommandInfo>, 8 health_check: Option<Box<HealthCheck>>,
        9 container: Option<Box<ContainerInfo>>, 10 labels: Option<Labels>, 11 discovery: Option<DiscoveryInfo>,
        12 kill_policy: Option<KillPolicy>, 13 check: Option<Unsupported>, 14 max_completion_time: Option<Nanoseconds>,
        15 limits: BTreeMap<String, Scalar>,
    }
    TaskGroupInfo { 1 tasks: Vec<TaskInfo> }

    ContainerStatus { 1 network_infos: Vec<NetworkInfo>, 3 executor_pid: Option<u32>, 4 container_id: Option<Id> }
    TaskStatus {
        1 task_id: Id, 2 state: TaskState, 3 data: Option<Bytes>, 4 message: Option<String>, 5 agent_id: Option<Id>,
        6 timestamp: Option<f64>, 7 executor_id: Option<Id>, 8 healthy: Option<bool>, 9 source: Option<Source>,
        10 reason: Option<Reason>, 11 uuid: Option<Bytes>, 12 labels: Option<Labels>,
        13 container_status: Option<ContainerStatus>, 14 unreachable_time: Option<Nanoseconds>,
    }
    /// A task as operators see it.
    Task {
        1 name: String, 2 task_id: Id, 3 framework_id: Id, 4 executor_id: Option<Id>, 5 agent_id: Id,
        6 state: TaskState, 7 resources: Vec<Resource>, 8 statuses: Vec<TaskStatus>, 11 labels: Option<Labels>,
        12 discovery: Option<DiscoveryInfo>, 13 container: Option<ContainerInfo>, 14 user: Option<String>,
    }
}

impl TaskState {
    /// Whether the task is over.
    pub fn is_terminal(self) -> bool {
        !matches!(
            self,
            Self::Staging
                | Self::Starting
                | Self::Running
                | Self::Killing
                | Self::Unreachable
                | Self::Unknown
        )
    }
}
