//! The parsers, their samples, and the properties of what they accept.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt;
use platformd::api::Credentials;
use platformd::api::wire::app::{decode_app, decode_update_in, definition_json};
use platformd::api::wire::decode::parse_body;
use platformd::api::wire::group::{GroupUpdateKind, decode_group};
use platformd::api::wire::job::decode_job;
use platformd::api::wire::pod::{decode_pod, pod_json};
use platformd::api::wire::selector::Selector;
use platformd::cli::documents::Documents;
use platformd::domain::container::parameter::DockerParameter;
use platformd::domain::{
    AppId, AppVersion, AttributeValue, ImageName, JobId, ParsedSchedule, Pattern, PortRanges, RunSpec,
    SpecVersion, TaskId, Timestamp, validate,
};
use platformd::env::text;
use platformd::settings::{Address, parse_duration};
use platformd::state::codec;
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::api::ordinary_input::{FILES, file};
use crate::api::test_api::{START_MILLIS, TestApi};

/// Accepted or refused, with a text that tells different paths through the parser apart.
type Outcome = Result<String, String>;
type Check = Box<dyn FnMut(&[u8]) -> Outcome>;

const INPUTS: u64 = 500;
/// Requests take much longer.
const REQUESTS: u64 = 150;

const NOW: Timestamp = Timestamp::from_millis(START_MILLIS);

pub struct Target {
    pub name: &'static str,
    pub samples: Vec<Vec<u8>>,
    pub check: Check,
    /// Number of inputs in a run without a duration.
    pub inputs: u64,
}

const JOB: &str = r#"{"id": "a.b", "description": "d", "labels": {"a": "b"}, "dependencies": [],
    "schedules": [{"id": "s", "cron": "*/5 3 * * MON", "timezone": "Europe/Vienna", "startingDeadlineSeconds": 60,
        "concurrencyPolicy": "FORBID", "enabled": true}],
    "run": {"cmd": "x", "cpus": 1, "mem": 32, "disk": 0, "gpus": 0, "user": "u", "maxLaunchDelay": 60,
        "env": {"A": "b", "S": {"secret": "s"}}, "secrets": {"s": {"source": "a/b"}}, "taskKillGracePeriodSeconds": 1.5,
        "docker": {"image": "i:1", "parameters": [{"key": "shm-size", "value": "1g"}]}, "networks": [{"mode": "host"}],
        "volumes": [{"containerPath": "/a", "hostPath": "/b", "mode": "RO"}], "artifacts": [{"uri": "/a", "cache": true}],
        "placement": {"constraints": [{"attribute": "rack", "operator": "LIKE", "value": "r.*"}]},
        "restart": {"policy": "ON_FAILURE", "activeDeadlineSeconds": 9}}}"#;

const UCR_JOB: &str = r#"{"id": "b", "dependencies": [{"id": "a"}], "run": {"args": ["x"], "cpus": 0.5, "mem": 64, "disk": 1,
    "ucr": {"image": {"id": "i", "kind": "docker", "forcePull": true}}, "placement": {"everyAgent": true}}}"#;

const PARAMETERS: &[&str] = &[
    "mount=type=volume,source=a,target=/b,readonly,volume-opt=a=b",
    "mount=type=tmpfs,target=/t,tmpfs-size=1m",
    "ulimit=nofile=1024:2048",
    "shm-size=512m",
    "memory-swap=-1",
    "gpus=\"device=0,1\"",
    "cpus=1.5",
    "tmpfs=/run:rw,size=64k",
    "device=/dev/a:/dev/b:rw",
    "sysctl=a.b=1",
];

