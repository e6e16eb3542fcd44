//! Decides which load balancers the proxies trust, and which proxies ask them for no more visitors.

use std::collections::BTreeSet;

use super::Proxies;
use platformd_core::domain::{AgentId, Setting};
use platformd_core::protocol::{IngressReport, LoadBalancing};
use platformd_core::state::ClusterState;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LoadBalancers {
    trusted: String,
    /// Only those whose visitors another agent can take.
    draining: BTreeSet<AgentId>,
}

impl LoadBalancers {
    pub(super) fn of(state: &ClusterState, proxies: &Proxies) -> Self {
        let ingresses = if state.drains.is_empty() { Vec::new() } else { proxies.ingresses(state) };
        let (mut draining, staying): (Vec<_>, Vec<_>) =
            ingresses.into_iter().partition(|(agent, _)| state.drains.contains(agent));
        draining.retain(|(_, own)| staying.iter().any(|(_, other)| can_replace(other, own)));
        let trusted = state.setting(Setting::TrustedProxies).filter(|list| *list != "none");
        Self {
            trusted: trusted.unwrap_or_default().to_owned(),
            draining: draining.into_iter().map(|(agent, _)| agent).collect(),
        }
    }

    pub(super) fn for_agent(&self, agent: &AgentId) -> LoadBalancing {
        LoadBalancing { trusted_proxies: self.trusted.clone(), is_draining: self.draining.contains(agent) }
    }
}

fn can_replace(other: &IngressReport, own: &IngressReport) -> bool {
    (own.group.is_none() || own.group == other.group)
        && (own.http.is_none() || other.http.is_some())
        && (own.https.is_none() || other.https.is_some())
}
