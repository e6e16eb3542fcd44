//! `GET /v2/openapi.json`: describes the HTTP API for tools, and for the page `/ui/#/api`.
//!
//! A new route needs a line in [`OPERATIONS`], and its bodies a schema in `openapi/schemas.json`. `tests/it/api/openapi.rs`
//! compares the document with the router and with the responses of other tests.

use std::sync::LazyLock;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use super::consul::is_consul_path;
use super::etag::ETag;
use super::extract::JSON;

const SCHEMAS: &str = include_str!("openapi/schemas.json");

const TEXT: &str = "text/plain";
const EVENTS: &str = "text/event-stream";
const BYTES: &str = "application/octet-stream";

struct Operation {
    /// Method and path. Ids of apps and groups may contain slashes.
    request: &'static str,
    summary: &'static str,
    /// Names in [`QUERY`], separated by spaces.
    query: &'static str,
    /// Schema of the request body; empty if there is none.
    body: &'static str,
    status: u16,
    /// Schema or media type of the response; empty if it has no body.
    response: &'static str,
}

const fn operation(
    request: &'static str,
    summary: &'static str,
    query: &'static str,
    body: &'static str,
    status: u16,
    response: &'static str,
) -> Operation {
    Operation { request, summary, query, body, status, response }
}

const OPERATIONS: &[Operation] = &[
    operation("GET /v2/apps", "List apps", "id cmd label embed stale", "", 200, "AppList"),
    operation("POST /v2/apps", "Create an app", "force", "App", 201, "App"),
    operation("PUT /v2/apps", "Create or change several apps", "force partialUpdate", "Apps", 200, "Started"),
    operation("PATCH /v2/apps", "Change several apps", "force", "Apps", 200, "Started"),
    operation("GET /v2/apps/{app}", "Show an app", "embed stale", "", 200, "OneApp"),
    operation(
        "PUT /v2/apps/{app}",
        "Create or change an app",
        "force partialUpdate imagesOf",
        "App",
        200,
        "Started",
    ),
    operation("PATCH /v2/apps/{app}", "Change an app", "force", "App", 200, "Started"),
    operation("DELETE /v2/apps/{app}", "Delete an app", "force", "", 200, "Started"),
    operation("GET /v2/apps/{group}/*", "List the apps in a group", "embed stale", "", 200, "AppsOfGroup"),
    operation("GET /v2/apps/{group}/*/tasks", "List the tasks in a group", "stale", "", 200, "Tasks"),
    operation("POST /v2/apps/{app}/restart", "Replace all instances", "force", "", 200, "Started"),
    operation("GET /v2/apps/{app}/explain", "Explain where instances run", "stale", "", 200, "Explanation"),
    operation("GET /v2/apps/{app}/versions", "List versions, the latest first", "stale", "", 200, "Versions"),
    operation("GET /v2/apps/{app}/versions/{version}", "Show an earlier version", "stale", "", 200, "App"),
    operation("GET /v2/apps/{app}/tasks", "List the tasks of an app", "stale", "", 200, "Tasks"),
    operation("DELETE /v2/apps/{app}/tasks", "Kill tasks", "host scale wipe force", "", 200, "Tasks"),
    operation("DELETE /v2/apps/{app}/tasks/{task}", "Kill a task", "scale wipe force", "", 200, "OneTask"),
    operation("GET /v2/groups", "Show the root group", "embed stale", "", 200, "Group"),
    operation("POST /v2/groups", "Create a group", "force", "Group", 201, "Started"),
    operation("PUT /v2/groups", "Change the root group", "force dryRun", "Group", 200, "GroupChange"),
    operation("DELETE /v2/groups", "Delete all apps and groups", "force", "", 200, "Started"),
    operation("GET /v2/groups/{group}", "Show a group", "embed stale", "", 200, "Group"),
    operation("POST /v2/groups/{group}", "Create a group in a group", "force", "Group", 201, "Started"),
    operation(
        "PUT /v2/groups/{group}",
        "Create or change a group",
        "force dryRun",
        "Group",
        200,
        "GroupChange",
    ),
    operation("PATCH /v2/groups/{group}", "Set the role of new apps", "", "GroupRole", 200, ""),
    operation("DELETE /v2/groups/{group}", "Delete a group and all in it", "force", "", 200, "Started"),
    operation("GET /v2/groups/{group}/apps", "List the apps in a group", "embed stale", "", 200, "Apps"),
    operation("GET /v2/groups/{group}/versions", "List versions of a group", "stale", "", 200, "VersionList"),
    operation(
        "GET /v2/groups/{group}/versions/{version}",
        "Show an earlier version",
        "embed stale",
        "",
        200,
        "Group",
    ),
    operation("GET /v2/pods", "List pods", "stale", "", 200, "Pods"),
    operation("POST /v2/pods", "Create a pod", "force", "Pod", 201, "Pod"),
    operation("GET /v2/pods/{pod}", "Show a pod", "stale", "", 200, "Pod"),
    operation("PUT /v2/pods/{pod}", "Create or replace a pod", "force imagesOf", "Pod", 200, "Pod"),
    operation("DELETE /v2/pods/{pod}", "Delete a pod", "force", "", 202, ""),
    operation("GET /v2/pods/::status", "Show the state of all pods", "stale", "", 200, "PodStatuses"),
    operation("GET /v2/pods/{pod}::status", "Show the state of a pod", "stale", "", 200, "PodStatus"),
    operation("GET /v2/pods/{pod}::versions", "List versions of a pod", "stale", "", 200, "VersionList"),
    operation("GET /v2/pods/{pod}::versions/{version}", "Show an earlier version", "stale", "", 200, "Pod"),
    operation(
        "DELETE /v2/pods/{pod}::instances",
        "Kill instances",
        "wipe",
        "InstanceIds",
        200,
        "PodInstances",
    ),
    operation(
        "DELETE /v2/pods/{pod}::instances/{instance}",
        "Kill an instance",
        "wipe",
        "",
        200,
        "PodInstance",
    ),
    operation("GET /v2/tasks", "List tasks", "status stale", "", 200, "Tasks"),
    operation("POST /v2/tasks/delete", "Kill tasks by id", "scale wipe force", "TaskIds", 200, "Tasks"),
    operation("GET /v2/deployments", "List running deployments", "stale", "", 200, "Deployments"),
    operation("DELETE /v2/deployments/{deployment}", "Undo a deployment", "force", "", 200, "Started"),
    operation("GET /v2/queue", "List pending instances", "embed stale", "", 200, "Queue"),
    operation("DELETE /v2/queue/{app}/delay", "Reset the launch backoff of an app", "", "", 204, ""),
    operation(
        "GET /v2/events",
        "Follow events in Marathon's format",
        "event_type plan-format",
        "",
        200,
        EVENTS,
    ),
    operation("GET /v2/info", "Show settings", "stale", "", 200, "Info"),
    operation("GET /v2/leader", "Show the address of the leader", "", "", 200, "Leader"),
    operation("DELETE /v2/leader", "Let another master lead", "", "", 200, "Message"),
    operation("GET /v2/plugins", "List plugins; there are none", "", "", 200, "Plugins"),
    operation("GET /v2/openapi.json", "Show this document", "", "", 200, "Document"),
    operation("GET /v1/agents", "List agents", "stale", "", 200, "AgentList"),
    operation("DELETE /v1/agents/{agent}", "Remove a lost agent", "force", "", 200, "Agent"),
    operation("GET /v1/agents/{agent}/drain", "Show an agent and its drain", "stale", "", 200, "Agent"),
    operation("POST /v1/agents/{agent}/drain", "Drain an agent", "", "DrainRequest", 200, "Agent"),
    operation("DELETE /v1/agents/{agent}/drain", "End a drain", "", "", 200, "Agent"),
    operation("GET /v1/apps/{app}/logs", "Read the output of an app", LOG_PARAMETERS, "", 200, TEXT),
    operation("GET /v1/deployments", "List deployments", "ended stale", "", 200, "DeploymentList"),
    operation("GET /v1/deployments/{deployment}", "Show a deployment", "stale", "", 200, "Upgrade"),
    operation("POST /v1/deployments/{deployment}/pause", "Pause an upgrade", "", "", 200, "Upgrade"),
    operation(
        "POST /v1/deployments/{deployment}/promote",
        "Promote an upgrade that is in its canary or bake phase",
        "",
        "",
        200,
        "Upgrade",
    ),
    operation("POST /v1/deployments/{deployment}/resume", "Resume a paused upgrade", "", "", 200, "Upgrade"),
    operation(
        "GET /v1/endpoints",
        "List service ports with their instances",
        "app stale",
        "",
        200,
        "Endpoints",
    ),
    operation("GET /v1/events", "List events", "app kind since limit stale", "", 200, "EventList"),
    operation("GET /v1/flags", "List feature flags", "user stale", "", 200, "FlagList"),
    operation("GET /v1/flags/{flag}", "Show a flag with its history", "stale", "", 200, "Flag"),
    operation("PUT /v1/flags/{flag}", "Create or change a flag", "", "FlagUpdate", 200, "Flag"),
    operation("DELETE /v1/flags/{flag}", "Delete a flag", "", "", 200, "Flag"),
    operation("GET /v1/images", "List digests of images, and pulls", "app stale", "", 200, "ImageList"),
    operation("GET /v1/index", "Show the index of the latest change", "stale", "", 200, "StateIndex"),
    operation("GET /v1/instances", "List all instances in compact form", "stale", "", 200, "InstanceTable"),
    operation("GET /v1/members", "List masters", "", "", 200, "MemberList"),
    operation("POST /v1/members/replace", "Replace a lost master", "", "ReplaceRequest", 200, "Message"),
    operation("GET /v1/offers", "List free resources", "stale", "", 200, "Offers"),
    operation("GET /v1/rebalance", "Plan moves", "maxMoves maxMovesPerApp stale", "", 200, "MovePlan"),
    operation(
        "POST /v1/rebalance",
        "Start moves",
        "maxMoves maxMovesPerApp",
        "DeprecatedMoveLimits",
        200,
        "MovePlan",
    ),
    operation("DELETE /v1/rebalance", "Cancel moves", "", "", 200, "Cancelled"),
    operation(
        "GET /v1/resilience",
        "List agents whose loss would leave instances pending",
        "stale",
        "",
        200,
        "Resilience",
    ),
    operation("GET /v1/status", "Show what needs attention", "stale", "", 200, "Status"),
    operation("POST /v1/tasks/{task}/exec", "Run a command in a task", "", "", 101, ""),
    operation("GET /v1/tasks/{task}/files", "Read a sandbox", "path", "", 200, BYTES),
    operation("GET /v1/tasks/{task}/logs", "Read the output of a task", LOG_PARAMETERS, "", 200, TEXT),
    operation(
        "GET /v1/usage",
        "Show CPU usage, memory usage and HTTP traffic",
        "app stale",
        "",
        200,
        "Usage",
    ),
    operation("POST /v1/what-if", "Simulate changes", "force stale", "WhatIf", 200, "Outcome"),
    operation("GET /v1/jobs", "List jobs", "embed stale", "", 200, "Jobs"),
    operation("POST /v1/jobs", "Create a job", "", "Job", 201, "Job"),
    operation("GET /v1/jobs/{job}", "Show a job", "embed stale", "", 200, "Job"),
    operation("PUT /v1/jobs/{job}", "Change a job, and keep its schedules", "", "Job", 200, "Job"),
    operation("DELETE /v1/jobs/{job}", "Delete a job", "stopCurrentJobRuns", "", 200, "Job"),
    operation("GET /v1/jobs/{job}/schedules", "List schedules", "stale", "", 200, "Schedules"),
    operation("POST /v1/jobs/{job}/schedules", "Add a schedule", "", "Schedule", 201, "Schedule"),
    operation("GET /v1/jobs/{job}/schedules/{schedule}", "Show a schedule", "stale", "", 200, "Schedule"),
    operation(
        "PUT /v1/jobs/{job}/schedules/{schedule}",
        "Replace a schedule",
        "",
        "Schedule",
        200,
        "Schedule",
    ),
    operation("DELETE /v1/jobs/{job}/schedules/{schedule}", "Remove a schedule", "", "", 200, ""),
    operation("GET /v1/jobs/{job}/runs", "List active runs", "stale", "", 200, "Runs"),
    operation("POST /v1/jobs/{job}/runs", "Start a run", "", "", 201, "Run"),
    operation("GET /v1/jobs/{job}/runs/{run}", "Show an active run", "stale", "", 200, "Run"),
    operation("POST /v1/jobs/{job}/runs/{run}/actions/stop", "Stop a run", "", "", 200, "Run"),
    operation(
        "GET /v1/jobs/{job}/history",
        "List runs with their results",
        "run stale",
        "",
        200,
        "JobHistory",
    ),
    operation("GET /v1/jobs/{job}/explain", "Explain why runs wait", "run stale", "", 200, "JobExplanation"),
    operation("GET /v1/queue", "List runs that wait for an agent", "stale", "", 200, "JobQueue"),
    operation("GET /v1/metrics", "Show metrics of job runs", "stale", "", 200, "Metrics"),
    operation("GET /v1/kv/{key}", "Read a key, or all with this prefix", KEY_PARAMETERS, "", 200, "Entries"),
    operation("PUT /v1/kv/{key}", "Write a value", "cas acquire release flags", BYTES, 200, "Succeeded"),
    operation(
        "DELETE /v1/kv/{key}",
        "Delete a key, or all with this prefix",
        "recurse cas",
        "",
        200,
        "Succeeded",
    ),
    operation("PUT /v1/txn", "Change several keys together", "", "Transaction", 200, "ConsulJson"),
    operation(
        "PUT /v1/session/create",
        "Create a session, which can hold locks",
        "",
        "NewSession",
        200,
        "SessionId",
    ),
    operation("PUT /v1/session/renew/{session}", "Restart the TTL of a session", "", "", 200, "Sessions"),
    operation(
        "PUT /v1/session/destroy/{session}",
        "End a session, and release its locks",
        "",
        "",
        200,
        "Succeeded",
    ),
    operation("GET /v1/session/info/{session}", "Show a session", BLOCKING_PARAMETERS, "", 200, "Sessions"),
    operation(
        "GET /v1/session/node/{node}",
        "List the sessions of a node",
        BLOCKING_PARAMETERS,
        "",
        200,
        "Sessions",
    ),
    operation("GET /v1/session/list", "List sessions", BLOCKING_PARAMETERS, "", 200, "Sessions"),
    operation("GET /v1/catalog/datacenters", "Show the name of the datacenter", "", "", 200, "ConsulJson"),
    operation(
        "GET /v1/catalog/services",
        "List services with their tags",
        NODE_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/catalog/service/{service}",
        "List instances",
        SERVICE_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation("GET /v1/catalog/nodes", "List agents and masters", NODE_PARAMETERS, "", 200, "ConsulJson"),
    operation(
        "GET /v1/catalog/node/{node}",
        "List the services on a node",
        BLOCKING_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/catalog/node-services/{node}",
        "Show the services on a node as a list",
        BLOCKING_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/health/service/{service}",
        "List instances with their checks",
        "passing tag node-meta index wait stale",
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/health/checks/{service}",
        "List checks of a service",
        NODE_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/health/node/{node}",
        "List checks on a node",
        BLOCKING_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/health/state/{state}",
        "List checks in a state",
        NODE_PARAMETERS,
        "",
        200,
        "ConsulJson",
    ),
    operation("GET /v1/agent/self", "Show the master that answers", "", "", 200, "ConsulJson"),
    operation("GET /v1/agent/members", "List machines", "", "", 200, "ConsulJson"),
    operation("GET /v1/agent/services", "List instances of all services", "node", "", 200, "ConsulJson"),
    operation("GET /v1/agent/service/{id}", "Show an instance", "", "", 200, "ConsulJson"),
    operation("GET /v1/agent/checks", "List checks of all instances", "node", "", 200, "ConsulJson"),
    operation(
        "GET /v1/agent/health/service/name/{service}",
        "Show the state of a service",
        "format",
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "GET /v1/agent/health/service/id/{id}",
        "Show the state of an instance",
        "format",
        "",
        200,
        "ConsulJson",
    ),
    operation(
        "PUT /v1/agent/service/register",
        "Register a service; no effect, and only for tasks that platformd runs",
        "",
        "ConsulJson",
        200,
        "",
    ),
    operation("PUT /v1/agent/service/deregister/{id}", "Deregister a service; no effect", "", "", 200, ""),
    operation(
        "PUT /v1/agent/check/{action}/{check}",
        "Update the status of a check; no effect",
        "",
        "",
        200,
        "",
    ),
    operation("GET /v1/status/leader", "Show the address of the leader", "", "", 200, "ConsulJson"),
    operation("GET /v1/status/peers", "List the addresses of masters", "", "", 200, "ConsulJson"),
    operation("POST /v0/scheduled-jobs", "Create a job with its schedule", "", "Job", 201, "Job"),
    operation("PUT /v0/scheduled-jobs/{job}", "Change a job and its schedule", "", "Job", 200, "Job"),
    operation("GET /info", "Show the version of Metronome's API", "", "", 200, "JobInfo"),
    operation("GET /leader", "Show the address of the leader", "", "", 200, "Leader"),
    operation("GET /ping", "Check whether this master is up", "", "", 200, TEXT),
    operation("GET /ready", "Check whether this master can serve", "", "", 200, "Ready"),
    operation("GET /metrics", "Read metrics for Prometheus", "", "", 200, TEXT),
    operation(
        "GET /metrics/prometheus",
        "Read metrics in Prometheus format, whatever the Accept header",
        "",
        "",
        200,
        TEXT,
    ),
];

/// Further responses that are not errors: request, status, description and schema.
const OTHER_RESPONSES: &[(&str, &str, &str, &str)] = &[
    ("PUT /v2/apps/{app}", "201", "The app is new", "Started"),
    ("DELETE /v2/deployments/{deployment}", "202", "With force=true: cancelled, and nothing is undone", ""),
    ("GET /ping", "204", "The Accept header allows no text response", ""),
];

const LOG_PARAMETERS: &str = "follow tail since previous timestamps";
const BLOCKING_PARAMETERS: &str = "index wait stale";
const KEY_PARAMETERS: &str = "raw recurse keys separator index wait stale";
const NODE_PARAMETERS: &str = "node-meta index wait stale";
const SERVICE_PARAMETERS: &str = "tag node-meta index wait stale";

const FLAG: &str = "boolean";
const STRING: &str = "string";
const NUMBER: &str = "integer";

/// Query parameters with type and description.
const QUERY: &[(&str, &str, &str)] = &[
    (
        "acquire",
        STRING,
        "Acquire the key's lock for this session; the write fails if another session holds it",
    ),
    ("app", STRING, "Only this app; for events also a group"),
    ("cas", NUMBER, "Only if the key has this ModifyIndex; 0: only if it does not exist"),
    ("cmd", STRING, "Only apps whose command contains this"),
    ("dryRun", FLAG, "Return the steps of the deployment, and change nothing"),
    (
        "embed",
        STRING,
        "Further parts of the response, such as apps.tasks, or apps.pods to list pods, too. May be repeated",
    ),
    ("ended", FLAG, "List recently ended deployments instead of running ones"),
    ("event_type", STRING, "Only events of this type. May be repeated"),
    ("flags", NUMBER, "A number for clients, stored with the value"),
    ("follow", FLAG, "Continue with new output"),
    ("force", FLAG, "Replace running deployments of the same apps. Defaults to true when deleting an app"),
    ("format", STRING, "'text' returns only the state"),
    ("host", STRING, "Only tasks on this host"),
    ("id", STRING, "Only apps whose path contains this"),
    ("index", NUMBER, "Wait until the result is newer than this X-Consul-Index"),
    ("keys", FLAG, "Only the names of all keys with this prefix"),
    ("kind", STRING, "Only events of these kinds, separated by commas"),
    ("label", STRING, "Only apps with these labels, such as tier==web,team in (a,b)"),
    ("limit", NUMBER, "Maximum number of events"),
    ("maxMoves", NUMBER, "Maximum number of concurrent moves"),
    ("maxMovesPerApp", NUMBER, "Maximum number of concurrent moves per app"),
    ("node", STRING, "Only on this agent"),
    ("node-meta", STRING, "Only agents with this attribute, such as rack:r1. May be repeated"),
    ("imagesOf", STRING, "Run the images that this earlier version ran, instead of resolving their tags"),
    ("partialUpdate", FLAG, "On by default: keep fields that the body does not contain"),
    ("passing", FLAG, "Only instances that get requests"),
    ("path", STRING, "File or directory in the sandbox"),
    (
        "plan-format",
        STRING,
        "By default, plans contain empty groups for old clients. 'light' omits these groups",
    ),
    ("previous", FLAG, "The output of the last failed task"),
    ("raw", FLAG, "The value alone"),
    ("recurse", FLAG, "All keys with this prefix"),
    ("release", STRING, "Release the lock of this session"),
    ("run", STRING, "Only this run"),
    ("scale", FLAG, "Reduce the number of instances instead of replacing the tasks"),
    ("separator", STRING, "With keys: cut names after the next separator"),
    (
        "since",
        STRING,
        "Only entries after this time. Events also accept an event id, logs a number of seconds",
    ),
    (
        "stale",
        FLAG,
        "Let this master answer from its own copy of the state, which may be older than the leader's",
    ),
    ("status", STRING, "Only tasks with this status: running or staging. May be repeated"),
    ("stopCurrentJobRuns", FLAG, "Stop active runs; otherwise they prevent the deletion"),
    ("tag", STRING, "Only instances with this tag. May be repeated"),
    ("tail", NUMBER, "Only the last lines"),
    ("timestamps", FLAG, "Start each line with its time"),
    ("user", STRING, "Also evaluate flags with a percentage rollout for this user"),
    ("wait", STRING, "With index: longest wait, such as 30s. 5m by default"),
    ("wipe", FLAG, "Delete the instances and create new ones, instead of relaunching their tasks"),
];

static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let mut paths = Map::new();
    for operation in OPERATIONS {
        let (method, path) = operation.request.split_once(' ').unwrap_or_default();
        let entry = paths.entry(path).or_insert_with(|| json!({ "parameters": path_parameters(path) }));
        if let Some(entry) = entry.as_object_mut() {
            entry.insert(method.to_lowercase(), operation_json(operation, path));
        }
    }
    let info = json!({
        "title": "platformd",
        "version": env!("CARGO_PKG_VERSION"),
        "description": "Marathon's API is below /v2, platformd's own and that of Consul below /v1. Paths of apps may be encoded as one segment \
                        (team%2Fweb) or written with slashes.",
        "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
    });
    let (info, paths) = (info.to_string(), Value::Object(paths).to_string());
    format!(
        "{{\"openapi\":\"3.1.0\",\"info\":{info},\"servers\":[{{\"url\":\"/\"}}],\"security\":[{{}},{{\"password\":[]}}],\
         \"paths\":{paths},\"components\":{{\"securitySchemes\":{{\"password\":{{\"type\":\"http\",\"scheme\":\"basic\"}}}},\
         \"schemas\":{SCHEMAS}}}}}"
    )
});

