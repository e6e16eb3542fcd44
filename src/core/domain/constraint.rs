//! Placement constraints. The scheduler evaluates them.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AgentInfo, AttributeValue};

/// Name of the pseudo-attribute that contains an agent's host name.
pub const HOSTNAME: &str = "@hostname";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    /// `hostname` or the name of an attribute.
    pub field: String,
    pub operator: Operator,
    pub operand: Option<String>,
}

impl Constraint {
    /// The agent's value of the field, in the form that constraints compare.
    pub fn attribute_value_of<'a>(&self, agent: &'a AgentInfo) -> Option<Cow<'a, str>> {
        attribute_value(&self.field, agent)
    }

    /// The attribute that the field refers to, or [`HOSTNAME`]. `@region` and `@zone` refer to `region` and
    /// `zone`.
    pub fn attribute_name(&self) -> &str {
        attribute_name_of(&self.field)
    }
}

/// See [`Constraint::attribute_name`].
pub fn attribute_name_of(field: &str) -> &str {
    match field {
        "hostname" | HOSTNAME => HOSTNAME,
        "@region" => "region",
        "@zone" => "zone",
        other => other,
    }
}

/// Whether a field refers to the host name.
pub fn is_hostname(field: &str) -> bool {
    attribute_name_of(field) == HOSTNAME
}

/// If a constraint on `attribute` reads something other than the agent's attribute of that name, returns what it reads.
pub fn shadowed_by(attribute: &str) -> Option<&str> {
    let resolved = attribute_name_of(attribute);
    (resolved != attribute || resolved == HOSTNAME).then_some(resolved)
}

/// The agent's value of a constraint's field, in the form that constraints compare.
pub fn attribute_value<'a>(field: &str, agent: &'a AgentInfo) -> Option<Cow<'a, str>> {
    match attribute_name_of(field) {
        HOSTNAME => Some(Cow::Borrowed(&agent.hostname)),
        name => agent.attributes.get(name).map(AttributeValue::rendered),
    }
}

impl fmt::Display for Constraint {
    /// For example `["rack","GROUP_BY","3"]`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{:?},{:?}", self.field, self.operator.as_str())?;
        if let Some(operand) = &self.operand {
            write!(f, ",{operand:?}")?;
        }
        f.write_str("]")
    }
}

/// Marathon's operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operator {
    /// No two instances share the value.
    Unique,
    /// All instances share one value.
    Cluster,
    /// Instances are spread evenly over the values.
    GroupBy,
    /// The value matches a regular expression.
    Like,
    /// At most N instances share a value, where N is the operand.
    MaxPer,
    /// The value does not match a regular expression.
    Unlike,
    Is,
}

impl Operator {
    pub const NAMES: [(&str, Self); 7] = [
        ("UNIQUE", Self::Unique),
        ("CLUSTER", Self::Cluster),
        ("GROUP_BY", Self::GroupBy),
        ("LIKE", Self::Like),
        ("MAX_PER", Self::MaxPer),
        ("UNLIKE", Self::Unlike),
        ("IS", Self::Is),
    ];

    /// Parses Marathon's name, ignoring case.
    pub fn parse(raw: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(raw)).map(|(_, operator)| operator)
    }

    /// Whether the operand is a regular expression.
    pub fn takes_pattern(self) -> bool {
        matches!(self, Self::Like | Self::Unlike)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unique => "UNIQUE",
            Self::Cluster => "CLUSTER",
            Self::GroupBy => "GROUP_BY",
            Self::Like => "LIKE",
            Self::MaxPer => "MAX_PER",
            Self::Unlike => "UNLIKE",
            Self::Is => "IS",
        }
    }
}
