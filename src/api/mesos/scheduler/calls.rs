//! Turns the calls of Mesos into those of `service`. The texts of errors are those of Mesos where it has one.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use axum::http::StatusCode;

use super::tasks;
use crate::mesos::wire::MesosError;
use platformd_core::domain::framework::{
    Abilities, ENCODED_BYTES_MAX, FrameworkInfo, MESSAGE_BYTES_MAX, id_error,
};
use platformd_core::domain::violation::truncated;
use platformd_core::domain::{ANY_ROLE, AgentId, FileContent, FrameworkId, OfferId};
use platformd_core::mesos::scheduler::{Accept, Call, CallType, Roles, Subscribe};
use platformd_core::mesos::{CapabilityType, Encoding, Filters, Id, OperationType};
use platformd_core::state::ClusterState;
use platformd_core::state::frameworks::FrameworkRow;
use platformd_master::frameworks::{FrameworkCall, Registration};
use platformd_master::service::Caller;

/// Maximum number of tasks, and of operations, in one ACCEPT.
const ACCEPTED_MAX: usize = 4_096;

/// Source: Mesos.
const REFUSE_DEFAULT: Duration = Duration::from_secs(5);
const REFUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A filter lasts at least one round of Mesos' allocator.
const REFUSE_MIN: Duration = Duration::from_secs(1);

/// Longer times count as this one.
const FAILOVER_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Longest name of a framework, and longest user.
const NAME_BYTES_MAX: usize = 1_024;

pub(super) fn invalid(problem: impl Display) -> MesosError {
    MesosError::bad_request(truncated(format!("Failed to validate scheduler::Call: {problem}")))
}

fn required<T>(part: Option<T>, name: &str) -> Result<T, MesosError> {
    part.ok_or_else(|| invalid(format!("Expecting '{name}' to be present")))
}

/// `principal` is the name of the caller's user or token.
pub(super) fn check_identity(
    id: Option<&Id>,
    subscribe: &Subscribe,
    principal: Option<&str>,
) -> Result<(), MesosError> {
    let info = &subscribe.framework_info;
    let [outer, inner] = [id, info.id.as_ref()].map(|id| id.map_or("", |id| id.value.as_str()));
    if outer != inner {
        return Err(invalid("'framework_id' differs from 'subscribe.framework_info.id'"));
    }
    match principal.zip(info.principal.as_deref()).filter(|(own, claimed)| own != claimed) {
        Some((own, _)) => Err(invalid(format!(
            "Authenticated principal '{own}' does not match the principal set in `FrameworkInfo`; set it to '{own}'"
        ))),
        None => Ok(()),
    }
}

/// A SUBSCRIBE may have other values for these, which are ignored.
pub(super) fn check_unchanged(
    state: &ClusterState,
    id: &FrameworkId,
    update: &Subscribe,
) -> Result<(), MesosError> {
    let (Some(row), new) = (state.frameworks.active(id), &update.framework_info) else { return Ok(()) };
    let is_same_principal = new.principal.is_none() || new.principal == row.info.principal;
    let fields = [
        ("user", new.user == row.info.user),
        ("checkpoint", new.checkpoint == row.info.checkpoint),
        ("principal", is_same_principal),
    ];
    match fields.into_iter().find(|(_, is_same)| !is_same) {
        Some((name, _)) => {
            Err(MesosError::bad_request(format!("Updating 'FrameworkInfo.{name}' is unsupported")))
        }
        None => Ok(()),
    }
}

