//! Scores eligible agents by an app's preferences (soft constraints).
//!
//! The agent with the most points wins. Ties go to the larger tie breaker, then to the smaller id.

mod affinity;
mod spread;

use std::collections::BTreeSet;

use self::affinity::AffinityScorer;
use self::spread::SpreadScorer;
use super::constraints::Predicate;
use super::rank::{is_ranked, load_points};
use crate::domain::{
    AgentInfo, AppId, AppVersion, AttributePreference, RunSpec, Strategy, attribute_name_of, attribute_value,
    is_hostname,
};
use crate::state::{AgentRow, ClusterState, InstanceRow, Placement};

/// One point. Scores are stored in thousandths of a point.
const POINT: i64 = 1_000;

/// Points that an agent loses if it has all instances of the app, with the strategy `spread`.
const INSTANCES_ON_AGENT_POINTS: i64 = 50;

/// Value id of a missing attribute.
const NO_VALUE: u32 = u32::MAX;

/// The preferences of one version of an app, with instances counted.
#[derive(Clone, Debug)]
pub(super) struct Scorer {
    strategy: Strategy,
    /// Desired number of instances; at least 1.
    instances: i64,
    preferences: Vec<(AttributePreference, Predicate)>,
    spreads: Vec<SpreadScorer>,
    affinities: Vec<AffinityScorer>,
}

/// The result of applying the preferences to an agent's attributes.
#[derive(Clone, Debug)]
pub(super) struct ScoreKey {
    /// Points of attribute preferences.
    preference_points: i64,
    /// Value ids: one for each spread, then one for each affinity.
    values: Box<[u32]>,
}

/// One component of an agent's score.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoreComponent {
    /// The path of the preference below `placement` in the app definition, or `instancesOnAgent` or `load` for the
    /// components that come from the strategy.
    pub preference: String,
    pub why: String,
    /// In thousandths of a point.
    pub points: i64,
}

impl Scorer {
    /// `default_strategy` applies to apps that do not set one. Returns `None` for apps that are placed in the
    /// default order, see [`rank`](super::rank).
    pub(super) fn of(spec: &RunSpec, default_strategy: Strategy) -> Option<Self> {
        let preferences = spec.placement.clone().unwrap_or_default();
        let strategy = spec.strategy(default_strategy);
        if strategy == Strategy::Spread && !preferences.has_any() {
            return None;
        }
        let compile = |preference: AttributePreference| {
            let predicate = Predicate::of(&preference.to_constraint(), 0);
            (preference, predicate)
        };
        Some(Self {
            strategy,
            instances: i64::from(spec.instances.max(1)),
            preferences: preferences.preferences.into_iter().map(compile).collect(),
            spreads: preferences.spread.into_iter().map(SpreadScorer::of).collect(),
            affinities: preferences.affinity.into_iter().map(AffinityScorer::of).collect(),
        })
    }

    /// [`Scorer::of`] with the instances in `state` and `placements` counted, except `ignored_instance`.
    pub(super) fn in_state(
        state: &ClusterState,
        app_version: &AppVersion,
        default_strategy: Strategy,
        placements: &[Placement],
        ignored_instance: Option<&InstanceRow>,
    ) -> Option<Self> {
        let mut scorer = Self::of(&app_version.spec, default_strategy)?;
        let mut apps: BTreeSet<AppId> = scorer.affinity_apps().cloned().collect();
        apps.insert(app_version.app.clone());
        let placed = placements.iter().filter_map(|placement| {
            let row = state.instances.get(&placement.instance)?;
            let is_counted =
                apps.contains(&row.app) && (row.app != app_version.app || is_ranked(state, app_version, row));
            is_counted.then_some((&row.app, state.agents.get(&placement.agent)?))
        });
        let placed: Vec<_> = placed.collect();
        for app in &apps {
            let rows = state
                .app_instances(app)
                .filter(|row| ignored_instance.is_none_or(|ignored| ignored.id != row.id))
                .filter(|row| *app != app_version.app || is_ranked(state, app_version, row));
            let live = rows.filter_map(|row| row.task.as_ref()).filter(|task| task.is_live());
            let recorded = live.filter_map(|task| state.agents.get(&task.agent));
            let new = placed.iter().filter(|(of, _)| *of == app).map(|(_, agent)| *agent);
            for agent in recorded.chain(new) {
                if *app == app_version.app {
                    scorer.record_own_instances(&agent.info, 1);
                } else {
                    scorer.record_other_app(app, &agent.info);
                }
            }
        }
        Some(scorer)
    }

    /// Whether the app has preferences besides its strategy.
    pub(super) fn has_preferences(&self) -> bool {
        !(self.preferences.is_empty() && self.spreads.is_empty() && self.affinities.is_empty())
    }

    /// Apps that affinities refer to.
    pub(super) fn affinity_apps(&self) -> impl Iterator<Item = &AppId> {
        self.affinities.iter().map(|affinity| &affinity.app)
    }

    pub(super) fn is_packed(&self) -> bool {
        self.strategy == Strategy::Binpack
    }

    /// The attributes that decide the [`Scorer::class_points`] and the spread values of an agent.
    pub(super) fn attributes(&self) -> impl Iterator<Item = &str> {
        let preferences = self.preferences.iter().map(|(preference, _)| &preference.attribute);
        let affinities = self.affinities.iter().map(|it| &it.attribute).filter(|it| !is_hostname(it));
        let fields = preferences.chain(affinities).map(String::as_str);
        fields.chain(self.spreads.iter().map(SpreadScorer::attribute)).map(attribute_name_of)
    }

