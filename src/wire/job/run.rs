//! Decodes the `run` field of a job to a spec, and to the document that responses contain.
//!
//! The document is stored beside the spec, because it has more: what has no effect, and numbers as they were sent.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::app::definition::{AMOUNT_MAX, INT_MAX, read_gpus, warn_about_ignored_user};
use super::super::app::{container, inputs, network, volumes};
use super::super::reader::{Fields, Problems};
use super::decode::{objects, read_restart};
use platformd_core::domain::{
    Access, AppId, Artifact, Constraint, Container, ContainerKind, DockerImage, Like, Operator, Preferences,
    RestartPolicy, RunSpec, Scalar, Violation, validate,
};

const MAX_LAUNCH_DELAY_DEFAULT: u32 = 3600;
const OPERATORS: [(&str, Operator); 4] =
    [("IS", Operator::Is), ("EQ", Operator::Is), ("LIKE", Operator::Like), ("UNLIKE", Operator::Unlike)];

#[derive(Default)]
pub(super) struct Run {
    /// `run` with all defaults, as responses contain it.
    pub(super) document: Map<String, Value>,
    pub(super) spec: RunSpec,
    pub(super) restart: RestartPolicy,
}

impl Run {
    fn show(&mut self, name: &str, value: Value) {
        self.document.insert(name.to_owned(), value);
    }
}

pub(super) fn read(fields: &mut Fields, labels: &BTreeMap<String, String>) -> Option<Run> {
    let mut run = Run::default();
    run.spec.labels.clone_from(labels);
    read_like(fields, &mut run);
    run.spec.cpus = read_amount(fields, "cpus", 0.01, &mut run);
    run.spec.mem = read_amount(fields, "mem", 32.0, &mut run);
    run.spec.disk = read_amount(fields, "disk", 0.0, &mut run);
    run.spec.gpus = read_gpus(fields);
    run.show("gpus", json!(run.spec.gpus.thousandths() / 1000));
    read_image(fields, &mut run);
    if run.spec.gpus > Scalar::ZERO && run.spec.docker_image().is_some() {
        fields.violation("gpus", "GPUs are not supported with Docker");
    }
    read_process(fields, &mut run);
    read_volumes(fields, &mut run);
    read_networks(fields, &mut run);
    read_placement(fields, &mut run);
    read_artifacts(fields, &mut run);
    read_policies(fields, &mut run);
    read_console(fields, &mut run);

    let problems = Problems::default();
    let read = read_common_fields(&run.document, fields.path(), &problems, &mut run.spec);
    fields.problems().absorb(problems, read)?;
    check(fields, &run.spec);
    Some(run)
}

/// The rights of the caller are added later.
fn read_like(fields: &mut Fields, run: &mut Run) {
    let Some(text) = fields.has("like").then(|| fields.text("like")).flatten() else { return };
    match AppId::parse(&text) {
        Ok(app) => {
            run.show("like", json!(app.as_str()));
            run.spec.like = Some(Box::new(Like { app, access: Access::default() }));
        }
        Err(error) => fields.violation("like", format!("{error}; expected an app, such as /shop/web")),
    }
}

fn read_console(fields: &mut Fields, run: &mut Run) {
    let choices = [("input", ("input", false)), ("terminal", ("terminal", true))];
    let Some((name, tty)) = fields.has("console").then(|| fields.choice("console", &choices)).flatten()
    else {
        return;
    };
    if run.spec.image().is_none() && run.spec.like.is_none() {
        fields.violation("console", "needs an image; use 'platformd exec' for processes");
    }
    run.show("console", json!(name));
    (run.spec.has_console, run.spec.tty) = (true, tty);
}

/// Reads the fields that have the same JSON in jobs and apps. They are taken from the `document`, so the readers see
/// nothing that only apps may have. Errors name the places that these fields have in an app.
fn read_common_fields(
    document: &Map<String, Value>,
    path: &str,
    problems: &Problems,
    spec: &mut RunSpec,
) -> Option<()> {
    let mut fields = Fields::of(document, path, problems);
    inputs::read_env(&mut fields, "env", spec);
    spec.secrets = inputs::read_secrets(&mut fields);
    if let Some(container) = &mut spec.container {
        let path = fields.path_of("container");
        if let (Some(image), Some(docker)) = (&mut container.docker, document.get("docker")) {
            let mut docker = Fields::open(docker, format!("{path}/docker"), problems)?;
            image.parameters = container::read_parameters(&mut docker);
        }
        container.volumes = volumes::read_all(&mut Fields::of(document, path, problems));
    }
    if let Some(networks) = network::read_networks(&mut fields) {
        spec.networks = networks;
    }
    warn_about_ignored_user(&fields, spec);
    Some(())
}

