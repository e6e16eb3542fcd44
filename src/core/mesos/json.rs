//! Reads and writes messages as Mesos' JSON.

use base64::Engine as _;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Map, Value};

use super::schema::{Content, DecodeError, Field, Input, Message, View};
use super::values::BASE64;

pub(super) fn read(object: &Map<String, Value>, message: &mut dyn Message) -> Result<(), DecodeError> {
    for info in message.schema() {
        let value = object.get(info.name()).filter(|value| !value.is_null());
        let is_present = match value.zip(message.field_mut(info.number)) {
            Some((value, field)) => field.merge(Input::Json(value)).map_err(|error| error.within(info))?,
            None => false,
        };
        if info.is_required && !is_present {
            return Err(DecodeError::missing(info));
        }
    }
    Ok(())
}

/// Serializes a message as Mesos' JSON, to put it into other JSON.
pub struct Json<'a>(pub &'a dyn Message);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for info in self.0.schema() {
            match self.0.field(info.number).map_or(Content::Absent, Field::content) {
                Content::Absent => {}
                content => object.serialize_entry(info.name(), &content)?,
            }
        }
        object.end()
    }
}

impl Serialize for Content<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Content::Absent => serializer.serialize_none(),
            Content::One(view) => view.serialize(serializer),
            Content::List(views) => views.serialize(serializer),
            Content::Map(entries) => {
                serializer.collect_map(entries.iter().map(|(key, value)| (key, Json(value))))
            }
        }
    }
}

impl Serialize for View<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            View::Bool(value) => serializer.serialize_bool(value),
            View::Signed(value) => serializer.serialize_i64(value),
            View::Unsigned(value) => serializer.serialize_u64(value),
            View::Double(f64::INFINITY) => serializer.serialize_str("Infinity"),
            View::Double(f64::NEG_INFINITY) => serializer.serialize_str("-Infinity"),
            View::Double(value) => serializer.serialize_f64(value),
            View::Text(text) | View::Enum(_, text) => serializer.serialize_str(text),
            View::Bytes(bytes) => serializer.serialize_str(&BASE64.encode(bytes)),
            View::Message(message) => Json(message).serialize(serializer),
        }
    }
}