/// # Errors
/// The message of the ERROR event.
pub(super) fn registration(
    state: &ClusterState,
    id: FrameworkId,
    Subscribe { framework_info: mut info, suppressed_roles }: Subscribe,
    caller: &Caller,
    principal: Option<&str>,
) -> Result<Registration, String> {
    if let Some(error) = id_error(id.as_str()) {
        return Err(format!("Invalid framework ID: {error}"));
    }
    if state.cluster.as_ref().is_some_and(|cluster| cluster.as_str() == id.as_str()) {
        return Err(format!("Framework ID '{id}' belongs to the apps and jobs of the cluster"));
    }
    let abilities = Abilities {
        partition_aware: info.has_capability(CapabilityType::PartitionAware),
        multi_role: info.has_capability(CapabilityType::MultiRole),
        task_killing_state: info.has_capability(CapabilityType::TaskKillingState),
        gpu_resources: info.has_capability(CapabilityType::GpuResources),
        reservation_refinement: info.has_capability(CapabilityType::ReservationRefinement),
    };
    let roles: BTreeSet<String> = match (abilities.multi_role, &info.role) {
        (true, Some(_)) => {
            return Err(
                "'FrameworkInfo.role' must not be set when the framework is MULTI_ROLE capable".into()
            );
        }
        (true, None) => info.roles.iter().cloned().collect(),
        (false, _) if !info.roles.is_empty() => {
            return Err(
                "'FrameworkInfo.roles' must not be set when the framework is not MULTI_ROLE capable".into()
            );
        }
        (false, role) => [role.as_deref().unwrap_or(ANY_ROLE).to_owned()].into(),
    };
    if roles.len() < info.roles.len() {
        return Err("'FrameworkInfo.roles' contains duplicate items".into());
    }
    if info.failover_timeout < 0.0 {
        return Err(format!("The framework failover_timeout ({}) is invalid", info.failover_timeout));
    }
    if info.name.len().max(info.user.len()) > NAME_BYTES_MAX {
        return Err(format!(
            "'FrameworkInfo.name' and 'user' must not be longer than {NAME_BYTES_MAX} bytes"
        ));
    }
    if let Some(row) = state.frameworks.active(&id) {
        (info.user, info.checkpoint) = (row.info.user.clone(), row.info.checkpoint);
    }
    info.id = Some(Id::new(&id));
    let encoded = Encoding::Protobuf.encode(&info);
    if encoded.len() > ENCODED_BYTES_MAX {
        return Err(format!(
            "'FrameworkInfo' has {} bytes; at most {ENCODED_BYTES_MAX} are allowed",
            encoded.len()
        ));
    }
    let info = FrameworkInfo {
        name: info.name,
        user: info.user,
        roles,
        failover_timeout: Duration::try_from_secs_f64(info.failover_timeout)
            .unwrap_or(FAILOVER_MAX)
            .min(FAILOVER_MAX),
        checkpoint: info.checkpoint,
        abilities,
        principal: principal.map(str::to_owned).or(info.principal),
        hostname: info.hostname,
        webui_url: info.webui_url,
        encoded: FileContent::new(&encoded),
    };
    Ok(Registration {
        id,
        info,
        suppressed: suppressed_roles.into_iter().collect(),
        access: caller.access.clone(),
    })
}

/// `framework` is `None` if it is unknown. The call is then refused after its form is checked.
pub(super) fn decode(
    kind: CallType,
    call: Call,
    framework: Option<&FrameworkRow>,
) -> Result<FrameworkCall, MesosError> {
    let agent = |id: Id| AgentId::new(id.value);
    let roles = |body: Option<Roles>| body.into_iter().flat_map(|body| body.roles).collect();
    Ok(match kind {
        CallType::Accept => accept(required(call.accept, "accept")?, framework)?,
        CallType::Decline => {
            let decline = required(call.decline, "decline")?;
            accept(
                Accept { offer_ids: decline.offer_ids, operations: Vec::new(), filters: decline.filters },
                framework,
            )?
        }
        CallType::Revive => FrameworkCall::Revive(roles(call.revive)),
        CallType::Suppress => FrameworkCall::Suppress(roles(call.suppress)),
        CallType::Kill => {
            let kill = required(call.kill, "kill")?;
            let grace = tasks::duration(
                kill.kill_policy.and_then(|policy| policy.grace_period).as_ref(),
                "grace_period",
            );
            let (task, agent) = named_task(kill.task_id, kill.agent_id)?;
            FrameworkCall::Kill { task, agent, grace: grace.map_err(invalid)? }
        }
        CallType::Shutdown => {
            let shutdown = required(call.shutdown, "shutdown")?;
            FrameworkCall::Shutdown { executor: shutdown.executor_id.value, agent: agent(shutdown.agent_id) }
        }
        CallType::Acknowledge => {
            let acknowledge = required(call.acknowledge, "acknowledge")?;
            let uuid = <[u8; 16]>::try_from(&*acknowledge.uuid).map_err(|_| invalid("Not a valid UUID"))?;
            FrameworkCall::Acknowledge { task: acknowledge.task_id.value, uuid }
        }
        CallType::Reconcile => {
            let tasks = required(call.reconcile, "reconcile")?.tasks.into_iter();
            FrameworkCall::Reconcile(
                tasks.map(|it| named_task(it.task_id, it.agent_id)).collect::<Result<_, _>>()?,
            )
        }
        CallType::Message => {
            let message = required(call.message, "message")?;
            if message.data.len() > MESSAGE_BYTES_MAX {
                return Err(invalid(format!(
                    "'message.data' must not be larger than {MESSAGE_BYTES_MAX} bytes"
                )));
            }
            let data = FileContent::new(&message.data);
            FrameworkCall::Message {
                executor: message.executor_id.value,
                agent: agent(message.agent_id),
                data,
            }
        }
        CallType::Teardown => FrameworkCall::Teardown,
        // There are no inverse offers, and no operations whose status needs an acknowledgement.
        CallType::Request
        | CallType::AcceptInverseOffers
        | CallType::DeclineInverseOffers
        | CallType::AcknowledgeOperationStatus
        | CallType::ReconcileOperations => FrameworkCall::Nothing,
        CallType::Unknown | CallType::Subscribe | CallType::UpdateFramework => {
            return Err(MesosError::new(
                StatusCode::NOT_IMPLEMENTED,
                format!("The call {} is not known", kind.name()),
            ));
        }
    })
}

