//! `/master/state` and its relatives.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Map, Value, json};

use super::cluster::{Cluster, describe, is_listed, sum};
use crate::context::Context;
use crate::extract::Query;
use crate::http::headers::JSON;
use crate::mesos::wire::MesosError;
use platformd_core::domain::ANY_ROLE;
use platformd_core::mesos::endpoints::{self as json, fields, list, merged};
use platformd_core::mesos::{self, Id, Json, Nanoseconds, Task, TaskState, operator};

/// Default of `limit` in `/master/tasks`. Source: Mesos.
const TASKS_DEFAULT: usize = 100;

/// JSON whose long lists are converted one item at a time, since a [`Value`] takes ten times the memory of its text.
enum Document<'a> {
    Object(Value, Vec<(&'static str, Document<'a>)>),
    List(Vec<Document<'a>>),
    Tasks(Vec<&'a Task>),
    Agents(&'a [operator::Agent], &'a dyn Fn(&operator::Agent) -> Value),
}

impl Serialize for Document<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Object(short, long) => {
                let mut object = serializer.serialize_map(None)?;
                for (name, value) in short.as_object().into_iter().flatten() {
                    object.serialize_entry(name, value)?;
                }
                for (name, value) in long {
                    object.serialize_entry(name, value)?;
                }
                object.end()
            }
            Self::List(items) => items.serialize(serializer),
            Self::Tasks(tasks) => serializer.collect_seq(tasks.iter().map(|task| json::task(task))),
            Self::Agents(agents, convert) => serializer.collect_seq(agents.iter().map(convert)),
        }
    }
}

impl Document<'_> {
    fn into_bytes(self) -> Vec<u8> {
        serde_json::to_vec(&self).unwrap_or_default()
    }
}

async fn respond(
    context: &Context,
    query: Query,
    build: fn(&Cluster, &Query) -> Vec<u8>,
) -> Result<Response, MesosError> {
    let function = query.get("jsonp").map(str::to_owned);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.".contains(&byte);
    if function.as_ref().is_some_and(|name| name.is_empty() || !name.bytes().all(is_plain)) {
        return Err(MesosError::bad_request("Invalid jsonp: expected letters, digits, '_' and '.'"));
    }
    let body = describe(context, query.is_stale(), move |cluster| build(&cluster, &query)).await?;
    let Some(function) = function else { return Ok(([(header::CONTENT_TYPE, JSON)], body).into_response()) };
    // Otherwise a page of any site could load the response as a script, with the credentials of the browser.
    let headers = [("content-type", "text/javascript"), ("cross-origin-resource-policy", "same-origin")];
    Ok((headers, [function.as_bytes(), b"(", &body, b");"].concat()).into_response())
}

#[expect(clippy::cast_precision_loss, reason = "milliseconds suffice")]
fn seconds(time: Option<&Nanoseconds>) -> f64 {
    time.map_or(0.0, |time| (time.nanoseconds / 1_000_000) as f64 / 1000.0)
}

fn text(id: Option<&Id>) -> &str {
    id.map_or("", |id| &id.value)
}

/// The fields that `state` and `state-summary` have in common.
fn master_fields(cluster: &Cluster) -> Map<String, Value> {
    let hostname = cluster.master.master_info.as_ref().and_then(|info| info.hostname.as_deref());
    let name = cluster.state.cluster.as_ref().map(ToString::to_string);
    Map::from_iter([("hostname".to_owned(), json!(hostname)), ("cluster".to_owned(), json!(name))])
}

fn agent_json(agent: &operator::Agent, more: Value) -> Value {
    let info = &agent.agent_info;
    let mut all = json::agent_resources(&agent.total_resources);
    all.extend(more.as_object().cloned().unwrap_or_default());
    let own = json!({
        "id": text(info.id.as_ref()),
        "hostname": info.hostname,
        "port": info.port,
        "attributes": json::attributes(&info.attributes),
        "domain": info.domain.as_ref().map(|domain| Json(domain)),
        "pid": agent.pid,
        "registered_time": seconds(agent.registered_time.as_ref()),
        "used_resources": json::resources(&agent.allocated_resources),
        "offered_resources": json::resources(&agent.offered_resources),
        "active": agent.active,
        "deactivated": agent.deactivated,
        "version": agent.version,
        "capabilities": ["MULTI_ROLE", "HIERARCHICAL_ROLE", "RESERVATION_REFINEMENT"],
    });
    merged(all, own)
}

