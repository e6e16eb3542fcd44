//! All agents with their free resources, grouped into classes of equal attributes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::tree::{Node, Tree};
use crate::domain::{
    AgentId, AgentInfo, Capabilities, HOSTNAME, InstanceId, ResourcePools, Resources, TaskId, attribute_value,
};
use crate::scheduler::hash_map::FixedHashMap;
use crate::scheduler::held_room::{HeldRoom, Hold, unheld};
use crate::scheduler::ports::NamedPorts;
use crate::scheduler::requirements::Requirements;
use crate::scheduler::{ports, rank};
use crate::state::{AgentRow, Placement, TaskRow};

/// An attribute with more values than this does not divide agents into classes. Constraints on it are checked
/// for each agent, like those on the hostname.
const CLASS_VALUES_MAX: usize = 256;

/// New classes cause a rebuild only above this number of classes.
const CLASSES_MIN: usize = 1_024;

/// Minimum capacity of the log of improvements, `Agents::improved`.
const IMPROVED_MIN: usize = 1_024;

/// Class of an agent that is in no class yet.
const NO_CLASS: usize = usize::MAX;

#[derive(Clone, Debug)]
pub(super) struct Agent {
    pub(super) id: AgentId,
    /// `None` if the agent is not in the state.
    pub(super) row: Option<Arc<AgentRow>>,
    /// Free resources after the placements of the last cycle.
    pub(super) available: Resources,
    /// Free resources by role, if the agent reserves resources for roles.
    pools: Option<ResourcePools>,
    /// The part of `available` that is held for apps, without what the last cycle has placed in it.
    holds: Vec<Hold>,
    /// See [`rank::spread_score`].
    pub(super) score: u32,
    pub(super) tie_breaker: u16,
    pub(super) class: usize,
    leaf: usize,
    is_excluded: bool,
    /// Whether placements that are not recorded yet have been subtracted from `available`.
    is_assumed: bool,
}

impl Agent {
    pub(super) fn is_eligible(&self) -> bool {
        !self.is_excluded && self.row.as_ref().is_some_and(|row| row.can_run_tasks())
    }

    pub(super) fn info(&self) -> Option<&AgentInfo> {
        self.row.as_ref().map(|row| &*row.info)
    }

    /// Whether an instance fits, regardless of its constraints.
    pub(super) fn has_room(&self, requirements: &Requirements) -> bool {
        self.is_eligible() && requirements.fits_beside(self.available_to(requirements), &self.holds)
    }

    fn available_to(&self, requirements: &Requirements) -> Cow<'_, Resources> {
        ResourcePools::available_of(self.pools.as_ref(), &self.available, &requirements.accepted)
    }

    /// Used share of CPUs or memory, in millionths.
    pub(super) fn load(&self) -> u64 {
        let totals = self.info().map_or_else(Default::default, |info| (info.totals.cpus, info.totals.mem));
        rank::load_of_available(totals, (self.available.cpus, self.available.mem))
    }
}

/// Agents with the same values of all class attributes, for which constraints give the same result.
#[derive(Clone, Debug)]
pub(super) struct Class {
    /// The agent for which the class was created. It may have left the class since.
    pub(super) example: Arc<AgentRow>,
    pub(super) capabilities: Capabilities,
    pub(super) tree: Tree,
    /// Agents by leaf.
    pub(super) members: Vec<u32>,
    /// Leaves without an agent.
    vacant: Vec<usize>,
}

/// Whether agents run containers, and their values of the class attributes.
type ClassKey = (Capabilities, Vec<Option<String>>);

/// The result of placing an instance that must restart on the agent that has its volumes.
pub(super) enum Returning {
    Placed(Box<Placement>),
    /// This cycle has already placed an instance on the agent, or has reached its limit. The next cycle tries again.
    Later,
    /// The agent has no room, or gets no tasks now.
    Blocked,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Agents {
    numbers: FixedHashMap<AgentId, u32>,
    agents: Vec<Agent>,
    pub(super) classes: Vec<Class>,
    class_numbers: BTreeMap<ClassKey, usize>,
    /// Attributes that constraints and preferences refer to, and whether they are class attributes.
    attributes: BTreeMap<String, bool>,
    are_classes_outdated: bool,
    classes_max: usize,
    /// Increases when the classes or the node positions in their trees change, which invalidates all searches.
    pub(super) generation: u64,
    /// The log of improvements: agents that may have become eligible for an app, or may now score higher for it.
    improved: Vec<u32>,
    by_hostname: FixedHashMap<String, Vec<u32>>,
    /// Log position of the first entry of `improved`.
    improved_start: u64,
    excluded: BTreeSet<AgentId>,
    assumed: Vec<u32>,
    /// Agents with holds.
    holding: Vec<u32>,
}

impl Agents {
    pub(super) fn len(&self) -> usize {
        self.agents.len()
    }

