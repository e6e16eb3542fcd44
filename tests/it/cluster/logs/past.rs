//! What has happened earlier: replaced instances, requests, graphs and disks.

use platformd::protocol::request_files;

use super::*;
use crate::cluster::disks::SmallDisk;
use crate::spawned::{Process, free_addresses, http};

/// Returns the standard output and the notes.
#[track_caller]
fn run(cluster: &Cluster, line: &str) -> (String, String) {
    let output = platformd(&line.split(' ').collect::<Vec<_>>())
        .env("PLATFORMD_URL", &cluster.http[0])
        .output()
        .unwrap();
    let [text, notes] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(output.status.success(), "{line}: {notes}");
    (text, notes)
}

#[track_caller]
fn wait_for(cluster: &Cluster, line: &str, part: &str) -> String {
    eventually(&format!("{line} has {part}"), || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        Some(run(cluster, line).0).filter(|text| text.contains(part))
    })
}

fn deploy(cluster: &Cluster, id: &str, mut definition: Value) {
    definition["upgradeStrategy"] = json!({"minReadySeconds": 0});
    apply(&cluster.http[0], id, &definition);
    eventually("it is deployed", || (cluster.ask("/v2/deployments")?.json() == json!([])).then_some(()));
}

#[test]
fn merges_and_filters_the_output_of_replaced_instances() {
    let mut cluster = Cluster::start(1, 2, "process");
    for word in ["one", "two", "three"] {
        deploy(&cluster, "/shop/web", app(&format!("echo {word}; echo noise; exec sleep 1000"), 1));
        wait_for(&cluster, "logs shop/web", &format!("{word}\nnoise"));
    }
    let words = |line: &str| {
        let text = run(&cluster, line).0;
        text.lines().map(|line| line.rsplit(" | ").next().unwrap()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(words("logs shop/web"), "three noise");
    assert_eq!(words("logs shop/web --since 1h"), "one noise two noise three noise");
    assert_eq!(words("logs shop --grep ^t -n 1"), "two three");
    let second = run(&cluster, "logs shop/web -t --grep two").0;
    let time = second.split(' ').nth(2).unwrap();
    assert_eq!(words(&format!("logs shop/web --until {time} --grep ^[ot]")), "one two");
    assert_eq!(get(&cluster.http[0], "/v1/apps/shop/logs?grep=(").unwrap().status, 400);

    cluster.agents[1] = None;
    let notes = run(&cluster, "logs shop --since 1h").1;
    assert!(notes.contains("lines may be missing"), "{notes}");
}

#[test]
fn says_where_a_limit_has_deleted_output() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.agent_flags = vec!["--log-budget=16".to_owned()];
    cluster.add_agent();
    let cmd = "echo first; sleep 4; head -c 22000000 /dev/zero | tr '\\0' x | fold -w 50000; echo last; exec sleep 1000";
    deploy(&cluster, "/web", app(cmd, 1));
    wait_for(&cluster, "logs web -n 1", "last");
    let check = || {
        let text = run(&cluster, "logs web --since 1h --grep ^first").0;
        assert!(text.contains("was deleted]") && !text.contains("first"), "{text}");
    };
    if cluster.dir.path().metadata().unwrap().created().is_ok() {
        check();
    }
    deploy(&cluster, "/web", app("exec sleep 1000", 1));
    check();
}

#[test]
fn logs_failed_and_slow_requests_without_their_secrets() {
    let (sink, documents) = start_elasticsearch();
    let mut cluster = Cluster::start(1, 0, "process");
    (cluster.proxy, cluster.agent_flags) =
        ("127.0.0.1", vec![format!("--log-sink=elasticsearch://{sink}/apps")]);
    cluster.add_agent();
    let serve = |id: &str, env: Value, log: Option<&str>| {
        let address = free_addresses(1).remove(0);
        let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
        let mut app = json!({"cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 32, "env": env,
            "portDefinitions": [{"port": port}], "labels": {"PLATFORMD_0_MODE": "http"}});
        log.iter().for_each(|log| app["labels"]["PLATFORMD_REQUEST_LOG"] = json!(log));
        deploy(&cluster, id, app);
        eventually("it answers", || get(&address, "/health").filter(|it| it.status == 200));
        address
    };
    let off = serve("/shop/off", json!({"ERROR_PERCENT": "100"}), Some("off"));
    let failing = serve("/shop/failing", json!({"ERROR_PERCENT": "100"}), None);
    let slow = serve("/shop/slow", json!({"RESPONSE_DELAY_MS": "1100"}), None);
    let all = serve("/other/all", json!({}), Some("all,sink"));
    let headers =
        [("Cookie", "a=hunter2"), ("Authorization", "Bearer hunter2"), ("X-Request-Id", "my id\u{9b}2J")];
    for address in [&off, &failing, &slow, &all] {
        http(address, "POST", "/cart?token=hunter2", &headers, "").unwrap();
    }
    let follower = Process::start(&["logs", "--requests", "-f", "-n1", "other", "--url", &cluster.http[0]]);
    follower.wait_for_text("POST /cart 200");
    get(&all, "/later");
    follower.wait_for_text("GET /later 200");

    let text = wait_for(&cluster, "logs shop --requests --grep cart", "slow");
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines.iter().map(|line| line[0]).collect::<Vec<_>>(), ["failing", "slow"], "{text}");
    assert_eq!(lines[0][3..8], ["127.0.0.1", &failing, "POST", "/cart", "500"]);
    assert!(
        cluster.running("/shop/failing", 1)[0]["id"]
            .as_str()
            .unwrap()
            .contains(&format!("{}._app", lines[0][9]))
    );
    assert_eq!(lines[0][10], "my%20id%C2%9B2J");
    assert_eq!(run(&cluster, r"logs shop/failing --requests --grep \s200\s\d{1,3}ms").0, "");
    let dir = cluster.dir.path().join("agent0").join(request_files::DIR);
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    let stored = read(request_files::PROBLEMS) + &read(request_files::OTHERS);
    assert!(stored.contains("POST /cart 200") && !stored.contains("hunter2"), "{stored}");
    eventually("the sink has a request", || {
        documents
            .lock()
            .unwrap()
            .iter()
            .any(|it| it["message"].as_str().unwrap().contains("/later"))
            .then_some(())
    });
    assert!(
        documents.lock().unwrap().iter().all(|it| it["instance"] != "requests" || it["app"] == "/other/all")
    );
}

