//! The commands that show or change a project or another group as a whole.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use platformd::testkit::has_programs;
use platformd::testkit::image::TestImage;
use regex::Regex;
use serde_json::{Value, json};

use super::harness::{Cluster, Process, eventually, get};
use super::readiness::run;
use crate::spawned::{NO_CONFIG_HOME, binary, platformd};

fn service(name: &str, cmd: &str, dependencies: &[&str]) -> Value {
    json!({"id": name.replace('_', "-"), "labels": {"compose.service": name}, "cmd": cmd, "dependencies": dependencies,
        "cpus": 0.1, "mem": 32, "portDefinitions": [], "backoffSeconds": 0, "upgradeStrategy": {"minReadySeconds": 1}})
}

/// Writes the definition of `/shop`, and returns the path of the file.
fn write_group(cluster: &Cluster, apps: &[Value]) -> String {
    let file = cluster.data_dir("group.json");
    fs::write(&file, json!({"id": "/shop", "apps": apps}).to_string()).unwrap();
    file
}

/// A database, a migration, and two instances of a web app. All note in the file `journal` when they start and stop.
fn deploy_shop(cluster: &Cluster) {
    let journal = cluster.data_dir("journal");
    let server = |name: &str, dependencies| {
        let cmd = format!(
            "trap 'echo stop {name} >>{journal}; exit' TERM; echo start {name} | tee -a {journal}; while :; do sleep 0.1; done"
        );
        let mut app = service(name, &cmd, dependencies);
        let has_started = format!("grep ' {name}' {journal} | tail -1 | grep start");
        app["healthChecks"] = json!([{"protocol": "COMMAND", "command": {"value": has_started}, "delaySeconds": 0,
            "intervalSeconds": 1, "maxConsecutiveFailures": 0}]);
        app
    };
    let mut migrate = service("migrate", &format!("echo migrated | tee -a {journal}"), &["my-db"]);
    migrate["completion"] = json!("required");
    let mut web = server("web", &["migrate"]);
    web["instances"] = json!(2);
    let mut db = server("my_db", &[]);
    // Its check passes by the last line about it, so no old instance may stop after the new one has started.
    db["upgradeStrategy"] = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
    web["upgradeStrategy"] = db["upgradeStrategy"].clone();
    let mut spare = service("spare", "sleep 1000", &[]);
    spare["instances"] = json!(0);
    run(&cluster.http[0], &format!("deploy {}", write_group(cluster, &[db, migrate, spare, web])), 0);
}

#[track_caller]
fn assert_matches(text: &str, pattern: &str) {
    assert!(Regex::new(pattern).unwrap().is_match(text), "{pattern:?} does not match:\n{text}");
}

#[test]
fn stops_starts_and_restarts_a_project_in_one_deployment_and_in_order() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    deploy_shop(&cluster);
    let deployments =
        || get(api, "/v1/deployments?ended=true").unwrap().json()["deployments"].as_array().unwrap().len();
    let journal = || fs::read_to_string(cluster.data_dir("journal")).unwrap();
    let change = |line: &str, expected: &str| {
        let (count, length) = (deployments(), journal().len());
        let printed = run(api, line, 0);
        // An instance is replaced as soon as it has stopped, which may be before the other one has.
        let (one_by_one, together) = ("stop web\nstart web\nstop web\n", "stop web\nstop web\nstart web\n");
        eventually(expected, || {
            (journal()[length..].replace(one_by_one, together) == expected).then_some(())
        });
        assert_eq!(deployments(), count + 1, "{line}");
        printed
    };
    eventually("all have started", || (journal().lines().count() == 4).then_some(()));
    assert_eq!(run(api, "stop shop shpo", 1).matches("app /shpo not found").count(), 1);
    change("stop shop shop/web", "stop web\nstop web\nstop my_db\n");
    assert_eq!(run(api, "stop /shop", 0), "/shop is already stopped\n");
    assert!(run(api, "restart shop", 0).contains("'platformd start /shop' starts it"));
    let started = change("start shop", "start my_db\nstart web\nstart web\n");
    assert!(started.contains("/shop/spare had no instances"), "{started}");
    let restarted =
        change("restart shop", "stop my_db\nstart my_db\nstop web\nstop web\nstart web\nstart web\n");
    assert!(restarted.contains("/shop/migrate has finished"), "{restarted}");
    change("restart shop/migrate", "migrated\n");
    change("restart shop/my_db", "stop my_db\nstart my_db\n");
}

#[test]
fn stops_and_starts_the_pods_of_a_group_and_its_apps_on_every_agent() {
    let cluster = Cluster::start(1, 2, "process");
    let api = &cluster.http[0];
    let mut collector = service("collector", "exec sleep 1000", &[]);
    (collector["placement"], collector["labels"]) = (json!({"everyAgent": true}), json!({}));
    let container = json!({"name": "main", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "sleep 1000"}}});
    let pod = json!({"id": "/shop/eu/pod", "containers": [container], "networks": [{"mode": "host"}]});
    let file = cluster.data_dir("pod.json");
    fs::write(&file, pod.to_string()).unwrap();
    run(api, &format!("deploy {file} {}", write_group(&cluster, &[collector])), 0);
    run(api, "stop shop", 0);
    assert_matches(
        &run(api, "ps shop", 0),
        r"^APP .*\n/shop/collector +0/0 +- +stopped .*\n/shop/eu/pod +0/0 ",
    );
    run(api, "start shop", 0);
    assert_matches(&run(api, "ps shop", 0), r"\n/shop/collector +2/2 every agent .*\n/shop/eu/pod +1/1 ");
    run(api, "delete shop", 0);
    assert!(run(api, "ps", 0).starts_with("No apps"));
}

