//! The calls of operators and their tools to a master, the responses, and the events of a subscription.

use std::collections::BTreeMap;

use super::{
    AgentInfo, ExecutorInfo, FrameworkInfo, Id, MasterInfo, Nanoseconds, Offer, Resource, Scalar, Task,
    TaskState, TaskStatus,
};

enums! {
    CallType {
        0 Unknown "UNKNOWN", 1 GetHealth "GET_HEALTH", 2 GetFlags "GET_FLAGS", 3 GetVersion "GET_VERSION",
        4 GetMetrics "GET_METRICS", 5 GetLoggingLevel "GET_LOGGING_LEVEL", 6 SetLoggingLevel "SET_LOGGING_LEVEL",
        7 ListFiles "LIST_FILES", 8 ReadFile "READ_FILE", 9 GetState "GET_STATE", 10 GetAgents "GET_AGENTS",
        11 GetFrameworks "GET_FRAMEWORKS", 12 GetExecutors "GET_EXECUTORS", 13 GetTasks "GET_TASKS",
        14 GetRoles "GET_ROLES", 15 GetWeights "GET_WEIGHTS", 16 UpdateWeights "UPDATE_WEIGHTS",
        17 GetMaster "GET_MASTER", 18 Subscribe "SUBSCRIBE", 19 ReserveResources "RESERVE_RESOURCES",
        20 UnreserveResources "UNRESERVE_RESOURCES", 21 CreateVolumes "CREATE_VOLUMES",
        22 DestroyVolumes "DESTROY_VOLUMES", 23 GetMaintenanceStatus "GET_MAINTENANCE_STATUS",
        24 GetMaintenanceSchedule "GET_MAINTENANCE_SCHEDULE",
        25 UpdateMaintenanceSchedule "UPDATE_MAINTENANCE_SCHEDULE", 26 StartMaintenance "START_MAINTENANCE",
        27 StopMaintenance "STOP_MAINTENANCE", 28 GetQuota "GET_QUOTA", 29 SetQuota "SET_QUOTA",
        30 RemoveQuota "REMOVE_QUOTA", 31 Teardown "TEARDOWN", 32 MarkAgentGone "MARK_AGENT_GONE",
        33 GetOperations "GET_OPERATIONS", 34 GrowVolume "GROW_VOLUME", 35 ShrinkVolume "SHRINK_VOLUME",
        36 UpdateQuota "UPDATE_QUOTA", 37 DrainAgent "DRAIN_AGENT", 38 DeactivateAgent "DEACTIVATE_AGENT",
        39 ReactivateAgent "REACTIVATE_AGENT",
    }
    ResponseType {
        0 Unknown "UNKNOWN", 1 GetHealth "GET_HEALTH", 2 GetFlags "GET_FLAGS", 3 GetVersion "GET_VERSION",
        4 GetMetrics "GET_METRICS", 8 GetState "GET_STATE", 9 GetAgents "GET_AGENTS", 10 GetFrameworks "GET_FRAMEWORKS",
        11 GetExecutors "GET_EXECUTORS", 12 GetTasks "GET_TASKS", 13 GetRoles "GET_ROLES", 14 GetWeights "GET_WEIGHTS",
        15 GetMaster "GET_MASTER", 18 GetQuota "GET_QUOTA",
    }
    EventType {
        0 Unknown "UNKNOWN", 1 Subscribed "SUBSCRIBED", 2 TaskAdded "TASK_ADDED", 3 TaskUpdated "TASK_UPDATED",
        4 AgentAdded "AGENT_ADDED", 5 AgentRemoved "AGENT_REMOVED", 6 FrameworkAdded "FRAMEWORK_ADDED",
        7 FrameworkUpdated "FRAMEWORK_UPDATED", 8 FrameworkRemoved "FRAMEWORK_REMOVED", 9 Heartbeat "HEARTBEAT",
    }
}

