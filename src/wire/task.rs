//! Tasks as JSON and as plain text, which older load balancer scripts read.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use super::decode::into_map;
use platformd_core::domain::{AgentId, AppId, HealthResult, RunSpec, TaskState, Timestamp};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// Differences between responses that contain tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskContext {
    /// `servicePorts` is empty except in `GET /v2/tasks`.
    pub service_ports: bool,
}

/// The visible state: `TASK_UNREACHABLE` and `TASK_KILLING` replace the state that the agent
/// reported last.
pub fn state_name(task: &TaskRow) -> &'static str {
    if task.is_live() && task.unreachable_since.is_some() {
        return "TASK_UNREACHABLE";
    }
    // Load balancers must stop sending requests before the process gets its signal.
    if task.is_live() && task.is_stopping() {
        return TaskState::Killing.as_str();
    }
    task.status.state.as_str()
}

/// `spec` is the definition that the task runs, if it still exists.
pub fn task_json(
    instance: &InstanceRow,
    task: &TaskRow,
    spec: Option<&RunSpec>,
    context: TaskContext,
) -> Value {
    let service_ports = spec.filter(|_| context.service_ports).map(RunSpec::service_ports);
    let health = &task.status.health;
    let mut map = into_map(json!({
        "id": task.id.as_str(),
        "appId": instance.app.as_str(),
        "host": task.hostname,
        "slaveId": task.agent.as_str(),
        "state": state_name(task),
        "role": spec.map_or("*", |spec| spec.role.as_str()),
        "healthCheckResults": health.iter().map(|result| health_json(instance, task, result)).collect::<Vec<_>>(),
        "ipAddresses": ip_addresses(&task.status.ip_addresses),
        "ports": [],
        "servicePorts": service_ports.unwrap_or_default(),
        "localVolumes": spec.map_or_else(Vec::new, |spec| local_volumes(instance, spec)),
    }));
    if task.is_live() && !task.inactive {
        put_live(&mut map, instance, task);
    }
    Value::Object(map)
}

/// Fields of live tasks.
fn put_live(map: &mut Map<String, Value>, instance: &InstanceRow, task: &TaskRow) {
    map.insert("ports".to_owned(), json!(task.ports));
    map.insert("stagedAt".to_owned(), json!(task.staged_at.to_string()));
    map.insert("version".to_owned(), json!(instance.version.to_string()));
    if let Some(at) = task.started_at {
        map.insert("startedAt".to_owned(), json!(at.to_string()));
    }
}

/// All volumes of an instance share the instance's UUID, and differ in their paths.
fn local_volumes(instance: &InstanceRow, spec: &RunSpec) -> Vec<Value> {
    let app = &instance.app;
    let uuid = instance.id.uuid(app).unwrap_or_default().to_string();
    let volume = |path: &str| {
        let id = format!("{}#{path}#{uuid}", app.joined_with_underscores());
        json!({"runSpecId": app.as_str(), "containerPath": path, "uuid": uuid, "persistenceId": id})
    };
    spec.persistent_volumes().map(|it| volume(&it.container_path)).collect()
}

/// The addresses that a task has reported, or else its agent's address if it uses host networking.
pub fn task_addresses<'a>(
    state: &'a ClusterState,
    agent: &AgentId,
    spec: Option<&RunSpec>,
    reported: &'a [String],
) -> &'a [String] {
    if !reported.is_empty() || !spec.is_some_and(RunSpec::is_host_network) {
        return reported;
    }
    state.agents.get(agent).map_or(reported, |agent| agent.info.ip_address.as_slice())
}

pub fn ip_addresses(addresses: &[String]) -> Vec<Value> {
    let family = |address: &str| if address.contains(':') { "IPv6" } else { "IPv4" };
    addresses.iter().map(|ip| json!({"ipAddress": ip, "protocol": family(ip)})).collect()
}

/// Contains both ids because clients for Marathon before 1.5 read `taskId`.
fn health_json(instance: &InstanceRow, task: &TaskRow, result: &HealthResult) -> Value {
    let mut map = into_map(json!({
        "alive": result.alive,
        "consecutiveFailures": result.consecutive_failures,
        "instanceId": instance.id.as_str(),
        "taskId": task.id.as_str(),
    }));
    let mut put_time = |name: &str, at: Option<Timestamp>| {
        if let Some(at) = at {
            map.insert(name.to_owned(), json!(at.to_string()));
        }
    };
    put_time("firstSuccess", result.first_success);
    put_time("lastSuccess", result.last_success);
    put_time("lastFailure", result.last_failure);
    if let Some(cause) = &result.last_failure_cause {
        map.insert("lastFailureCause".to_owned(), json!(cause));
    }
    Value::Object(map)
}