#[test]
fn shows_a_project_by_the_names_of_its_services() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    deploy_shop(&cluster);
    let table = r"SERVICE .*\nmigrate +0/1 +- +finished .*\nmy_db +1/1 +1/1 +running .*\nspare .*\nweb +2/2 ";
    assert_matches(&run(api, "ps /shop", 0), table);
    let counts = "1 stopped, 2 running, 1 finished";
    let status = run(api, "status shop", 0);
    assert_matches(&status, &format!("^Project: +/shop\nServices: +{counts}\n\n{table}"));
    let all = run(api, "status", 0);
    assert!(all.contains(&format!("Projects:     /shop: {counts}\n")), "{all}");
    assert!(!(status + &all).contains("Needs attention"));
    let listed: Value = serde_json::from_str(&run(api, "ps shop -o json", 0)).unwrap();
    assert_eq!(listed["apps"][1]["id"], "/shop/my-db");
    let migrate = run(api, "ps shop/migrate", 0);
    assert!(migrate.contains("/shop/migrate has finished") && !migrate.contains("pending"), "{migrate}");
    assert!(run(api, "status shop/my_db", 0).starts_with("App:          /shop/my-db\n"));
    run(api, "exec shop/my_db true", 0);
    assert!(run(api, "ps shop/no_db", 2).contains("invalid app"));

    let merged =
        r"^my_db   \w{8} \| start my_db\nmigrate \w{8} \| migrated\n(web     \w{8} \| start web\n){2}$";
    eventually("all have printed", || (run(api, "logs shop", 0).lines().count() == 4).then_some(()));
    assert_matches(&run(api, "logs shop", 0), merged);
    assert_eq!(run(api, "logs shop/my_db", 0), "start my_db\n");
    assert_eq!(run(api, "logs shop/migrate", 0), "migrated\n");
    let followed = Process::start(&["logs", "--follow", "/shop", "--url", api]);
    followed.wait_for_text("| migrated");

    let mut huge = service("huge_one", "sleep 1000", &[]);
    huge["mem"] = json!(999_999);
    let file = write_group(&cluster, &[huge, service("late_arrival", "echo hello; exec sleep 1000", &[])]);
    run(api, &format!("deploy --detach {file}"), 0);
    followed.wait_for_text("| hello");
    assert_matches(&followed.text(), r"late_arrival \w{8} \| hello");
    eventually("the service needs attention", || {
        run(api, "status /shop", 0)
            .contains("Needs attention:\n  huge_one: 1 desired, 1 pending")
            .then_some(())
    });
    let explained = run(api, "explain /shop", 0);
    assert_matches(
        &explained,
        r"^Project: +/shop\n.*\n\nService: +huge_one\n(.+\n)+.*too little free memory",
    );
    assert_matches(
        &explained,
        r"Service: +migrate\nApp: +/shop/migrate\nInstances: +1 desired, 1 finished\n$",
    );
    assert!(run(api, "stop shop", 1).contains("--force"));
    run(api, "stop shop --force", 0);
}

#[test]
fn a_step_that_finishes_after_a_failure_needs_no_attention() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, mark) = (&cluster.http[0], cluster.data_dir("mark"));
    let mut seed = service("seed", &format!("test -e {mark} || {{ touch {mark}; exit 3; }}"), &[]);
    seed["completion"] = json!("allowed");
    run(api, &format!("deploy {}", write_group(&cluster, &[seed])), 0);
    let status = run(api, "status", 0);
    assert!(status.contains("/shop: 1 finished") && !status.contains("Needs attention"), "{status}");
    assert!(run(api, "restart shop", 0).contains("does not run again"));
}

#[test]
fn asks_on_a_terminal_before_it_deletes_a_group() {
    if !has_programs(&["script"]) {
        return;
    }
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    let mut db = service("my_db", "sleep 1000", &[]);
    db["instances"] = json!(0);
    run(api, &format!("deploy {}", write_group(&cluster, &[db])), 0);
    let on_terminal = |answer: &str| {
        let line = format!("{} delete shop --url {api}", binary().display());
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).env("XDG_CONFIG_HOME", NO_CONFIG_HOME);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut keyboard = child.stdin.take().unwrap();
        keyboard.write_all(answer.as_bytes()).unwrap();
        String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap()
    };
    let declined = on_terminal("n\n");
    assert!(declined.contains("Delete the project /shop with 1 app (my_db)? [y/N]"), "{declined}");
    assert_eq!(get(api, "/v2/apps/shop/my-db").unwrap().status, 200);
    assert!(on_terminal("y\n").contains("/shop/my-db: deleted"));
    assert_eq!(get(api, "/v2/groups/shop").unwrap().status, 404);
}