/// Answers repeat these ids, so they must be short.
fn named_task(task: Id, agent: Option<Id>) -> Result<(String, Option<AgentId>), MesosError> {
    let agent = agent.filter(|agent| !agent.value.is_empty());
    match id_error(&task.value).or_else(|| id_error(&agent.as_ref()?.value)) {
        Some(error) => Err(invalid(error)),
        None => Ok((task.value, agent.map(|agent| AgentId::new(agent.value)))),
    }
}

fn accept(accept: Accept, framework: Option<&FrameworkRow>) -> Result<FrameworkCall, MesosError> {
    let Some(framework) = framework else { return Ok(FrameworkCall::Nothing) };
    let too_many =
        || invalid(format!("An ACCEPT must not have more than {ACCEPTED_MAX} tasks or operations"));
    let (mut tasks, mut refused_operations) = (Vec::new(), Vec::new());
    if accept.operations.len() > ACCEPTED_MAX {
        return Err(too_many());
    }
    for operation in accept.operations {
        let kind = operation.r#type.unwrap_or(OperationType::Unknown);
        let (launch, group) =
            (operation.launch.unwrap_or_default(), operation.launch_group.unwrap_or_default());
        if tasks.len() + launch.task_infos.len() + group.task_group.tasks.len() > ACCEPTED_MAX {
            return Err(too_many());
        }
        match kind {
            OperationType::Launch => tasks.extend(tasks::requests(framework, &launch.task_infos)),
            OperationType::LaunchGroup => {
                tasks.extend(group.task_group.tasks.iter().map(tasks::refuse_in_group));
            }
            _ => {
                let message = format!("The operation {} is not supported; only LAUNCH is", kind.name());
                match operation.id {
                    Some(id) => refused_operations.push((truncated(id.value), message)),
                    // Mesos would drop it silently, and the framework would wait forever.
                    None => return Err(invalid(message)),
                }
            }
        }
    }
    let offers = accept.offer_ids.into_iter().map(|id| OfferId::new(id.value)).collect();
    Ok(FrameworkCall::Accept {
        offers,
        tasks,
        refused_operations,
        refuse_for: refuse_for(accept.filters.as_ref()),
    })
}

fn refuse_for(filters: Option<&Filters>) -> Duration {
    match filters.map(|filters| filters.refuse_seconds).filter(|seconds| *seconds >= 0.0) {
        None => REFUSE_DEFAULT,
        Some(seconds) if seconds > 0.0 => {
            Duration::try_from_secs_f64(seconds).unwrap_or(REFUSE_MAX).clamp(REFUSE_MIN, REFUSE_MAX)
        }
        Some(_) => Duration::ZERO,
    }
}
