//! What placements need to know about the definitions of all apps, also of those without instances.

use std::collections::{BTreeMap, BTreeSet};

use super::agents::Agents;
use super::apps::App;
use crate::domain::{AgentId, AppId, RunSpec, group_role};
use crate::scheduler::every_agent_targets;
use crate::scheduler::hash_map::FixedHashMap;
use crate::scheduler::held_room::HeldRoom;
use crate::scheduler::ports::NamedPorts;
use crate::scheduler::requirements::Requirements;
use crate::state::ClusterState;

#[derive(Clone, Debug, Default)]
pub(super) struct Definitions {
    pub(super) named_ports: NamedPorts,
    /// Apps and runs with a negative priority. While there are none, the default priority can stop nothing.
    pub(super) below_default: BTreeSet<AppId>,
    /// For each app on every agent, the agents that lack its instance. `None` if that may have changed.
    uncovered: BTreeMap<AppId, Option<Vec<AgentId>>>,
}

impl Definitions {
    pub(super) fn record(&mut self, state: &ClusterState, id: &AppId) {
        let spec = state.current(id).map(|current| &current.spec);
        self.named_ports.set(id, spec);
        if state.priority_of(id) < 0 {
            self.below_default.insert(id.clone());
        } else {
            self.below_default.remove(id);
        }
        if spec.is_some_and(RunSpec::is_on_every_agent) {
            self.uncovered.insert(id.clone(), None);
        } else {
            self.uncovered.remove(id);
        }
    }

    pub(super) fn record_changed_instances(&mut self, id: &AppId) {
        if let Some(agents) = self.uncovered.get_mut(id) {
            *agents = None;
        }
    }

    pub(super) fn record_changed_agents(&mut self) {
        self.uncovered.values_mut().for_each(|agents| *agents = None);
    }

    /// Holds room for apps on every agent where they do not run yet.
    pub(super) fn hold_uncovered(
        &mut self,
        state: &ClusterState,
        (apps, agents): (&FixedHashMap<AppId, App>, &mut Agents),
        held: &mut HeldRoom,
    ) {
        for (id, uncovered) in &mut self.uncovered {
            let Some(current) = state.current(id) else { continue };
            let uncovered = uncovered.get_or_insert_with(|| {
                let is_uncovered = |agent: &&AgentId| {
                    apps.get(id).is_none_or(|app| !app.instances.contains_key(&agents.number(agent)))
                };
                every_agent_targets(state, &current.spec).into_iter().filter(is_uncovered).cloned().collect()
            });
            let size = Requirements::of_spec(&current.spec).size();
            if state.check_quota(group_role(id.owner()), &size).is_ok() {
                uncovered.iter().for_each(|agent| held.hold_if_free(state, id, agent, &size));
            }
        }
    }
}
