//! Decodes and encodes the definitions of `/v1/definitions`.

mod decode;
mod minimal;

use serde_json::Value;

pub use decode::{Decoder, is_plain_app};
pub use minimal::minimal_json;

use super::decode::into_map;
use super::{app, pod};
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::{AppId, RunSpec};

/// The definition of an app or pod, without the fields that repeat others for older clients.
pub fn full_json(id: &AppId, spec: &RunSpec) -> Value {
    if spec.pod.is_some() {
        return Value::Object(pod::definition_json(id.as_str(), spec));
    }
    let mut fields = app::canonical(spec);
    fields.insert("id".to_owned(), id.as_str().into());
    Value::Object(fields)
}

/// Adds `warnings` to the body of a response, if there are any.
pub fn with_warnings(body: Value, warnings: &[Warning]) -> Value {
    let mut fields = into_map(body);
    fields.extend((!warnings.is_empty()).then(|| ("warnings".to_owned(), serde_json::json!(warnings))));
    Value::Object(fields)
}