const QUERIES: &[&str] = &[
    "GET /v2/apps?label=a==b,c+in+(d,e)&id=a&embed=apps.tasks",
    "GET /v2/apps/g/a/versions/2020-09-13T12:26:40.000Z",
    "GET /v2/apps/g/*/tasks",
    "GET /v2/groups/g/versions",
    "GET /v2/pods/g/a::versions/2020-09-13T12:26:40.000Z",
    "GET /v1/events?since=2020-09-13T12:26:40.000Z&limit=5&app=/g",
    "GET /v1/kv/a/b?keys&separator=/&wait=1m30.5s",
    "GET /v1/health/service/a-g?passing&tag=x&wait=10ms",
    "GET /v1/jobs/a.b?embed=history&historyLimit=2",
];

pub fn all() -> Vec<Target> {
    let definitions = definitions();
    let of_kind = |kind: fn(&Value) -> bool| -> Vec<Vec<u8>> {
        definitions.iter().filter(|it| kind(it)).map(|it| it.to_string().into_bytes()).collect()
    };
    let apps = of_kind(|it| ["cmd", "args", "container"].iter().any(|name| it.get(name).is_some()));
    let groups = of_kind(|it| it.get("apps").or(it.get("groups")).is_some());
    let what_if = r#"{"lose": ["h"], "drain": [], "scale": {"/g/a": 2}, "put": [{"id": "/b", "cmd": "x"}], "delete": [],
        "add": [{"count": 2, "cpus": 1, "mem": 512, "attributes": {"rack": "r1"}},
            {"resources": {"cpus": 1, "mem": 1, "ports": "[1-9]"}}]}"#;
    let listed = ["group-with-pods", "app-word-regex"].map(|name| parse_body(&file(name)).unwrap());
    let deploy = json!({"definitions": listed, "dryRun": true}).to_string();
    let transaction = r#"[{"KV": {"Verb": "cas", "Key": "a/b", "Value": "eA==", "Flags": 1, "Index": 0}},
        {"KV": {"Verb": "get-tree", "Key": "a"}}]"#;
    let session =
        r#"{"Name": "n", "TTL": "1m30.5s", "LockDelay": "15s", "Behavior": "delete", "Checks": []}"#;
    vec![
        document("apps", apps.clone(), app),
        document("updates", apps, update),
        document("pods", of_kind(|it| it.get("containers").is_some()), pod),
        document("groups", groups, group),
        document("jobs", bytes(&[JOB, UCR_JOB]), job),
        line("selectors", &["a==b,c!=d", "a in (b, c\\ d),e notin (f),g"], selector),
        line(
            "patterns",
            &[r"\w+-\w+-\d{1,3}", r"(?i)rack-[a-c\d]|x.*", r"[^\W_]{1,20}\s(?x: a \S )"],
            pattern,
        ),
        line(
            "schedules",
            &["UTC 0/5 1-3 * JAN,7 ?", "Europe/Vienna 30 2 L * * 2030", "Pacific/Apia 0 9 * * 5#2"],
            schedule,
        ),
        line(
            "yaml",
            &["- &a {id: a, env: {A: 1.10}}\n- <<: *a # b\n  args:\n  - 'c'\n  - |\n    d\n---\nmem: 1e3\n"],
            |text| {
                let mut documents = Documents::default();
                documents.add("a.yaml", text.as_bytes()).map_err(message)?;
                Ok(documents.place(1, "/args(1)"))
            },
        ),
        line("durations", &["1h30m", "500ms", "2d"], |text| Ok(format!("{:?}", parse_duration(text)?))),
        line("ids", &["/shop/web-1", "../a.b//c", "a.b-c"], id),
        line("task ids", &["shop_web.instance-0a1b2c3d-0000-4000-8000-0a1b2c3d4e5f._app.12"], |text| {
            TaskId::new(text).parts().map(|_| String::new()).ok_or_else(String::new)
        }),
        line("parameters", PARAMETERS, |text| {
            let (key, value) = text.split_once('=').unwrap_or((text, ""));
            DockerParameter::parse(key, value).map(|it| format!("{it:?}")).map_err(message)
        }),
        line("images", &["localhost:5000/a/b:1.2", "web", &format!("a/b@sha256:{}", "0f".repeat(32))], image),
        line("port ranges", &["[1-3,7,31000-32000]", "80"], ports),
        line("attributes", &["1.5", "[1-3,5-9]", "{a,b}", "rack-1"], |text| {
            Ok(AttributeValue::parse(text).rendered().into_owned())
        }),
        line("times", &["2020-01-31T12:00:00.000Z", "9999-01-01T00:00:00+02:00"], time),
        line("addresses", &["127.0.0.1:8080", "[::1]:80", "localhost:1"], |text| {
            let address = Address::parse(text).ok_or("")?;
            assert_eq!(address.with_port(7).port(), 7, "the port is not replaced");
            Ok(address.host().to_owned())
        }),
        line("credentials", &["demo:a-long-password\n# comment\nother:pass:word-2\n"], |text| {
            Credentials::parse(text).map(|_| String::new()).map_err(message)
        }),
        Target {
            name: "text",
            inputs: INPUTS,
            samples: bytes(&["\u{feff}a: é\r\n# b\r\n", "{\0}\0", "\0a\0b"]),
            check: Box::new(any_text),
        },
        requests("what-if", Some("POST /v1/what-if"), &[what_if]),
        requests("definitions", Some("POST /v1/definitions"), &[&deploy]),
        requests("transactions", Some("PUT /v1/txn"), &[transaction]),
        requests("sessions", Some("PUT /v1/session/create"), &[session]),
        requests(
            "flags",
            Some("PUT /v1/flags/f"),
            &[r#"{"type": "share", "value": 50, "description": "d"}"#],
        ),
        requests("paths and queries", None, QUERIES),
    ]
}