#[test]
fn deployer_deletes_a_project_with_the_secrets_of_its_file_and_keeps_its_data() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 1, "docker");
    let (api, users) = (cluster.http[0].clone(), cluster.data_dir("users"));
    fs::write(&users, "ann:pass-of-ann").unwrap();
    fs::set_permissions(&users, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.prelude = format!("export PLATFORMD_HTTP_CREDENTIALS={users}");
    cluster.masters[0] = None;
    cluster.start_master(0);
    let create =
        ["token", "create", "ci", "--role", "deployer", "--scope", "/shop", "--http-credentials", &users];
    let token = eventually("a token is created", || {
        let output = platformd(&create).env("PLATFORMD_URL", &api).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    });
    let admin = |line: &str| run(&api, &format!("{line} --http-credentials {users}"), 0);
    let deployer = |line: &str, code: i32| {
        let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
        let output =
            command.env("PLATFORMD_URL", &api).env("PLATFORMD_TOKEN", token.trim()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "platformd {line}\n{text}");
        text
    };
    for name in [
        "/shop/compose/db/password",
        "/shop/compose/shared",
        "/shop/composer",
        "/shop/key",
        "/shopping/compose/a",
    ] {
        admin(&format!("secret set {name} --generate"));
    }
    admin(&format!(
        "run {} --name /shopping/web --instances 0 --secret A=/shop/compose/shared",
        image.name()
    ));
    let mut db = service("my_db", "echo started >>/data/log; cat /data/log; exec sleep 1000", &[]);
    db.as_object_mut().unwrap().remove("portDefinitions");
    db["networks"] = json!([{"mode": "container/bridge"}]);
    db["container"] = json!({"type": "DOCKER", "docker": {"image": image.name()}, "portMappings": [],
        "volumes": [{"containerPath": "/data", "project": "data", "mode": "RW"}]});
    (db["secrets"], db["env"]) =
        (json!({"a": {"source": "/shop/compose/db/password"}}), json!({"A": {"secret": "a"}}));
    let deploy = format!("deploy {}", write_group(&cluster, &[db]));
    let has_started = |count: usize| {
        eventually("it has started", || {
            (deployer("logs shop", 0).matches("| started\n").count() == count).then_some(())
        });
    };
    for line in [deploy.as_str(), "stop shop", "start shop", "restart shop", "explain shop"] {
        deployer(line, 0);
    }
    has_started(3);
    assert_matches(
        &deployer("status /shop", 0),
        r"\nVolume: +\w{8} of /shop on localhost.*\n\nSERVICE .*\nmy_db ",
    );
    deployer("delete shopping", 1);

    let deleted = deployer("delete shop", 0);
    assert_matches(&deleted, r"the data stays in volume \w{8} of /shop .*takes it back");
    assert!(deleted.contains("secret /shop/compose/shared stays"), "{deleted}");
    let left: Value = serde_json::from_str(&admin("secret list -o json")).unwrap();
    let left: Vec<&Value> = left["secrets"].as_array().unwrap().iter().map(|it| &it["name"]).collect();
    assert_eq!(left, ["/shop/compose/shared", "/shop/composer", "/shop/key", "/shopping/compose/a"]);

    admin("secret set /shop/compose/db/password --generate");
    deployer(&deploy, 0);
    has_started(4);
    assert_matches(&deployer("delete shop --purge", 0), r"volume \w{8} of /shop .*expires after");
    let listed: Value = serde_json::from_str(&admin("volumes list -o json")).unwrap();
    assert_eq!(listed["volumes"][0]["retention"], "discarded");
    admin(&format!("volumes purge {}", listed["volumes"][0]["id"].as_str().unwrap()));
    eventually("the volume is gone", || (!admin("volumes list").contains("/shop")).then_some(()));
}

#[test]
fn a_corrected_deployment_takes_over_the_services_that_were_waiting() {
    let cluster = Cluster::start(1, 1, "process");
    let (api, journal) = (&cluster.http[0], cluster.data_dir("journal"));
    let deploy = |step: &str, cmd: &str, exit_code: i32| {
        let mut migrate = service(step, cmd, &[]);
        migrate["completion"] = json!("required");
        let web = service("web", &format!("echo web >>{journal}; exec sleep 1000"), &[step]);
        let file = cluster.data_dir("group.json");
        fs::write(&file, json!({"id": "/my-shop", "apps": [migrate, web]}).to_string()).unwrap();
        run(api, &format!("deploy --prune {file}"), exit_code);
    };
    let good = format!("sleep 0.5; echo migrated >>{journal}");
    // A new step has no version to go back to, so its deployment stays.
    for (step, expected) in [("first", 1), ("second", 2)] {
        deploy(step, "exit 3", 6);
        deploy(step, &good, 0);
        assert_eq!(fs::read_to_string(&journal).unwrap(), "migrated\nweb\n".repeat(expected));
    }
    assert!(run(api, "ps my_shop", 0).contains("finished"));
    run(api, "logs my_shop/web", 0);
}
