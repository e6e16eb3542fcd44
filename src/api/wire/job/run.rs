//! Decodes the `run` field of a job by converting it to an app definition, since both have the same features.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::super::app::read_app;
use super::super::reader::{Fields, Problems};
use super::decode::{objects, read_restart};
use crate::domain::{AppId, JobId, RestartPolicy, RunId, RunSpec, validate};

const INT_MAX: u32 = i32::MAX as u32;
const AMOUNT_MAX: f64 = 1e12;
const MAX_LAUNCH_DELAY_DEFAULT: u32 = 3600;
const OPERATORS: [(&str, &str); 4] = [("IS", "IS"), ("EQ", "IS"), ("LIKE", "LIKE"), ("UNLIKE", "UNLIKE")];

pub(super) struct Run {
    /// `run` with all defaults, as responses contain it.
    pub(super) document: Map<String, Value>,
    pub(super) spec: RunSpec,
    pub(super) restart: RestartPolicy,
}

/// Two forms of the same settings: `run` as responses contain it, and the equivalent app definition.
#[derive(Default)]
struct Documents {
    run: Map<String, Value>,
    app: Map<String, Value>,
}

impl Documents {
    fn set(&mut self, name: &str, value: Value) {
        self.app.insert(name.to_owned(), value.clone());
        self.run.insert(name.to_owned(), value);
    }

    fn set_in_run(&mut self, name: &str, value: Value) {
        self.run.insert(name.to_owned(), value);
    }

    fn set_in_app(&mut self, name: &str, value: Value) {
        self.app.insert(name.to_owned(), value);
    }
}

pub(super) fn read(fields: &mut Fields, labels: &BTreeMap<String, String>) -> Option<Run> {
    let mut documents = Documents::default();
    documents.set_in_app("labels", json!(labels));
    documents.set_in_app("portDefinitions", json!([]));
    for (name, min) in [("cpus", 0.01), ("mem", 32.0), ("disk", 0.0)] {
        documents.set(name, number(read_amount(fields, name, min).unwrap_or(min)));
    }
    let gpus = fields.integer("gpus", 0, INT_MAX).unwrap_or_default();
    documents.set("gpus", json!(gpus));
    let image = read_image(fields, &mut documents);
    if gpus > 0 && image.as_ref().is_some_and(|image| image.is_docker) {
        fields.violation("gpus", "GPUs are not supported with Docker");
    }
    read_process(fields, image.is_some(), &mut documents);
    let volumes = read_volumes(fields);
    documents.set_in_run("volumes", json!(volumes));
    let mut container = image.map(|image| image.container).unwrap_or_default();
    if !container.is_empty() || !volumes.is_empty() {
        container.insert("volumes".to_owned(), json!(volumes));
        container.entry("type").or_insert_with(|| json!("MESOS"));
        documents.set_in_app("container", Value::Object(container));
    }
    read_networks(fields, &mut documents);
    read_constraints(fields, &mut documents);
    read_artifacts(fields, &mut documents);
    let delay = fields.integer("maxLaunchDelay", 1, INT_MAX).unwrap_or(MAX_LAUNCH_DELAY_DEFAULT);
    documents.set_in_run("maxLaunchDelay", json!(delay));
    if let Some(grace) = fields.number("taskKillGracePeriodSeconds", 0.0, f64::from(INT_MAX)) {
        documents.set_in_run("taskKillGracePeriodSeconds", number(grace));
        documents.set_in_app("taskKillGracePeriodSeconds", number(grace.ceil()));
    }
    let restart = read_restart(fields);
    let policy = match restart {
        RestartPolicy::Never => json!({ "policy": "NEVER" }),
        RestartPolicy::OnFailure { deadline: None } => json!({ "policy": "ON_FAILURE" }),
        RestartPolicy::OnFailure { deadline: Some(deadline) } => {
            json!({ "policy": "ON_FAILURE", "activeDeadlineSeconds": deadline.as_secs() })
        }
    };
    documents.set_in_run("restart", policy);
    let spec = spec(Value::Object(documents.app), fields)?;
    Some(Run { document: documents.run, spec, restart })
}