    /// Counts instances of the app itself on an agent.
    pub(super) fn record_own_instances(&mut self, agent: &AgentInfo, instances: u32) {
        for spread in &mut self.spreads {
            let value = spread.value_id(agent);
            spread.add(value, i64::from(instances));
        }
    }

    /// Removes one instance of the app itself on an agent from the counts.
    pub(super) fn remove_own_instance(&mut self, agent: &AgentInfo) {
        for spread in &mut self.spreads {
            let value = spread.value_id(agent);
            spread.add(value, -1);
        }
    }

    /// Counts an agent that has an instance of another app.
    pub(super) fn record_other_app(&mut self, app: &AppId, agent: &AgentInfo) {
        for affinity in self.affinities.iter_mut().filter(|affinity| affinity.app == *app) {
            let value = affinity.value_id(agent);
            affinity.add(value, 1);
        }
    }

    pub(super) fn score_key_of(&mut self, row: &AgentRow) -> ScoreKey {
        let agent = &row.info;
        let spreads = self.spreads.iter_mut().map(|spread| spread.value_id(agent));
        let affinities = self.affinities.iter_mut().map(|affinity| affinity.value_id(agent));
        let values = spreads.chain(affinities).collect();
        ScoreKey {
            preference_points: self
                .preferences
                .iter()
                .map(|(preference, predicate)| attribute_points(preference, predicate, row))
                .sum(),
            values,
        }
    }

    /// Points that do not depend on the app's instances on other agents. `load` is in millionths.
    pub(super) fn agent_points(&self, score_key: &ScoreKey, load: u64, instances_on_agent: u32) -> i64 {
        let values = score_key.values.iter().skip(self.spreads.len());
        let affinity: i64 =
            self.affinities.iter().zip(values).map(|(affinity, value)| affinity.points(*value)).sum();
        score_key.preference_points
            + affinity
            + self.load_points(load)
            + self.colocation_points(instances_on_agent)
    }

    /// The part of [`Scorer::agent_points`] that agents with the same [attributes](Scorer::attributes) share. Besides the points
    /// for its load, an agent gains more only on a host that has an app of an affinity.
    pub(super) fn class_points(&self, score_key: &ScoreKey) -> i64 {
        let affinities = self.affinities.iter().zip(score_key.values.iter().skip(self.spreads.len()));
        let shared = affinities.filter(|(affinity, _)| !is_hostname(&affinity.attribute));
        score_key.preference_points + shared.map(|(affinity, value)| affinity.points(*value)).sum::<i64>()
    }

    /// The apps on whose hosts an agent gains points.
    pub(super) fn attracting_apps(&self) -> impl Iterator<Item = &AppId> {
        self.affinities.iter().filter(|it| is_hostname(&it.attribute) && it.weight > 0).map(|it| &it.app)
    }

    /// Points that depend on the app's instances on all agents.
    pub(super) fn spread_points(&self, score_key: &ScoreKey) -> i64 {
        let spreads = self.spreads.iter().zip(&score_key.values);
        spreads.map(|(spread, value)| spread.points(*value, self.instances)).sum()
    }

    /// The value ids that [`Scorer::spread_points`] depends on.
    pub(super) fn spread_values<'a>(&self, score_key: &'a ScoreKey) -> &'a [u32] {
        score_key.values.get(..self.spreads.len()).unwrap_or_default()
    }

    fn load_points(&self, load: u64) -> i64 {
        i64::from(load_points(self.strategy, load))
    }

    fn colocation_points(&self, instances_on_agent: u32) -> i64 {
        match self.strategy {
            Strategy::Spread => {
                -INSTANCES_ON_AGENT_POINTS * POINT * i64::from(instances_on_agent) / self.instances
            }
            Strategy::Binpack => 0,
        }
    }

    /// The components of an agent's score that are not 0.
    pub(super) fn components(
        &mut self,
        row: &AgentRow,
        load: u64,
        instances_on_agent: u32,
    ) -> Vec<ScoreComponent> {
        let agent = &row.info;
        let mut components = Vec::new();
        for (at, (preference, predicate)) in self.preferences.iter().enumerate() {
            components.push(ScoreComponent {
                preference: format!("preferences({at})"),
                why: preference.to_string(),
                points: attribute_points(preference, predicate, row),
            });
        }
        let instances = self.instances;
        for (at, spread) in self.spreads.iter_mut().enumerate() {
            let value = spread.value_id(agent);
            components.push(ScoreComponent {
                preference: format!("spread({at})"),
                why: spread.reason(agent, value, instances),
                points: spread.points(value, instances),
            });
        }
        for (at, affinity) in self.affinities.iter_mut().enumerate() {
            let value = affinity.value_id(agent);
            components.push(ScoreComponent {
                preference: format!("affinity({at})"),
                why: format!("same {} as {}", affinity.attribute, affinity.app),
                points: affinity.points(value),
            });
        }
        components.push(ScoreComponent {
            preference: "instancesOnAgent".to_owned(),
            why: format!("agent has {instances_on_agent} of {instances} instances"),
            points: self.colocation_points(instances_on_agent),
        });
        components.push(ScoreComponent {
            preference: "load".to_owned(),
            why: format!("{}, {} % in use", self.strategy.as_str(), load / 10_000),
            points: self.load_points(load),
        });
        components.retain(|part| part.points != 0);
        components
    }
}

fn attribute_points(preference: &AttributePreference, predicate: &Predicate, agent: &AgentRow) -> i64 {
    let field = &preference.attribute;
    let holds = predicate.allows_agent(field, agent) && attribute_value(field, &agent.info).is_some();
    if holds { i64::from(preference.weight) * POINT } else { 0 }
}
