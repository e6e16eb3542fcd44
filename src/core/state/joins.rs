//! Join tokens, and the keys of the agents that have joined with them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{AgentRow, ClusterState, Table};
use crate::domain::{AgentId, Level, Timestamp};

/// The names of join tokens start with this.
pub const JOIN_TOKEN_PREFIX: &str = "join-";

/// Maximum number of join tokens that have not expired.
pub const JOIN_TOKENS_MAX: usize = 100;

/// Maximum number of agents with a key of their own.
pub const AGENT_KEYS_MAX: usize = 20_000;

/// Maximum number of removed agents that are told of their removal. The key of an earlier one is merely unknown.
pub const REMOVED_AGENTS_MAX: usize = 1_000;

/// For how long an expired token is kept, so that its user is told that it has expired.
const EXPIRED_RETENTION: Duration = Duration::from_secs(86_400);

/// What a machine may join as. A master's machine also runs an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinRole {
    Agent,
    Master,
}

impl JoinRole {
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Agent, Self::Master].into_iter().find(|role| role.to_string() == text)
    }
}

impl fmt::Display for JoinRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Agent => "agent",
            Self::Master => "master",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenRow {
    pub name: String,
    pub role: JoinRole,
    pub created_at: Timestamp,
    pub created_by: Option<Arc<str>>,
    pub expires_at: Timestamp,
    pub last_use: Option<JoinTokenUse>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenUse {
    pub at: Timestamp,
    pub agent: AgentId,
    /// See [`JoiningMachine::proof_digest`].
    pub proof_digest: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentKeyRow {
    pub public_key: String,
    /// As given at the join.
    pub hostname: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedAgent {
    pub agent: AgentId,
    /// As given at the join.
    pub hostname: String,
    pub removed_at: Timestamp,
    epoch: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoiningMachine {
    pub role: JoinRole,
    pub agent: AgentId,
    pub hostname: String,
    pub public_key: String,
    /// Digest of a secret of the machine. It tells a repeated join from another machine that uses the same token.
    pub proof_digest: String,
}

/// Tokens are named by the digest of their secret part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinCommand {
    /// Also drops tokens that expired long ago.
    CreateToken {
        digest: String,
        token: JoinTokenRow,
    },
    RevokeToken {
        digest: String,
    },
    /// Binds the machine's key to its agent id.
    UseToken {
        digest: String,
        machine: JoiningMachine,
    },
    /// Also revokes the master's token with which the agent could repeat its join.
    RevokeAgentKey {
        agent: AgentId,
    },
    /// As `RevokeAgentKey`, and keeps a [`RemovedAgent`]. From [`Level::V0_4`] on.
    RecordRemoval {
        agent: AgentId,
        epoch: u64,
    },
}

impl JoinCommand {
    /// Revokes the key of an agent that an admin removes.
    pub fn removal(state: &ClusterState, agent: AgentId) -> Self {
        if state.level() >= Level::V0_4 {
            Self::RecordRemoval { agent, epoch: state.epoch }
        } else {
            Self::RevokeAgentKey { agent }
        }
    }
}

impl ClusterState {
    /// Removals of earlier epochs do not count, since a restored state may not know that the agent has joined again.
    pub fn removed_agent(&self, public_key: &str) -> Option<&RemovedAgent> {
        self.joins.removed.get(public_key).map(Arc::as_ref).filter(|row| row.epoch == self.epoch)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    #[error("the join token is unknown or was revoked; create another with 'platformd token create --join'")]
    UnknownToken,
    #[error("the join token expired at {0}; create another with 'platformd token create --join'")]
    Expired(Timestamp),
    #[error(
        "the join token was used at {0}, and works for one master only; create another with 'platformd token create \
         --join master'"
    )]
    Used(Timestamp),
    #[error("the join token has the role {0}; create another with 'platformd token create --join ROLE'")]
    OtherRole(JoinRole),
    #[error("agent {0} has another key; run 'platformd agents remove {0}' first")]
    AgentIdTaken(AgentId),
    #[error("the key belongs to another agent; join with an empty data directory")]
    KeyTaken,
    #[error("{JOIN_TOKENS_MAX} join tokens are valid, which is the limit; revoke one")]
    TooManyTokens,
    #[error("{AGENT_KEYS_MAX} agents have joined, which is the limit; remove those that are gone")]
    TooManyAgents,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Joins {
    tokens: Table<String, JoinTokenRow>,
    keys: Table<AgentId, AgentKeyRow>,
    /// The reverse of `keys`.
    key_owners: Table<String, AgentId>,
    /// By revoked key.
    #[serde(skip_serializing_if = "Table::is_empty")]
    removed: Table<String, RemovedAgent>,
}

impl Joins {
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty() && self.keys.is_empty() && self.removed.is_empty()
    }

    /// By digest.
    pub fn tokens(&self) -> &Table<String, JoinTokenRow> {
        &self.tokens
    }

    pub fn keys(&self) -> &Table<AgentId, AgentKeyRow> {
        &self.keys
    }

    /// `None` for an agent that uses the shared agent secret.
    pub fn public_key(&self, agent: &AgentId) -> Option<&str> {
        self.keys.get(agent).map(|row| row.public_key.as_str())
    }

    pub fn has_key(&self, public_key: &str) -> bool {
        self.key_owners.contains(public_key)
    }

    /// Whether `machine` may join with this token at `now`. A machine may repeat its own join.
    pub fn check_use(
        &self,
        digest: &str,
        machine: &JoiningMachine,
        agents: &Table<AgentId, AgentRow>,
        now: Timestamp,
    ) -> Result<(), JoinRefusal> {
        let token = self.tokens.get(digest).ok_or(JoinRefusal::UnknownToken)?;
        if now >= token.expires_at {
            return Err(JoinRefusal::Expired(token.expires_at));
        }
        // The token dates from a clock that was ahead, and would be valid for too long.
        if now < token.created_at {
            return Err(JoinRefusal::UnknownToken);
        }
        if token.role != machine.role {
            return Err(JoinRefusal::OtherRole(token.role));
        }
        if let (JoinRole::Master, Some(earlier)) = (token.role, &token.last_use)
            && (earlier.agent != machine.agent || earlier.proof_digest != machine.proof_digest)
        {
            return Err(JoinRefusal::Used(earlier.at));
        }
        match self.public_key(&machine.agent) {
            Some(known) if known == machine.public_key => Ok(()),
            Some(_) => Err(JoinRefusal::AgentIdTaken(machine.agent.clone())),
            None if agents.contains(&machine.agent) => Err(JoinRefusal::AgentIdTaken(machine.agent.clone())),
            None if self.has_key(&machine.public_key) => Err(JoinRefusal::KeyTaken),
            None if self.keys.len() >= AGENT_KEYS_MAX => Err(JoinRefusal::TooManyAgents),
            None => Ok(()),
        }
    }

    /// For a restored state, which may not know that a token was used or revoked.
    pub fn revoke_all_tokens(&mut self) {
        self.tokens = Table::default();
    }

    pub(super) fn apply(
        &mut self,
        command: &JoinCommand,
        agents: &Table<AgentId, AgentRow>,
        now: Timestamp,
    ) -> Result<(), JoinRefusal> {
        match command {
            JoinCommand::CreateToken { digest, token } => {
                if self.tokens.values().filter(|row| now < row.expires_at).count() >= JOIN_TOKENS_MAX {
                    return Err(JoinRefusal::TooManyTokens);
                }
                let is_full = self.tokens.len() >= JOIN_TOKENS_MAX;
                let expired_before = if is_full { now } else { now.minus(EXPIRED_RETENTION) };
                self.remove_tokens(|row| row.expires_at <= expired_before);
                self.tokens.insert(digest.clone(), token.clone());
            }
            JoinCommand::RevokeToken { digest } => drop(self.tokens.remove(digest)),
            JoinCommand::UseToken { digest, machine } => {
                self.check_use(digest, machine, agents, now)?;
                let JoiningMachine { agent, hostname, public_key, proof_digest, .. } = machine.clone();
                if let Some(token) = self.tokens.get_mut(digest) {
                    token.last_use = Some(JoinTokenUse { at: now, agent: agent.clone(), proof_digest });
                }
                if !self.keys.contains(&agent) {
                    self.removed.remove(&public_key);
                    self.key_owners.insert(public_key.clone(), agent.clone());
                    self.keys.insert(agent, AgentKeyRow { public_key, hostname });
                }
            }
            JoinCommand::RevokeAgentKey { agent } => self.revoke_key(agent),
            JoinCommand::RecordRemoval { agent, epoch } => {
                self.keep_removal(agent, *epoch, now);
                self.revoke_key(agent);
            }
        }
        Ok(())
    }

    fn keep_removal(&mut self, agent: &AgentId, epoch: u64, removed_at: Timestamp) {
        let Some(key) = self.keys.get(agent) else { return };
        if self.removed.len() >= REMOVED_AGENTS_MAX {
            let oldest = self.removed.iter().min_by_key(|(_, row)| row.removed_at);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                self.removed.remove(&oldest);
            }
        }
        let row = RemovedAgent { agent: agent.clone(), hostname: key.hostname.clone(), removed_at, epoch };
        self.removed.insert(key.public_key.clone(), row);
    }

    fn revoke_key(&mut self, agent: &AgentId) {
        if let Some(row) = self.keys.remove(agent) {
            self.key_owners.remove(&row.public_key);
        }
        self.remove_tokens(|row| {
            row.role == JoinRole::Master && row.last_use.as_ref().is_some_and(|it| it.agent == *agent)
        });
    }

    fn remove_tokens(&mut self, is_removed: impl Fn(&JoinTokenRow) -> bool) {
        let removed = self.tokens.iter().filter(|(_, row)| is_removed(row));
        for digest in removed.map(|(digest, _)| digest.clone()).collect::<Vec<_>>() {
            self.tokens.remove(&digest);
        }
    }
}
