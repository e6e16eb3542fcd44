//! The calls of a scheduler to a master, and the events that it receives.

use bytes::Bytes;

use super::{
    Filters, FrameworkInfo, Id, KillPolicy, MasterInfo, Offer, Operation, OperationStatus, TaskStatus,
};

enums! {
    CallType {
        0 Unknown "UNKNOWN", 1 Subscribe "SUBSCRIBE", 2 Teardown "TEARDOWN", 3 Accept "ACCEPT", 4 Decline "DECLINE",
        5 Revive "REVIVE", 6 Kill "KILL", 7 Shutdown "SHUTDOWN", 8 Acknowledge "ACKNOWLEDGE", 9 Reconcile "RECONCILE",
        10 Message "MESSAGE", 11 Request "REQUEST", 12 Suppress "SUPPRESS",
        13 AcceptInverseOffers "ACCEPT_INVERSE_OFFERS", 14 DeclineInverseOffers "DECLINE_INVERSE_OFFERS",
        15 AcknowledgeOperationStatus "ACKNOWLEDGE_OPERATION_STATUS", 16 ReconcileOperations "RECONCILE_OPERATIONS",
        17 UpdateFramework "UPDATE_FRAMEWORK",
    }
    EventType {
        0 Unknown "UNKNOWN", 1 Subscribed "SUBSCRIBED", 2 Offers "OFFERS", 3 Rescind "RESCIND", 4 Update "UPDATE",
        5 Message "MESSAGE", 6 Failure "FAILURE", 7 Error "ERROR", 8 Heartbeat "HEARTBEAT",
        9 InverseOffers "INVERSE_OFFERS", 10 RescindInverseOffer "RESCIND_INVERSE_OFFER",
        11 UpdateOperationStatus "UPDATE_OPERATION_STATUS",
    }
}

messages! {
    Call {
        1 framework_id: Option<Id>, 2 r#type: Option<CallType>, 3 subscribe: Option<Box<Subscribe>>,
        4 accept: Option<Accept>, 5 decline: Option<Decline>, 6 kill: Option<Kill>, 7 shutdown: Option<Shutdown>,
        8 acknowledge: Option<Acknowledge>, 9 reconcile: Option<Reconcile>, 10 message: Option<ExecutorMessage>,
        15 revive: Option<Roles>, 16 suppress: Option<Roles>, 19 update_framework: Option<Box<Subscribe>>,
    }
    Subscribe { 1 framework_info: FrameworkInfo, 2 suppressed_roles: Vec<String> }
    Accept { 1 offer_ids: Vec<Id>, 2 operations: Vec<Operation>, 3 filters: Option<Filters> }
    Decline { 1 offer_ids: Vec<Id>, 2 filters: Option<Filters> }
    Kill { 1 task_id: Id, 2 agent_id: Option<Id>, 3 kill_policy: Option<KillPolicy> }
    Shutdown { 1 executor_id: Id, 2 agent_id: Id }
    Acknowledge { 1 agent_id: Id, 2 task_id: Id, 3 uuid: Bytes }
    ReconcileTask { 1 task_id: Id, 2 agent_id: Option<Id> }
    Reconcile { 1 tasks: Vec<ReconcileTask> }
    /// To or from an executor.
    ExecutorMessage { 1 agent_id: Id, 2 executor_id: Id, 3 data: Bytes }
    Roles { 1 roles: Vec<String> }

    Event {
        1 r#type: Option<EventType>, 2 subscribed: Option<Subscribed>, 3 offers: Option<Offers>,
        4 rescind: Option<Rescind>, 5 update: Option<Update>, 6 message: Option<ExecutorMessage>,
        7 failure: Option<Failure>, 8 error: Option<Error>, 11 update_operation_status: Option<UpdateOperationStatus>,
    }
    Subscribed { 1 framework_id: Id, 2 heartbeat_interval_seconds: Option<f64>, 3 master_info: Option<MasterInfo> }
    Offers { 1 offers: Vec<Offer> }
    Rescind { 1 offer_id: Id }
    Update { 1 status: TaskStatus }
    UpdateOperationStatus { 1 status: OperationStatus }
    Failure { 1 agent_id: Option<Id>, 2 executor_id: Option<Id>, 3 status: Option<i32> }
    Error { 1 message: String }
}

impl Event {
    /// An event without content.
    pub fn new(r#type: EventType) -> Self {
        Self { r#type: Some(r#type), ..Self::default() }
    }
}