#[test]
fn warns_of_a_filling_disk_and_names_its_volume() {
    let Some(disk) = SmallDisk::new() else { return };
    let resize = |options: &str| {
        assert!(
            std::process::Command::new("mount")
                .args(["-o", options])
                .arg(disk.0.path())
                .status()
                .unwrap()
                .success()
        );
    };
    let mut cluster = Cluster::start(1, 0, "process");
    std::os::unix::fs::symlink(disk.0.path(), cluster.data_dir("agent0")).unwrap();
    cluster.agent_flags = vec!["--disk-warning=85".to_owned()];
    cluster.add_agent();
    let mut db = app("head -c 57M /dev/zero > data/rows; touch $(seq -f data/%g 900); exec sleep 1000", 1);
    db["mem"] = json!(256);
    db["container"] = json!({"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]});
    apply(&cluster.http[0], "/db", &db);
    let status = wait_for(&cluster, "status", "57 MiB in volume");
    assert!(status.contains("% of its space") && status.contains("platformd volumes move"), "{status}");
    for command in ["top", "volumes list"] {
        wait_for(&cluster, command, "57 MiB");
    }
    resize("remount,size=1g,nr_inodes=1050");
    wait_for(&cluster, "status", "files in volume");
    resize("remount,nr_inodes=9000");
    eventually("the warning ends", || {
        (!cluster.ask("/v1/status")?.body.contains("disk_filling")).then_some(())
    });
}

#[test]
fn week_of_graphs_outlasts_its_leader_and_a_restart_of_all_masters() {
    let mut cluster = Cluster::start(3, 1, "process");
    deploy(&cluster, "/shop/web", app("exec sleep 1000", 1));
    let memory = |cluster: &Cluster, query: &str| {
        std::thread::sleep(std::time::Duration::from_millis(200));
        cluster.ask(&format!("/v1/usage/history?{query}"))?.json()["points"][0]["mem"].as_f64()
    };
    eventually("it is measured", || memory(&cluster, "app=/shop/web"));
    for n in 0..3 {
        let files = || std::fs::read_dir(cluster.data_dir(&format!("master{n}/usage")));
        eventually("each master has it", || files().ok()?.flatten().find(|it| it.file_name() != "new"));
    }
    let leader = cluster.leader();
    cluster.agents[0] = None;
    cluster.masters.fill_with(|| None);
    (0..3).filter(|n| *n != leader).for_each(|n| cluster.start_master(n));
    assert!(eventually("the week is back", || memory(&cluster, "group=/shop&range=week")) > 0.0);
    assert_eq!(memory(&cluster, "group=/other&range=day"), None);
}
