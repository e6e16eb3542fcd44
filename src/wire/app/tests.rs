//! Decodes and encodes apps, including those of Marathon's own tests.

use std::path::PathBuf;

use proptest::prelude::*;
use serde_json::{Map, Value, json};

use super::*;
use crate::decode::{AppError, BodyError, parse_body};
use platformd_core::domain::{
    AppId, AppVersion, DeploymentId, Network, RunSpec, SpecVersion, Timestamp, Violation, validate,
};

mod bad_input;
mod generated;
mod golden;
mod merging;
mod own_fields;
mod placement;
mod reference;

const NOW: SpecVersion = SpecVersion(Timestamp::from_millis(1_577_836_800_000));

fn web() -> AppId {
    AppId::parse("/web").unwrap()
}

fn version_of(spec: RunSpec) -> AppVersion {
    AppVersion { app: web(), spec, last_scaling: NOW, last_config_change: NOW, keys_index: 0 }
}

/// The response of a GET for `spec`, without embedded objects.
fn get_json(spec: &RunSpec) -> Map<String, Value> {
    app_json(&web(), &version_of(spec.clone()))
}

/// Decodes and validates, like a POST.
fn accept(body: &Value) -> Result<RunSpec, AppError> {
    let decoded = decode_app(body, "/")?;
    let violations = validate::run_spec(&decoded.id.unwrap_or_else(web), &decoded.spec);
    if violations.is_empty() { Ok(decoded.spec) } else { Err(AppError::NotValid(violations)) }
}