fn framework_summary(framework: &operator::Framework) -> Map<String, Value> {
    let info = &framework.framework_info;
    let capabilities: Vec<&str> = info.capabilities.iter().filter_map(|it| Some(it.r#type?.name())).collect();
    let summary = json!({
        "id": text(info.id.as_ref()),
        "name": info.name,
        "hostname": info.hostname.as_deref().unwrap_or_default(),
        "webui_url": info.webui_url.as_deref().unwrap_or_default(),
        "used_resources": json::resources(&framework.allocated_resources),
        "offered_resources": json::resources(&framework.offered_resources),
        "capabilities": capabilities,
        "active": framework.active,
        "connected": framework.connected,
        "recovered": framework.recovered,
    });
    summary.as_object().cloned().unwrap_or_default()
}

fn framework_json(framework: &operator::Framework, executors: &[operator::Executor]) -> Value {
    let info = &framework.framework_info;
    let has_roles = info.has_capability(mesos::CapabilityType::MultiRole);
    let offer = |offer: &mesos::Offer| {
        json!({
            "id": offer.id.value,
            "framework_id": offer.framework_id.value,
            "slave_id": offer.agent_id.value,
            "allocation_info": offer.allocation_info.as_ref().map(|it| Json(it)),
            "resources": json::resources(&offer.resources),
        })
    };
    let executor = |operator::Executor { executor_info: executor, agent_id }: &operator::Executor| {
        json!({
            "executor_id": executor.executor_id.value,
            "name": executor.name.as_deref().unwrap_or_default(),
            "framework_id": text(info.id.as_ref()),
            "slave_id": agent_id.value,
            "resources": json::resources(&executor.resources),
            "role": json::allocated_role(&executor.resources),
        })
    };
    let executors = executors.iter().filter(|executor| executor.executor_info.framework_id == info.id);
    let more = json!({
        "user": info.user,
        "principal": info.principal,
        "roles": has_roles.then_some(&info.roles),
        "role": (!has_roles).then(|| info.role.as_deref().unwrap_or(ANY_ROLE)),
        "checkpoint": info.checkpoint,
        "failover_timeout": info.failover_timeout.min(f64::MAX),
        "registered_time": seconds(framework.registered_time.as_ref()),
        "unregistered_time": seconds(framework.unregistered_time.as_ref()),
        "resources": json::resources(framework.allocated_resources.iter().chain(&framework.offered_resources)),
        "labels": json::labels(info.labels.as_ref()),
        "offers": framework.offers.iter().map(offer).collect::<Value>(),
        "executors": executors.map(executor).collect::<Value>(),
    });
    merged(framework_summary(framework), more)
}

/// `frameworks` and `completed_frameworks`, with their tasks.
fn framework_lists<'a>(
    cluster: &Cluster,
    tasks: &'a [Task],
    only: Option<&str>,
) -> Vec<(&'static str, Document<'a>)> {
    let (all, executors) = (cluster.frameworks(), cluster.executors());
    let mut by_framework: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    tasks.iter().for_each(|task| by_framework.entry(&task.framework_id.value).or_default().push(task));
    let document = |framework: &operator::Framework| {
        let own = by_framework.get(text(framework.framework_info.id.as_ref()));
        let select = |is_selected: fn(TaskState) -> bool| {
            Document::Tasks(
                own.into_iter().flatten().copied().filter(|task| is_selected(task.state)).collect(),
            )
        };
        let lists = vec![
            ("tasks", select(|state| !state.is_terminal() && state != TaskState::Unreachable)),
            ("unreachable_tasks", select(|state| state == TaskState::Unreachable)),
            ("completed_tasks", select(TaskState::is_terminal)),
        ];
        Document::Object(framework_json(framework, &executors), lists)
    };
    let list = |frameworks: &[operator::Framework]| {
        let is_wanted =
            |it: &&operator::Framework| only.is_none_or(|id| id == text(it.framework_info.id.as_ref()));
        Document::List(frameworks.iter().filter(is_wanted).map(&document).collect())
    };
    vec![("frameworks", list(&all.frameworks)), ("completed_frameworks", list(&all.completed_frameworks))]
}

/// `GET /master/state`
pub(in crate::mesos) async fn state(
    State(context): State<Context>,
    query: Query,
) -> Result<Response, MesosError> {
    respond(&context, query, |cluster, _| {
        let (agents, tasks): (_, Vec<Task>) = (cluster.agents(), cluster.tasks().collect());
        let info = cluster.master.master_info.clone().unwrap_or_default();
        let active = agents.iter().filter(|agent| agent.active && agent.deactivated != Some(true)).count();
        let leader_info =
            |it: &mesos::MasterInfo| json!({ "id": it.id, "pid": it.pid, "port": it.port, "hostname": it.hostname });
        let mut all = master_fields(cluster);
        all.extend(fields(&mesos::version_info()));
        let more = json!({
            "id": info.id,
            "pid": info.pid,
            "leader": cluster.leader.as_ref().map(|it| &it.pid),
            "leader_info": cluster.leader.as_ref().map(leader_info),
            "start_time": cluster.master.start_time,
            "activated_slaves": active,
            "deactivated_slaves": agents.len() - active,
            "unreachable_slaves": cluster.state.agents.values().filter(|row| !is_listed(row)).count(),
            "flags": {},
            "recovered_slaves": [],
            "orphan_tasks": [],
            "unregistered_frameworks": [],
        });
        let convert = |agent: &operator::Agent| agent_json(agent, Value::Null);
        let mut lists = framework_lists(cluster, &tasks, None);
        lists.push(("slaves", Document::Agents(&agents, &convert)));
        Document::Object(merged(all, more), lists).into_bytes()
    })
    .await
}

/// Numbers of tasks by state, and the ids of the frameworks on an agent or of the agents of a framework.
#[derive(Default)]
struct TaskCounts {
    by_state: BTreeMap<TaskState, usize>,
    related: BTreeSet<String>,
}

impl TaskCounts {
    fn add(&mut self, state: TaskState, related: &Id) {
        *self.by_state.entry(state).or_default() += 1;
        if !state.is_terminal() {
            self.related.insert(related.value.clone());
        }
    }

    fn to_json(&self, related: &str) -> Value {
        let count =
            |state: TaskState| (state.name().to_owned(), json!(self.by_state.get(&state).unwrap_or(&0)));
        Value::Object(
            TaskState::all().map(count).chain([(related.to_owned(), json!(self.related))]).collect(),
        )
    }
}

/// `GET /master/state-summary`
pub(in crate::mesos) async fn summary(
    State(context): State<Context>,
    query: Query,
) -> Result<Response, MesosError> {
    respond(&context, query, |cluster, _| {
        let mut by_agent: BTreeMap<Option<Id>, TaskCounts> = BTreeMap::new();
        let mut by_framework: BTreeMap<Option<Id>, TaskCounts> = BTreeMap::new();
        for task in cluster.tasks() {
            by_agent.entry(Some(task.agent_id.clone())).or_default().add(task.state, &task.framework_id);
            by_framework.entry(Some(task.framework_id)).or_default().add(task.state, &task.agent_id);
        }
        let none = TaskCounts::default();
        let framework = |framework: &operator::Framework| {
            let counts = by_framework.get(&framework.framework_info.id).unwrap_or(&none);
            merged(framework_summary(framework), counts.to_json("slave_ids"))
        };
        let frameworks: Value = cluster.frameworks().frameworks.iter().map(framework).collect();
        let convert = |agent: &operator::Agent| {
            agent_json(agent, by_agent.get(&agent.agent_info.id).unwrap_or(&none).to_json("framework_ids"))
        };
        let (agents, short) =
            (cluster.agents(), merged(master_fields(cluster), json!({ "frameworks": frameworks })));
        Document::Object(short, vec![("slaves", Document::Agents(&agents, &convert))]).into_bytes()
    })
    .await
}

/// `GET /master/slaves`
pub(in crate::mesos) async fn agents(
    State(context): State<Context>,
    query: Query,
) -> Result<Response, MesosError> {
    respond(&context, query, |cluster, query| {
        let mut agents = cluster.agents();
        agents
            .retain(|agent| query.get("slave_id").is_none_or(|id| id == text(agent.agent_info.id.as_ref())));
        let convert = |agent: &operator::Agent| {
            let mut by_role: BTreeMap<Option<&str>, Vec<Json<'_>>> = BTreeMap::new();
            for resource in &agent.total_resources {
                by_role.entry(json::reserved_role(resource)).or_default().push(Json(resource));
            }
            let unreserved = by_role.remove(&None).unwrap_or_default();
            let reserved: BTreeMap<_, _> =
                by_role.into_iter().filter_map(|(role, part)| Some((role?, part))).collect();
            let full = json!({
                "unreserved_resources_full": unreserved,
                "reserved_resources_full": reserved,
                "used_resources_full": list(&agent.allocated_resources),
                "offered_resources_full": list(&agent.offered_resources),
            });
            agent_json(agent, full)
        };
        let lists = vec![("slaves", Document::Agents(&agents, &convert))];
        Document::Object(json!({ "recovered_slaves": [] }), lists).into_bytes()
    })
    .await
}

/// `GET /master/frameworks`
pub(in crate::mesos) async fn frameworks(
    State(context): State<Context>,
    query: Query,
) -> Result<Response, MesosError> {
    respond(&context, query, |cluster, query| {
        let tasks: Vec<Task> = cluster.tasks().collect();
        let lists = framework_lists(cluster, &tasks, query.get("framework_id"));
        Document::Object(json!({ "unregistered_frameworks": [] }), lists).into_bytes()
    })
    .await
}

/// `GET /master/tasks`, by the time of the latest status. As in Mesos, a parameter that is not valid has its default.
pub(in crate::mesos) async fn tasks(
    State(context): State<Context>,
    query: Query,
) -> Result<Response, MesosError> {
    respond(&context, query, |cluster, query| {
        let number = |name| query.get(name).and_then(|text| text.parse::<usize>().ok());
        let is_wanted = |name, id: &Id| query.get(name).is_none_or(|wanted| wanted == id.value);
        let wanted = cluster
            .tasks()
            .filter(|it| is_wanted("framework_id", &it.framework_id) && is_wanted("task_id", &it.task_id));
        let mut tasks: Vec<Task> = wanted.collect();
        let time =
            |task: &Task| task.statuses.first().and_then(|status| status.timestamp).unwrap_or_default();
        tasks.sort_by(|a, b| time(a).total_cmp(&time(b)));
        if query.get("order") != Some("asc") {
            tasks.reverse();
        }
        let page =
            tasks.iter().skip(number("offset").unwrap_or(0)).take(number("limit").unwrap_or(TASKS_DEFAULT));
        Document::Object(Value::Null, vec![("tasks", Document::Tasks(page.collect()))]).into_bytes()
    })
    .await
}

/// `GET /master/roles`
pub(in crate::mesos) async fn roles(
    State(context): State<Context>,
    query: Query,
) -> Result<Response, MesosError> {
    respond(&context, query, |cluster, _| {
        let (roles, reserved, quotas) = (cluster.roles(), cluster.reserved(), cluster.quotas());
        let role = |role: &operator::Role| {
            let is_below = |name: &str| platformd_core::domain::role_and_parents(name).any(|parent| parent == role.name);
            let consumed = roles.iter().filter(|other| is_below(&other.name)).flat_map(|other| &other.resources);
            let offers = cluster.activity.offers.iter().filter(|offer| *offer.role == *role.name);
            let offered = mesos::resources(&sum(offers.map(|offer| &offer.resources)));
            let limits = quotas.iter().filter(|quota| quota.role == role.name).flat_map(|quota| &quota.limits);
            let limit: BTreeMap<_, _> = limits.map(|(name, limit)| (name, limit.value)).collect();
            json!({
                "name": role.name,
                "weight": role.weight,
                "quota": { "role": role.name, "guarantee": {}, "limit": limit, "consumed": json::resources(consumed) },
                "resources": json::resources(role.resources.iter().chain(&offered)),
                "allocated": json::resources(&role.resources),
                "offered": json::resources(&offered),
                "reserved": json::resources(&reserved.get(&role.name).map(mesos::resources).unwrap_or_default()),
                "frameworks": role.frameworks.iter().map(|id| &id.value).collect::<Vec<_>>(),
            })
        };
        json!({ "roles": roles.iter().map(role).collect::<Value>() }).to_string().into_bytes()
    })
    .await
}
