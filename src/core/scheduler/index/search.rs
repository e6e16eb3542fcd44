//! Finds the best agent for each further instance of an app, in the order of [`rank`].
//!
//! A search keeps a heap of candidates: single agents, and subtrees with the best score in them. The subtrees
//! belong to the tree of each agent class (agents with equal attributes). While the best candidate is a subtree,
//! the search replaces it by its children.
//!
//! With `Order::Spread`, placements only lower scores. With other orders they can raise them; `record_placement`
//! then adds the agent again. So the score of a candidate is never too low; a score that is too high is corrected
//! when the candidate reaches the top of the heap. [`Agents`] logs the agents that improve for other reasons, for
//! example because a task ended. The search adds them when it continues in a later cycle. An app that fits nowhere
//! therefore costs only a check of these agents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::agents::Agents;
use super::apps::Demand;
use super::tree::{Node, ROOT};
use crate::domain::AgentId;
use crate::scheduler::hash_map::FixedHashMap;
use crate::scheduler::rank::{self, AvoidedAgents};
use crate::scheduler::requirements::Requirements;
use crate::scheduler::scorer::{ScoreKey, Scorer};

/// Instances of one app on one agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct InstancesOnAgent {
    /// Includes relocating instances.
    pub(super) live: u32,
    /// Those of `live` that have the current configuration.
    pub(super) current: u32,
    /// Instances that are being relocated. Until they end, the agent gets no new instance of the app.
    pub(super) relocating: u32,
}

impl InstancesOnAgent {
    /// The number that [counts](rank::is_ranked) for a demand.
    pub(super) fn ranked(self, is_current: bool) -> u32 {
        if is_current { self.current } else { self.live }
    }
}

pub(super) type InstancesByAgent = FixedHashMap<u32, InstancesOnAgent>;

/// The input of a search.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    agents: &'a Agents,
    requirements: &'a Requirements,
    /// Instances of all versions of the app.
    instances: &'a InstancesByAgent,
    is_current: bool,
    avoided: &'a AvoidedAgents,
}

impl<'a> Context<'a> {
    pub(super) fn new(agents: &'a Agents, demand: &'a Demand, instances: &'a InstancesByAgent) -> Self {
        let Demand { requirements, is_current, avoided, .. } = demand;
        Self { agents, requirements, instances, is_current: *is_current, avoided }
    }
}

/// An agent or a subtree. The greatest candidate is tried first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// The penalty for failed starts, then in `Order::Spread` the instances of the app that count, and all of them. Zeros
    /// for a subtree.
    counts: Reverse<[u32; 3]>,
    /// For a subtree, the highest score in it.
    score: i64,
    target: Target,
}

/// A subtree is greater than an agent with the same score, because it may contain an agent with a smaller id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Agent { id: Reverse<AgentId>, number: u32 },
    Subtree { class: usize, node: usize },
}

/// Candidates with the same values of all attributes by which constraints and preferences count instances.
#[derive(Clone, Debug, Default)]
struct Bucket {
    /// See [`shared_values`](crate::scheduler::constraints::ConstraintSet::shared_values).
    values: Vec<(usize, String)>,
    score_key: Option<ScoreKey>,
    heap: BinaryHeap<Candidate>,
    /// Whether constraints allow one more instance; `None` if this is not computed yet.
    is_allowed: Option<bool>,
    /// Part of the score that is the same for all agents in the bucket.
    shared_score: i64,
}

/// The order in which an app prefers eligible agents.
#[derive(Clone, Debug)]
pub(super) enum Order {
    /// Fewest instances of the app first, then the lowest load.
    Spread,
    /// Highest load first.
    Packed,
    /// Most points first, for apps with preferences.
    Scored(Scorer),
}

#[derive(Clone, Debug)]
pub(super) struct Search {
    order: Order,
    /// Minimum free resources of a subtree that may contain an eligible agent.
    required_capacity: Node,
    buckets: Vec<Bucket>,
    /// Positions of buckets by class; `None` for classes that are never eligible.
    bucket_of_class: Vec<Option<usize>>,
    /// For `Order::Scored`: what each class adds to the scores in its tree.
    class_scores: Vec<i64>,
    /// For `Order::Scored`: positions in `buckets`, keyed by the class's bucket and the agent's spread value ids.
    bucket_of_values: BTreeMap<(usize, Box<[u32]>), usize>,
    /// Agents that a constraint rejected and may allow later.
    rejected: Vec<u32>,
    /// [`least_counts`](crate::scheduler::constraints::ConstraintSet::least_counts) when `rejected` was last retried.
    least_counts: Vec<u64>,
    /// Whether the last call of [`Search::next`] found no agent.
    is_exhausted: bool,
    generation: u64,
    /// Position in the log of improvements.
    log_position: u64,
}