/// Our examples, and Marathon's test data.
fn definitions() -> Vec<Value> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let marathon = ["apps", "pods", "groups"].map(|kind| format!("tests/it/api/marathon/{kind}"));
    let dirs = marathon.iter().map(String::as_str).chain(["examples"]);
    let mut paths: Vec<_> =
        dirs.flat_map(|dir| root.join(dir).read_dir().unwrap()).map(|it| it.unwrap().path()).collect();
    paths.sort();
    let files = paths.iter().filter_map(|path| parse_body(&std::fs::read(path).ok()?).ok());
    let page = std::fs::read_to_string(root.join("docs/reference/app-definition.md")).unwrap();
    let blocks = page
        .split("```json\n")
        .skip(1)
        .filter_map(|rest| parse_body(rest.split_once("```")?.0.as_bytes()).ok());
    files.chain(blocks).chain(FILES.iter().map(|(_, bytes)| parse_body(bytes).unwrap())).collect()
}

fn bytes(samples: &[&str]) -> Vec<Vec<u8>> {
    samples.iter().map(|sample| sample.as_bytes().to_vec()).collect()
}

fn message(error: impl Display) -> String {
    error.to_string()
}

fn line(name: &'static str, samples: &[&str], check: fn(&str) -> Outcome) -> Target {
    Target {
        name,
        inputs: INPUTS,
        samples: bytes(samples),
        check: Box::new(move |input| check(&String::from_utf8_lossy(input))),
    }
}

fn document(name: &'static str, samples: Vec<Vec<u8>>, check: fn(&Value) -> Outcome) -> Target {
    Target {
        name,
        inputs: INPUTS,
        samples,
        check: Box::new(move |input| check(&parse_body(input).map_err(|_| String::new())?)),
    }
}

