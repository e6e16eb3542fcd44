//! A viewer reads no secret and no value of a variable, also where a task has printed it.

use super::*;

const PLAIN: &str = "pl4in-v4lue";

fn start() -> (Cluster, impl Fn(&str, &str) -> String) {
    let mut cluster = Cluster::new();
    cluster.write_secrets(&[&cluster.new_secret()]);
    cluster.write_private("credentials", "ann:password");
    let (api, credentials) = (cluster.api.clone(), cluster.file("credentials"));
    let flags = ["--http", &api, "--cluster", &cluster.address, "--http-credentials", &credentials];
    cluster.master = Some(cluster.start("master", &flags));
    cluster.start_agent("process");
    let admin = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("ann:password"));
    let tokens = ["viewer", "deployer"].map(|role| {
        let body = json!({"name": role, "role": role}).to_string();
        let created = || http(&api, "POST", "/v1/tokens", &[("Authorization", &admin)], &body);
        let token = eventually("a token", || created().filter(|it| it.status < 300)).json()["token"].take();
        format!("Bearer {}", token.as_str().unwrap())
    });
    let read = move |role: &str, path: &str| {
        let token = &tokens[usize::from(role == "deployer")];
        http(&api, "GET", path, &[("Authorization", token)], "").unwrap().body
    };
    eventually("the latest level", || {
        read("viewer", "/v1/index")
            .contains(&format!("\"level\":{}", json!(platformd::domain::Level::LATEST)))
            .then_some(())
    });
    (cluster, read)
}

impl Cluster {
    #[track_caller]
    fn as_admin(&self, line: &str, input: &str, code: i32) -> String {
        let args: Vec<&str> = line.split(' ').chain(["--http-credentials", "credentials"]).collect();
        let (actual, out, err) = self.run(&args, input.as_bytes());
        assert_eq!(actual, code, "{line}: {out}{err}");
        out + &err
    }
}

#[test]
fn no_route_and_no_backup_has_a_secret_that_tasks_have_printed() {
    let (cluster, read) = start();
    cluster.as_admin("secret recovery-key", "", 0);
    for name in ["variable", "command", "file"] {
        let value =
            if name == "file" { format!("key\n{MARKED}-{name}\n") } else { format!("{MARKED}-{name}") };
        cluster.as_admin(&format!("secret set /shop/{name}"), &value, 0);
    }
    let secrets: Value = ["variable", "command", "file"]
        .into_iter()
        .map(|it| (it, json!({"source": format!("/shop/{it}")})))
        .collect();
    let app = |id: &str, end: &str| {
        let check = json!({"protocol": "COMMAND", "command": {"value": "test {{secret:command}} = \"$(cat copy)\""},
            "delaySeconds": 0, "intervalSeconds": 2, "timeoutSeconds": 1});
        json!({
            "id": id, "cpus": 0.1, "mem": 32, "secrets": secrets, "env": {"A": {"secret": "variable"}, "B": PLAIN},
            "cmd": format!("echo {{{{secret:command}}}} | tee copy; cat key; echo \"printed $A\"; {end}"), "healthChecks": [check],
            "container": {"type": "MESOS", "volumes": [{"containerPath": "key", "secret": "file"}]},
        })
        .to_string()
    };
    cluster.as_admin("deploy -", &app("/shop/web", "exec sleep 1000"), 0);
    let first = serde_json::from_str::<Value>(&read("viewer", "/v2/apps/shop/web")).unwrap()["app"].take();
    cluster.as_admin("restart shop/web", "", 0);
    assert!(cluster.as_admin("deploy -", &app("/shop/failing", "exit 1"), 6).contains("printed ***"));
    let task = first["tasks"][0]["id"].as_str().unwrap();
    let running = serde_json::from_str::<Value>(&read("viewer", "/v2/apps/shop/web/tasks")).unwrap()["tasks"]
        [0]["id"]
        .take();

    let past = "since=2020-01-01T00:00:00Z";
    let logs = [
        format!("/v1/tasks/{task}/logs?masked=false"),
        format!("/v1/tasks/{}/logs", running.as_str().unwrap()),
        "/v1/apps/shop/web/logs".to_owned(),
        format!("/v1/apps/shop/logs?{past}"),
    ];
    for path in &logs {
        eventually(path, || read("viewer", path).contains("printed ***").then_some(()));
        assert!(read("deployer", path).contains(&format!("{MARKED}-command")), "{path}");
    }
    for path in [format!("/v1/apps/shop/logs?{past}&grep=m4rk"), format!("/v1/tasks/{task}/logs?grep=m4rk")] {
        assert!(!read("viewer", &path).contains("***"), "{path}");
    }

    let ids = [
        ("{app}", "shop/web"),
        ("{group}", "shop"),
        ("{task}", task),
        ("{version}", first["version"].as_str().unwrap()),
    ];
    let reads = routes().iter().filter(|route| route.method == "GET" && route.path != "/v2/events");
    let paths =
        reads.map(|route| ids.iter().fold(route.path.to_owned(), |path, (name, id)| path.replace(name, id)));
    let paths = paths.flat_map(|path| [path.replace("shop/web", "shop/failing"), path]);
    let paths: Vec<String> = paths.filter(|path| !path.contains('{')).chain(logs).collect();
    for path in &paths {
        let text = read("viewer", path);
        assert_unmarked(path, text.as_bytes());
        assert!(!text.contains(PLAIN), "{path}: {text}");
    }
    assert!(paths.len() > 100, "{} paths", paths.len());
    cluster.as_admin("backup save backup", "", 0);
    let backup = fs::read(cluster.file("backup")).unwrap();
    assert_unmarked("the backup", &backup);
    assert!(!String::from_utf8_lossy(&backup).contains(PLAIN));
    for process in cluster.master.iter().chain(&cluster.agent) {
        assert_unmarked("a log", process.text().as_bytes());
    }
}

#[test]
fn masks_the_earlier_and_the_later_value_of_a_reloaded_file() {
    let (cluster, read) = start();
    cluster.as_admin("secret set /key", "earlier-value\n", 0);
    let app = json!({
        "id": "/web", "cmd": "trap '' HUP; while :; do cat key; sleep 0.2; done", "cpus": 0.1, "mem": 32,
        "secrets": {"key": {"source": "/key"}}, "upgradeStrategy": {"onKeyChange": "signal"},
        "container": {"type": "MESOS", "volumes": [{"containerPath": "key", "secret": "key"}]},
    });
    cluster.as_admin("deploy -", &app.to_string(), 0);
    cluster.as_admin("secret set /key", "later-value\n", 0);
    let has_both =
        |text: String| (text.contains("earlier-value") && text.contains("later-value")).then_some(());
    eventually("the task prints both", || has_both(read("deployer", "/v1/apps/web/logs")));
    let text = read("viewer", "/v1/apps/web/logs");
    assert!(text.starts_with("***\n") && !text.contains("value"), "{text}");
}

#[test]
fn runs_no_command_that_lacks_its_secret() {
    let (cluster, _) = start();
    let mut app = json!({"id": "/web", "cmd": "serve {{secret:db}}", "cpus": 0.1, "mem": 32});
    assert!(cluster.as_admin("deploy -", &app.to_string(), 2).contains("is not in 'secrets'"));
    app["secrets"] = json!({"db": {"source": "/db"}});
    assert!(cluster.as_admin("deploy -", &app.to_string(), 6).contains("cannot get secret /db"));
}
