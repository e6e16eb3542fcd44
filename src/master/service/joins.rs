//! Creates, revokes and uses join tokens, and revokes the keys of agents that never registered.

use std::time::Duration;

use ring::digest::{SHA256, digest};

use super::drain::ID_PREFIX_CHARS_MIN;
use super::{Caller, ClusterService, ServiceError};
use platformd_core::domain::{AgentId, Timestamp};
use platformd_core::state::joins::JOIN_TOKEN_PREFIX;
use platformd_core::state::joins::{JoinCommand, JoinRole, JoinTokenRow, JoiningMachine};
use platformd_core::state::{ClusterState, Command};

pub const JOIN_TOKEN_TTL: Duration = Duration::from_secs(3_600);

const DAY: Duration = Duration::from_secs(86_400);

/// Number of digits of the digest in the name of a token.
const NAME_DIGITS: usize = 10;

/// What the state contains instead of a secret.
pub fn secret_digest(secret: &str) -> String {
    hex::encode(digest(&SHA256, secret.as_bytes()))
}

impl ClusterService {
    /// # Errors
    /// `Invalid` for a `ttl` beyond the limit of the role, and any error from proposing the command.
    pub async fn create_join_token(
        &self,
        caller: &Caller,
        secret: &str,
        role: JoinRole,
        ttl: Duration,
    ) -> Result<JoinTokenRow, ServiceError> {
        let days = match role {
            JoinRole::Agent => 30,
            JoinRole::Master => 1,
        };
        if ttl.is_zero() || ttl > DAY * days {
            let text =
                format!("a join token with the role {role} is valid for 1s to {days}d; choose such a time");
            return Err(ServiceError::Invalid(text));
        }
        let view = self.store.consistent_snapshot().await?;
        let (digest, now) = (secret_digest(secret), self.time_of(&view));
        let token = JoinTokenRow {
            name: JOIN_TOKEN_PREFIX.chars().chain(digest.chars().take(NAME_DIGITS)).collect(),
            role,
            created_at: now,
            created_by: caller.user.clone(),
            expires_at: now.plus(ttl),
            last_use: None,
        };
        self.propose_join(caller, JoinCommand::CreateToken { digest, token: token.clone() }).await?;
        Ok(token)
    }

    /// Machines that have joined with the token keep their keys.
    pub async fn revoke_join_token(&self, caller: &Caller, name: &str) -> Result<JoinTokenRow, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let Some((digest, token)) = view.joins.tokens().iter().find(|(_, token)| token.name == name) else {
            let text = format!("join token '{name}' not found; see 'platformd token list'");
            return Err(ServiceError::NotFound(text));
        };
        self.propose_join(caller, JoinCommand::RevokeToken { digest: digest.clone() }).await?;
        Ok(JoinTokenRow::clone(token))
    }

    /// Returns the name of the token if the machine could join now. Anybody may ask, so this records nothing.
    ///
    /// # Errors
    /// `Join` with the reason.
    pub async fn check_join(&self, secret: &str, machine: &JoiningMachine) -> Result<String, ServiceError> {
        let (view, digest) = (self.store.consistent_snapshot().await?, secret_digest(secret));
        view.joins
            .check_use(&digest, machine, &view.agents, self.time_of(&view))
            .map_err(ServiceError::Join)?;
        Ok(view.joins.tokens().get(&digest).map(|token| token.name.clone()).unwrap_or_default())
    }

    /// Records the key of a machine that has passed [`ClusterService::check_join`].
    pub async fn join(&self, secret: &str, machine: JoiningMachine) -> Result<(), ServiceError> {
        let command = JoinCommand::UseToken { digest: secret_digest(secret), machine };
        self.propose_join(&Caller::default(), command).await
    }

    pub async fn revoke_agent_key(&self, caller: &Caller, agent: AgentId) -> Result<(), ServiceError> {
        let command = JoinCommand::removal(&self.store.snapshot(), agent);
        self.propose_join(caller, command).await
    }

    async fn propose_join(&self, caller: &Caller, command: JoinCommand) -> Result<(), ServiceError> {
        let applied = self.propose(caller, vec![Command::Join(Box::new(command))]).await?;
        applied.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }

    fn time_of(&self, state: &ClusterState) -> Timestamp {
        Timestamp::from_millis(self.clock.now_millis()).max(state.now)
    }
}

/// Agents that have joined but are not registered, with their host names. Reads all keys.
pub fn unregistered_agents(state: &ClusterState) -> impl Iterator<Item = (&AgentId, &str)> {
    let keys = state.joins.keys().iter().filter(|(agent, _)| !state.agents.contains(*agent));
    keys.map(|(agent, row)| (agent, row.hostname.as_str()))
}

/// The first of [`unregistered_agents`] with this id, start of an id, or host name.
pub fn find_unregistered_agent<'a>(state: &'a ClusterState, name: &str) -> Option<(&'a AgentId, &'a str)> {
    let is_prefix = name.chars().count() >= ID_PREFIX_CHARS_MIN;
    unregistered_agents(state).find(|(agent, hostname)| {
        agent.as_str() == name || *hostname == name || (is_prefix && agent.as_str().starts_with(name))
    })
}
