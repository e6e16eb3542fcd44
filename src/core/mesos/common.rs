//! Ids, resources, offers, and the descriptions of frameworks, masters and agents.

use std::fmt;

use super::{ExecutorInfo, TaskGroupInfo, TaskInfo};

enums! {
    ValueType { 0 Scalar "SCALAR", 1 Ranges "RANGES", 2 Set "SET", 3 Text "TEXT" }
    ReservationType { 0 Unknown "UNKNOWN", 1 Static "STATIC", 2 Dynamic "DYNAMIC" }
    CapabilityType {
        0 Unknown "UNKNOWN", 1 RevocableResources "REVOCABLE_RESOURCES", 2 TaskKillingState "TASK_KILLING_STATE",
        3 GpuResources "GPU_RESOURCES", 4 SharedResources "SHARED_RESOURCES", 5 PartitionAware "PARTITION_AWARE",
        6 MultiRole "MULTI_ROLE", 7 ReservationRefinement "RESERVATION_REFINEMENT", 8 RegionAware "REGION_AWARE",
    }
    OperationType {
        0 Unknown "UNKNOWN", 1 Launch "LAUNCH", 2 Reserve "RESERVE", 3 Unreserve "UNRESERVE", 4 Create "CREATE",
        5 Destroy "DESTROY", 6 LaunchGroup "LAUNCH_GROUP", 11 GrowVolume "GROW_VOLUME",
        12 ShrinkVolume "SHRINK_VOLUME", 13 CreateDisk "CREATE_DISK", 14 DestroyDisk "DESTROY_DISK",
    }
    OperationState { 0 Unsupported "OPERATION_UNSUPPORTED", 4 Error "OPERATION_ERROR", 9 Unknown "OPERATION_UNKNOWN" }
}

messages! {
    /// The id of a framework, offer, agent, task, executor, container or operation.
    #[derive(Eq, PartialOrd, Ord)]
    Id { 1 value: String }
    /// A message of which only the presence matters, because platformd refuses or ignores it.
    Unsupported {}
    /// A time since 1970, or a duration.
    Nanoseconds { 1 nanoseconds: i64 }
    Address { 1 hostname: Option<String>, 2 ip: Option<String>, 3 port: i32 }
    Url { 1 scheme: String, 2 address: Address, 3 path: Option<String> }
    Label { 1 key: String, 2 value: Option<String> }
    Labels { 1 labels: Vec<Label> }
    Parameter { 1 key: String, 2 value: String }

    Scalar { 1 value: f64 }
    /// Both ends are included.
    Range { 1 begin: u64, 2 end: u64 }
    Ranges { 1 range: Vec<Range> }
    Set { 1 item: Vec<String> }
    Text { 1 value: String }
    Attribute {
        1 name: String, 2 r#type: ValueType, 3 scalar: Option<Scalar>, 4 ranges: Option<Ranges>,
        5 text: Option<Text>, 6 set: Option<Set>,
    }
    AllocationInfo { 1 role: Option<String> }
    ReservationInfo {
        1 principal: Option<String>, 2 labels: Option<Labels>, 3 role: Option<String>, 4 r#type: Option<ReservationType>,
    }
    Resource {
        1 name: String, 2 r#type: ValueType, 3 scalar: Option<Scalar>, 4 ranges: Option<Ranges>, 5 set: Option<Set>,
        6 role: Option<String>, 7 disk: Option<Unsupported>, 8 reservation: Option<ReservationInfo>,
        9 revocable: Option<Unsupported>, 10 shared: Option<Unsupported>, 11 allocation_info: Option<AllocationInfo>,
        12 provider_id: Option<Id>, 13 reservations: Vec<ReservationInfo>,
    }

    /// A region or a zone.
    DomainName { 1 name: String }
    FaultDomain { 1 region: DomainName, 2 zone: DomainName }
    DomainInfo { 1 fault_domain: Option<FaultDomain> }
    Capability { 1 r#type: Option<CapabilityType> }
    FrameworkInfo {
        1 user: String, 2 name: String, 3 id: Option<Id>, 4 failover_timeout: f64 = 0.0, 5 checkpoint: bool = false,
        6 role: Option<String>, 7 hostname: Option<String>, 8 principal: Option<String>, 9 webui_url: Option<String>,
        10 capabilities: Vec<Capability>, 11 labels: Option<Labels>, 12 roles: Vec<String>,
    }
    /// `ip` is an IPv4 address whose first byte is the lowest.
    MasterInfo {
        1 id: String, 2 ip: u32, 3 port: u32, 4 pid: Option<String>, 5 hostname: Option<String>,
        6 version: Option<String>, 7 address: Option<Address>, 8 domain: Option<DomainInfo>,
    }
    AgentInfo {
        1 hostname: String, 3 resources: Vec<Resource>, 5 attributes: Vec<Attribute>, 6 id: Option<Id>,
        8 port: i32 = 5051, 10 domain: Option<DomainInfo>,
    }

    Offer {
        1 id: Id, 2 framework_id: Id, 3 agent_id: Id, 4 hostname: String, 5 resources: Vec<Resource>,
        6 executor_ids: Vec<Id>, 7 attributes: Vec<Attribute>, 8 url: Option<Url>,
        10 allocation_info: Option<AllocationInfo>, 11 domain: Option<DomainInfo>,
    }
    Filters { 1 refuse_seconds: f64 = 5.0 }
    Launch { 1 task_infos: Vec<TaskInfo> }
    LaunchGroup { 1 executor: Box<ExecutorInfo>, 2 task_group: TaskGroupInfo }
    Operation {
        1 r#type: Option<OperationType>, 2 launch: Option<Launch>, 7 launch_group: Option<LaunchGroup>, 12 id: Option<Id>,
    }
    OperationStatus {
        1 operation_id: Option<Id>, 2 state: OperationState, 3 message: Option<String>, 6 agent_id: Option<Id>,
    }
}

impl Id {
    pub fn new(value: impl ToString) -> Self {
        Self { value: value.to_string() }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.value)
    }
}

impl Resource {
    pub fn scalar(name: &str, value: f64) -> Self {
        Self {
            name: name.to_owned(),
            r#type: ValueType::Scalar,
            scalar: Some(Scalar { value }),
            ..Self::default()
        }
    }

    /// Each range includes both ends.
    pub fn ranges(name: &str, ranges: impl IntoIterator<Item = (u64, u64)>) -> Self {
        let range = ranges.into_iter().map(|(begin, end)| Range { begin, end }).collect();
        Self {
            name: name.to_owned(),
            r#type: ValueType::Ranges,
            ranges: Some(Ranges { range }),
            ..Self::default()
        }
    }
}

impl Attribute {
    pub fn text(name: &str, value: &str) -> Self {
        let text = Some(Text { value: value.to_owned() });
        Self { name: name.to_owned(), r#type: ValueType::Text, text, ..Self::default() }
    }
}

impl FrameworkInfo {
    pub fn has_capability(&self, capability: CapabilityType) -> bool {
        self.capabilities.iter().any(|present| present.r#type == Some(capability))
    }
}