    pub(super) fn get(&self, number: u32) -> &Agent {
        &self.agents[number as usize]
    }

    /// The agent's position in `agents`. Adds the agent if it is new.
    pub(super) fn number(&mut self, id: &AgentId) -> u32 {
        if let Some(number) = self.numbers.get(id) {
            return *number;
        }
        let number = u32::try_from(self.agents.len()).unwrap_or(u32::MAX);
        self.numbers.insert(id.clone(), number);
        self.agents.push(Agent {
            id: id.clone(),
            row: None,
            available: Resources::default(),
            pools: None,
            holds: Vec::new(),
            score: 0,
            tie_breaker: rank::tie_breaker(id),
            class: NO_CLASS,
            leaf: 0,
            is_excluded: self.excluded.contains(id),
            is_assumed: false,
        });
        number
    }

    /// Replaces the row of an agent. Returns whether its attributes changed.
    pub(super) fn record(&mut self, number: u32, row: Option<&Arc<AgentRow>>) -> bool {
        let agent = &mut self.agents[number as usize];
        let (old_score, was_eligible) = (agent.score, agent.is_eligible());
        let old = std::mem::replace(&mut agent.row, row.cloned());
        agent.is_assumed = false;
        let available = row.map(|row| row.available()).unwrap_or_default();
        let pools = row.and_then(|row| row.pools());
        let has_more = !agent.available.contains(&available) || agent.pools != pools;
        (agent.available, agent.pools) = (available, pools);
        let (old, new) = (old.as_deref(), row.map(|row| &**row));
        let attributes_changed = !has_same_attributes(old, new);
        let capabilities_changed = old.map(AgentRow::capabilities) != new.map(AgentRow::capabilities);
        if attributes_changed {
            if let Some(old) = old.and_then(|old| self.by_hostname.get_mut(&old.info.hostname)) {
                old.retain(|other| *other != number);
            }
            if let Some(new) = new {
                self.by_hostname.entry(new.info.hostname.clone()).or_default().push(number);
            }
        }
        if attributes_changed || capabilities_changed {
            self.classify(number);
        }
        self.update_leaf(number);
        let agent = self.get(number);
        if has_more || attributes_changed || capabilities_changed || !was_eligible || agent.score > old_score
        {
            self.record_improvement(number);
        }
        attributes_changed
    }

    /// Reverts placements of the last cycle that were not recorded.
    pub(super) fn revert_assumed(&mut self) {
        for number in std::mem::take(&mut self.assumed) {
            if self.get(number).is_assumed {
                let row = self.get(number).row.clone();
                self.record(number, row.as_ref());
            }
        }
    }

    /// Excludes exactly these agents.
    pub(super) fn exclude(&mut self, excluded: &BTreeSet<AgentId>) {
        if self.excluded == *excluded {
            return;
        }
        let old = std::mem::replace(&mut self.excluded, excluded.clone());
        for id in old.symmetric_difference(excluded) {
            let Some(number) = self.numbers.get(id).copied() else { continue };
            self.agents[number as usize].is_excluded = excluded.contains(id);
            self.update_leaf(number);
            self.record_improvement(number);
        }
    }

    /// Replaces the holds of all agents.
    pub(super) fn hold(&mut self, held: HeldRoom) {
        let mut holds: BTreeMap<u32, Vec<Hold>> = self.holding.drain(..).map(|at| (at, Vec::new())).collect();
        holds.extend(held.by_agent.into_iter().map(|(id, holds)| (self.number(&id), holds)));
        for (number, holds) in holds {
            self.holding.extend((!holds.is_empty()).then_some(number));
            let agent = &mut self.agents[number as usize];
            if std::mem::replace(&mut agent.holds, holds) != agent.holds {
                self.record_improvement(number);
            }
        }
    }