/// The document as JSON.
pub fn openapi() -> &'static str {
    &DOCUMENT
}

/// `GET /v2/openapi.json`
pub(super) async fn document(headers: HeaderMap) -> Response {
    let respond = || ([(header::CONTENT_TYPE, JSON)], openapi()).into_response();
    ETag::of(openapi().as_bytes()).respond(&headers, respond)
}

fn path_parameters(path: &str) -> Vec<Value> {
    let names = path.split('{').skip(1).filter_map(|rest| rest.split('}').next());
    names
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .collect()
}

fn operation_json(operation: &Operation, path: &str) -> Value {
    let query = QUERY.iter().filter(|(name, ..)| operation.query.split(' ').any(|known| known == *name));
    let query = query.map(|(name, kind, description)| {
        json!({ "name": name, "in": "query", "description": description, "schema": { "type": kind } })
    });
    let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
    let tag = if is_below(&["/v2/"]) {
        "Apps (Marathon's API)"
    } else if is_below(&["/v0/", "/v1/jobs", "/v1/queue", "/v1/metrics", "/info", "/leader"]) {
        "Jobs (Metronome's API)"
    } else if is_consul_path(path) {
        "Discovery, keys and locks (Consul's API)"
    } else if is_below(&["/v1/"]) {
        "Cluster and upgrades"
    } else {
        "Monitoring"
    };
    let mut responses = Map::new();
    responses.insert(operation.status.to_string(), response_json("Success", operation.response));
    for (_, status, description, schema) in OTHER_RESPONSES.iter().filter(|it| it.0 == operation.request) {
        responses.insert((*status).to_owned(), response_json(description, schema));
    }
    let error = if is_consul_path(path) { TEXT } else { "Error" };
    if is_consul_path(path) {
        let moved = "The path has empty or relative parts. Location has the path without them";
        responses.insert("301".to_owned(), response_json(moved, ""));
    }
    responses.insert("default".to_owned(), response_json("Error", error));
    let mut fields = Map::from_iter([
        ("summary".to_owned(), json!(operation.summary)),
        ("tags".to_owned(), json!([tag])),
        ("parameters".to_owned(), query.collect()),
        ("responses".to_owned(), Value::Object(responses)),
    ]);
    if !operation.body.is_empty() {
        let is_required = !operation.body.starts_with("Deprecated");
        let body = json!({ "required": is_required, "content": content(operation.body) });
        fields.insert("requestBody".to_owned(), body);
    }
    Value::Object(fields)
}

fn response_json(description: &str, schema: &str) -> Value {
    if schema.is_empty() {
        return json!({ "description": description });
    }
    json!({ "description": description, "content": content(schema) })
}

/// `schema` is a name in the document, or a media type.
fn content(schema: &str) -> Value {
    if schema.contains('/') {
        return json!({ schema: { "schema": { "type": "string" } } });
    }
    json!({ JSON: { "schema": { "$ref": format!("#/components/schemas/{schema}") } } })
}
