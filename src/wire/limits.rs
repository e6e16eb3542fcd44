//! Limits of request bodies and definitions, which are checked before the work that they bound.
//!
//! They apply only to what a client sends, never to a stored definition.

use std::fmt;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use platformd_core::domain::preferences::{AFFINITIES_MAX, PREFERENCES_MAX, SPREADS_MAX, TARGETS_MAX};
use platformd_core::domain::{Violation, validate};

/// Maximum number of JSON values in a body. Each takes up to 128 bytes of memory.
pub const BODY_VALUES_MAX: usize = 400_000;
/// Maximum number of objects in a body that are not empty. Each takes at least 640 bytes of memory.
pub const BODY_OBJECTS_MAX: usize = 75_000;
/// A shorter text cannot exceed the two limits above: an object with a field has at least five bytes of its own.
const UNCOUNTED_BYTES_MAX: usize = 5 * BODY_OBJECTS_MAX;

/// Maximum number of apps, groups, instances or agents that one request names.
pub const LISTED_MAX: usize = 10_000;

/// Maximum number of JSON values in the definition of one app, pod or job.
pub const DEFINITION_VALUES_MAX: usize = 25_000;
/// Definitions with more text are refused without validation. JSON repeats some values, so a definition with less text
/// may fit into [`validate::SPEC_BYTES_MAX`].
const DEFINITION_TEXT_BYTES_MAX: usize = 2 * validate::SPEC_BYTES_MAX;

/// Longest name or path of a pod's volume, which each mount repeats. Source: Linux's `PATH_MAX`.
pub const PATH_BYTES_MAX: usize = 4_096;

/// Maximum number of entries of the list or map in a field with this name.
pub(super) fn entries_max(field: &str) -> usize {
    match field {
        "apps" | "groups" => LISTED_MAX,
        // Validation has lower limits for each kind of variable.
        "env" | "environment" => 4_096,
        "args" | "argv" | "parameters" => validate::ARGS_MAX,
        "labels" => validate::LABELS_MAX,
        "dependencies" => validate::DEPENDENCIES_MAX,
        "ports" | "portDefinitions" | "portMappings" | "endpoints" => validate::PORTS_MAX,
        "secrets" => validate::SECRETS_MAX,
        "volumes" | "volumeMounts" => validate::VOLUMES_MAX,
        "fetch" | "uris" | "artifacts" => validate::ARTIFACTS_MAX,
        "constraints" => validate::CONSTRAINTS_MAX,
        "healthChecks" => validate::HEALTH_CHECKS_MAX,
        "containers" => validate::CONTAINERS_MAX,
        "networks" | "readinessChecks" => 16,
        "preferences" => PREFERENCES_MAX,
        "spread" => SPREADS_MAX,
        "targets" => TARGETS_MAX,
        "affinity" => AFFINITIES_MAX,
        _ => 1_024,
    }
}

/// The limit that a user must meet after exceeding [`entries_max`].
pub(super) fn stated_max(field: &str) -> usize {
    if matches!(field, "env" | "environment") { validate::ENV_ENTRIES_MAX } else { entries_max(field) }
}

/// # Errors
/// If `value` is a list or an object with more than [`LISTED_MAX`] entries.
pub fn check_listed(value: &Value, path: &str) -> Result<(), Violation> {
    let count = match value {
        Value::Array(items) => items.len(),
        Value::Object(map) => map.len(),
        _ => 0,
    };
    if count > LISTED_MAX { Err(Violation::too_many(path, count, LISTED_MAX)) } else { Ok(()) }
}

/// The size of a part of a definition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    values: usize,
    /// Of strings and names of fields.
    text_bytes: usize,
}

impl Size {
    /// The size of an object without the fields `ignored`.
    pub(super) fn of(fields: &Map<String, Value>, ignored: &[&str]) -> Self {
        let mut size = Self::default();
        let counted = fields.iter().filter(|(name, _)| !ignored.contains(&name.as_str()));
        counted.for_each(|(name, value)| size.add_field(name, value, 1));
        size
    }

    /// Adds `value`, `times` times.
    pub(super) fn add(&mut self, value: &Value, times: usize) {
        self.values += times;
        match value {
            Value::String(text) => self.text_bytes += times * text.len(),
            Value::Array(items) => items.iter().for_each(|item| self.add(item, times)),
            Value::Object(map) => map.iter().for_each(|(name, value)| self.add_field(name, value, times)),
            _ => {}
        }
    }

    fn add_field(&mut self, name: &str, value: &Value, times: usize) {
        self.text_bytes += times * name.len();
        self.add(value, times);
    }

    /// A message if a definition must not have this size.
    pub(super) fn excess(self) -> Option<String> {
        let Self { values, text_bytes } = self;
        if text_bytes > DEFINITION_TEXT_BYTES_MAX {
            return Some(validate::too_large(text_bytes));
        }
        (values > DEFINITION_VALUES_MAX)
            .then(|| format!("must not have more than {DEFINITION_VALUES_MAX} JSON values, has {values}"))
    }
}

/// Counts the values of a JSON text without keeping them. Leaves errors of syntax to the parser.
///
/// # Errors
/// The exceeded limit, with the path of the list or object in which it was reached.
pub(super) fn check_body(text: &str) -> Result<(), Violation> {
    if text.len() <= UNCOUNTED_BYTES_MAX {
        return Ok(());
    }
    let mut counter = Counter::default();
    let _ = (&mut counter).deserialize(&mut serde_json::Deserializer::from_str(text));
    let Some((max, what)) = counter.exceeded else { return Ok(()) };
    // The innermost part names the single value that was too many.
    let path: String = counter.path.iter().skip(1).rev().map(String::as_str).collect();
    let message = format!("a request must not have more than {max} {what}; send less at a time");
    Err(Violation::new(if path.is_empty() { "/" } else { &path }, message))
}

#[derive(Default)]
struct Counter {
    values: usize,
    objects: usize,
    exceeded: Option<(usize, &'static str)>,
    /// Where counting stopped, innermost part first.
    path: Vec<String>,
}

impl Counter {
    fn stop<E: de::Error>(&mut self, max: usize, what: &'static str) -> Result<(), E> {
        self.exceeded = Some((max, what));
        Err(E::custom("limit exceeded"))
    }
}

impl<'de> DeserializeSeed<'de> for &mut Counter {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.values += 1;
        if self.values > BODY_VALUES_MAX {
            return self.stop(BODY_VALUES_MAX, "JSON values");
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Counter {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let mut at = 0_usize;
        while items
            .next_element_seed(&mut *self)
            .inspect_err(|_| self.path.push(format!("({at})")))?
            .is_some()
        {
            at += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let mut is_counted = false;
        while let Some(name) = fields.next_key::<String>()? {
            self.objects += usize::from(!is_counted);
            is_counted = true;
            if self.objects > BODY_OBJECTS_MAX {
                return self.stop(BODY_OBJECTS_MAX, "JSON objects");
            }
            fields.next_value_seed(&mut *self).inspect_err(|_| self.path.push(format!("/{name}")))?;
        }
        Ok(())
    }
}