messages! {
    Call {
        1 r#type: Option<CallType>, 6 update_weights: Option<Weights>, 16 teardown: Option<Teardown>,
        20 update_quota: Option<UpdateQuota>, 21 drain_agent: Option<DrainAgent>, 23 reactivate_agent: Option<AgentId>,
    }
    Teardown { 1 framework_id: Id }
    AgentId { 1 agent_id: Id }
    DrainAgent { 1 agent_id: Id, 3 mark_gone: bool = false }
    UpdateQuota { 1 force: Option<bool>, 2 quota_configs: Vec<QuotaConfig> }
    QuotaConfig { 1 role: String, 2 guarantees: BTreeMap<String, Scalar>, 3 limits: BTreeMap<String, Scalar> }
    WeightInfo { 1 weight: f64, 2 role: Option<String> }
    Weights { 1 weight_infos: Vec<WeightInfo> }

    Response {
        1 r#type: Option<ResponseType>, 2 get_health: Option<Health>, 3 get_flags: Option<Flags>,
        4 get_version: Option<Version>, 5 get_metrics: Option<Metrics>, 9 get_state: Option<State>,
        10 get_agents: Option<Agents>, 11 get_frameworks: Option<Frameworks>, 12 get_executors: Option<Executors>,
        13 get_tasks: Option<Tasks>, 14 get_roles: Option<Roles>, 15 get_weights: Option<Weights>,
        16 get_master: Option<Master>, 19 get_quota: Option<Quota>,
    }
    Health { 1 healthy: bool }
    Flag { 1 name: String, 2 value: Option<String> }
    Flags { 1 flags: Vec<Flag> }
    VersionInfo { 1 version: String, 2 build_date: Option<String>, 3 build_time: Option<f64>, 4 build_user: Option<String> }
    Version { 1 version_info: VersionInfo }
    Metric { 1 name: String, 2 value: Option<f64> }
    Metrics { 1 metrics: Vec<Metric> }
    State {
        1 get_tasks: Option<Tasks>, 2 get_executors: Option<Executors>, 3 get_frameworks: Option<Frameworks>,
        4 get_agents: Option<Agents>,
    }
    Agent {
        1 agent_info: AgentInfo, 2 active: bool, 3 version: String, 4 pid: Option<String>,
        5 registered_time: Option<Nanoseconds>, 7 total_resources: Vec<Resource>, 8 allocated_resources: Vec<Resource>,
        9 offered_resources: Vec<Resource>, 12 deactivated: Option<bool>,
    }
    Agents { 1 agents: Vec<Agent> }
    Framework {
        1 framework_info: FrameworkInfo, 2 active: bool, 3 connected: bool, 4 registered_time: Option<Nanoseconds>,
        6 unregistered_time: Option<Nanoseconds>, 7 offers: Vec<Offer>, 9 allocated_resources: Vec<Resource>,
        10 offered_resources: Vec<Resource>, 11 recovered: bool,
    }
    Frameworks { 1 frameworks: Vec<Framework>, 2 completed_frameworks: Vec<Framework> }
    Executor { 1 executor_info: ExecutorInfo, 2 agent_id: Id }
    Executors { 1 executors: Vec<Executor> }
    Tasks { 2 tasks: Vec<Task>, 3 completed_tasks: Vec<Task>, 5 unreachable_tasks: Vec<Task> }
    Role { 1 name: String, 2 weight: f64, 3 frameworks: Vec<Id>, 4 resources: Vec<Resource> }
    Roles { 1 roles: Vec<Role> }
    Master { 1 master_info: Option<MasterInfo>, 2 start_time: Option<f64>, 3 elected_time: Option<f64> }
    QuotaInfo { 1 role: Option<String> }
    QuotaStatus { 1 infos: Vec<QuotaInfo>, 2 configs: Vec<QuotaConfig> }
    Quota { 1 status: QuotaStatus }

    Event {
        1 r#type: Option<EventType>, 2 subscribed: Option<Subscribed>, 3 task_added: Option<TaskAdded>,
        4 task_updated: Option<TaskUpdated>, 5 agent_added: Option<AgentAdded>, 6 agent_removed: Option<AgentId>,
        7 framework_added: Option<FrameworkChanged>, 8 framework_updated: Option<FrameworkChanged>,
        9 framework_removed: Option<FrameworkRemoved>,
    }
    Subscribed { 1 get_state: Option<State>, 2 heartbeat_interval_seconds: Option<f64> }
    TaskAdded { 1 task: Task }
    TaskUpdated { 1 framework_id: Id, 2 status: TaskStatus, 3 state: TaskState }
    AgentAdded { 1 agent: Agent }
    FrameworkChanged { 1 framework: Framework }
    FrameworkRemoved { 1 framework_info: FrameworkInfo }
}

impl Event {
    /// An event without content.
    pub fn new(r#type: EventType) -> Self {
        Self { r#type: Some(r#type), ..Self::default() }
    }
}