    /// Places an instance on the agent of its latest task, which keeps that task's resources for it.
    pub(super) fn place_returning(
        &mut self,
        requirements: &Requirements,
        named_ports: &NamedPorts,
        instance: &InstanceId,
        task: &TaskRow,
    ) -> Returning {
        let number = self.number(&task.agent);
        let agent = &mut self.agents[number as usize];
        let Some(row) = agent.row.clone() else { return Returning::Blocked };
        if agent.is_assumed {
            return Returning::Later; // The resources below do not include other placements of this cycle.
        }
        let mut released = AgentRow::clone(&row);
        released.release(task);
        (agent.available, agent.pools) = (released.available(), released.pools());
        let can_run = row.capabilities().includes(requirements.capabilities);
        if !can_run || !agent.has_room(requirements) {
            self.record(number, Some(&row));
            return Returning::Blocked;
        }
        let attempt = task.attempt.saturating_add(1);
        Returning::Placed(Box::new(self.place(number, requirements, named_ports, instance.clone(), attempt)))
    }

    /// Places an instance on an agent that [has room](Agent::has_room) for it.
    pub(super) fn place(
        &mut self,
        number: u32,
        requirements: &Requirements,
        named_ports: &NamedPorts,
        instance: InstanceId,
        attempt: u32,
    ) -> Placement {
        let agent = &mut self.agents[number as usize];
        let accepted = &requirements.accepted;
        let ports = if requirements.ports.is_empty() {
            Vec::new()
        } else {
            let app = requirements.app.as_ref();
            let free = unheld(agent.available_to(requirements), &agent.holds, app);
            let seed = ports::seed_of(&TaskId::of(&instance, attempt));
            let freed = agent.row.as_ref().map(|row| row.freed_ports.as_slice()).unwrap_or_default();
            let ports = ports::assign(
                &requirements.ports,
                &free.ports,
                freed,
                &|port| named_ports.contains(port),
                seed,
            );
            assert!(ports.is_some(), "{} has no {:?} in {}", agent.id, requirements.ports, free.ports);
            ports.unwrap_or_default()
        };
        let resources = requirements.resources(&ports);
        let pools = agent.pools.as_mut();
        let reserved_part = pools.map(|pools| {
            let reserved_part = pools.split_reserved(&resources, accepted);
            pools.take(&resources, &reserved_part);
            reserved_part
        });
        let available = &mut agent.available;
        available.cpus = available.cpus.minus(resources.cpus);
        available.mem = available.mem.minus(resources.mem);
        available.disk = available.disk.minus(resources.disk);
        available.gpus = available.gpus.minus(resources.gpus);
        if !ports.is_empty() {
            available.ports = available.ports.minus(&resources.ports);
        }
        let agent_id = agent.id.clone();
        let own = agent.holds.iter().position(|hold| Some(&hold.app) == requirements.app.as_ref());
        let used_hold = own.map(|at| agent.holds.remove(at));
        if !std::mem::replace(&mut agent.is_assumed, true) {
            self.assumed.push(number);
        }
        if used_hold.is_some() {
            self.record_improvement(number);
        }
        self.update_leaf(number);
        let reserved_part = reserved_part.unwrap_or_default();
        Placement { instance, attempt, agent: agent_id, ports, resources, reserved_part }
    }

    fn update_leaf(&mut self, number: u32) {
        let agent = &mut self.agents[number as usize];
        let load = agent.load();
        agent.score = rank::spread_score(load, agent.tie_breaker);
        let node = if agent.is_eligible() {
            Node::of_agent(&agent.available, agent.score, rank::binpack_score(load, agent.tie_breaker))
        } else {
            Node::default()
        };
        if agent.class != NO_CLASS {
            self.classes[agent.class].tree.set(agent.leaf, node);
        }
    }

    /// Records that an agent may have become eligible for an app, or may now score higher for it.
    pub(super) fn record_improvement(&mut self, number: u32) {
        if self.improved.len() >= self.agents.len() / 4 + IMPROVED_MIN {
            // Skip one position, so that all earlier positions become invalid.
            self.improved_start += self.improved.len() as u64 + 1;
            self.improved.clear();
        }
        self.improved.push(number);
    }