impl Search {
    pub(super) fn new(context: Context<'_>, order: Order) -> Self {
        let Context { agents, requirements, .. } = context;
        let mut search = Self {
            order,
            required_capacity: Node::of_requirements(requirements),
            buckets: Vec::new(),
            bucket_of_class: Vec::new(),
            class_scores: Vec::new(),
            bucket_of_values: BTreeMap::new(),
            rejected: Vec::new(),
            least_counts: requirements.constraints.least_counts().collect(),
            is_exhausted: false,
            generation: agents.generation,
            log_position: agents.log_position(),
        };
        let mut bucket_of_shared_values = BTreeMap::new();
        for (number, class) in agents.classes.iter().enumerate() {
            let can_run = class.capabilities.includes(requirements.capabilities);
            let values = || {
                requirements
                    .constraints
                    .shared_values(&class.example.info, |name| agents.is_class_attribute(name))
            };
            let values = can_run.then(values).flatten();
            let bucket = values.map(|values| {
                *bucket_of_shared_values.entry(values.clone()).or_insert_with(|| {
                    search.buckets.push(Bucket { values, ..Bucket::default() });
                    search.buckets.len() - 1
                })
            });
            search.bucket_of_class.push(bucket);
            let Some(bucket) = bucket else { continue };
            match &mut search.order {
                Order::Scored(scorer) if scorer.attributes().all(|name| agents.is_class_attribute(name)) => {
                    let key = scorer.score_key_of(&class.example);
                    search.class_scores.resize(number, 0);
                    search.class_scores.push(score_of(scorer.class_points(&key), 0));
                    let values = scorer.spread_values(&key).into();
                    let bucket = search.scored_bucket(bucket, values, key);
                    search.add_node(context, bucket, number, ROOT);
                }
                Order::Scored(_) => class.members.iter().for_each(|agent| search.add_agent(context, *agent)),
                Order::Spread | Order::Packed => search.add_node(context, bucket, number, ROOT),
            }
        }
        search
    }

    /// Continues with a new state. Returns false if a new search is needed instead.
    pub(super) fn resume(&mut self, context: Context<'_>) -> bool {
        let improved = context.agents.improved_since(self.log_position);
        let Some(improved) = improved.filter(|_| self.generation == context.agents.generation) else {
            return false;
        };
        self.log_position = context.agents.log_position();
        if self.is_exhausted && !matches!(self.order, Order::Spread) {
            return !improved.iter().any(|agent| context.agents.get(*agent).has_room(context.requirements));
        }
        improved.iter().for_each(|agent| self.add_agent(context, *agent));
        true
    }

    /// Whether the search can continue in the next cycle. In orders other than `Spread`, placements can also raise the
    /// scores of agents, which the log of improvements does not record.
    pub(super) fn can_resume(&self) -> bool {
        self.is_exhausted || matches!(self.order, Order::Spread)
    }

    /// Number of entries, as a measure of memory.
    pub(super) fn len(&self) -> usize {
        let candidates: usize = self.buckets.iter().map(|bucket| bucket.heap.len()).sum();
        candidates + self.bucket_of_class.len() + self.rejected.len()
    }

    /// The best agent for one more instance; `None` if no agent is eligible.
    pub(super) fn next(&mut self, context: Context<'_>) -> Option<u32> {
        let found = self.find(context);
        self.is_exhausted = found.is_none();
        found
    }

