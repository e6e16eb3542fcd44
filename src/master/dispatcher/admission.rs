//! Records the registration of an agent, and answers it.

use std::io;

use tokio::time::Instant;

use super::registration::{ContactTimes, RegistrationDecision, admit, key_error, record_name};
use super::restored::lost_log;
use super::sessions::SessionEntry;
use super::{Dispatcher, HEARTBEAT, fence};
use platformd_base::transport::Connection;
use platformd_core::domain::{AgentId, Level};
use platformd_core::protocol::{FromMaster, Register, protocol_version};

pub(super) struct AdmittedSession {
    pub(super) entry: SessionEntry,
    pub(super) term: u64,
    /// The level of the cluster for which the agent was recorded.
    pub(super) level: Level,
}

pub(super) async fn admit_session(
    Dispatcher { store, sessions, masters, state_at_start, .. }: &Dispatcher,
    connection: &mut Connection,
    register: &Register,
) -> io::Result<Option<AdmittedSession>> {
    let leadership = store.leadership().borrow().clone();
    if !leadership.is_leader {
        let leader = leadership.leader.map(|master| master.cluster);
        connection.send(&FromMaster::Redirect { leader }).await?;
        return Ok(None);
    }
    let agent = &register.agent.id;
    if let Some(reason) = key_error(&store.snapshot(), agent, connection.agent_key()) {
        return refuse(connection, agent, reason).await;
    }
    let contact = ContactTimes {
        listening_since: sessions.listening_since(leadership.term),
        status: sessions.connection_status(agent),
    };
    let (level, decision) = {
        let view = store.snapshot();
        (view.level(), admit(&view, register, contact, Instant::now()))
    };
    // The leader is about to raise the level, or to give a new cluster its identity.
    if level < Level::MIN {
        connection.send(&FromMaster::Redirect { leader: None }).await?;
        return Ok(None);
    }
    match decision {
        RegistrationDecision::Unchanged => {}
        RegistrationDecision::Refused(reason) => return refuse(connection, agent, reason).await,
        RegistrationDecision::Record(command) => {
            sessions.expect_agent(agent);
            let commands = std::iter::once(command).chain(record_name(&store.snapshot(), register)).collect();
            match store.propose(commands, Some(leadership.term)).await {
                Ok(applied) => {
                    if let Some(refusal) = applied.refusal() {
                        return refuse(connection, agent, refusal.to_string()).await;
                    }
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
    // Other masters would take the new epoch for that of a cluster which was restored without them.
    if let Some(command) =
        lost_log(&store.snapshot(), register, *state_at_start).filter(|_| masters().len() == 1)
    {
        tracing::warn!(%agent, "the end of the log is lost; turning the brake on, see 'platformd status'");
        store.propose(vec![command], Some(leadership.term)).await.map_err(io::Error::other)?;
    }
    let view = store.snapshot();
    let Some(fence) = fence(&view, leadership.term) else {
        connection.send(&FromMaster::Redirect { leader: None }).await?;
        return Ok(None);
    };
    let heartbeat_millis = u64::try_from(HEARTBEAT.as_millis()).unwrap_or(u64::MAX);
    let protocol = register.protocol.min(protocol_version(level));
    connection.send(&FromMaster::Welcome { protocol, fence, heartbeat_millis }).await?;
    tracing::info!(%agent, hostname = register.agent.hostname, "agent registered");
    // Use the state's copy of the id, so that both share memory and comparing them is cheap.
    let agent = view.agents.key(agent).unwrap_or(agent);
    let entry = sessions.open(agent);
    // A revocation ends only the sessions that are open by then.
    if key_error(&store.snapshot(), agent, connection.agent_key()).is_some() {
        sessions.close(agent, entry.generation, true);
        return Ok(None);
    }
    Ok(Some(AdmittedSession { entry, term: leadership.term, level }))
}

/// Whether an agent that is too old for work gets this message. It stays connected, so that its tasks are not replaced.
pub(super) fn is_known_to_every_release(message: &FromMaster) -> bool {
    matches!(
        message,
        FromMaster::Redirect { .. }
            | FromMaster::Assign { .. }
            | FromMaster::Acknowledge { .. }
            | FromMaster::HeartbeatAck { .. }
    )
}

async fn refuse(
    connection: &mut Connection,
    agent: &AgentId,
    reason: String,
) -> io::Result<Option<AdmittedSession>> {
    tracing::warn!(%agent, reason, "agent refused");
    connection.send(&FromMaster::Refuse { reason }).await?;
    Ok(None)
}
