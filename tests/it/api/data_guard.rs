//! Crosses the kinds of data with every command and route that stops, moves, multiplies, replaces or removes something.
//! Without consent, each cell keeps the data or is refused.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use axum::http::Method;
use platformd::api::routes;
use platformd::domain::image_volume::{ImageVolume, ImageVolumeContent, ImageVolumeUsage};
use platformd::domain::{AgentId, AppId, InstanceId, Level, MachineReport, VolumeAction};
use platformd::planner::recoveries::ended_losses;
use platformd::state::{ClusterState, Command, InstanceRow};
use platformd::testkit::{TestCluster, an_agent, an_app};
use serde_json::{Value, json};

use super::app_data::run_command;
use super::test_api::{START_MILLIS, TestApi};
use crate::volume_jobs::report;

/// `i` has a volume of its instance, and `p` that of its project. `q` writes a host path in a project, and `h` outside. `v`
/// has files in a `VOLUME` of its image. `s` is stateless. For the routes of pods, `o` is a pod that writes a host path.
const KINDS: &str = "ipqhvs";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Given {
    Running,
    /// The deployment that mounts the directory has not ended.
    Deploying,
    /// The agent with the data is unreachable.
    Lost,
    /// The state is from a backup, and that agent has not returned.
    Restored,
}
use Given::{Deploying, Lost, Restored, Running};