    fn find(&mut self, context: Context<'_>) -> Option<u32> {
        let constraints = &context.requirements.constraints;
        let least_counts_changed = !constraints.least_counts().eq(self.least_counts.iter().copied());
        if least_counts_changed {
            self.least_counts = constraints.least_counts().collect();
            std::mem::take(&mut self.rejected).into_iter().for_each(|agent| self.add_agent(context, agent));
        }
        for bucket in &mut self.buckets {
            // New instances never make a rejected bucket allowed, unless `least_counts` changes.
            if least_counts_changed || bucket.is_allowed == Some(true) {
                bucket.is_allowed = None;
            }
            if let (Order::Scored(scorer), Some(key)) = (&self.order, &bucket.score_key) {
                bucket.shared_score = score_of(scorer.spread_points(key), 0);
            }
        }
        loop {
            let open =
                self.buckets.iter_mut().enumerate().filter(|(_, bucket)| bucket.is_allowed != Some(false));
            let (at, bucket) = open.max_by(|(_, a), (_, b)| a.first().cmp(&b.first()))?;
            if !*bucket.is_allowed.get_or_insert_with(|| constraints.allows_values(&bucket.values)) {
                continue;
            }
            let first = bucket.heap.pop()?;
            match first.target {
                Target::Subtree { class, node } => {
                    self.add_node(context, at, class, 2 * node);
                    self.add_node(context, at, class, 2 * node + 1);
                }
                Target::Agent { number: agent, .. } => {
                    while bucket.heap.peek() == Some(&first) {
                        bucket.heap.pop();
                    }
                    match self.candidate(context, agent) {
                        Some((current_bucket, current)) if current_bucket != at || current != first => {
                            self.buckets[current_bucket].heap.push(current);
                        }
                        Some(_)
                            if context
                                .agents
                                .get(agent)
                                .row
                                .as_ref()
                                .is_some_and(|row| constraints.allows(row)) =>
                        {
                            return Some(agent);
                        }
                        Some(_) if !self.least_counts.is_empty() => self.rejected.push(agent),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Adds a node if an agent at or below it may have room.
    fn add_node(&mut self, context: Context<'_>, bucket: usize, class: usize, node: usize) {
        let class_row = &context.agents.classes[class];
        let found = class_row.tree.node(node);
        if !found.covers(&self.required_capacity) {
            return;
        }
        match class_row.tree.leaf_at(node) {
            Some(leaf) => self.add_agent(context, class_row.members[leaf]),
            None => {
                let score = match &self.order {
                    Order::Scored(scorer) => self.class_scores[class] + found.score(scorer.is_packed()),
                    order => found.score(matches!(order, Order::Packed)),
                };
                let target = Target::Subtree { class, node };
                self.buckets[bucket].heap.push(Candidate { counts: Reverse([0; 3]), score, target });
            }
        }
    }

    /// Counts an instance that was placed on an agent, and adds the agent with its new score.
    pub(super) fn record_placement(&mut self, context: Context<'_>, agent: u32) {
        if let (Order::Scored(scorer), Some(info)) = (&mut self.order, context.agents.get(agent).info()) {
            scorer.record_own_instances(info, 1);
        }
        self.add_agent(context, agent);
    }

    /// Adds an agent with its current score, if it has room.
    pub(super) fn add_agent(&mut self, context: Context<'_>, agent: u32) {
        if let Some((bucket, candidate)) = self.candidate(context, agent) {
            self.buckets[bucket].heap.push(candidate);
        }
    }

    /// The bucket and candidate of an agent; `None` if it has no room or its class is never eligible.
    fn candidate(&mut self, context: Context<'_>, number: u32) -> Option<(usize, Candidate)> {
        let agent = context.agents.get(number);
        let bucket = self.bucket_of_class.get(agent.class).copied().flatten()?;
        let on_agent = context.instances.get(&number).copied().unwrap_or_default();
        let is_occupied =
            on_agent.relocating > 0 || (context.requirements.one_per_agent && on_agent.live > 0);
        if is_occupied || !agent.has_room(context.requirements) {
            return None;
        }
        let target = Target::Agent { id: Reverse(agent.id.clone()), number };
        let ranked = on_agent.ranked(context.is_current);
        let penalty = context.avoided.penalty(&agent.id, ranked);
        let (bucket, counts, score) = match &mut self.order {
            Order::Spread => (bucket, [penalty, ranked, on_agent.live], i64::from(agent.score)),
            Order::Packed => {
                (bucket, [penalty, 0, 0], i64::from(rank::binpack_score(agent.load(), agent.tie_breaker)))
            }
            Order::Scored(scorer) => {
                let key = scorer.score_key_of(agent.row.as_ref()?);
                let points = scorer.agent_points(&key, agent.load(), ranked);
                let values = scorer.spread_values(&key).into();
                (
                    self.scored_bucket(bucket, values, key),
                    [penalty, 0, 0],
                    score_of(points, agent.tie_breaker),
                )
            }
        };
        Some((bucket, Candidate { counts: Reverse(counts), score, target }))
    }

    /// The part of a class's bucket whose agents have these spread values.
    fn scored_bucket(&mut self, bucket: usize, spread_values: Box<[u32]>, key: ScoreKey) -> usize {
        let buckets = &mut self.buckets;
        *self.bucket_of_values.entry((bucket, spread_values)).or_insert_with(|| {
            let values = buckets[bucket].values.clone();
            buckets.push(Bucket { values, score_key: Some(key), ..Bucket::default() });
            buckets.len() - 1
        })
    }
}

impl Bucket {
    /// Sort key of the first candidate.
    fn first(&self) -> Option<(Reverse<[u32; 3]>, i64, &Target)> {
        let first = self.heap.peek()?;
        Some((first.counts, first.score + self.shared_score, &first.target))
    }
}

/// Points first, then the tie breaker.
fn score_of(points: i64, tie_breaker: u16) -> i64 {
    (points << 16) + i64::from(tie_breaker)
}
