//! Every line in `interfaces.txt` of the last release still holds, unless it is [`removed`]. The first word of a line says
//! what it records.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args as _;
use platformd::settings::{AgentFlags, DevFlags, MasterFlags};
use platformd::telemetry::metrics;
use serde_json::Value;

use super::cluster::RecordedCluster;
use super::{LAST_RELEASE, recording, removed};
use crate::spawned::{DEADLINE, Response, eventually, get, http, platformd};

/// The words of each line.
fn lines() -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(recording(LAST_RELEASE, "interfaces.txt")).unwrap();
    text.lines().map(|line| line.split(' ').map(str::to_owned).collect()).collect()
}

/// The lines for which `holds` returns false.
fn missing(lines: &[Vec<String>], mut holds: impl FnMut(&[&str]) -> bool) -> Vec<String> {
    let is_missing = |line: &&Vec<String>| !holds(&line.iter().map(String::as_str).collect::<Vec<_>>());
    lines.iter().filter(is_missing).map(|line| line.join(" ")).collect()
}

#[track_caller]
fn expect_none(missing: &[String]) {
    assert!(
        missing.is_empty(),
        "{LAST_RELEASE} has these, and this version does not:\n{}",
        missing.join("\n")
    );
}

/// The words that a command prints, without punctuation.
fn words(arguments: &[&str]) -> Vec<String> {
    let output = platformd(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    text.split(|c: char| !c.is_alphanumeric() && c != '-' && c != '_').map(str::to_owned).collect()
}

/// The lines of `--help` that define flags, and the variables in it. `None` if the command does not exist.
fn help(command: &[&str]) -> Option<Vec<String>> {
    let output = platformd(&[command, &["--help"]].concat()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let names = regex::Regex::new(r"(?m)^ {2,6}(?:(-\w), )?(--[\w-]+)|\[env:\s+(\w+)").unwrap();
    let names = names.captures_iter(&text).flat_map(|found| [1, 2, 3].map(|at| found.get(at))).flatten();
    let usage = format!("Usage: {}", [&["platformd"], command].concat().join(" "));
    (output.status.success() && text.contains(&usage))
        .then(|| names.map(|it| it.as_str().to_owned()).chain(unlisted_variables(command)).collect())
}

/// The variables of `master`, `agent` and `dev`, which their help does not list.
fn unlisted_variables(command: &[&str]) -> Vec<String> {
    let empty = clap::Command::new("platformd");
    let flags = match command {
        ["master"] => MasterFlags::augment_args(empty),
        ["agent"] => AgentFlags::augment_args(empty),
        ["dev"] => DevFlags::augment_args(empty),
        _ => empty,
    };
    flags.get_arguments().filter_map(|flag| Some(flag.get_env()?.to_str()?.to_owned())).collect()
}

#[test]
fn keeps_commands_settings_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("unknown.toml");
    let (mut helps, mut keys) = (BTreeMap::new(), BTreeMap::new());
    let mut help = |command: &[&str]| helps.entry(command.join(" ")).or_insert_with(|| help(command)).clone();
    let document: Value = serde_json::from_str(platformd::api::openapi()).unwrap();
    let missing = missing(&lines(), |line| match line {
        ["command", _, command @ ..] => help(command).is_some(),
        ["flag", _, command @ .., name] if removed::is_argument(&command.join(" "), name) => true,
        ["flag" | "variable", _, command @ .., name] => {
            help(command).is_some_and(|all| all.iter().any(|it| it == name))
        }
        // The help does not list these.
        ["alias", _, arguments @ ..] => {
            platformd(&[arguments, &["--help"]].concat()).output().unwrap().status.success()
        }
        // The error about an unknown key lists all keys.
        ["toml", table, key] => {
            let known = keys.entry((*table).to_owned()).or_insert_with(|| {
                std::fs::write(&file, format!("[{table}]\nunknown = 1\n")).unwrap();
                words(&[table, "--config", file.to_str().unwrap()])
                    .into_iter()
                    .skip_while(|it| it != "expected")
                    .collect::<Vec<_>>()
            });
            known.iter().any(|it| it == key)
        }
        ["metric", name, ..] if removed::is_metric(name) => true,
        ["metric", name, kind, labels @ ..] => metrics::TABLE.iter().any(|metric| {
            let has_label = |label: &&str| metric.labels.contains(label) || removed::is_label(name, label);
            (metric.name, metric.kind.as_str()) == (*name, *kind) && labels.iter().all(has_label)
        }),
        ["operation", method, path, parameters @ ..] => {
            let known = document["paths"][*path][method.to_lowercase()]["parameters"].as_array();
            let mut kept = parameters.iter().filter(|name| !removed::is_argument(path, name));
            known.is_some_and(|known| kept.all(|name| known.iter().any(|it| it["name"] == *name)))
        }
        ["schema", name, ..] if removed::is_schema(name) => true,
        ["schema", name, fields @ ..] => {
            let schema = &document["components"]["schemas"][*name];
            let has =
                |field: &&str| schema["properties"].get(field).is_some() || removed::is_property(name, field);
            schema.is_object() && fields.iter().all(has)
        }
        // These need a cluster.
        ["response" | "field" | "series" | "route", ..] => true,
        _ => panic!("unknown line {line:?}"),
    });
    expect_none(&missing);
}

/// Fields and metrics. Repeats the requests until the cluster has come to rest.
pub fn check_responses(cluster: &RecordedCluster, agent: &str) {
    let lines = lines();
    let address = |role: &str| if role == "master" { cluster.api.as_str() } else { agent };
    let is_checked = |line: &Vec<String>| ["response", "field", "series"].contains(&line[0].as_str());
    let lines: Vec<Vec<String>> = lines.into_iter().filter(is_checked).collect();
    let mut all_missing = Vec::new();
    // Each group is a request with its fields, or all series.
    for group in lines.chunk_by(|_, next| next[0] != "response") {
        let until = Instant::now() + DEADLINE;
        loop {
            let (mut body, mut pages) = (Value::Null, BTreeMap::new());
            let missing = missing(group, |line| match line {
                ["response", role, method, path, request @ ..] => {
                    let answer = http(address(role), method, path, &[], &request.join(" "));
                    body = answer.as_ref().map_or(Value::Null, Response::json);
                    answer.is_some_and(|answer| answer.status == 200)
                }
                ["field", path, kind] => {
                    removed::is_field(&group[0][3], path) || has_field(&body, path, kind)
                }
                ["series", _, name, ..] if removed::is_metric(name) => true,
                ["series", role, name, labels @ ..] => {
                    let page = pages
                        .entry((*role).to_owned())
                        .or_insert_with(|| get(address(role), "/metrics").unwrap().body);
                    has_series(page, name, labels)
                }
                _ => panic!("unknown line {line:?}"),
            });
            if missing.is_empty() {
                break;
            }
            // After the first failure, the cluster has had enough time.
            if Instant::now() > until || !all_missing.is_empty() {
                all_missing.push(format!("in {}: {body}", group[0].join(" ")));
                all_missing.extend(missing);
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    expect_none(&all_missing);
}

/// `path` is like `.agents[].id`, where `[]` is any element. A field that was `null` may have any type.
fn has_field(value: &Value, path: &str, kind: &str) -> bool {
    if let Some(rest) = path.strip_prefix("[]") {
        return value.as_array().is_some_and(|items| items.iter().any(|item| has_field(item, rest, kind)));
    }
    if let Some(rest) = path.strip_prefix('.') {
        // Names may contain dots.
        let has = |(name, field): (&String, &Value)| {
            rest.strip_prefix(name).is_some_and(|rest| has_field(field, rest, kind))
        };
        return value.as_object().is_some_and(|fields| fields.iter().any(has));
    }
    let found = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    path.is_empty() && (kind == "null" || kind == found)
}

fn has_series(page: &str, name: &str, labels: &[&str]) -> bool {
    let mut series = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let has =
        |line: &str, label: &str| line.contains(&format!("{label}=\"")) || removed::is_label(name, label);
    series.any(|line| labels.iter().all(|label| has(line, label)))
}

/// Sends each request without a body, which changes the cluster.
pub fn check_routes(cluster: &RecordedCluster, agent: &str) {
    let missing = missing(&lines(), |line| match line {
        ["route", "agent", path] if removed::is_only_for_masters(path) => {
            get(agent, path).is_some_and(|it| it.status == 403 && it.body.contains("only to masters"))
        }
        // No route of an agent has this method, so a known path gives 405.
        ["route", "agent", path] => http(agent, "PATCH", path, &[], "").unwrap().status == 405,
        ["route", "master", method, path] => {
            let answer = eventually(&format!("a leader answers {method} {path}"), || {
                http(&cluster.api, method, path, &[], "")
                    .filter(|it| it.status != 503 || !it.body.contains("leader"))
            });
            let is_unknown = answer.body.is_empty()
                || ["URI not found", "Unknown route"].iter().any(|it| answer.body.contains(it));
            !([405, 501].contains(&answer.status) || (answer.status == 404 && is_unknown))
        }
        _ => true,
    });
    expect_none(&missing);
}