/// Inputs are the body of `request`, or else a method and a path. No request fails inside the master.
fn requests(name: &'static str, request: Option<&'static str>, samples: &[&str]) -> Target {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (mut api, mut count) = (TestApi::default(), 0_u64);
    let check = move |input: &[u8]| {
        let text = String::from_utf8_lossy(input);
        let (method, uri) = request.unwrap_or(&text).split_once(' ').ok_or("")?;
        // These wait for changes, or simulate for seconds.
        let has_many = |number: &str| uri == "/v1/what-if" && number.len() == 5;
        if uri.contains("index")
            || uri.starts_with("/v2/events")
            || text.split(|c: char| !c.is_ascii_digit()).any(has_many)
        {
            return Err(String::new());
        }
        let body = Body::from(request.map(|_| input.to_vec()).unwrap_or_default());
        let has_agent = request.is_some();
        let request = Request::builder().method(method).uri(uri).body(body).map_err(|_| String::new())?;
        runtime.block_on(async {
            if count.is_multiple_of(1_000) {
                api = TestApi::default();
                api.app("/g/a", 1).await;
                // Some paths would connect to an agent.
                if has_agent {
                    api.run("/g/a", "h");
                }
            }
            count += 1;
            let response = api.router.clone().oneshot(request).await.unwrap();
            let status = response.status();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            let body = String::from_utf8_lossy(&body).replace('"', "");
            assert!(!body.contains("Internal error"), "a handler panicked");
            if status.is_success() { Ok(String::new()) } else { Err(body) }
        })
    };
    Target { name, inputs: REQUESTS, samples: bytes(samples), check: Box::new(check) }
}

/// A valid definition can be stored, and its ports have names.
fn validated(id: &AppId, spec: &RunSpec) -> Outcome {
    let costly = validate::costly_pattern(spec.patterns());
    let invalid =
        || validate::run_spec(id, spec).into_iter().chain(validate::docker_parameters([], spec)).next();
    if let Some(violation) = costly.or_else(invalid) {
        return Err(violation.to_string());
    }
    let stored: RunSpec = codec::decode("definition", &codec::encode(spec)).unwrap();
    assert!(stored == *spec, "the stored definition differs");
    Ok(format!(
        "{:?} {:?} {}",
        spec.networks,
        (spec.routed_ports(), spec.port_hosts()),
        spec.named_ports(id).len()
    ))
}

/// A valid app is accepted as a response shows it, and stays the same.
fn app(body: &Value) -> Outcome {
    let decoded = decode_app(body, "/").map_err(message)?;
    let id = decoded.id.ok_or("")?;
    let outcome = validated(&id, &decoded.spec)?;
    let again = decode_app(&Value::Object(definition_json(&id, &decoded.spec)), "/").unwrap();
    assert_eq!(again.spec, decoded.spec, "the app differs when it is sent back");
    Ok(outcome)
}

/// Scaling the result of an update changes nothing else.
fn update(body: &Value) -> Outcome {
    let id = AppId::parse("/shop/web").unwrap();
    let current = decode_app(&json!({"cmd": "x", "ports": [0, 80], "uris": ["/a"]}), "/shop").unwrap().spec;
    let mut body = body.clone();
    body.as_object_mut().map(|fields| fields.remove("id"));
    let merged =
        decode_update_in(&body, "/shop").and_then(|update| update.merge(&current)).map_err(message)?;
    let outcome = validated(&id, &merged)?;
    let scale = decode_update_in(&json!({"instances": merged.instances}), "/shop").unwrap();
    assert_eq!(scale.merge(&merged).unwrap(), merged, "scaling changes the app");
    Ok(outcome)
}

fn pod(body: &Value) -> Outcome {
    let decoded = decode_pod(body).map_err(message)?;
    let (app, spec, at) = (decoded.id.unwrap(), decoded.spec, SpecVersion(NOW));
    let outcome = validated(&app, &spec)?;
    assert!(spec.containers().count() > 0, "a valid pod has no container");
    let pod = AppVersion { app, spec, last_scaling: at, last_config_change: at, keys_index: 0 };
    assert_eq!(decode_pod(&pod_json(&pod)).unwrap().spec, pod.spec, "the pod differs when it is sent back");
    Ok(outcome)
}

fn group(body: &Value) -> Outcome {
    let update = decode_group(body, "/").map_err(message)?;
    let GroupUpdateKind::Define(definition) = update.change else { return Ok(String::new()) };
    for (id, spec) in definition.all_apps() {
        assert!(id.as_str().starts_with(&definition.id), "an app is outside its group");
        validated(id, spec)?;
    }
    Ok(update.warnings.into_iter().map(|warning| warning.message).collect())
}

