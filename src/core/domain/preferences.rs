//! Placement preferences: soft constraints that rank eligible agents and never keep an instance pending.
//!
//! The `placement` object in an app's JSON, which Marathon does not have. A preference with weight 100 adds
//! up to 100 points to an agent's score.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::violation::Violations;
use super::{AppId, Constraint, Operator, Pattern, Violation};

/// Maximum number of attribute preferences per app; the scheduler evaluates each for every agent.
pub const PREFERENCES_MAX: usize = 16;
/// Maximum number of spread attributes per app.
pub const SPREADS_MAX: usize = 4;
/// Maximum number of targets per spread.
pub const TARGETS_MAX: usize = 64;
/// Maximum number of affinities per app.
pub const AFFINITIES_MAX: usize = 16;
/// Weights are between `-WEIGHT_MAX` and `WEIGHT_MAX`.
pub const WEIGHT_MAX: i32 = 100;
/// Longest attribute name or value, in bytes.
const TEXT_BYTES_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Prefers agents with few instances of the app, then those with the most free resources.
    #[default]
    Spread,
    /// Prefers agents with the least free resources, so that others stay empty.
    Binpack,
}

impl Strategy {
    pub fn parse(raw: &str) -> Option<Self> {
        match raw {
            "spread" => Some(Self::Spread),
            "binpack" => Some(Self::Binpack),
            _ => None,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Binpack => "binpack",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preferences {
    /// `None` means the cluster's default.
    pub strategy: Option<Strategy>,
    pub preferences: Vec<AttributePreference>,
    pub spread: Vec<Spread>,
    pub affinity: Vec<Affinity>,
    /// Whether one instance runs on each agent. See [`RunSpec::is_on_every_agent`](super::RunSpec::is_on_every_agent).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub every_agent: bool,
}

/// Prefers or avoids agents by the value of an attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributePreference {
    /// `hostname` or the name of an attribute.
    pub attribute: String,
    #[serde(alias = "wanted")]
    pub value_match: ValueMatch,
    /// -100 to 100, but not 0. Negative weights avoid such agents.
    pub weight: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueMatch {
    /// Exactly this value; numbers are compared as numbers.
    Value(String),
    /// A regular expression for the whole value.
    Pattern(String),
}

impl AttributePreference {
    /// The equivalent constraint, which matching agents satisfy.
    pub fn to_constraint(&self) -> Constraint {
        let (operator, operand) = match &self.value_match {
            ValueMatch::Value(value) => (Operator::Is, value),
            ValueMatch::Pattern(pattern) => (Operator::Like, pattern),
        };
        Constraint { field: self.attribute.clone(), operator, operand: Some(operand.clone()) }
    }
}

impl fmt::Display for AttributePreference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value_match {
            ValueMatch::Value(value) => write!(f, "{} is {value:?}", self.attribute),
            ValueMatch::Pattern(pattern) => write!(f, "{} is like {pattern:?}", self.attribute),
        }
    }
}

/// Distributes instances over the values of an attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// `hostname` or the name of an attribute.
    pub attribute: String,
    /// 1 to 100.
    pub weight: i32,
    /// Desired share of the instances for each attribute value. If empty, all values get equal shares.
    #[serde(default)]
    pub targets: Vec<Target>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub value: String,
    /// 0 to 100. Values without a target share the rest.
    pub percent: u32,
}

/// Places instances near the instances of another app, or away from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    pub app: AppId,
    /// Instances are near each other if their agents have the same value of this attribute; `hostname` means
    /// the same agent.
    pub attribute: String,
    /// -100 to 100, but not 0. Negative weights place instances away from the other app.
    pub weight: i32,
}

impl Preferences {
    /// Whether there is an attribute preference, a spread or an affinity.
    pub fn has_any(&self) -> bool {
        !(self.preferences.is_empty() && self.spread.is_empty() && self.affinity.is_empty())
    }

    /// All violations in the definition of app `id`.
    pub fn violations(&self, id: &AppId) -> Vec<Violation> {
        let mut violations = Violations::default();
        violations.check_count(self.preferences.len(), PREFERENCES_MAX, "/placement/preferences");
        for (at, preference) in self.preferences.iter().take(PREFERENCES_MAX).enumerate() {
            let path = format!("/placement/preferences({at})");
            violations.check_attribute(&preference.attribute, &path);
            violations.check_weight(preference.weight, -WEIGHT_MAX, &path);
            match &preference.value_match {
                ValueMatch::Value(value) => violations.check_value(value, &format!("{path}/value")),
                ValueMatch::Pattern(pattern) if pattern.is_empty() => {
                    violations.add(format!("{path}/pattern"), "must not be empty");
                }
                ValueMatch::Pattern(pattern) => {
                    if let Err(error) = Pattern::parse(pattern) {
                        violations.add(format!("{path}/pattern"), error.to_string());
                    }
                }
            }
        }
        violations.check_count(self.spread.len(), SPREADS_MAX, "/placement/spread");
        for (at, preference) in self.spread.iter().take(SPREADS_MAX).enumerate() {
            violations.check_spread(preference, &format!("/placement/spread({at})"));
        }
        violations.check_count(self.affinity.len(), AFFINITIES_MAX, "/placement/affinity");
        for (at, preference) in self.affinity.iter().take(AFFINITIES_MAX).enumerate() {
            let path = format!("/placement/affinity({at})");
            violations.check_attribute(&preference.attribute, &path);
            violations.check_weight(preference.weight, -WEIGHT_MAX, &path);
            if preference.app == *id {
                violations.add(
                    format!("{path}/app"),
                    "is the app itself; use placement.spread for its own instances",
                );
            }
        }
        violations.0
    }
}

impl Violations {
    fn check_attribute(&mut self, name: &str, path: &str) {
        if name.is_empty() || name.len() > TEXT_BYTES_MAX {
            let message = "must be hostname or the name of an attribute, of at most 1024 bytes";
            self.add(format!("{path}/attribute"), message);
        }
    }

    fn check_value(&mut self, value: &str, path: &str) {
        if value.is_empty() || value.len() > TEXT_BYTES_MAX {
            self.add(path, "must have 1 to 1024 bytes");
        }
    }

    fn check_weight(&mut self, weight: i32, min: i32, path: &str) {
        if weight == 0 || !(min..=WEIGHT_MAX).contains(&weight) {
            let except_zero = if min < 0 { ", not 0" } else { "" };
            self.add(
                format!("{path}/weight"),
                format!("must be a whole number from {min} to {WEIGHT_MAX}{except_zero}"),
            );
        }
    }

    fn check_spread(&mut self, preference: &Spread, path: &str) {
        self.check_attribute(&preference.attribute, path);
        self.check_weight(preference.weight, 1, path);
        self.check_count(preference.targets.len(), TARGETS_MAX, &format!("{path}/targets"));
        let mut seen = BTreeSet::new();
        for (at, target) in preference.targets.iter().take(TARGETS_MAX).enumerate() {
            let path = format!("{path}/targets({at})");
            self.check_value(&target.value, &format!("{path}/value"));
            if !seen.insert(&target.value) {
                self.add(format!("{path}/value"), "is listed twice; list each value once");
            }
        }
        let sum = preference.targets.iter().fold(0_u32, |sum, target| sum.saturating_add(target.percent));
        if sum > 100 {
            self.add(format!("{path}/targets"), format!("must not exceed 100 percent in total, is {sum}"));
        }
    }
}