    /// Records that an instance on this agent ended. Agents with the same hostname may become eligible, too.
    pub(super) fn record_instance_end(&mut self, number: u32) {
        let host = self.on_host_of(number).to_vec();
        host.into_iter().for_each(|agent| self.record_improvement(agent));
    }

    /// The agents with the hostname of this one.
    pub(super) fn on_host_of(&self, number: u32) -> &[u32] {
        let host = self.get(number).info().and_then(|info| self.by_hostname.get(&info.hostname));
        host.map_or(&[], Vec::as_slice)
    }

    /// Position of the end of the log of improvements.
    pub(super) fn log_position(&self) -> u64 {
        self.improved_start + self.improved.len() as u64
    }

    /// Agents that improved since a position; `None` if the log does not reach back to it.
    pub(super) fn improved_since(&self, position: u64) -> Option<&[u32]> {
        let from = usize::try_from(position.checked_sub(self.improved_start)?).ok()?;
        self.improved.get(from..)
    }

    /// Records that a constraint or preference refers to an attribute.
    pub(super) fn add_attribute(&mut self, name: &str) {
        if !self.attributes.contains_key(name) {
            self.attributes.insert(name.to_owned(), false);
            self.are_classes_outdated |= name != HOSTNAME;
        }
    }

    /// Whether all agents of a class have the same value of an attribute.
    pub(super) fn is_class_attribute(&self, attribute: &str) -> bool {
        self.attributes.get(attribute).copied().unwrap_or(false)
    }

    /// Rebuilds the classes if a constraint refers to a new attribute, or if the number of classes has doubled.
    pub(super) fn update_classes(&mut self) {
        if !std::mem::take(&mut self.are_classes_outdated) {
            return;
        }
        for (name, divides) in &mut self.attributes {
            let values = self.agents.iter().filter_map(|agent| attribute_value(name, agent.info()?));
            *divides = name != HOSTNAME && values.collect::<BTreeSet<_>>().len() <= CLASS_VALUES_MAX;
        }
        self.classes.clear();
        self.class_numbers.clear();
        self.classes_max = usize::MAX;
        for number in (0..).take(self.agents.len()) {
            self.agents[number as usize].class = NO_CLASS;
            self.classify(number);
            self.update_leaf(number);
        }
        self.classes_max = (self.classes.len() * 2).max(CLASSES_MIN);
        self.generation += 1;
    }

    /// Moves an agent to the class that matches its attributes.
    fn classify(&mut self, number: u32) {
        let agent = &mut self.agents[number as usize];
        if agent.class != NO_CLASS {
            let class = &mut self.classes[agent.class];
            class.tree.set(agent.leaf, Node::default());
            class.vacant.push(agent.leaf);
            agent.class = NO_CLASS;
        }
        let Some(row) = &agent.row else { return };
        let dividing = self.attributes.iter().filter(|(_, divides)| **divides);
        let values = dividing.map(|(name, _)| attribute_value(name, &row.info).map(Cow::into_owned));
        let key = (row.capabilities(), values.collect());
        let next = self.classes.len();
        agent.class = *self.class_numbers.entry(key).or_insert(next);
        if agent.class == next {
            self.classes.push(Class {
                example: Arc::clone(row),
                capabilities: row.capabilities(),
                tree: Tree::default(),
                members: Vec::new(),
                vacant: Vec::new(),
            });
            self.generation += 1;
            self.are_classes_outdated |= next >= self.classes_max.max(CLASSES_MIN);
        }
        let class = &mut self.classes[agent.class];
        agent.leaf = class.vacant.pop().unwrap_or(class.members.len());
        if agent.leaf < class.members.len() {
            class.members[agent.leaf] = number;
        } else {
            class.members.push(number);
        }
        if agent.leaf >= class.tree.capacity() {
            class.tree.grow();
            self.generation += 1;
        }
    }
}

fn has_same_attributes(old: Option<&AgentRow>, new: Option<&AgentRow>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) if old.machine_name() != new.machine_name() => false,
        (Some(old), Some(new)) => {
            let (old, new) = (&old.info, &new.info);
            Arc::ptr_eq(old, new) || (old.hostname == new.hostname && old.attributes == new.attributes)
        }
        (old, new) => old.is_none() && new.is_none(),
    }
}