/// Decodes and validates the app. Reports its problems below the path of `run`.
fn spec(app: Value, fields: &Fields) -> Option<RunSpec> {
    let report = |path: &str, message: &str| {
        let path = if path == "/" { "" } else { path };
        fields.problems().violation(&format!("{}{path}", fields.path()), message);
    };
    let problems = Problems::default();
    let read = read_app(&app, fields.path(), "/", &problems);
    let decoded = match problems.into_result(read) {
        Ok(((_, spec), warnings)) => {
            fields.problems().add_warnings(warnings);
            spec
        }
        Err(error) => {
            error.violations().iter().for_each(|it| fields.problems().violation(&it.path, &it.message));
            return None;
        }
    };
    if let Some(violation) = validate::costly_pattern(decoded.patterns()) {
        report(&violation.path, &violation.message);
        return None;
    }
    for variable in decoded.env_keys.keys() {
        report(&format!("/env/{variable}/kv"), "is not supported in jobs; read the key in the command");
    }
    // Metronome refuses such a job.
    for name in decoded.secrets.keys().filter(|name| !is_secret_used(&decoded, name)) {
        fields.problems().warn("unused secret", &format!("{}/secrets/{name}", fields.path()));
    }
    let owner = JobId::parse("job").ok().map(|job| AppId::of_run(&job, &RunId::new("X")))?;
    let mut violations = validate::run_spec(&owner, &decoded);
    violations.extend(validate::docker_parameters([], &decoded));
    violations.iter().for_each(|violation| report(&violation.path, &violation.message));
    Some(decoded)
}

fn is_secret_used(spec: &RunSpec, name: &str) -> bool {
    let volumes = spec.container.iter().flat_map(|container| &container.volumes);
    let of_volumes = volumes.filter_map(|volume| volume.secret.as_ref());
    spec.env_secrets.values().chain(of_volumes).any(|used| used == name)
}

/// Writes whole numbers without a fraction, because one client reads them as integers.
fn number(value: f64) -> Value {
    #[expect(clippy::cast_possible_truncation, reason = "used only within the range of exact integers")]
    let whole = value as i64;
    if value.fract() == 0.0 && value.abs() <= AMOUNT_MAX { json!(whole) } else { json!(value) }
}

fn read_amount(fields: &mut Fields, name: &'static str, min: f64) -> Option<f64> {
    let value = fields.number(name, f64::MIN, AMOUNT_MAX);
    let value = fields.required(name, value)?;
    if value < min {
        fields.violation(name, format!("{value} is smaller than required minimum value of {min}."));
        return None;
    }
    Some(value)
}

struct Image {
    is_docker: bool,
    /// `container` of an app.
    container: Map<String, Value>,
}

fn read_image(fields: &mut Fields, documents: &mut Documents) -> Option<Image> {
    let docker = fields.object("docker").map(|mut inner| {
        let image = inner.non_empty_text("image");
        let image = inner.required("image", image).unwrap_or_default();
        let (force, privileged) = (inner.flag("forcePullImage"), inner.flag("privileged"));
        let parameters = inner.value("parameters").cloned().unwrap_or_else(|| json!([]));
        inner.finish_strictly();
        json!({
            "image": image,
            "forcePullImage": force.unwrap_or_default(),
            "privileged": privileged.unwrap_or_default(),
            "parameters": parameters,
        })
    });
    let ucr = fields.object("ucr").map(|mut inner| {
        let privileged = inner.flag("privileged").unwrap_or_default();
        let image = inner.object("image");
        let image = inner.required("image", image).map(|mut image| {
            let id = image.non_empty_text("id");
            let id = image.required("id", id).unwrap_or_default();
            let kind = image.choice("kind", &["docker", "appc"].map(|it| (it, it)));
            let force = image.flag("forcePull").unwrap_or_default();
            if kind == Some("appc") {
                image.violation("kind", "appc images are not supported; use a Docker image");
            }
            image.finish_strictly();
            json!({ "id": id, "kind": kind.unwrap_or("docker"), "forcePull": force })
        });
        inner.finish_strictly();
        json!({ "image": image, "privileged": privileged })
    });
    if docker.is_some() && ucr.is_some() {
        fields.problems().violation(fields.path(), "Either Docker or UCR should be provided, but not both");
    }
    let (kind, image, is_docker) = match (docker, ucr) {
        (Some(docker), _) => {
            documents.set_in_run("docker", docker.clone());
            ("DOCKER", docker, true)
        }
        (None, Some(ucr)) => {
            let image = ucr.pointer("/image/id").cloned().unwrap_or_default();
            let force = ucr.pointer("/image/forcePull").cloned().unwrap_or_default();
            documents.set_in_run("ucr", ucr);
            ("MESOS", json!({ "image": image, "forcePullImage": force }), false)
        }
        (None, None) => return None,
    };
    let container = [("type", json!(kind)), ("docker", image), ("portMappings", json!([]))];
    let container = container.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    Some(Image { is_docker, container })
}

fn read_process(fields: &mut Fields, has_image: bool, documents: &mut Documents) {
    // One client always sends `cmd`.
    let cmd = fields.text("cmd").filter(|cmd| !cmd.is_empty());
    if cmd.is_none() && !has_image {
        fields.problems().violation(fields.path(), "Cmd, Docker or UCR image must be specified");
    }
    let has_cmd = cmd.is_some();
    if let Some(cmd) = cmd {
        documents.set("cmd", json!(cmd));
    }
    if let Some(args) = fields.texts("args") {
        documents.set_in_run("args", json!(args));
        if !args.is_empty() && !has_cmd {
            documents.set_in_app("args", json!(args));
        } else if !args.is_empty() {
            fields.violation("args", "must not be set together with cmd");
        }
    }
    if let Some(user) = fields.text("user").filter(|user| !user.is_empty()) {
        documents.set("user", json!(user));
    }
    for name in ["env", "secrets"] {
        documents.set(name, fields.value(name).cloned().unwrap_or_else(|| json!({})));
    }
}

