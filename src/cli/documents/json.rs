//! Parses JSON files.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use platformd_base::env::text::json_error;

/// Returns the values, of which `jq` writes several, and a warning about the first field that is given twice.
pub(super) fn parse(text: &str) -> Result<(Vec<Value>, Option<String>), String> {
    let values = serde_json::Deserializer::from_str(text).into_iter().collect::<Result<Vec<Value>, _>>();
    let values = values.map_err(|error| format!("invalid JSON: {}", json_error(text, &error)))?;
    let repeated = serde_json::Deserializer::from_str(text).into_iter::<UniqueFields>().find_map(Result::err);
    Ok((values, repeated.map(|error| format!("{error}; only the last one counts"))))
}

/// Any value in which no object has a field twice.
struct UniqueFields;

impl<'de> Deserialize<'de> for UniqueFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($value:ty)),*) => {
        $(fn $method<E: Error>(self, _: $value) -> Result<Self, E> {
            Ok(self)
        })*
    };
}

impl<'de> Visitor<'de> for UniqueFields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    accept!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E: Error>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut names = BTreeSet::new();
        while let Some(name) = fields.next_key::<String>()? {
            if let Some(name) = names.replace(name) {
                return Err(Error::custom(format!("field '{name:.100}' is given a second time")));
            }
            fields.next_value::<Self>()?;
        }
        Ok(self)
    }
}
