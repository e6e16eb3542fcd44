//! The calls of an executor to its agent, and the events that it receives.

use bytes::Bytes;

use super::{AgentInfo, ExecutorInfo, FrameworkInfo, Id, KillPolicy, TaskInfo, TaskStatus};

enums! {
    CallType {
        0 Unknown "UNKNOWN", 1 Subscribe "SUBSCRIBE", 2 Update "UPDATE", 3 Message "MESSAGE", 4 Heartbeat "HEARTBEAT",
    }
    EventType {
        0 Unknown "UNKNOWN", 1 Subscribed "SUBSCRIBED", 2 Launch "LAUNCH", 3 Kill "KILL",
        4 Acknowledged "ACKNOWLEDGED", 5 Message "MESSAGE", 6 Error "ERROR", 7 Shutdown "SHUTDOWN",
        8 LaunchGroup "LAUNCH_GROUP", 9 Heartbeat "HEARTBEAT",
    }
}

messages! {
    Call {
        1 executor_id: Id, 2 framework_id: Id, 3 r#type: Option<CallType>, 4 subscribe: Option<Subscribe>,
        5 update: Option<Update>, 6 message: Option<MessageToScheduler>,
    }
    Subscribe { 1 unacknowledged_tasks: Vec<TaskInfo>, 2 unacknowledged_updates: Vec<Update> }
    Update { 1 status: TaskStatus }
    MessageToScheduler { 2 data: Bytes }

    Event {
        1 r#type: Option<EventType>, 2 subscribed: Option<Subscribed>, 3 acknowledged: Option<Acknowledged>,
        4 launch: Option<Launch>, 5 kill: Option<Kill>, 6 message: Option<MessageFromScheduler>, 7 error: Option<Error>,
    }
    Subscribed {
        1 executor_info: ExecutorInfo, 2 framework_info: FrameworkInfo, 3 agent_info: AgentInfo, 4 container_id: Option<Id>,
    }
    Acknowledged { 1 task_id: Id, 2 uuid: Bytes }
    Launch { 1 task: TaskInfo }
    Kill { 1 task_id: Id, 2 kill_policy: Option<KillPolicy> }
    MessageFromScheduler { 1 data: Bytes }
    Error { 1 message: String }
}

impl Event {
    /// An event without content.
    pub fn new(r#type: EventType) -> Self {
        Self { r#type: Some(r#type), ..Self::default() }
    }
}
