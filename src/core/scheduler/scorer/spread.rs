//! Scores agents by a preference to spread an app's instances over the values of an attribute.

use super::{NO_VALUE, POINT};
use crate::domain::{AgentInfo, Spread, attribute_value};
use crate::scheduler::interner::Interner;

#[derive(Clone, Debug)]
pub(super) struct SpreadScorer {
    preference: Spread,
    /// Values with a target, or all values if there are no targets.
    values: Interner,
    /// The common id of all values without a target, if there are targets.
    other_values: Option<u32>,
    /// Number of instances by value id.
    counts: Vec<i64>,
    /// Target percentage by value id; `None` if there are no targets.
    percents: Vec<Option<i64>>,
}

impl SpreadScorer {
    pub(super) fn of(preference: Spread) -> Self {
        let targets = preference.targets.clone();
        let mut scorer = Self {
            preference,
            values: Interner::default(),
            other_values: None,
            counts: Vec::new(),
            percents: Vec::new(),
        };
        for target in &targets {
            let value = scorer.intern(&target.value);
            if let Some(percent) = scorer.percents.get_mut(value as usize) {
                *percent = Some(i64::from(target.percent));
            }
        }
        if !targets.is_empty() {
            let rest = 100 - scorer.percents.iter().flatten().sum::<i64>();
            scorer.other_values = u32::try_from(scorer.counts.len()).ok();
            scorer.counts.push(0);
            scorer.percents.push(Some(rest));
        }
        scorer
    }

    pub(super) fn attribute(&self) -> &str {
        &self.preference.attribute
    }

    fn intern(&mut self, value: &str) -> u32 {
        if let Some(other_values) = self.other_values {
            return self.values.get(value).unwrap_or(other_values);
        }
        let number = self.values.intern(value);
        if self.counts.len() < self.values.len() {
            self.counts.push(0);
            self.percents.push(None);
        }
        number
    }

    pub(super) fn value_id(&mut self, agent: &AgentInfo) -> u32 {
        attribute_value(&self.preference.attribute, agent).map_or(NO_VALUE, |value| self.intern(&value))
    }

    pub(super) fn add(&mut self, value: u32, more: i64) {
        if let Some(count) = self.counts.get_mut(value as usize) {
            *count += more;
        }
    }

    /// The weight times the difference between the target and the current share of a value. An agent without
    /// the attribute loses the whole weight.
    pub(super) fn points(&self, value: u32, instances: i64) -> i64 {
        let weight = i64::from(self.preference.weight);
        let Some(count) = self.counts.get(value as usize) else { return -weight * POINT };
        let target = self.percent(value).unwrap_or(0) * 10;
        weight * (target - count * 1_000 / instances)
    }

    fn percent(&self, value: u32) -> Option<i64> {
        self.percents.get(value as usize).copied().flatten()
    }

    /// Explains the points of an agent.
    pub(super) fn reason(&self, agent: &AgentInfo, value: u32, instances: i64) -> String {
        let name = &self.preference.attribute;
        let Some(text) = attribute_value(name, agent) else { return format!("agent has no {name}") };
        let count = self.counts.get(value as usize).copied().unwrap_or(0);
        match self.percent(value) {
            Some(percent) if self.other_values == Some(value) => {
                format!("other values of {name} have {count} of {instances} instances (target: {percent} %)")
            }
            Some(percent) => {
                format!("{name} {text:?} has {count} of {instances} instances (target: {percent} %)")
            }
            None => format!("{name} {text:?} has {count} of {instances} instances"),
        }
    }
}
