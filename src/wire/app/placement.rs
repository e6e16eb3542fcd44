//! Decodes and encodes `placement`, which Marathon does not have. Rejects unknown fields.

use serde_json::{Map, Value, json};

use super::super::decode::into_map;
use super::super::reader::{Fields, Item};
use platformd_core::domain::{
    Affinity, AppId, AttributePreference, Preferences, Spread, Strategy, Target, ValueMatch,
};

/// Resolves relative app ids against `group`.
pub(super) fn read(fields: &mut Fields<'_, '_>, group: &str) -> Option<Preferences> {
    let mut inner = fields.object("placement")?;
    let mut preferences = Preferences::default();
    if let Some(text) = inner.text("strategy") {
        preferences.strategy = Strategy::parse(&text);
        if preferences.strategy.is_none() {
            inner.violation("strategy", "must be spread or binpack");
        }
    }
    preferences.every_agent = inner.flag("everyAgent").unwrap_or_default();
    preferences.preferences = read_list(&mut inner, "preferences", preference);
    preferences.spread = read_list(&mut inner, "spread", spread);
    preferences.affinity = read_list(&mut inner, "affinity", |item| affinity(item, group));
    inner.finish_strictly();
    Some(preferences)
}

fn read_list<'v, 'p, T>(
    fields: &mut Fields<'v, 'p>,
    name: &'static str,
    read: impl Fn(&mut Fields<'v, 'p>) -> Option<T>,
) -> Vec<T> {
    let problems = fields.problems();
    let items: Vec<Item<'v>> = fields.list(name).unwrap_or_default();
    let one = |item: Item<'v>| {
        let mut inner = Fields::open(item.value, item.path, problems)?;
        let found = read(&mut inner);
        inner.finish_strictly();
        found
    };
    items.into_iter().filter_map(one).collect()
}

fn preference(item: &mut Fields<'_, '_>) -> Option<AttributePreference> {
    let attribute = required_text(item, "attribute");
    let weight = weight(item, "weight");
    let value_match = match (item.text("value"), item.text("pattern")) {
        (Some(value), None) => ValueMatch::Value(value),
        (None, Some(pattern)) => ValueMatch::Pattern(pattern),
        _ => {
            item.problems().violation(item.path(), "must have either a value or a pattern");
            return None;
        }
    };
    Some(AttributePreference { attribute: attribute?, value_match, weight: weight? })
}

fn spread(item: &mut Fields<'_, '_>) -> Option<Spread> {
    let attribute = required_text(item, "attribute");
    let weight = weight(item, "weight");
    let targets = read_list(item, "targets", target);
    Some(Spread { attribute: attribute?, weight: weight?, targets })
}

fn target(item: &mut Fields<'_, '_>) -> Option<Target> {
    let value = required_text(item, "value");
    let percent = integer(item, "percent", (0, 100), "must be a whole number from 0 to 100");
    Some(Target { value: value?, percent: u32::try_from(percent?).ok()? })
}

fn affinity(item: &mut Fields<'_, '_>, group: &str) -> Option<Affinity> {
    let raw = required_text(item, "app");
    let attribute = item.text("attribute").unwrap_or_else(|| "hostname".to_owned());
    let weight = weight(item, "weight");
    let app = match AppId::resolve(&raw?, group) {
        Ok(app) => app,
        Err(error) => {
            item.violation("app", error.to_string());
            return None;
        }
    };
    Some(Affinity { app, attribute, weight: weight? })
}

fn required_text(item: &mut Fields<'_, '_>, name: &'static str) -> Option<String> {
    let text = item.text(name);
    item.required(name, text)
}

/// The wide bounds only make the cast safe. `domain::validate` checks the actual range.
fn weight(item: &mut Fields<'_, '_>, name: &'static str) -> Option<i32> {
    integer(item, name, (-1_000_000, 1_000_000), "must be a whole number from -100 to 100")
}

fn integer(
    item: &mut Fields<'_, '_>,
    name: &'static str,
    (min, max): (i32, i32),
    message: &str,
) -> Option<i32> {
    let Some(value) = item.value(name) else { return item.required(name, None) };
    let bounds = f64::from(min)..=f64::from(max);
    let number = value.as_f64().filter(|number| number.fract() == 0.0 && bounds.contains(number));
    if number.is_none() {
        item.violation(name, message);
    }
    #[expect(clippy::cast_possible_truncation, reason = "range checked above")]
    let integer = number? as i32;
    Some(integer)
}

/// Omits empty lists.
pub(super) fn write(preferences: &Preferences) -> Value {
    let Preferences { strategy, every_agent, preferences, spread, affinity } = preferences;
    let mut map = Map::new();
    if let Some(strategy) = strategy {
        map.insert("strategy".to_owned(), json!(strategy.as_str()));
    }
    if *every_agent {
        map.insert("everyAgent".to_owned(), json!(true));
    }
    let mut put = |name: &str, items: Vec<Value>| {
        if !items.is_empty() {
            map.insert(name.to_owned(), Value::Array(items));
        }
    };
    put("preferences", preferences.iter().map(write_preference).collect());
    put("spread", spread.iter().map(write_spread).collect());
    let write_affinity = |preference: &Affinity| json!({"app": preference.app.as_str(), "attribute": preference.attribute, "weight": preference.weight});
    put("affinity", affinity.iter().map(write_affinity).collect());
    Value::Object(map)
}

fn write_preference(preference: &AttributePreference) -> Value {
    let (name, text) = match &preference.value_match {
        ValueMatch::Value(value) => ("value", value),
        ValueMatch::Pattern(pattern) => ("pattern", pattern),
    };
    json!({"attribute": preference.attribute, name: text, "weight": preference.weight})
}

fn write_spread(preference: &Spread) -> Value {
    let mut map = into_map(json!({"attribute": preference.attribute, "weight": preference.weight}));
    if !preference.targets.is_empty() {
        let target = |target: &Target| json!({"value": target.value, "percent": target.percent});
        map.insert("targets".to_owned(), preference.targets.iter().map(target).collect());
    }
    Value::Object(map)
}
