//! `deploy`, `job deploy`, `what-if`, `rollback` and `status -o yaml`.

use std::path::Path;

use futures_util::FutureExt as _;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Files, Master};
use crate::spawned::{Process, eventually, free_addresses, get, http, platformd};

fn app(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 600", "cpus": 0.1, "mem": 32, "instances": 0})
}

fn pod(id: &str) -> Value {
    let container = json!({"name": "main", "exec": {"command": {"shell": "sleep 600"}}, "resources": {"cpus": 0.1, "mem": 32}});
    json!({"id": id, "scaling": {"kind": "fixed", "instances": 0}, "containers": [container]})
}

fn lab() -> Value {
    json!({
        "id": "/lab", "enforceRole": true, "dependencies": ["/store"], "apps": [app("api")], "pods": [pod("twin")],
        "groups": [{"id": "later"}, {"id": "inner", "apps": [app("db")]}],
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn deploys_whole_group_and_deletes_only_with_prune() {
    let master = Master::start().await;
    master.deploy(&lab().to_string()).await.expect(0, &[]);
    assert_eq!(master.ids(), ["/lab/api", "/lab/inner/db", "/lab/twin"]);
    assert_eq!(master.app("/lab/api").await["role"], "lab");
    assert_eq!(master.api.get("/v2/groups/lab").await.json()["dependencies"], json!(["/store"]));
    master.api.get("/v2/groups/lab/later").await.expect_status(200);

    let fewer = "id: /lab\napps: [{id: api, cmd: sleep 1}]\n";
    let misspelt = format!("{fewer}dependancies: [/db]\n");
    master
        .deploy(&misspelt)
        .await
        .expect(2, &["<stdin>:3: /dependancies: is unknown; did you mean 'dependencies'"]);
    master.deploy(fewer).await.expect(0, &[]);
    assert_eq!((master.ids().len(), &master.app("/lab/api").await["instances"]), (3, &json!(0)));
    master.deploy("id: /lab\ndependencies: /store\napps: []").await.expect(2, &["<stdin>:2: /dependencies"]);
    master.api.app("/laboratory", 0).await;
    let pruned = master.run("deploy --prune --detach -", fewer).await;
    pruned.expect(0, &["Deleting /lab/inner/db", "Deleting /lab/twin"]);
    master.api.get("/v2/groups/lab/later").await.expect_status(404);
    for without_id in ["apps: [{id: a, cmd: x}]", "groups: []"] {
        master.run("deploy --prune -", without_id).await.expect(2, &["only groups can be pruned"]);
    }
    assert_eq!(master.ids(), ["/lab/api", "/laboratory"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deploys_and_simulates_saved_responses() {
    let master = Master::start().await;
    master.deploy(&json!([lab(), app("/notes")]).to_string()).await.expect(0, &[]);
    let versions = || master.api.state().versions.len();
    let before = versions();
    for path in [
        "/v2/apps",
        "/v2/apps/notes",
        "/v2/groups",
        "/v2/groups/lab?embed=group.apps&embed=group.pods&embed=group.groups",
        "/v2/pods",
        "/v2/pods/lab/twin",
        "/v2/pods/::status",
        "/v2/groups/lab/apps",
    ] {
        let saved = master.api.get(path).await.expect_status(200).text;
        let output = master.deploy(&saved).await.expect(0, &[]);
        assert!(!output.contains("Warning") && versions() == before, "{path}: {output}");
        master.run("what-if --app -", &saved).await.expect(0, &["All instances would run"]);
    }
    master.deploy(&master.api.get("/v2/apps/lab/twin").await.text).await.expect(2, &["status POD -o yaml"]);
    let mut twin = pod("twin");
    twin["scaling"]["instances"] = json!(2);
    let group = json!({"id": "/new", "pods": [twin]}).to_string();
    master.run("what-if --app -", &group).await.expect(5, &["/new/twin: 2 of 2 instances would be pending"]);
    master.run("what-if --app -", "id: notes\ninstances: 3").await.expect(5, &["/notes: 3 of 3"]);
    master.run("what-if --app -", "id: notes\nmem: much").await.expect(1, &["<stdin>:2: /mem"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_misplaced_field_but_none_of_marathon_that_has_no_effect() {
    let master = Master::start().await;
    let misplaced = "id: /db\ncmd: x\nvolumes: [{containerPath: data, mode: RW, persistent: {size: 1}}]\n";
    master.deploy(misplaced).await.expect(2, &["<stdin>:3: /volumes: is unknown"]);
    let resources = json!({"cpus": 0.1, "mem": 32, "disk": 1});
    let persistent = json!({"type": "root", "size": 1, "constraints": []});
    let app = json!({
        "id": "/app", "storeUrls": ["http://127.0.0.1/a"], "tty": false, "executor": "",
        "residency": {"relaunchEscalationTimeoutSeconds": 1, "taskLostBehavior": "WAIT_FOREVER"},
        "healthChecks": [{"protocol": "MESOS_HTTP", "portIndex": 0, "ignoreHttp1xx": false, "ipProtocol": "IPv4"}],
        "readinessChecks": [{"name": "r", "portName": "a", "httpStatusCodesForReady": [200], "preserveLastResponse": true}],
        "fetch": [{"uri": "http://127.0.0.1/a", "extract": true, "executable": false, "cache": true, "destPath": "a"}],
        "networks": [{"mode": "container/bridge", "labels": {}}],
        "container": {
            "type": "DOCKER", "linuxInfo": {}, "volumes": [{"containerPath": "data", "mode": "RW", "persistent": persistent}],
            "docker": {"image": "a", "credential": {}, "forcePullImage": false, "privileged": false, "parameters": []},
            "portMappings": [{"containerPort": 80, "name": "a", "labels": {}, "networkNames": []}],
        },
    });
    let pod = json!({
        "id": "/pod", "executorResources": resources, "linuxInfo": {},
        "containers": [{
            "name": "a", "resources": resources, "linuxInfo": {}, "tty": false, "labels": {}, "artifacts": [],
            "image": {"kind": "DOCKER", "id": "a", "forcePull": false},
            "exec": {"command": {"shell": "x"}, "overrideEntrypoint": true},
            "endpoints": [{"name": "a", "hostPort": 0, "protocol": ["tcp"], "labels": {}, "networkNames": []}],
        }],
    });
    master.deploy(&json!([app, pod]).to_string()).await.expect(0, &[]);
    master.api.run("/app", "h1");
    let saved =
        master.api.get("/v2/apps?embed=apps.tasks&embed=apps.taskStats&embed=apps.readiness").await.text;
    master.run("deploy --dry-run --exit-code -", &saved).await.expect(0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_file_and_line_of_each_problem_and_deploys_nothing() {
    let master = Master::start().await;
    master.files.write("good.json", app("/good").to_string());
    master.files.write(
        "bad.yaml",
        "id: /a\ncmd: x\nmem: 1G\n---\nid: /b\ncmd: x\ninstance: 2\nhealthChecks:\n- protocol: HTTP2\n",
    );
    let expected = [
        "error: bad.yaml:7: /b: /instance: is unknown; did you mean 'instances'?",
        "error: bad.yaml:3: /a: /mem: error.expected.jsnumber (expected a number of MiB",
        "error: bad.yaml:9: /b: /healthChecks(0)/protocol: error.unknown.enum.literal; expected one of",
    ];
    master.run("deploy good.json bad.yaml", "").await.expect(2, &expected);
    let broken_rule =
        "id: /g\napps:\n- id: a\n  cmd: x\n  constraints:\n  - [rack, GROUP_BY, 2]\n  - [rack, LIKE, '(']\n";
    master.deploy(broken_rule).await.expect(2, &["error: <stdin>:7: /apps(0)/constraints(1)"]);
    master.run("deploy good.json good.json", "").await.expect(2, &["'/good' is defined more than once"]);
    for (text, problem) in [
        ("services:\n  web:\n    build: ./missing\n", "<stdin>:3: web: the directory"),
        ("id: a\ncmd: x\n---\napiVersion: v1\nkind: Service\n", "<stdin>:4: this is a Kubernetes manifest"),
        ("id: a\nrun: {cmd: x}\n", "'platformd job deploy'"),
        ("# nothing yet\n", "defines nothing"),
        ("hello\n", "expected a definition"),
    ] {
        master.deploy(text).await.expect(2, &[problem]);
    }
    assert!(master.ids().is_empty());
    let job = "id: tidy\nrun:\n  cmd: true\n  cpus: 0.1\n  disk: 0\n  mem: 32\n";
    master.run("job deploy -", job).await.expect(0, &["tidy: created"]);
    let typos = format!("{job}schedules: [{{id: nightly, cron: 0 3 * * *, time_zone: Asia/Tokyo}}]\n");
    master.run("job deploy -", &typos).await.expect(0, &["did you mean 'timezone'?", "tidy: updated"]);
    master.run("job deploy -", &job.replace("32", "much")).await.expect(1, &["<stdin>:6: /run/mem"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_prints_changes_and_records_nothing() {
    let master = Master::start().await;
    let before = "id: /g\napps: [{id: a, cmd: x}, {id: b, cmd: x}, {id: c, cmd: x}, {id: d, cmd: x}]";
    master.deploy(before).await.expect(0, &[]);
    master.run("scale g/a 3 --detach", "").await.expect(0, &[]);
    let state = master.api.state();
    let after = "id: /g\ndependencies: [/db]\napps:\n- {id: a, cmd: y, env: {A: b}}\n- {id: b, cmd: x, instances: 2}\n\
                 - {id: c, cmd: x}\n- {id: e, cmd: x}\n";
    let expected = format!(
        r#"group /g: would be changed
  /dependencies: [] -> ["/db"]
/g/a: would be changed, and its instances replaced
  /cmd: "x" -> "y"
  /env/A: (not set) -> "b"
/g/b: would be changed
  /instances: 1 -> 2
/g/e: would be created
/g/d: would be deleted
/g/c: unchanged
Deployment {} is running; --force would replace it.
Dry run: nothing was changed.
"#,
        state.deployments.values().next().unwrap().id
    );
    assert_eq!(master.run("deploy --dry-run --prune -", after).await.expect(0, &[]), expected);
    master.run("deploy --dry-run -", "id: a\ncpus: -1").await.expect(2, &["<stdin>:2: /cpus"]);
    assert_eq!(master.api.state().index, state.index);
    // Also compares the responses with their schemas.
    for is_dry_run in [true, false] {
        let body =
            json!({"definitions": [{"id": "/g/c", "cmd": "z", "storeUrls": ["x"]}], "dryRun": is_dry_run});
        master.api.post("/v1/definitions", body).await.expect_status(200);
    }
    master
        .api
        .post("/v1/definitions", json!({"definitions": [{"id": "a", "odd": 1}]}))
        .await
        .expect_status(422);
    master.api.get("/v1/definitions?app=/g/c").await.expect_status(200);
    master.api.get("/v1/versions?app=/g/c").await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn yaml_of_status_has_no_defaults_and_restarts_nothing() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let files = std::fs::read_dir(examples).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> =
        files.filter(|it| it.extension().is_some_and(|it| it == "json" || it == "yaml")).collect();
    assert!(files.len() >= 10, "{files:?}");
    for file in files {
        let master = Master::start().await;
        master.api.agent("h1");
        master.api.agent("h2");
        master.api.record(platformd::state::Command::RaiseLevel { level: platformd::domain::Level::LATEST });
        master.api.send_text("PUT", "/v1/secrets/postgres", &[], "x").await.expect_status(201);
        for key in ["db-url", "settings.yml"] {
            master.api.send_text("PUT", &format!("/v1/kv/shop/{key}"), &[], "x").await.expect_status(200);
        }
        for neighbour in
            ["shop/cache", "batch/crunch"].into_iter().filter(|_| file.ends_with("placement.json"))
        {
            master
                .api
                .put(&format!("/v2/apps/{neighbour}"), serde_json::json!({"cmd": "x", "instances": 0}))
                .await
                .expect_status(201);
        }
        let output = master.deploy(&std::fs::read_to_string(&file).unwrap()).await.expect(0, &[]);
        assert!(!output.contains("Warning"), "{file:?}: {output}");
        for id in master.ids() {
            let before = master.api.state();
            let yaml = master.run(&format!("status {id} -o yaml"), "").await.expect(0, &[]);
            assert!(yaml.starts_with(&format!("id: {id}\n")) && !yaml.contains("killSelection"), "{yaml}");
            let output = master.deploy(&yaml).await.expect(0, &[]);
            let (after, id) = (master.api.state(), platformd::domain::AppId::parse(&id).unwrap());
            let current = before.current(&id).unwrap();
            assert!(
                !output.contains("Warning") && after.current(&id).unwrap().spec == current.spec,
                "{yaml}{output}"
            );
            // No task runs here, so a migration is asked for its run again.
            assert_eq!(
                after.versions.len() - before.versions.len(),
                usize::from(current.is_migration()),
                "{yaml}{output}"
            );
        }
    }
    let master = Master::start().await;
    let written = "id: /a\ncmd: sleep 1\nenv:\n  A: \"1\"\nhealthChecks:\n- path: /up\nmem: 64\n";
    master.deploy(written).await.expect(0, &[]);
    assert_eq!(master.run("status a -o yaml", "").await.expect(0, &[]), written);
    master.run("status b -o yaml", "").await.expect(1, &["app /b not found"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_scale_that_arrives_just_before_the_change() {
    let master = Master::start().await;
    let pod = |cmd: &str| {
        format!(
            "id: /twin\ncontainers: [{{name: a, exec: {{command: {{shell: {cmd}}}}}, resources: {{cpus: 1, mem: 32}}}}]"
        )
    };
    master.deploy(&format!("id: /web\ncmd: one\n---\n{}", pod("one"))).await.expect(0, &[]);
    let changes = [
        ("/web", "deploy -", "id: /web\ncmd: two".to_owned()),
        ("/web", "update web --mem 64", String::new()),
        ("/web", "rollback web", String::new()),
        ("/twin", "deploy -", pod("two")),
        ("/twin", "rollback twin", String::new()),
    ];
    for (instances, (id, line, input)) in (2..).zip(changes) {
        master.traffic.lock().unwrap().before_write = Some(Box::new(move |api| {
            async move {
                api.patch(&format!("/v2/apps{id}"), json!({"instances": instances})).await.expect_status(200);
                api.settle();
            }
            .boxed()
        }));
        master.run(&format!("{line} --detach"), &input).await.expect(0, &[]);
        master.api.settle();
        assert_eq!(master.app(id).await["instances"], instances, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_many_apps_with_few_requests() {
    let master = Master::start().await;
    let mut apps: Vec<Value> = (0..300).map(|number| app(&format!("/app-{number}"))).collect();
    master.run("deploy -", &json!(apps).to_string()).await.expect(0, &["300 apps: done"]);
    assert_eq!((master.ids().len(), master.traffic.lock().unwrap().requests), (300, 3));
    apps[250]["instances"] = json!(1);
    let waiting = master.run("deploy --timeout 0s -", &json!(apps).to_string()).await;
    waiting.expect(6, &["300 apps: deploying, 1 not ready"]);
    assert!(master.traffic.lock().unwrap().requests <= 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_and_follows_apps() {
    let master = Master::start().await;
    let apps: Vec<Value> = (0..30).map(|number| app(&format!("/app-{number}"))).collect();
    master.run("deploy -", &json!(apps).to_string()).await.expect(0, &["30 apps: done"]);
    let web = "id: /web\ncmd: x\nportDefinitions: []\nupgradeStrategy: {minReadySeconds: 0}";
    master.run("deploy --timeout 0s -", web).await.expect(6, &["/web: 0 of 1 instances ready", "not done"]);
    let id = master.api.state().deployments.values().next().unwrap().id.to_string();
    master.run("deploy --detach --force -", web).await.expect(0, &[&format!("deployment {id} started")]);
    master.run("status web", "").await.expect(0, &["Status:       deploying"]);
    master.api.run("/web", "a1");
    master.api.settle();
    master.run("wait web", "").await.expect(0, &["/web: 1 of 1 instances ready", "Done"]);
    master.run("ps", "").await.expect(0, &["running", "stopped"]);
}

#[test]
fn rollback_skips_failed_version_that_the_history_has_dropped() {
    let (files, addresses) = (Files::new(), free_addresses(2));
    let (api, data_dir) = (&addresses[0], files.0.path().join("master"));
    let arguments = ["master", "--http", api, "--cluster", &addresses[1], "--dns", "off", "--data-dir"];
    let master = Process::start(&[&arguments[..], &[data_dir.to_str().unwrap()]].concat());
    let put = |apps: Value| {
        let put = || http(api, "PUT", "/v2/apps?force=true", &[], &apps.to_string());
        eventually("the change is accepted", || put().filter(|response| response.status == 200));
    };
    // Without agents, only deployments without instances succeed.
    for (cmd, instances) in [("good", 0), ("bad", 1), ("latest", 0)] {
        put(json!([{"id": "/web", "cmd": cmd, "instances": instances}]));
        eventually("the deployment ends", || {
            (instances > 0 || get(api, "/v2/deployments")?.body == "[]").then_some(())
        });
    }
    for round in 0..101 {
        put((0..100)
            .map(|it| json!({"id": format!("/a{it}"), "cmd": format!("x{round}"), "instances": 0}))
            .collect());
    }
    let events = get(api, "/v1/events?app=/web&kind=deployment").unwrap().body;
    assert!(!events.contains("deployment_cancelled"), "{events}");
    let output = platformd(&["rollback", "web", "--detach", "--url", api]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(get(api, "/v2/apps/web").unwrap().json()["app"]["cmd"], "good");
    assert_eq!(master.stop(Signal::TERM), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_tell_a_group_from_a_missing_app() {
    let master = Master::start().await;
    master.deploy("id: /shop\napps: [{id: web, cmd: serve, instances: 0}]\n").await.expect(0, &[]);
    master.deploy("id: /other/shop/db\ncmd: unrelated\ninstances: 0\n").await.expect(0, &[]);
    master.run("ps shop", "").await.expect(0, &["/shop/web"]);
    master.run("logs shop", "").await.expect(1, &["Group '/shop' has no output: no instance has run"]);
    master.run("status shop", "").await.expect(0, &["Group:        /shop\nApps:         1 stopped\n"]);
    for line in ["scale shop 2", "exec shop true"] {
        master.run(line, "").await.expect(1, &["/shop is a group; name one of its apps: /shop/web\n"]);
    }
    master.run("rollback shop", "").await.expect(1, &["/shop has no earlier release that worked"]);
    master
        .run("autoscale shop/web --min 5 --max 2 --cpu 50", "")
        .await
        .expect(2, &["--max is 2; expected 5 to"]);
    master.run("ps sho", "").await.expect(1, &["app /sho not found"]);
}