/// Volumes have the same JSON in jobs and apps.
fn read_volumes(fields: &mut Fields) -> Vec<Value> {
    let volumes = objects(fields, "volumes").into_iter().map(|mut volume| {
        let path = volume.non_empty_text("containerPath");
        let path = volume.required("containerPath", path);
        let secret = volume.text("secret");
        if let Some(secret) = secret {
            volume.finish_strictly();
            return json!({ "containerPath": path, "secret": secret });
        }
        let host_path = volume.non_empty_text("hostPath");
        let host_path = volume.required("hostPath", host_path);
        let mode = volume.choice("mode", &["RO", "RW"].map(|it| (it, it)));
        let mode = volume.required("mode", mode);
        volume.finish_strictly();
        json!({ "containerPath": path, "hostPath": host_path, "mode": mode })
    });
    volumes.collect()
}

fn read_networks(fields: &mut Fields, documents: &mut Documents) {
    let networks = objects(fields, "networks").into_iter().map(|mut network| {
        let mut map = Map::new();
        map.extend(network.text("mode").map(|mode| ("mode".to_owned(), json!(mode))));
        map.extend(network.text("name").map(|name| ("name".to_owned(), json!(name))));
        let labels = network.text_map("labels").filter(|labels| !labels.is_empty());
        map.extend(labels.map(|labels| ("labels".to_owned(), json!(labels))));
        network.finish_strictly();
        Value::Object(map)
    });
    let networks: Vec<Value> = networks.collect();
    let is_host = |network: &Value| network.get("mode").and_then(Value::as_str) == Some("host");
    if !networks.iter().all(is_host) && !documents.app.contains_key("container") {
        fields.violation("networks", "Only containers may join container or bridge networks");
    }
    documents.set_in_run("networks", json!(networks));
    if !networks.is_empty() {
        documents.set_in_app("networks", json!(networks));
    }
}

fn read_constraints(fields: &mut Fields, documents: &mut Documents) {
    let (mut shown, mut rules) = (Vec::new(), Vec::new());
    let mut is_on_every_agent = false;
    if let Some(mut placement) = fields.object("placement") {
        let every_agent = placement.flag("everyAgent");
        is_on_every_agent = every_agent.unwrap_or_default();
        let list = placement.value("constraints");
        if every_agent.is_none() {
            placement.required("constraints", list);
        }
        for mut constraint in objects(&mut placement, "constraints") {
            let attribute = constraint.non_empty_text("attribute");
            let attribute = constraint.required("attribute", attribute);
            let operator = constraint.choice("operator", &OPERATORS);
            let operator = constraint.required("operator", operator);
            let value = constraint.text("value");
            if value.is_none() {
                constraint.problems().warn("no effect without a value:", constraint.path());
            }
            constraint.finish_strictly();
            rules.extend(value.as_ref().map(|value| json!([attribute, operator, value])));
            let mut map = Map::new();
            map.insert("attribute".to_owned(), json!(attribute));
            map.insert("operator".to_owned(), json!(operator));
            map.extend(value.map(|value| ("value".to_owned(), json!(value))));
            shown.push(Value::Object(map));
        }
        placement.finish_strictly();
    }
    if is_on_every_agent {
        documents.set_in_run("placement", json!({ "constraints": shown, "everyAgent": true }));
        documents.set_in_app("placement", json!({ "everyAgent": true }));
    } else {
        documents.set_in_run("placement", json!({ "constraints": shown }));
    }
    documents.set_in_app("constraints", json!(rules));
}

fn read_artifacts(fields: &mut Fields, documents: &mut Documents) {
    let artifacts = objects(fields, "artifacts").into_iter().map(|mut artifact| {
        let uri = artifact.non_empty_text("uri");
        let uri = artifact.required("uri", uri);
        let flags = ["extract", "executable", "cache"].map(|name| artifact.flag(name));
        artifact.finish_strictly();
        let [extract, executable, cache] = flags.map(Option::unwrap_or_default);
        let extract = extract || flags.first().is_some_and(Option::is_none);
        json!({ "uri": uri, "extract": extract, "executable": executable, "cache": cache })
    });
    let artifacts: Vec<Value> = artifacts.collect();
    documents.set_in_app("fetch", json!(artifacts));
    documents.set_in_run("artifacts", json!(artifacts));
}