/// Validates the spec. Reports its violations below the path of `run`.
fn check(fields: &Fields, spec: &RunSpec) {
    let report = |violation: Violation| {
        let path = if violation.path == "/" { "" } else { &violation.path };
        fields.problems().violation(&format!("{}{path}", fields.path()), violation.message.as_str());
    };
    if let Some(violation) = validate::costly_pattern(spec.patterns()) {
        return report(violation);
    }
    for variable in spec.env_keys.keys() {
        let message = "is not supported in jobs; read the key in the command";
        fields.violation(&format!("env/{variable}/kv"), message);
    }
    // Metronome refuses such a job.
    for name in spec.secrets.keys().filter(|name| !is_secret_used(spec, name)) {
        fields.problems().warn("unused secret", &format!("{}/secrets/{name}", fields.path()));
    }
    let is_set = [
        ("docker", spec.image().is_some()),
        ("networks", spec.networks != RunSpec::default().networks),
        ("gpus", spec.gpus > Scalar::ZERO),
        ("placement/everyAgent", spec.is_on_every_agent()),
    ];
    for (name, _) in is_set.iter().filter(|(_, is_set)| *is_set && spec.like.is_some()) {
        fields.violation(name, "must not be set together with like");
    }
    let mut spec = spec.clone();
    if spec.like.is_some() {
        // The job's own secrets and volumes keep their names and places, so that errors point to them.
        let RunSpec { cpus, container, .. } = spec.with_plain_app();
        spec.cpus = cpus;
        spec.container.get_or_insert_default().docker = container.and_then(|it| it.docker);
    }
    let spec = &spec;
    validate::job(spec).into_iter().chain(validate::docker_parameters([], spec)).for_each(report);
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

/// Returns `min` after an error, and 0 if the amount is that of an app.
fn read_amount(fields: &mut Fields, name: &'static str, min: f64, run: &mut Run) -> Scalar {
    let value = fields.number(name, f64::MIN, AMOUNT_MAX);
    if value.is_none() && run.spec.like.is_some() {
        return Scalar::ZERO;
    }
    let mut value = fields.required(name, value).unwrap_or(min);
    if value < min {
        fields.violation(name, format!("{value} is smaller than required minimum value of {min}."));
        value = min;
    }
    run.show(name, number(value));
    Scalar::from_f64(value).unwrap_or_default()
}

fn read_image(fields: &mut Fields, run: &mut Run) {
    let (docker, ucr) = (fields.object("docker").map(read_docker), fields.object("ucr").map(read_ucr));
    if docker.is_some() && ucr.is_some() {
        fields.problems().violation(fields.path(), "Either Docker or UCR should be provided, but not both");
    }
    let (name, kind, (image, shown)) = match (docker, ucr) {
        (Some(docker), _) => ("docker", ContainerKind::Docker, docker),
        (None, Some(ucr)) => ("ucr", ContainerKind::Mesos, ucr),
        (None, None) => return,
    };
    run.show(name, shown);
    run.spec.container = Some(Container { kind, docker: Some(image), ..Container::default() });
}

/// Leaves the parameters to [`read_common_fields`].
fn read_docker(mut fields: Fields) -> (DockerImage, Value) {
    let image = fields.one_line("image");
    let image = fields.required("image", image).unwrap_or_default();
    let force_pull = fields.flag("forcePullImage").unwrap_or_default();
    let privileged = fields.flag("privileged").unwrap_or_default();
    let parameters = fields.value("parameters").cloned().unwrap_or_else(|| json!([]));
    fields.finish_strictly();
    let shown = json!({
        "image": image,
        "forcePullImage": force_pull,
        "privileged": privileged,
        "parameters": parameters,
    });
    (DockerImage { image, force_pull, privileged, ..DockerImage::default() }, shown)
}

/// `privileged` has no effect.
fn read_ucr(mut fields: Fields) -> (DockerImage, Value) {
    let privileged = fields.flag("privileged").unwrap_or_default();
    let mut image = DockerImage::default();
    let inner = fields.object("image");
    if let Some(mut inner) = fields.required("image", inner) {
        let id = inner.one_line("id");
        image.image = inner.required("id", id).unwrap_or_default();
        let is_appc = inner.choice("kind", &[("docker", false), ("appc", true)]);
        image.force_pull = inner.flag("forcePull").unwrap_or_default();
        if is_appc == Some(true) {
            inner.violation("kind", "appc images are not supported; use a Docker image");
        }
        inner.finish_strictly();
    }
    fields.finish_strictly();
    let shown = json!({ "id": image.image, "kind": "docker", "forcePull": image.force_pull });
    (image, json!({ "image": shown, "privileged": privileged }))
}

fn read_process(fields: &mut Fields, run: &mut Run) {
    // One client always sends `cmd`.
    run.spec.cmd = fields.text("cmd").filter(|cmd| !cmd.is_empty());
    if run.spec.cmd.is_some() {
        run.show("cmd", json!(run.spec.cmd));
    } else if run.spec.image().is_none() && run.spec.like.is_none() {
        fields.problems().violation(fields.path(), "Cmd, Docker or UCR image must be specified");
    }
    if let Some(args) = fields.texts("args") {
        run.show("args", json!(args));
        if run.spec.cmd.is_none() {
            run.spec.args = args;
        } else if !args.is_empty() {
            fields.violation("args", "must not be set together with cmd");
        }
    }
    run.spec.user = fields.text("user").filter(|user| !user.is_empty());
    if run.spec.user.is_some() {
        run.show("user", json!(run.spec.user));
    }
    for name in ["env", "secrets"] {
        run.show(name, fields.value(name).cloned().unwrap_or_else(|| json!({})));
    }
}

/// A job has only volumes of the host and of secrets.
fn read_volumes(fields: &mut Fields, run: &mut Run) {
    let volumes = objects(fields, "volumes").into_iter().map(|mut volume| {
        let path = volume.non_empty_text("containerPath");
        let path = volume.required("containerPath", path);
        let secret = volume.text("secret");
        if let Some(secret) = secret {
            // Errors list only the fields that Metronome has.
            let mode = volume.has("fileMode").then(|| volumes::read_file_mode(&mut volume, true)).flatten();
            volume.finish_strictly();
            return volumes::with_file_mode(json!({ "containerPath": path, "secret": secret }), mode);
        }
        let host_path = volume.non_empty_text("hostPath");
        let host_path = volume.required("hostPath", host_path);
        let mode = volume.choice("mode", &["RO", "RW"].map(|it| (it, it)));
        let mode = volume.required("mode", mode);
        volume.finish_strictly();
        json!({ "containerPath": path, "hostPath": host_path, "mode": mode })
    });
    let volumes: Vec<Value> = volumes.collect();
    if !volumes.is_empty() {
        run.spec.container.get_or_insert(Container { kind: ContainerKind::Mesos, ..Container::default() });
    }
    run.show("volumes", Value::Array(volumes));
}

fn read_networks(fields: &mut Fields, run: &mut Run) {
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
    if !networks.iter().all(is_host) && run.spec.container.is_none() && run.spec.like.is_none() {
        fields.violation("networks", "Only containers may join container or bridge networks");
    }
    run.show("networks", Value::Array(networks));
}

fn read_placement(fields: &mut Fields, run: &mut Run) {
    let mut shown = Vec::new();
    if let Some(mut placement) = fields.object("placement") {
        let every_agent = placement.flag("everyAgent");
        if every_agent == Some(true) {
            run.spec.placement = Some(Preferences { every_agent: true, ..Preferences::default() });
        }
        let list = placement.value("constraints");
        if every_agent.is_none() {
            placement.required("constraints", list);
        }
        for constraint in objects(&mut placement, "constraints").into_iter().filter_map(read_constraint) {
            let Constraint { field, operator, operand } = &constraint;
            let operator = operator.as_str();
            let Some(value) = operand else {
                shown.push(json!({ "attribute": field, "operator": operator }));
                continue;
            };
            shown.push(json!({ "attribute": field, "operator": operator, "value": value }));
            run.spec.constraints.push(constraint);
        }
        placement.finish_strictly();
    }
    let placement = if run.spec.is_on_every_agent() {
        json!({ "constraints": shown, "everyAgent": true })
    } else {
        json!({ "constraints": shown })
    };
    run.show("placement", placement);
}

fn read_constraint(mut fields: Fields) -> Option<Constraint> {
    let field = fields.non_empty_text("attribute");
    let field = fields.required("attribute", field);
    let operator = fields.choice("operator", &OPERATORS);
    let operator = fields.required("operator", operator);
    let operand = fields.text("value");
    if operand.is_none() {
        fields.problems().warn("no effect without a value:", fields.path());
    }
    fields.finish_strictly();
    Some(Constraint { field: field?, operator: operator?, operand })
}

/// An artifact of a job has no `destPath`.
fn read_artifacts(fields: &mut Fields, run: &mut Run) {
    let read = |mut fields: Fields| -> Artifact {
        let artifact = inputs::read_artifact_source(&mut fields);
        fields.finish_strictly();
        artifact
    };
    run.spec.fetch = objects(fields, "artifacts").into_iter().map(read).collect();
    run.show("artifacts", run.spec.fetch.iter().map(inputs::write_artifact).collect());
}

fn read_policies(fields: &mut Fields, run: &mut Run) {
    let delay = fields.integer("maxLaunchDelay", 1, INT_MAX).unwrap_or(MAX_LAUNCH_DELAY_DEFAULT);
    run.show("maxLaunchDelay", json!(delay));
    if let Some(grace) = fields.number("taskKillGracePeriodSeconds", 0.0, f64::from(INT_MAX)) {
        run.show("taskKillGracePeriodSeconds", number(grace));
        run.spec.kill_grace = Duration::try_from_secs_f64(grace.ceil()).ok();
    }
    run.restart = read_restart(fields);
    let policy = match run.restart {
        RestartPolicy::Never => json!({ "policy": "NEVER" }),
        RestartPolicy::OnFailure { deadline: None } => json!({ "policy": "ON_FAILURE" }),
        RestartPolicy::OnFailure { deadline: Some(deadline) } => {
            json!({ "policy": "ON_FAILURE", "activeDeadlineSeconds": deadline.as_secs() })
        }
    };
    run.show("restart", policy);
}
