//! Decodes and encodes what a task gets from its agent: artifacts, secrets and limits.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::super::decode::into_map;
use super::super::number::scalar;
use super::super::reader::{Fields, Item, text_at};
use super::definition::AMOUNT_MAX;
use platformd_core::domain::{Artifact, EnvKey, Limit, ResourceLimits, RunSpec, Scalar};

const UNLIMITED: &str = "unlimited";

pub(super) fn read(fields: &mut Fields, spec: &mut RunSpec) {
    spec.fetch = read_fetch(fields);
    read_env(fields, "env", spec);
    spec.secrets = read_secrets(fields);
    spec.limits = read_limits(fields).unwrap_or_default();
}

/// From `fetch` or the legacy field `uris`. Responses contain both.
fn read_fetch(fields: &mut Fields) -> Vec<Artifact> {
    let items = fields.list("fetch").unwrap_or_default();
    let fetch: Vec<Artifact> = items.iter().filter_map(|item| read_artifact(item, fields)).collect();
    let uris = fields.texts("uris").unwrap_or_default();
    if fetch.is_empty() {
        return uris.into_iter().map(Artifact::of_uri).collect();
    }
    if !uris.is_empty() && !uris.iter().eq(fetch.iter().map(|artifact| &artifact.uri)) {
        fields.violation("uris", "may not be set in conjunction with fetch");
    }
    fetch
}

pub(crate) fn read_artifact(item: &Item, fields: &Fields) -> Option<Artifact> {
    let mut inner = Fields::open(item.value, item.path.clone(), fields.problems())?;
    let source = read_artifact_source(&mut inner);
    let artifact = Artifact { dest_path: inner.text("destPath"), ..source };
    inner.finish();
    Some(artifact)
}

/// Reads the fields of an artifact except `destPath`.
pub(crate) fn read_artifact_source(fields: &mut Fields) -> Artifact {
    let uri = fields.non_empty_text("uri");
    Artifact {
        uri: fields.required("uri", uri).unwrap_or_default(),
        extract: fields.flag("extract").unwrap_or(true),
        executable: fields.flag("executable").unwrap_or_default(),
        cache: fields.flag("cache").unwrap_or_default(),
        dest_path: None,
    }
}

/// Reads environment variables. Each has a literal value, or refers to a secret or to a key of the key/value store.
pub(crate) fn read_env(fields: &mut Fields, field: &'static str, spec: &mut RunSpec) {
    let Some(map) = fields.map(field) else { return };
    for (name, value) in map {
        let path = format!("{}/{name}", fields.path_of(field));
        if let Some(secret) = value.get("secret") {
            let secret = text_at(secret, &format!("{path}/secret"), fields.problems());
            spec.env_secrets.extend(secret.map(|secret| (name.clone(), secret)));
        } else if let Some(key) = value.get("kv") {
            let key = text_at(key, &format!("{path}/kv"), fields.problems());
            spec.env_keys.extend(key.map(|key| (name.clone(), EnvKey { key, value: None })));
        } else {
            let text = text_at(value, &path, fields.problems());
            spec.env.extend(text.map(|text| (name.clone(), text)));
        }
    }
}

pub(crate) fn read_secrets(fields: &mut Fields) -> BTreeMap<String, String> {
    let Some(map) = fields.map("secrets") else { return BTreeMap::new() };
    let read = |(name, value): (&String, &Value)| {
        let path = format!("{}/{name}", fields.path_of("secrets"));
        let mut inner = Fields::open(value, path, fields.problems())?;
        let source = inner.text("source");
        inner.refuse_controls("source", source.as_deref());
        let source = inner.required("source", source);
        inner.finish();
        // In Marathon's examples, `source` starts with a slash.
        Some((name.clone(), source?.trim_start_matches('/').to_owned()))
    };
    map.iter().filter_map(read).collect()
}

pub(crate) fn read_limits(fields: &mut Fields) -> Option<ResourceLimits> {
    let mut inner = fields.object("resourceLimits")?;
    let mut read = |name| {
        if inner.value(name)?.as_str() == Some(UNLIMITED) {
            return Some(Limit::Unlimited);
        }
        inner.number(name, 0.0, AMOUNT_MAX).and_then(Scalar::from_f64).map(Limit::Amount)
    };
    let limits = ResourceLimits { cpus: read("cpus"), mem: read("mem") };
    inner.finish();
    Some(limits)
}

pub(crate) fn write_env(spec: &RunSpec) -> Value {
    let values = spec.env.iter().map(|(name, value)| (name.clone(), json!(value)));
    let secrets = spec.env_secrets.iter().map(|(name, secret)| (name.clone(), json!({"secret": secret})));
    let keys = spec.env_keys.iter().map(|(name, source)| (name.clone(), json!({"kv": source.key})));
    Value::Object(values.chain(secrets).chain(keys).collect())
}

pub(crate) fn write_artifact(artifact: &Artifact) -> Value {
    let Artifact { uri, extract, executable, cache, dest_path } = artifact;
    let mut map = into_map(json!({"uri": uri, "extract": extract, "executable": executable, "cache": cache}));
    if let Some(path) = dest_path {
        map.insert("destPath".to_owned(), json!(path));
    }
    Value::Object(map)
}

/// `None` if there are none.
pub(crate) fn write_secrets(spec: &RunSpec) -> Option<Value> {
    let secrets = spec.secrets.iter().map(|(name, source)| (name.clone(), json!({"source": source})));
    (!spec.secrets.is_empty()).then(|| Value::Object(secrets.collect()))
}

/// `None` if there are none.
pub(crate) fn write_limits(limits: ResourceLimits) -> Option<Value> {
    let value = |limit| match limit {
        Limit::Unlimited => json!(UNLIMITED),
        Limit::Amount(amount) => scalar(amount),
    };
    let ResourceLimits { cpus, mem } = limits;
    let given = [("cpus", cpus), ("mem", mem)];
    let map: Map<String, Value> =
        given.into_iter().filter_map(|(name, limit)| Some((name.to_owned(), value(limit?)))).collect();
    (!map.is_empty()).then_some(Value::Object(map))
}
