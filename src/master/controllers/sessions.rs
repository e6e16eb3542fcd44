//! Ends sessions that their clients no longer renew, and those that depend on an unreachable agent.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use platformd_base::store::SessionRenewals;
use platformd_core::state::{AgentAvailability, ClusterState, Command, Session};

pub(super) struct Sessions {
    store: LeaderStore,
    renewals: Arc<SessionRenewals>,
}

impl Sessions {
    /// Starts a term, in which each session has its full TTL again.
    pub(super) fn new(store: LeaderStore, renewals: Arc<SessionRenewals>) -> Self {
        renewals.start_term();
        Self { store, renewals }
    }

    async fn end_sessions(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, _) = self.store.snapshot();
        let (mut sessions, next) = self.renewals.expired(view.kv.sessions.values());
        let lost = view.kv.sessions.values().filter(|session| has_lost_agent(&view, session));
        sessions.extend(lost.map(|session| session.id.clone()));
        if !sessions.is_empty() {
            self.store.propose(vec![Command::EndSessions { sessions }]).await?;
        }
        Ok(next)
    }
}

fn has_lost_agent(state: &ClusterState, session: &Session) -> bool {
    let Some(agent) = &session.agent else { return false };
    state.agents.get(agent).is_none_or(|row| row.availability != AgentAvailability::Registered)
}

impl Controller for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.end_sessions())
    }
}
