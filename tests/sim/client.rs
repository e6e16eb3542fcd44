//! A client that changes apps through random masters and reports every answer to the oracle.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper_util::rt::TokioIo;
use platformd::env;
use serde_json::{Value, json};

use crate::oracle::{Oracle, Write};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

const PAUSE_MAX_MILLIS: u64 = 400;

/// Number of writes in one run.
const WRITES: u64 = 60;

/// Writes between two restarts of an app.
const RESTART_EVERY: u64 = 7;

/// Writes between two drains of an agent.
const DRAIN_EVERY: u64 = 15;

pub struct Response {
    pub status: u16,
    pub body: Value,
    /// Fencing token of a lock, or 0.
    pub token: u64,
}

/// Returns `None` if the master does not answer in time.
pub async fn ask(
    host: &str,
    method: &str,
    path: &str,
    key: Option<&str>,
    body: Option<&Value>,
) -> Option<Response> {
    ask_within(REQUEST_TIMEOUT, host, method, path, key, body).await
}

pub async fn ask_within(
    limit: Duration,
    host: &str,
    method: &str,
    path: &str,
    key: Option<&str>,
    body: Option<&Value>,
) -> Option<Response> {
    let exchange = async {
        let stream = turmoil::net::TcpStream::connect((host, 8080)).await.ok()?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        let connection = env::spawn(connection);
        let mut request = Request::builder().method(method).uri(path).header("host", host);
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let bytes = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let request = request.header("content-type", "application/json").body(Full::new(bytes)).ok()?;
        let answer = sender.send_request(request).await.ok()?;
        let status = answer.status().as_u16();
        let token = answer.headers().get("x-platformd-fencing-token");
        let token = token.and_then(|token| token.to_str().ok()?.parse().ok()).unwrap_or(0);
        let bytes = answer.into_body().collect().await.ok()?.to_bytes();
        connection.abort();
        Some(Response { status, body: serde_json::from_slice(&bytes).unwrap_or(Value::Null), token })
    };
    tokio::time::timeout(limit, exchange).await.ok()?
}

