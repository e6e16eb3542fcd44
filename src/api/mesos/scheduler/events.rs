//! Turns the events of `service` into those of Mesos.

use bytes::Bytes;

use platformd_core::domain::FrameworkId;
use platformd_core::domain::framework::{Abilities, FrameworkTaskState, UpdateSource};
use platformd_core::mesos::scheduler::{
    Error, Event, EventType, ExecutorMessage, Failure, Offers, Rescind, Subscribed, Update,
    UpdateOperationStatus,
};
use platformd_core::mesos::{
    self, AllocationInfo, ContainerStatus, Encoding, Id, IpAddress, IpProtocol, MasterInfo, NetworkInfo,
    Offer, OperationState, OperationStatus, Reason, Source, TaskState, TaskStatus,
};
use platformd_master::frameworks::{FrameworkEvent, FrameworkOffer, HEARTBEAT_INTERVAL, UpdateEvent};

pub(super) fn subscribed(id: &FrameworkId, master: MasterInfo) -> Event {
    let heartbeat_interval_seconds = Some(HEARTBEAT_INTERVAL.as_secs_f64());
    let subscribed =
        Subscribed { framework_id: Id::new(id), heartbeat_interval_seconds, master_info: Some(master) };
    Event { subscribed: Some(subscribed), ..Event::new(EventType::Subscribed) }
}

pub(super) fn error(message: String) -> Event {
    Event { error: Some(Error { message }), ..Event::new(EventType::Error) }
}

pub(super) fn encode(event: FrameworkEvent, abilities: Abilities) -> Vec<Event> {
    let failure = |failure| Event { failure: Some(failure), ..Event::new(EventType::Failure) };
    vec![match event {
        FrameworkEvent::Heartbeat => Event::new(EventType::Heartbeat),
        FrameworkEvent::Offers(offers) => {
            let offers = offers.iter().map(|it| offer(it, abilities)).collect();
            Event { offers: Some(Offers { offers }), ..Event::new(EventType::Offers) }
        }
        FrameworkEvent::Rescind(ids) => {
            let event = |id| Event {
                rescind: Some(Rescind { offer_id: Id::new(id) }),
                ..Event::new(EventType::Rescind)
            };
            return ids.into_iter().map(event).collect();
        }
        FrameworkEvent::Update(event) => {
            Event { update: Some(Update { status: status(*event) }), ..Event::new(EventType::Update) }
        }
        FrameworkEvent::Message { agent, executor, data } => {
            let data = Bytes::copy_from_slice(data.as_bytes());
            let message = ExecutorMessage { agent_id: Id::new(agent), executor_id: Id::new(executor), data };
            Event { message: Some(message), ..Event::new(EventType::Message) }
        }
        FrameworkEvent::AgentLost(agent) => {
            failure(Failure { agent_id: Some(Id::new(agent)), ..Failure::default() })
        }
        // Clients expect a status. Mesos has -1 for an unknown one.
        FrameworkEvent::ExecutorEnded { agent, executor, status } => failure(Failure {
            agent_id: Some(Id::new(agent)),
            executor_id: Some(Id::new(executor)),
            status: status.or(Some(-1)),
        }),
        FrameworkEvent::OperationRefused { id, message } => {
            let (operation_id, message) = (Some(Id::new(id)), Some(message));
            let status =
                OperationStatus { operation_id, state: OperationState::Error, message, agent_id: None };
            Event {
                update_operation_status: Some(UpdateOperationStatus { status }),
                ..Event::new(EventType::UpdateOperationStatus)
            }
        }
        FrameworkEvent::Error(message) => error(message.to_owned()),
    }]
}

fn offer(offer: &FrameworkOffer, abilities: Abilities) -> Offer {
    // Older clients compare resources as a whole.
    let allocation_info = abilities.multi_role.then(|| AllocationInfo { role: Some(offer.role.clone()) });
    let mut resources =
        mesos::resources_by_role(&offer.resources, &offer.reserved_part, abilities.reservation_refinement);
    for resource in &mut resources {
        resource.allocation_info.clone_from(&allocation_info);
    }
    Offer {
        id: Id::new(&offer.id),
        framework_id: Id::new(&offer.framework),
        agent_id: Id::new(&offer.agent.id),
        hostname: offer.agent.hostname.clone(),
        resources,
        executor_ids: offer.executors.iter().map(Id::new).collect(),
        attributes: mesos::attributes(&offer.agent),
        url: Some(mesos::agent_url(&offer.agent)),
        allocation_info,
        domain: mesos::fault_domain(&offer.agent),
    }
}

/// What a custom executor has sent stays, apart from the ids and the state.
fn status(UpdateEvent { task, agent, executor, uuid, update }: UpdateEvent) -> TaskStatus {
    let sent =
        update.encoded.and_then(|encoded| Encoding::Protobuf.decode::<TaskStatus>(encoded.as_bytes()).ok());
    let sent = sent.unwrap_or_else(|| TaskStatus {
        message: Some(update.message).filter(|message| !message.is_empty()),
        healthy: update.healthy,
        ..TaskStatus::default()
    });
    let address = |address: String| {
        let protocol = if address.contains(':') { IpProtocol::V6 } else { IpProtocol::V4 };
        IpAddress { protocol, ip_address: Some(address) }
    };
    let container_status = (!update.ip_addresses.is_empty()).then(|| {
        let network = NetworkInfo {
            ip_addresses: update.ip_addresses.into_iter().map(address).collect(),
            ..NetworkInfo::default()
        };
        ContainerStatus { network_infos: vec![network], ..ContainerStatus::default() }
    });
    TaskStatus {
        task_id: Id::new(task),
        state: TaskState::from_name(update.state.as_str()).unwrap_or(TaskState::Unknown),
        agent_id: agent.map(Id::new),
        executor_id: executor.map(Id::new),
        timestamp: sent.timestamp.or(Some(mesos::seconds(update.at))),
        source: Some(match update.source {
            UpdateSource::Master => Source::Master,
            UpdateSource::Agent => Source::Agent,
            UpdateSource::Executor => Source::Executor,
        }),
        reason: update.reason.and_then(|reason| Reason::from_name(reason.as_str())).or(sent.reason),
        uuid: uuid.map(|uuid| Bytes::copy_from_slice(&uuid)),
        container_status,
        unreachable_time: (update.state == FrameworkTaskState::Unreachable).then(|| update.at.into()),
        ..sent
    }
}
