//! Stored data of a release opens whole.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Value};

use super::cluster::{PROJECT_AGENT, RecordedCluster};
use super::{recording, removed};
use crate::spawned::eventually;

/// Every recorded field has an equal value, unless it is [`removed`]. Answers may have further fields.
pub fn check_answers(cluster: &RecordedCluster, release: &str) {
    let text = std::fs::read_to_string(recording(release, "answers.json")).unwrap();
    let answers: Map<String, Value> = serde_json::from_str(&text).unwrap();
    let mut differences = Vec::new();
    for (path, mut recorded) in answers {
        // Each election adds entries to the log.
        recorded.as_object_mut().map(|fields| fields.remove("index"));
        drop_removed_fields(&path, "", &mut recorded);
        let found = eventually(&format!("the master answers {path}"), || cluster.get(&path));
        compare(&format!("{path} "), &recorded, Some(&found), &mut differences);
    }
    assert!(differences.is_empty(), "answers differ from those of {release}:\n{}", differences.join("\n"));
}

fn drop_removed_fields(request: &str, path: &str, value: &mut Value) {
    match value {
        Value::Object(fields) => fields.retain(|name, field| {
            let path = format!("{path}.{name}");
            drop_removed_fields(request, &path, field);
            !removed::is_field(request, &path)
        }),
        Value::Array(items) => {
            items.iter_mut().for_each(|item| drop_removed_fields(request, &format!("{path}[]"), item));
        }
        _ => {}
    }
}

fn compare(path: &str, recorded: &Value, found: Option<&Value>, differences: &mut Vec<String>) {
    match (recorded, found) {
        (Value::Object(fields), Some(Value::Object(found))) => {
            for (name, value) in fields {
                compare(&format!("{path}.{name}"), value, found.get(name), differences);
            }
        }
        (Value::Array(items), Some(Value::Array(found))) if items.len() == found.len() => {
            for (at, item) in items.iter().enumerate() {
                compare(&format!("{path}[{at}]"), item, found.get(at), differences);
            }
        }
        // The list has all known settings. Those of later releases follow, and must have no value.
        (Value::Array(items), Some(Value::Array(found)))
            if path == "/v1/settings .settings" && found.len() > items.len() =>
        {
            let (known, added) = found.split_at(items.len());
            compare(path, recorded, Some(&known.into()), differences);
            differences.extend(
                added.iter().filter(|it| !it["value"].is_null()).map(|it| format!("{path}: has {it}")),
            );
        }
        (Value::String(recorded), Some(Value::String(found))) if path.ends_with(".nextRunAt") => {
            if !is_next_daily_run(recorded, found) {
                differences.push(format!("{path}: was {recorded}, is {found}, not the next such time"));
            }
        }
        // Not stored: the leader has this measurement once it has run for a whole period.
        (Value::Null, Some(found))
            if path.starts_with("/v1/autoscaling ")
                && path.ends_with(".requestsPerSecond")
                && *found == 0 => {}
        (_, Some(found)) if recorded == found => {}
        (_, Some(found)) => differences.push(format!("{path}: was {recorded}, is {found}")),
        (_, None) => differences.push(format!("{path}: was {recorded}, is missing")),
    }
}

/// The recorded schedules run daily, so their next run has the recorded time of day, and a date that moves with the clock.
fn is_next_daily_run(recorded: &str, found: &str) -> bool {
    let time_of_day = |text: &str| text.split_once('T').map(|(_, time)| time.to_owned());
    let remaining = found.parse::<Timestamp>().unwrap().duration_since(Timestamp::now());
    // That time may have passed since the master answered.
    let next_day = SignedDuration::from_mins(-1)..=SignedDuration::from_hours(24);
    time_of_day(recorded) == time_of_day(found) && next_day.contains(&remaining)
}

/// The master accepts the agent's identity token, and the agent reads its task records. The processes of the recording are
/// gone, so it reports their end and gets new tasks. Returns its HTTP address.
pub fn check_agent_returns(cluster: &mut RecordedCluster) -> String {
    let list =
        |cluster: &RecordedCluster, name: &str, path: &str| cluster.get(path)?[name].as_array().cloned();
    let old_tasks = list(cluster, "tasks", "/v2/tasks").unwrap();
    let old_agents = list(cluster, "agents", "/v1/agents").unwrap();
    // Recordings before 0.4.0 leave out the volumes of this agent, without which their apps would rightly wait.
    for volume in list(cluster, "volumes", "/v1/volumes").unwrap() {
        if volume["hostname"] == "node-a" && volume["status"] == "inUse" {
            let dir = format!("node-a/volumes/{}/data", volume["id"].as_str().unwrap());
            std::fs::create_dir_all(cluster.path(&dir)).unwrap();
        }
    }
    let address = cluster.start_agent("node-a");
    assert_eq!(
        list(cluster, "agents", "/v1/agents").unwrap().len(),
        old_agents.len(),
        "node-a has kept its id"
    );
    assert!(!cluster.output("node-a").contains("damaged"), "{}", cluster.output("node-a"));
    // Instances of this app wait for its upgrade, and the agent of the projects stays away.
    let is_replaced = |task: &&Value| {
        task["state"] == "TASK_RUNNING" && task["appId"] != "/upgrading" && task["host"] != PROJECT_AGENT
    };
    eventually("all tasks run again", || {
        let tasks = list(cluster, "tasks", "/v2/tasks")?;
        let is_new = |task: &&Value| old_tasks.iter().all(|old| old["id"] != task["id"]);
        let running = tasks.iter().filter(is_replaced).filter(is_new).count();
        (running == old_tasks.iter().filter(is_replaced).count()).then_some(())
    });
    address
}

/// The snapshot has an upgrade that waits for an agent in rack `r9`.
pub fn check_upgrade_continues(cluster: &mut RecordedCluster) {
    let app = |cluster: &RecordedCluster| Some(cluster.get("/v2/apps/upgrading")?["app"].clone());
    assert_eq!(app(cluster).unwrap()["deployments"].as_array().unwrap().len(), 1);
    cluster.start_agent("node-d");
    eventually("the upgrade finishes", || {
        let app = app(cluster)?;
        let hosts: Vec<&Value> = app["tasks"].as_array()?.iter().map(|task| &task["host"]).collect();
        (app["deployments"].as_array()?.is_empty() && hosts == ["node-d"]).then_some(())
    });
}