/// An operation, the kinds for which it is refused, and those whose data it gives up because its name says so.
///
/// `SAME` is the definition with more memory, `BARE` that without its mount, and `TWO` that with two instances. `FIRST` is a
/// version without the mount.
type Row = (Given, &'static str, &'static str, &'static str);

const ROUTES: &[Row] = &[
    (Running, "POST /v2/apps BARE", KINDS, ""),
    (Running, "PUT /v2/apps/{app} SAME", "", ""),
    (Running, "PUT /v2/apps/{app}?force=true BARE", "ipqh", ""),
    (Running, "PUT /v2/apps/{app}?partialUpdate=false TWO", "pqh", ""),
    (Running, r#"PUT /v2/apps/{app} {"instances":0}"#, "", ""),
    (Running, r#"PUT /v2/apps/{app} {"version":"FIRST"}"#, "ipqh", ""),
    (Running, r#"PATCH /v2/apps/{app}?force=true {"instances":2}"#, "pqh", ""),
    (Running, "PUT /v2/apps [BARE]", "ipqh", ""),
    (Running, "PATCH /v2/apps [TWO]", "pqh", ""),
    (Running, "POST /v2/apps/{app}/restart", "", ""),
    (Running, "DELETE /v2/apps/{app}", "", ""),
    (Running, "DELETE /v2/apps/{app}/tasks", "", ""),
    (Running, "DELETE /v2/apps/{app}/tasks?wipe=true", "", "i"),
    (Running, "DELETE /v2/apps/{app}/tasks/{task}?scale=true", "", ""),
    (Running, r#"POST /v2/tasks/delete {"ids":["{task}"]}"#, "", ""),
    (Running, r#"POST /v2/groups {"id":"/shop","apps":[BARE]}"#, KINDS, ""),
    (Running, r#"POST /v2/groups/{group} {"apps":[BARE]}"#, KINDS, ""),
    (Running, r#"PUT /v2/groups {"groups":[{"id":"/shop","apps":[BARE]}]}"#, "ipqh", ""),
    (Running, r#"PUT /v2/groups/{group} {"apps":[]}"#, "", ""),
    (Running, r#"PUT /v2/groups/{group} {"scaleBy":2}"#, "pqh", ""),
    (Running, r#"PUT /v2/groups/{group} {"version":"FIRST"}"#, "ipqh", ""),
    (Running, "DELETE /v2/groups", "", ""),
    (Running, "DELETE /v2/groups/{group}", "", ""),
    (Deploying, "DELETE /v2/deployments/{deployment}", "ipqh", ""),
    (Deploying, "DELETE /v2/deployments/{deployment}?force=true", "", ""),
    (Running, "POST /v2/pods BARE", "o", ""),
    (Running, "PUT /v2/pods/{pod} SAME", "", ""),
    (Running, "PUT /v2/pods/{pod} BARE", "o", ""),
    (Running, "DELETE /v2/pods/{pod}", "", ""),
    (Running, r#"DELETE /v2/pods/{pod}::instances ["{instance}"]"#, "", ""),
    (Running, "DELETE /v2/pods/{pod}::instances/{instance}", "", ""),
    (Running, r#"POST /v1/definitions {"definitions":[SAME]}"#, "", ""),
    (Running, r#"POST /v1/definitions?force=true {"definitions":[BARE]}"#, "ipqh", ""),
    (Running, r#"POST /v1/definitions {"definitions":[TWO]}"#, "pqh", ""),
    (Running, r#"POST /v1/definitions {"definitions":[{"id":"/shop","apps":[]}],"prune":true}"#, "", ""),
    (Running, r#"POST /v1/restart {"apps":["/shop/db"]}"#, "", ""),
    (Running, r#"POST /v1/apps/{app}/rollback {"version":"FIRST"}"#, "ipqh", ""),
    (Running, r#"PUT /v1/apps/{app}/autoscaling {"min":1,"max":2,"cpuPercent":50}"#, "ipqh", ""),
    (Running, r#"POST /v1/projects/{group}/rollback {"include":["db"]}"#, "ipqh", ""),
    (Running, "POST /v1/projects/{group}/stop", "", ""),
    (Running, "POST /v1/projects/{group}/start", "", ""),
    (Running, "DELETE /v1/projects/{group}", "", ""),
    (Running, "POST /v1/agents/{agent}/drain {}", "", ""),
    (Running, r#"POST /v1/agents/{agent}/drain {"deadlineSeconds":0}"#, "", ""),
    (Running, r#"POST /api/v1 {"type":"DRAIN_AGENT","drain_agent":{"agent_id":{"value":"a1"}}}"#, "", ""),
    (Running, "POST /v1/rebalance {}", "", ""),
    (Lost, "DELETE /v1/agents/{agent}", KINDS, ""),
    // A service whose image has the data starts elsewhere once its machine is lost.
    (Lost, "DELETE /v1/agents/{agent}?force=true", "h", "v"),
    (Restored, "POST /v1/brake/release", "", ""),
    // A volume that is in use stays, whatever names it. Agents do the rest of these; `recoveries` and `volume_jobs` test that.
    (Running, r#"POST /v1/volumes/purge {"volumes":["{volume}"]}"#, KINDS, ""),
    (Running, "POST /v1/volumes/{volume}/restore {}", KINDS, ""),
    (Running, r#"POST /v1/volumes/{volume}/move {"to":"a2"}"#, KINDS, ""),
    (Running, r#"POST /v1/volume-recoveries {"name":"/shop/db"}"#, KINDS, ""),
    (Running, "DELETE /v1/lost-volumes?name=/shop/db", KINDS, ""),
];

const COMMANDS: &[Row] = &[
    (Running, "deploy SAME -d", "", ""),
    (Running, "deploy BARE --force -d", "ipqh", ""),
    (Running, "deploy TWO -d", "pqh", ""),
    (Running, "update shop/db --env A=1 -d", "", ""),
    (Running, "scale shop/db 0 -d", "", ""),
    (Running, "scale shop/db 2 -d", "pqh", ""),
    (Running, "scale shop/db 2 --yes -d", "pq", "h"),
    (Running, "autoscale shop/db --max 2 --cpu 50 --yes", "ipqh", ""),
    (Running, "restart shop/db -d", "", ""),
    (Running, "restart shop -d", "", ""),
    (Running, "stop shop -d", "", ""),
    (Running, "rollback shop/db -d", "ipqh", ""),
    (Running, "delete shop/db -d", "", ""),
    (Running, "delete shop -d", "", ""),
    (Running, "delete shop --purge -d", "", "ipq"),
    (Running, "agents drain a1", "", ""),
    (Running, "rebalance", "", ""),
    (Lost, "agents remove a1 --force", "h", "v"),
    (Restored, "brake release", "", ""),
];

/// These change no app, or only start, pause or end what a route above has asked for. A changed key, flag or secret upgrades
/// apps as `SAME` does. Imports and restores of backups create unclaimed volumes.
const HARMLESS: &str = "
    PATCH /v2/groups/{group}, DELETE /v2/leader, DELETE /v2/queue/{app}/delay,
    POST /v1/deployments/{deployment}/pause, POST /v1/deployments/{deployment}/promote,
    POST /v1/deployments/{deployment}/resume, DELETE /v1/apps/{app}/autoscaling, DELETE /v1/agents/{agent}/drain,
    DELETE /v1/rebalance, DELETE /v1/volumes/{volume}/move, DELETE /v1/volume-recoveries, POST /v1/volumes,
    POST /v1/volume-restores, POST /v1/volume-backups, PUT /v1/backup-target, DELETE /v1/backup-target,
    POST /v1/backup-status/accept, POST /v1/images, PUT /v1/images/layers/{digest},
    PUT /v1/secrets/{secret}, POST /v1/secrets, DELETE /v1/secrets/{secret}, POST /v1/recovery-key,
    PUT /v1/registries/{registry}, DELETE /v1/registries/{registry}, PUT /v1/flags/{flag}, DELETE /v1/flags/{flag},
    PUT /v1/kv/{key}, DELETE /v1/kv/{key}, PUT /v1/txn, PUT /v1/session/create, PUT /v1/session/destroy/{session},
    PUT /v1/session/renew/{session}, PUT /v1/agent/check/{action}/{check}, PUT /v1/agent/service/register,
    PUT /v1/agent/service/deregister/{id}, PUT /v1/agent/check/register, PUT /v1/agent/maintenance,
    PUT /v1/agent/service/maintenance/{id}, PUT /v1/catalog/deregister, PUT /v1/catalog/register, * /v1/acl/{*rest},
    * /v2/plugins/{plugin}/{*rest}, DELETE /v2/pods/{pod}::{other},
    POST /v1/jobs, PUT /v1/jobs/{job}, DELETE /v1/jobs/{job}, POST /v0/scheduled-jobs, PUT /v0/scheduled-jobs/{job},
    POST /v1/jobs/{job}/runs, POST /v1/jobs/{job}/runs/{run}/actions/stop, POST /v1/jobs/{job}/schedules,
    PUT /v1/jobs/{job}/schedules/{schedule}, DELETE /v1/jobs/{job}/schedules/{schedule},
    POST /api/v1/scheduler, POST /master/teardown, DELETE /v1/frameworks/{framework},
    POST /v1/tasks/{task}/exec, POST /v1/tasks/{task}/ports/{port},
    POST /v1/tokens, DELETE /v1/tokens/{name}, POST /v1/join, POST /v1/join-tokens, DELETE /v1/join-tokens/{name},
    DELETE /v1/tokens, PUT /v1/sso, DELETE /v1/sso, POST /v1/sso/token, POST /v1/sso/rules, DELETE /v1/sso/rules/{rule},
    POST /v1/grants, DELETE /v1/grants,
    POST /v1/members/add, POST /v1/members/remove, POST /v1/members/replace,
    POST /v1/certificates, POST /v1/certificates/{name}/renew, DELETE /v1/certificates/{name},
    PUT /v1/datacenters/{name}, DELETE /v1/datacenters/{name}, POST /v1/datacenters/{name}/disconnect,
    POST /v1/datacenters/{name}/reconnect, PUT /v1/quotas/{role}, DELETE /v1/quotas/{role},
    PUT /v1/receivers/{receiver}, DELETE /v1/receivers/{receiver}, POST /v1/receivers/{receiver}/test,
    PUT /v1/settings/{setting}, DELETE /v1/settings/{setting}";

fn db() -> AppId {
    AppId::parse("/shop/db").unwrap()
}

fn a1() -> AgentId {
    AgentId::new("a1")
}

fn definition(kind: char, is_mounted: bool, mem: u32) -> Value {
    if kind == 'o' {
        let mounts = Vec::from_iter(is_mounted.then(|| json!({"name": "data", "mountPath": "/data"})));
        let volumes = Vec::from_iter(is_mounted.then(|| json!({"name": "data", "host": "/srv/db"})));
        let on_a1 = json!({"fieldName": "hostname", "operator": "IS", "value": "a1"});
        return json!({
            "id": db(), "volumes": volumes, "scheduling": {"placement": {"constraints": [on_a1]}},
            "containers": [{"name": "db", "resources": {"cpus": 0.1, "mem": mem}, "image": {"kind": "DOCKER", "id": "db:1"},
                "volumeMounts": mounts}],
        });
    }
    let mount = match kind {
        'i' => Some(json!({"containerPath": "/data", "hostPath": "data", "mode": "RW"})),
        'p' => Some(json!({"containerPath": "/data", "project": "data", "mode": "RW"})),
        'q' | 'h' => Some(json!({"containerPath": "/data", "hostPath": "/srv/db", "mode": "RW"})),
        _ => None,
    };
    let persistent =
        (kind == 'i').then(|| json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}));
    let volumes: Vec<Value> = persistent.into_iter().chain(mount.filter(|_| is_mounted)).collect();
    let mut app = json!({"id": db(), "instances": 1, "cpus": 0.1, "mem": mem,
        "container": {"type": "DOCKER", "docker": {"image": "db:1"}, "volumes": volumes}});
    if "pqv".contains(kind) {
        app["networks"] = json!([{"mode": "project"}]);
        app["container"]["portMappings"] = json!([]);
    }
    app
}

#[derive(Clone)]
struct Cell {
    kind: char,
    cluster: TestCluster,
    /// Of the instance or the project, on `a1`.
    volume: Option<InstanceId>,
}

impl Cell {
    /// The app has written its data on `a1`, and the scheduler would prefer `a2`.
    async fn new(kind: char, given: Given) -> Self {
        let register = |id| an_agent(id).hostname(id).with_proxy().register();
        let mut cell = Self { kind, cluster: TestCluster::at_level(Level::LATEST), volume: None };
        cell.cluster.advance_time(Duration::from_millis(START_MILLIS.unsigned_abs()));
        cell.cluster.record(vec![register("a1")]);
        cell.cluster.deploy(&an_app("/other"));
        for (is_mounted, mem) in [(false, 32), (true, 40)] {
            assert!(cell.define(&definition(kind, is_mounted, mem)).await, "{kind}");
            let is_mounting = |it: &TestCluster| {
                it.state.app_instances(&db()).any(|row| row.is_serving(0) && !it.state.is_outdated(row))
            };
            for _ in 0..20 {
                if is_mounted && given == Deploying && is_mounting(&cell.cluster) {
                    break;
                }
                cell.cluster.advance_time(Duration::from_secs(2));
                cell.cluster.plan();
                cell.cluster.place();
                cell.cluster.apply_agent_updates();
            }
        }
        cell.volume = cell.cluster.state.persistent_volumes(None).pop().map(|it| it.instance);
        report(&mut cell.cluster, "a1", &Vec::from_iter(&cell.volume));
        if kind == 'v' {
            let (usage, content) = (ImageVolumeUsage::Mounted, ImageVolumeContent::Files);
            let volume = ImageVolume {
                name: "v".into(),
                app: db(),
                path: "/data".into(),
                usage,
                epoch: None,
                content,
            };
            let report = MachineReport { image_volumes: vec![volume], ..MachineReport::default() }.into();
            cell.cluster.record(vec![Command::RecordMachine { agent: a1(), report }]);
        }
        cell.cluster.record(vec![register("a2")]);
        let now = cell.cluster.now();
        match given {
            Lost => cell.cluster.mark_unreachable("a1"),
            Restored => cell.cluster.state.engage_brake_after_restore(now),
            Running | Deploying => {}
        }
        cell
    }

    async fn define(&mut self, app: &Value) -> bool {
        let api = TestApi::with_state(self.cluster.state.clone());
        let group = if self.kind == 'o' {
            json!({"id": "/shop", "pods": [app]})
        } else {
            json!({"id": "/shop", "apps": [app]})
        };
        let response = api.post("/v1/definitions?force=true", json!({"definitions": [group]})).await;
        self.cluster.state = (*api.state()).clone();
        response.status.is_success()
    }

    /// Returns whether the operation has succeeded, and its output.
    async fn run(&mut self, operation: &str) -> (bool, String) {
        let (state, app) = (&self.cluster.state, db());
        let api = TestApi::with_state(state.clone());
        let row = state.app_instances(&app).find(|row| row.is_live()).unwrap();
        let mut two = definition(self.kind, true, 40);
        two["instances"] = json!(2);
        let definitions = [
            ("SAME", definition(self.kind, true, 64)),
            ("BARE", definition(self.kind, false, 64)),
            ("TWO", two),
        ];
        let is_request = operation.starts_with(char::is_uppercase);
        let mut text = operation.to_owned();
        for (name, definition) in definitions {
            let file = api.fakes.data_dir.0.path().join(format!("{}.json", name.to_lowercase()));
            std::fs::write(&file, definition.to_string()).unwrap();
            text = text
                .replace(name, &if is_request { definition.to_string() } else { file.display().to_string() });
        }
        for (name, value) in [
            ("FIRST", state.app_versions(&app).next().unwrap().0.to_string()),
            ("{app}", "shop/db".to_owned()),
            ("{pod}", "shop/db".to_owned()),
            ("{group}", "shop".to_owned()),
            ("{agent}", "a1".to_owned()),
            ("{task}", row.task.as_ref().unwrap().id.to_string()),
            ("{instance}", row.id.to_string()),
            ("{volume}", self.volume.as_ref().unwrap_or(&row.id).to_string()),
            ("{deployment}", state.deployments.values().map(|it| it.id.to_string()).collect()),
        ] {
            text = text.replace(name, &value);
        }
        let result = if is_request {
            let mut parts = text.splitn(3, ' ');
            let mut next = || parts.next().unwrap_or_default();
            let (method, path, body) = (next(), next(), next());
            let response = api.send_text(method, path, &[("content-type", "application/json")], body).await;
            (response.status.is_success(), response.text)
        } else {
            let output = run_command(&api, &text).await;
            (output.ends_with("exit 0"), output)
        };
        self.cluster.state = (*api.state()).clone();
        result
    }

    fn has_data(&self, state: &ClusterState, row: &InstanceRow) -> bool {
        let is_mounted =
            state.app_version_of(row).unwrap().spec.data_mounts().iter().any(|it| it.path == "/data");
        let is_own = |volume: &InstanceId| match self.kind {
            'i' => row.id == *volume || row.id == state.returning_id(&db(), volume),
            _ => state.project_volume_for(&db()).is_some_and(|it| it.volume == *volume),
        };
        row.task.as_ref().unwrap().agent == a1()
            && (is_mounted || self.kind == 'v')
            && self.volume.iter().all(is_own)
    }

    /// Runs the cluster for a while, with an agent that has no retention. Returns what has happened to the data.
    fn harm(&mut self) -> Option<&'static str> {
        for _ in 0..40 {
            self.cluster.advance_time(Duration::from_secs(5));
            let starts = ended_losses(&self.cluster.state);
            self.cluster.record(starts.into_iter().map(Command::from).collect());
            self.cluster.plan();
            self.cluster.place();
            let (state, app, agent) = (self.cluster.state.clone(), db(), a1());
            let live: Vec<&InstanceRow> = state.app_instances(&app).filter(|row| row.is_live()).collect();
            if live.len() > 1 && "pqh".contains(self.kind) {
                return Some("two instances have opened the data");
            }
            if self.kind != 's' && !live.is_empty() && !live.iter().any(|row| self.has_data(&state, row)) {
                return Some("the app runs without its data");
            }
            let mut kept = Vec::new();
            for row in state.volumes_on(&agent) {
                kept.push(match state.volume_action(&agent, &row.instance) {
                    VolumeAction::Keep => row.instance.clone(),
                    VolumeAction::Rename(to) => to,
                    VolumeAction::Release | VolumeAction::Purge => return Some("the volume is deleted"),
                });
            }
            if state.agents.contains(&agent) {
                report(&mut self.cluster, "a1", &Vec::from_iter(&kept));
            }
            self.cluster.apply_agent_updates();
        }
        None
    }

    /// Also deploys the app again, which shows whether a stopped or deleted one finds its data.
    async fn lasting_harm(&mut self) -> Option<&'static str> {
        let harm = self.harm();
        // The cluster forgets on which agent a deleted app has left its host paths.
        if harm.is_some() || self.kind == 'h' && self.cluster.state.current(&db()).is_none() {
            return harm;
        }
        self.define(&definition(self.kind, true, 48)).await;
        self.harm()
    }
}

async fn check(rows: &[Row]) {
    let (mut wrong, mut prepared) = (Vec::new(), HashMap::new());
    for &(given, operation, refused, given_up) in rows {
        for kind in if operation.contains("/v2/pods") { "o" } else { KINDS }.chars() {
            let mut cell = match prepared.entry((kind, given)) {
                Entry::Vacant(entry) => entry.insert(Cell::new(kind, given).await).clone(),
                Entry::Occupied(entry) => entry.get().clone(),
            };
            let (has_succeeded, output) = cell.run(operation).await;
            let harm = cell.lasting_harm().await;
            if has_succeeded == refused.contains(kind) || harm.is_some() != given_up.contains(kind) {
                wrong.push(format!(
                    "{kind}, {given:?}, {operation}: {harm:?} after {}",
                    output.replace('\n', " | ")
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn each_route_keeps_the_data_or_is_refused() {
    check(ROUTES).await;
}

#[tokio::test]
async fn each_command_keeps_the_data_or_is_refused() {
    check(COMMANDS).await;
}

#[test]
fn each_route_that_changes_something_has_a_row() {
    let route_of = |text: &str| text.trim().split([' ', '?']).take(2).collect::<Vec<_>>().join(" ");
    let listed: BTreeSet<String> =
        ROUTES.iter().map(|row| row.1).chain(HARMLESS.split(',')).map(route_of).collect();
    let writes = routes().iter().filter(|route| {
        !route.path.is_empty()
            && !route.is_read(&Method::from_bytes(route.method.replace('*', "POST").as_bytes()).unwrap())
    });
    let all: BTreeSet<String> = writes.map(|route| format!("{} {}", route.method, route.path)).collect();
    assert_eq!(Vec::from_iter(all.difference(&listed)), Vec::<&String>::new());
}

#[tokio::test]
async fn refusal_says_what_would_happen_and_only_its_kind_accepts_it() {
    let api = TestApi::with_state(Cell::new('p', Running).await.cluster.state);
    let request =
        |is_dry_run: bool| json!({"definitions": [definition('p', false, 40)], "dryRun": is_dry_run});
    let effect = "/shop/db would start without its data in 'data', since nothing is mounted at /data";
    let hazards = json!([{"kind": "startsEmpty", "app": "/shop/db", "message": effect}]);
    assert_eq!(
        api.post("/v1/definitions", request(true)).await.expect_status(200).json()["hazards"],
        hazards
    );
    let group = json!({"apps": [definition('p', false, 40)]});
    assert_eq!(
        api.put("/v2/groups/shop?dryRun=true", group).await.expect_status(200).json()["hazards"],
        hazards
    );
    let message = format!(
        "Nothing was changed: {effect}. To go on, repeat the request with ?accept=startsEmpty, or pass --yes to platformd \
         0.5.0 or later."
    );
    let index = api.state().index;
    for query in ["", "?force=true", "?accept=opensPort,secondWriter", "?accept=true"] {
        let refusal = json!({"message": message, "code": "hazard", "hazards": hazards});
        api.post(&format!("/v1/definitions{query}"), request(false)).await.expect(422, refusal);
    }
    assert_eq!(api.state().index, index);
    api.post("/v1/definitions?accept=opensPort,startsEmpty", request(false)).await.expect_status(200);
}

#[tokio::test]
async fn only_a_definition_accepts_a_second_writer_and_its_count_can_be_restored() {
    let mut cell = Cell::new('p', Running).await;
    for scale in [r#"PUT /v2/apps/{app}?accept=secondWriter {"instances":2}"#, "scale shop/db 2 --yes -d"] {
        let (has_succeeded, output) = cell.run(scale).await;
        assert!(!has_succeeded && output.contains("overlap") && !output.contains("--yes"), "{output}");
    }
    for (operation, is_allowed) in [
        ("deploy TWO -d", false),
        ("deploy TWO --yes -d", true),
        ("scale shop/db 1 -d", true),
        ("scale shop/db 2 -d", true),
        ("scale shop/db 3 -d", false),
    ] {
        let (has_succeeded, output) = cell.run(operation).await;
        assert_eq!(has_succeeded, is_allowed, "{operation}: {output}");
        cell.cluster.settle();
    }
}

#[tokio::test]
async fn command_shows_hazards_and_asks_only_on_a_terminal() {
    let hazard = "Hazard: /shop/db would start without its data in 'data'";
    let mut lines = vec![
        ("deploy BARE -d", "repeat the command with --yes\nexit 1"),
        ("deploy BARE --dry-run", "exit 0"),
        ("deploy BARE --yes -d", "exit 0"),
    ];
    lines.extend(
        platformd::testkit::has_programs(&["script"]).then_some(("tty deploy BARE -d", "Go on? [y/N]")),
    );
    for (line, part) in lines {
        let mut cell = Cell::new('p', Running).await;
        let (_, output) = cell.run(line).await;
        assert!(output.contains(hazard) && output.contains(part), "{line}: {output}");
        assert_eq!(cell.cluster.state.deployments.len(), usize::from(line.contains("--yes")), "{line}");
    }
}

#[tokio::test]
async fn slip_in_a_mount_is_refused_after_a_deletion_and_under_another_name() {
    for kind in "ipq".chars() {
        let mut cell = Cell::new(kind, Running).await;
        assert!(cell.run("DELETE /v2/apps/{app}").await.0 && cell.harm().is_none());
        assert!(!cell.define(&definition(kind, false, 40)).await, "{kind}");
        assert!(cell.define(&definition(kind, true, 40)).await, "{kind}");
    }
    let api = TestApi::with_state(Cell::new('p', Running).await.cluster.state);
    for (directory, status) in [("other", 422), ("data", 200)] {
        let mut renamed = definition('p', true, 40);
        renamed["id"] = json!("/shop/pg");
        renamed["container"]["volumes"][0]["project"] = json!(directory);
        let request = json!({"definitions": [{"id": "/shop", "apps": [renamed]}], "prune": true});
        api.post("/v1/definitions", request).await.expect_status(status);
    }
}

#[tokio::test]
async fn directory_may_return_to_its_earlier_path() {
    let api = TestApi::with_state(Cell::new('p', Running).await.cluster.state);
    let mut app = definition('p', true, 40);
    app["container"]["volumes"][0]["containerPath"] = json!("/dta");
    let refusal = api.put("/v2/apps/shop/db", app.clone()).await.expect_status(422).text;
    assert!(refusal.contains("at /dta instead of /data"), "{refusal}");
    api.put("/v2/apps/shop/db?accept=startsEmpty", app).await.expect_status(200);
    api.put("/v2/apps/shop/db?force=true", definition('p', true, 40)).await.expect_status(200);
}
