//! Scores agents by a preference to run near another app, or away from it.

use super::{NO_VALUE, POINT};
use crate::domain::{Affinity, AgentInfo, AppId, attribute_value};
use crate::scheduler::interner::Interner;

#[derive(Clone, Debug)]
pub(super) struct AffinityScorer {
    pub(super) app: AppId,
    pub(super) attribute: String,
    pub(super) weight: i64,
    values: Interner,
    /// Number of agents with an instance of the other app, by value id.
    counts: Vec<i64>,
}

impl AffinityScorer {
    pub(super) fn of(preference: Affinity) -> Self {
        Self {
            app: preference.app,
            attribute: preference.attribute,
            weight: i64::from(preference.weight),
            values: Interner::default(),
            counts: Vec::new(),
        }
    }

    pub(super) fn value_id(&mut self, agent: &AgentInfo) -> u32 {
        let Some(value) = attribute_value(&self.attribute, agent) else { return NO_VALUE };
        let number = self.values.intern(&value);
        if self.counts.len() < self.values.len() {
            self.counts.push(0);
        }
        number
    }

    pub(super) fn add(&mut self, value: u32, more: i64) {
        if let Some(count) = self.counts.get_mut(value as usize) {
            *count += more;
        }
    }

    pub(super) fn points(&self, value: u32) -> i64 {
        let is_near = self.counts.get(value as usize).is_some_and(|count| *count > 0);
        if is_near { self.weight * POINT } else { 0 }
    }
}