fn job(body: &Value) -> Outcome {
    let job = decode_job(body, NOW).map_err(message)?;
    let mut shown: Value = serde_json::from_str(&job.content.definition.document).unwrap();
    shown["id"] = json!(job.id.as_str());
    let again = decode_job(&shown, NOW).unwrap();
    assert_eq!(again.content.definition, job.content.definition, "the job differs when it is sent back");
    Ok(job.warnings.concat())
}

fn selector(text: &str) -> Outcome {
    let selector =
        Selector::parse(text).map_err(|error| message(error).rsplit("Reason").next().unwrap().to_owned())?;
    assert!(!selector.matches(&BTreeMap::new()), "an app without labels matches");
    Ok(String::new())
}

/// On ASCII, a pattern matches what the library matches without a limit.
fn pattern(text: &str) -> Outcome {
    let pattern = Pattern::check_cost(text).and_then(|()| Pattern::parse(text)).map_err(message)?;
    regex_syntax::parse(text).unwrap();
    // Large counts are too slow with all of Unicode.
    if text.len() < 24 && !text.contains('{') {
        let reference = regex::Regex::new(&format!(r"\A(?:{text})\z")).unwrap();
        for value in ["", "a-b-1", "RACK-b", "x y", "ab a!", "eu_1-west-12"] {
            assert_eq!(pattern.matches(value), reference.is_match(value), "the match of {value:?} differs");
        }
    }
    Ok(String::new())
}

fn schedule(text: &str) -> Outcome {
    let (zone, cron) = text.split_once(' ').ok_or("")?;
    let schedule = ParsedSchedule::parse(cron, zone).map_err(message)?;
    let next = schedule.next_after(NOW).ok_or("never")?;
    assert!(next > NOW, "the next time has passed");
    assert_eq!(schedule.latest(NOW, next), Some(next), "the latest time differs");
    Ok(String::new())
}

fn id(text: &str) -> Outcome {
    if let Ok(job) = JobId::parse(text) {
        assert_eq!(JobId::parse(job.as_str()).as_ref(), Ok(&job), "the job id changes");
    }
    let id = AppId::resolve(text, "/a/b").map_err(message)?;
    assert_eq!(AppId::parse(id.as_str()).as_ref(), Ok(&id), "the id changes");
    assert!(id.as_str().starts_with(id.parent()), "the id is outside its group");
    Ok(String::new())
}

fn image(text: &str) -> Outcome {
    let canonical = ImageName::parse(text).ok_or("")?.canonical();
    if let Some(again) = ImageName::parse(&canonical) {
        assert_eq!(again.canonical(), canonical, "the canonical name changes");
    }
    Ok(canonical)
}

fn ports(text: &str) -> Outcome {
    let ports = PortRanges::parse(text).ok_or("")?;
    assert!(ports.count() <= 65_536, "ranges overlap");
    assert_eq!(PortRanges::parse(&ports.to_string()), Some(ports), "the ranges change");
    Ok(String::new())
}

fn time(text: &str) -> Outcome {
    let time = Timestamp::parse(text).ok_or("")?;
    assert_eq!(Timestamp::parse(&time.to_string()), Some(time), "the time changes");
    Ok(String::new())
}

/// A text is the same however it is saved.
fn any_text(input: &[u8]) -> Outcome {
    let decoded = text::decode(input).map_err(message)?;
    let marked = format!("\u{feff}{decoded}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for saved in [marked.as_bytes(), &utf16] {
        assert_eq!(text::decode(saved).unwrap(), decoded, "the text changes");
    }
    assert!(text::lines(&decoded).all(|(_, line)| !line.is_empty()), "a line is empty");
    Ok(parse_body(input).err().map(message).unwrap_or_default())
}