/// An app in the plain text format.
#[derive(Clone, Debug)]
pub struct AppTasks<'a> {
    pub id: &'a AppId,
    pub spec: &'a RunSpec,
    /// In any order.
    pub instances: Vec<&'a InstanceRow>,
}

/// One line per service port, or one line for an app without service ports. Each line ends with a tab.
pub fn tasks_text(apps: &[AppTasks]) -> String {
    let mut text = String::new();
    for app in apps {
        app_text(app, &mut text);
    }
    text
}

fn app_text(app: &AppTasks, text: &mut String) {
    let name = app.id.joined_with_underscores();
    let running = running_tasks(app);
    if app.spec.ports().next().is_none() {
        let hosts: String = running.iter().map(|task| format!("{}\t", task.hostname)).collect();
        let _ = writeln!(text, "{name}\t \t{hosts}");
    }
    for port in app.spec.ports() {
        let _ = write!(text, "{name}\t{}\t", port.service_port);
        for task in &running {
            if let Some(port) = port.bound(&task.ports) {
                let _ = write!(text, "{}:{port}\t", task.hostname);
            }
        }
        text.push('\n');
    }
}

fn running_tasks<'a>(app: &AppTasks<'a>) -> Vec<&'a TaskRow> {
    let mut running: Vec<&TaskRow> = app
        .instances
        .iter()
        .filter(|instance| !instance.expunged)
        .filter_map(|instance| instance.task.as_ref())
        .filter(|task| state_name(task) == TaskState::Running.as_str())
        .collect();
    running.sort_by(|a, b| (&a.hostname, &a.ports).cmp(&(&b.hostname, &b.ports)));
    running
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counts::{Counts, task_stats};
    use platformd_core::domain::{
        AgentId, AppVersion, Goal, InstanceId, PortDefinition, Resources, SpecVersion, TaskId, TaskStatus,
    };

    const NOW: Timestamp = Timestamp::from_millis(1_577_836_800_000);

    fn instance(state: TaskState, hostname: &str, ports: &[u16]) -> InstanceRow {
        let app = AppId::parse("/shop/web").unwrap();
        let id = InstanceId::new_id(&app, uuid::Uuid::nil());
        let version = SpecVersion(NOW);
        let started_at = (state >= TaskState::Running).then_some(NOW);
        let task = TaskRow {
            id: TaskId::of(&id, 1),
            attempt: 1,
            agent: AgentId::new("a1"),
            hostname: hostname.to_owned(),
            ports: ports.to_vec(),
            resources: Resources::default(),
            reserved_part: Default::default(),
            staged_at: NOW,
            started_at,
            ready_at: None,
            status: TaskStatus::new(state, NOW, ""),
            stop: None,
            drain: None,
            unreachable_since: None,
            inactive: false,
        };
        InstanceRow {
            id,
            app,
            version,
            goal: Goal::Running,
            created_at: NOW,
            pending_since: NOW,
            task: Some(task),
            expunged: false,
            relocation_reason: None,
            has_volumes: false,
            is_finished: false,
            has_failed: false,
            retries: None,
            pull: None,
        }
    }

    fn edit(mut row: InstanceRow, change: impl FnOnce(&mut TaskRow)) -> InstanceRow {
        change(row.task.as_mut().unwrap());
        row
    }

    fn json_of(row: &InstanceRow, context: TaskContext) -> Value {
        let port_definitions = vec![PortDefinition { port: 10_000, ..PortDefinition::default() }];
        let spec = RunSpec { port_definitions, ..RunSpec::default() };
        task_json(row, row.task.as_ref().unwrap(), Some(&spec), context)
    }

    #[test]
    fn renders_running_task_like_marathon() {
        let result = HealthResult {
            alive: true,
            first_success: Some(NOW),
            last_success: Some(NOW),
            ..HealthResult::default()
        };
        let row = edit(instance(TaskState::Running, "agent-1", &[31000]), |task| {
            task.status.ip_addresses = vec!["172.17.0.2".to_owned(), "fe80::1".to_owned()];
            task.status.health = vec![result];
        });
        let id = "shop_web.instance-00000000-0000-0000-0000-000000000000";
        let now = "2020-01-01T00:00:00.000Z";
        let expected = json!({
            "appId": "/shop/web", "host": "agent-1", "id": format!("{id}._app.1"), "slaveId": "a1",
            "healthCheckResults": [{"alive": true, "consecutiveFailures": 0, "firstSuccess": now, "lastSuccess": now,
                                    "instanceId": id, "taskId": format!("{id}._app.1")}],
            "ipAddresses": [{"ipAddress": "172.17.0.2", "protocol": "IPv4"}, {"ipAddress": "fe80::1", "protocol": "IPv6"}],
            "ports": [31000], "servicePorts": [], "state": "TASK_RUNNING", "stagedAt": now, "startedAt": now,
            "version": now, "localVolumes": [], "role": "*",
        });
        assert_eq!(json_of(&row, TaskContext::default()), expected);
        assert_eq!(json_of(&row, TaskContext { service_ports: true })["servicePorts"], json!([10_000]));
    }

    #[test]
    fn omits_times_and_ports_of_ended_task() {
        let ended = json_of(&instance(TaskState::Failed, "a", &[31000]), TaskContext::default());
        assert_eq!((&ended["state"], &ended["ports"]), (&json!("TASK_FAILED"), &json!([])));
        assert!(["stagedAt", "startedAt", "version"].iter().all(|name| ended.get(name).is_none()));
    }

    #[test]
    fn reports_unreachable_state_until_task_ends() {
        let unreachable =
            edit(instance(TaskState::Running, "a", &[31000]), |task| task.unreachable_since = Some(NOW));
        assert_eq!(json_of(&unreachable, TaskContext::default())["state"], "TASK_UNREACHABLE");
        assert_eq!(json_of(&unreachable, TaskContext::default())["ports"], json!([31000]));
        let inactive = edit(unreachable, |task| task.inactive = true);
        assert_eq!(json_of(&inactive, TaskContext::default())["ports"], json!([]));
        let gone = edit(inactive, |task| task.status.state = TaskState::Gone);
        assert_eq!(json_of(&gone, TaskContext::default())["state"], "TASK_GONE");
    }

    #[test]
    fn counts_tasks_by_visible_state() {
        let health = |alive| {
            move |task: &mut TaskRow| {
                task.status.health = vec![HealthResult { alive, ..HealthResult::default() }];
            }
        };
        let mut hidden = instance(TaskState::Running, "a", &[]);
        hidden.expunged = true;
        let rows = [
            instance(TaskState::Staging, "a", &[]),
            instance(TaskState::Starting, "a", &[]),
            instance(TaskState::Running, "a", &[]),
            edit(instance(TaskState::Running, "a", &[]), health(true)),
            edit(instance(TaskState::Running, "a", &[]), health(false)),
            edit(instance(TaskState::Running, "a", &[]), |task| task.unreachable_since = Some(NOW)),
            edit(instance(TaskState::Failed, "a", &[]), health(false)),
            hidden,
        ];
        assert_eq!(Counts::of(&rows), Counts { staged: 1, running: 3, healthy: 1, unhealthy: 1 });
    }

    #[test]
    fn groups_task_stats_by_config_version() {
        let mut old = instance(TaskState::Running, "a", &[]);
        old.version = SpecVersion(Timestamp::from_millis(0));
        let new = instance(TaskState::Running, "a", &[]);
        let app = AppVersion {
            app: old.app.clone(),
            spec: RunSpec::default(),
            last_scaling: SpecVersion(NOW.plus(std::time::Duration::from_secs(1))),
            last_config_change: SpecVersion(NOW),
            keys_index: 0,
        };
        let stats = task_stats(&[&old, &new], &app, NOW.plus(std::time::Duration::from_secs(3)));
        let group = |running: u32| {
            json!({"stats": {
                "counts": {"staged": 0, "running": running, "healthy": 0, "unhealthy": 0},
                "lifeTime": {"averageSeconds": 3.0, "medianSeconds": 3.0},
            }})
        };
        assert_eq!(
            stats,
            json!({"withLatestConfig": group(1), "withOutdatedConfig": group(1), "totalSummary": group(2)})
        );
    }

    #[test]
    fn lists_sorted_endpoints_per_service_port() {
        let rows = [
            instance(TaskState::Running, "agent2", &[1010, 1011]),
            instance(TaskState::Running, "agent1", &[1020, 1021]),
            instance(TaskState::Staging, "agent3", &[1030, 1031]),
        ];
        let id = AppId::parse("/foo/bar").unwrap();
        let text = |ports: &[u16], instances: &[InstanceRow]| {
            let definition = |port: &u16| PortDefinition { port: *port, ..PortDefinition::default() };
            let spec =
                RunSpec { port_definitions: ports.iter().map(definition).collect(), ..RunSpec::default() };
            tasks_text(&[AppTasks { id: &id, spec: &spec, instances: instances.iter().collect() }])
        };
        assert_eq!(text(&[], &rows), "foo_bar\t \tagent1\tagent2\t\n");
        assert_eq!(
            text(&[80, 443], &rows),
            "foo_bar\t80\tagent1:1020\tagent2:1010\t\nfoo_bar\t443\tagent1:1021\tagent2:1011\t\n"
        );
        assert_eq!(text(&[80], &[]), "foo_bar\t80\t\n");
    }
}