/// Sends a request to each master until one gives the expected answer. Never gives up.
pub async fn ask_until(
    masters: &[String],
    method: &str,
    path: &str,
    key: Option<&str>,
    body: Option<&Value>,
    is_expected: impl Fn(&Response) -> bool,
) -> Response {
    loop {
        for host in masters {
            if let Some(answer) = ask(host, method, path, key, body).await
                && is_expected(&answer)
            {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

pub fn random_master(masters: &[String]) -> &str {
    let at = usize::try_from(env::random_u64()).unwrap_or(0) % masters.len();
    masters.get(at).expect("a master")
}

/// Waits for a random time of at least one step.
pub async fn pause(millis_max: u64) {
    tokio::time::sleep(Duration::from_millis(1 + env::random_u64() % millis_max)).await;
}

/// The app that is created once and never changed.
pub const STEADY: &str = "/steady";
pub const STEADY_INSTANCES: u64 = 3;

pub fn definition(app: &str, number: u64, instances: u64) -> Value {
    json!({
        "id": app, "cmd": format!("serve {number}"), "instances": instances,
        "cpus": 0.1, "mem": 16, "backoffSeconds": 1, "portDefinitions": [{"port": 0}],
        // The tasks are ready for traffic when a check has passed.
        "healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}, "intervalSeconds": 1}],
    })
}

/// Creates the steady app and waits until it runs.
pub async fn start_steady_app(masters: &[String], oracle: &Oracle) {
    let body = definition(STEADY, 0, STEADY_INSTANCES);
    let path = format!("/v2/apps{STEADY}");
    ask_until(masters, "PUT", &path, Some("steady"), Some(&body), |a| a.status < 300).await;
    oracle.note("steady app created");
    ask_until(masters, "GET", &path, None, None, |a| {
        a.body["app"]["tasksRunning"] == STEADY_INSTANCES && a.body["app"]["deployments"] == json!([])
    })
    .await;
    oracle.note("steady app runs");
}

/// Jobs that run each minute.
const JOBS: [&str; 5] = ["job-a", "job-b", "job-c", "group.job-d", "group.job-e"];

/// A full minute of the simulated time, which starts 15 s before the first one.
fn full_minute(number: usize) -> String {
    format!("2026-01-01T00:{number:02}:00.000Z")
}

/// Creates the jobs, some seconds before their first run.
pub async fn create_jobs(masters: &[String], oracle: &Oracle) {
    for id in JOBS {
        let run = json!({"cmd": "sleep 1; exit 0", "cpus": 0.1, "mem": 32, "disk": 0});
        let body = json!({"id": id, "run": run, "schedules": [{"id": "s", "cron": "* * * * *"}]});
        // 409: an earlier attempt succeeded.
        ask_until(masters, "POST", "/v1/jobs", None, Some(&body), |a| matches!(a.status, 201 | 409)).await;
    }
    oracle.note("jobs created");
}

/// N11: checks that each scheduled time has exactly one run, and waits until the first one has ended.
pub async fn check_jobs(masters: &[String], oracle: &Oracle) -> Result<(), String> {
    for id in JOBS {
        let scheduled = |answer: &Response, is_ended: bool| -> Vec<String> {
            let runs = answer.body["runs"].as_array().cloned().unwrap_or_default();
            let runs = runs.iter().filter(|run| !is_ended || run["endedAt"].is_string());
            runs.map(|run| run["scheduledFor"].as_str().unwrap_or_default().to_owned()).collect()
        };
        let path = format!("/v1/jobs/{id}/history");
        let first = full_minute(1);
        let has_ended = |a: &Response| a.status == 200 && scheduled(a, true).contains(&first);
        let answer = ask_until(masters, "GET", &path, None, None, has_ended).await;
        let mut found = scheduled(&answer, false);
        found.sort();
        oracle.note(&format!("{id} ran for {found:?}"));
        let expected: Vec<String> = (1..=found.len()).map(full_minute).collect();
        if found != expected {
            return Err(format!("{id} ran for {found:?}"));
        }
    }
    Ok(())
}

/// Changes other apps at random. Now and then, restarts one and drains an agent.
pub async fn write_randomly(masters: &[String], oracle: &Oracle, drains_agents: bool) {
    let mut drained = None;
    for number in 1..=WRITES {
        if drains_agents && number % DRAIN_EVERY == 0 {
            activate(masters, drained.take()).await;
            drained = Some(drain_any(masters, oracle).await);
        }
        let app = ["/a", "/b", "/group/c"][usize::try_from(env::random_u64() % 3).unwrap_or(0)];
        let write = match env::random_u64() % 10 {
            0 => Write::Delete,
            _ => Write::Put { number, instances: env::random_u64() % 5 },
        };
        let key = format!("request-{number}");
        // Retries use the same idempotency key, as the documentation recommends.
        let mut answer = None;
        for _ in 0..4 {
            answer = send(random_master(masters), app, &write, &key).await;
            if answer.is_some_and(|status| status < 500) {
                break;
            }
        }
        oracle.wrote(app, write, answer);
        if number % RESTART_EVERY == 0 {
            let path = format!("/v2/apps{app}/restart?force=true");
            let host = masters.first().expect("a master");
            let answer = ask(host, "POST", &path, None, None).await.map(|answer| answer.status);
            oracle.note(&format!("{app} restart -> {answer:?}"));
        }
        pause(PAUSE_MAX_MILLIS).await;
    }
    activate(masters, drained).await;
}

/// Drains an agent, and returns the path of its drain.
async fn drain_any(masters: &[String], oracle: &Oracle) -> String {
    let has_agents = |answer: &Response| answer.body["agents"][0]["id"].is_string();
    let listed = ask_until(masters, "GET", "/v1/agents", None, None, has_agents).await.body;
    let agents = listed["agents"].as_array().expect("a list");
    let at = usize::try_from(env::random_u64()).unwrap_or(0) % agents.len();
    let agent = agents.get(at).expect("an agent");
    let path = format!("/v1/agents/{}/drain", agent["id"].as_str().expect("an id"));
    ask_until(masters, "POST", &path, None, None, |answer| answer.status == 200).await;
    oracle.note(&format!("{} drains", agent["hostname"]));
    path
}

async fn activate(masters: &[String], drain: Option<String>) {
    if let Some(path) = drain {
        ask_until(masters, "DELETE", &path, None, None, |answer| answer.status == 200).await;
    }
}

async fn send(host: &str, app: &str, write: &Write, key: &str) -> Option<u16> {
    let path = format!("/v2/apps{app}?force=true");
    let answer = match write {
        Write::Put { number, instances } => {
            ask(host, "PUT", &path, Some(key), Some(&definition(app, *number, *instances))).await
        }
        Write::Delete => ask(host, "DELETE", &path, Some(key), None).await,
    };
    answer.map(|answer| answer.status)
}

/// Waits until every app runs, and checks that no acknowledged write was lost.
pub async fn check_apps(masters: &[String], oracle: &Oracle) -> Result<(), String> {
    for app in oracle.apps() {
        let path = format!("/v2/apps{app}");
        let is_settled = |answer: &Response| {
            answer.status == 404
                || (answer.status == 200
                    && answer.body["app"]["tasksRunning"] == answer.body["app"]["instances"]
                    && answer.body["app"]["deployments"] == json!([]))
        };
        let answer = ask_until(masters, "GET", &path, None, None, is_settled).await;
        let found = (answer.status == 200).then(|| {
            let cmd = answer.body["app"]["cmd"].as_str().unwrap_or_default();
            cmd.trim_start_matches("serve ").parse::<u64>().unwrap_or(u64::MAX)
        });
        oracle.check_final(&app, found)?;
    }
    ask_until(masters, "GET", "/v2/deployments", None, None, |a| a.status == 200 && a.body == json!([]))
        .await;
    oracle.note("settled");
    Ok(())
}
