//! Clusters that serve nothing but HTTPS, with certificates from their own authority.

use platformd::testkit::has_programs;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Home, USER};
use crate::spawned::{Process, eventually, free_addresses, task_ports};

const JSON: &str = "-H Content-Type:application/json";

/// The start of a P-256 key in PKCS #8, after its length.
const KEY_PREFIX: &[u8] = b"\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01";

fn has_clear_key(file: &str) -> bool {
    std::fs::read(file).unwrap().windows(KEY_PREFIX.len()).any(|part| part == KEY_PREFIX)
}

#[test]
fn cluster_without_plain_http_serves_all_commands_and_survives_its_masters() {
    if !has_programs(&["curl"]) {
        return;
    }
    let home = Home::new();
    let (https, cluster) = (free_addresses(3), free_addresses(3));
    let all = cluster.join(",");
    let start = |n: usize| {
        Some(home.start(&format!(
            "master --data-dir m{n} --http off --https {} --cluster {} --masters {all} --dns off \
             --cluster-secret-file secret --http-credentials credentials",
            https[n], cluster[n]
        )))
    };
    let mut masters: Vec<Option<Process>> = (0..3).map(start).collect();
    home.write("agent.secret", &home.run("secret agent --cluster-secret-file secret").ok());
    let _agent = home.start(&format!(
        "agent --data-dir agent --http 127.0.0.1:0 --masters {all} --hostname localhost --runtime process --proxy off \
         --dns off --allow exec --cluster-secret-file agent.secret --resources cpus:4;mem:2048;disk:1000;{}",
        task_ports()
    ));
    let fingerprints: Vec<String> =
        masters.iter_mut().flatten().map(|it| it.word_after("fingerprint=")).collect();
    assert!(fingerprints.iter().all(|it| *it == fingerprints[0]), "{fingerprints:?}");
    let curl = |n: usize, path: &str, more: &str| {
        home.curl(&format!("--cacert m0/ca.pem https://{}{path} {more}", https[n]))
    };
    let get = |n: usize, path: &str| serde_json::from_str::<Value>(&curl(n, path, "").ok()).unwrap();
    let leader =
        eventually("a leader", || https.iter().position(|it| get(0, "/v2/leader")["leader"] == **it));
    let (standby, last) = ((leader + 1) % 3, (leader + 2) % 3);

    let urls = [standby, leader, last].map(|n| format!("https://{}", https[n])).join(",");
    let login = format!("login {urls} --context prod");
    home.run_with_input(&login, USER).fails(1, &fingerprints[0]);
    let other = format!("sha256:{}", "0".repeat(64));
    home.run_with_input(&format!("{login} --fingerprint {other}"), USER).fails(1, "no certificate with");
    let pinned = format!("{login} --fingerprint {}", fingerprints[0]);
    home.run_with_input(&pinned, "ann:wrong").fails(1, "refused the credentials");
    home.run(&pinned).fails(1, "requires a token");
    assert!(home.run("context").ok().starts_with("No contexts."));
    home.run_with_input(&pinned, USER).ok();
    // The trust of the first login still applies.
    home.run_with_input(&login, USER).ok();
    assert_eq!(home.run("ca").ok(), home.read("m0/ca.pem"));
    assert_eq!(home.run("ca --fingerprint").ok().trim(), fingerprints[0]);
    let members = home.run("members list -o wide").ok();
    assert!(https.iter().all(|address| members.contains(&format!("https://{address}"))), "{members}");
    assert_eq!(get(standby, "/v2/info")["http_config"]["http_port"], Value::Null);

    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let stored = json!({"id": "/stored", "cmd": "x", "instances": 0, "container": {"type": "MESOS", "volumes": [volume]}});
    home.write("stored.json", &stored.to_string());
    let created = curl(standby, "/v2/apps", &format!("-i {JSON} -d @stored.json")).ok();
    for header in [
        format!("location: https://{}/stored", https[standby]),
        format!("x-marathon-leader: https://{}", https[leader]),
        format!("x-marathon-via: 1.1 {}", https[standby]),
    ] {
        assert!(created.contains(&header), "{header} in {created}");
    }
    let events = home.start("events -f");
    let app = |cmd: &str| json!({"id": "/web", "cmd": cmd, "cpus": 0.1, "mem": 16}).to_string();
    home.write("web.json", &app("echo first; exec sleep 600"));
    let deployed = home.run("deploy web.json --detach");
    assert!(deployed.0 == 0 && deployed.2.matches("using context prod").count() == 1, "{deployed:?}");
    eventually("the output", || home.run("logs web").1.contains("first").then_some(()));
    events.wait_for_text("/web: deployment finished");
    let input = "line\n".repeat(2_000);
    assert_eq!(home.run_with_input("exec -i web cat", &input).ok(), input);
    std::fs::create_dir(home.path("data")).unwrap();
    home.write("data/rows", &"x".repeat(300_000));
    let tar = std::process::Command::new("tar")
        .args(["-cf", "rows.tar", "data"])
        .current_dir(home.path(""))
        .status();
    assert!(tar.unwrap().success());
    home.run("volumes import rows.tar --app stored --agent localhost --add").ok();

    // The master that the commands use fails while the deployment waits for a file.
    let mut second: Value = serde_json::from_str(&app("exec sleep 600")).unwrap();
    let check = json!({"value": format!("test -e {}", home.path("go"))});
    second["healthChecks"] =
        json!([{"protocol": "COMMAND", "command": check, "intervalSeconds": 2, "timeoutSeconds": 1}]);
    home.write("web.json", &second.to_string());
    let mut deploy = home.start("deploy web.json");
    deploy.wait_for_text("instances ready");
    masters[standby] = None;
    home.write("go", "");
    home.run("kv put color blue").ok();
    assert!(deploy.wait().success(), "{}", deploy.text());
    home.run("stop web --detach").ok();
    events.wait_for_text("0 instances");

    masters.fill_with(|| None);
    masters[last] = start(last);
    eventually("HTTPS without a quorum", || (curl(last, "/ping", "-f").0 == 0).then_some(()));
}

#[test]
fn authority_survives_first_secret_rotation_and_restore() {
    if !has_programs(&["curl"]) {
        return;
    }
    let home = Home::new();
    let https = &free_addresses(1)[0];
    let start = |dir: &str, flags: &str| {
        let master = home.start(&format!(
            "master --data-dir {dir} --http off --https {https} --cluster 127.0.0.1:0 --dns off {flags}"
        ));
        master.wait_for_text("certificate authority loaded");
        master
    };
    let save = || {
        let saved = home.run(&format!("backup save backup --url https://{https} --ca-file first/ca.pem"));
        (saved.0 == 0).then(|| has_clear_key(&home.path("backup")))
    };
    let master = start("first", "");
    let authority = home.read("first/ca.pem");
    assert!(eventually("a backup", save));
    master.stop(Signal::TERM);

    let master = start("first", "--cluster-secret-file secret");
    eventually("the key is encrypted", || save().filter(|is_clear| !is_clear));
    let index = || {
        let body = home.curl(&format!("--cacert first/ca.pem https://{https}/v1/index")).ok();
        serde_json::from_str::<Value>(&body).unwrap()["index"].as_u64().unwrap()
    };
    let before = index();
    home.write("secret", &home.run("secret create").ok());
    master.signal(Signal::HUP);
    eventually("the data key is sealed with the new secret", || (index() > before).then_some(()));
    assert_eq!(save(), Some(false));
    master.stop(Signal::TERM);

    home.run("backup restore backup --data-dir second").ok();
    let _master = start("second", "--cluster-secret-file secret");
    assert_eq!(home.read("second/ca.pem"), authority);
    home.curl(&format!("-f --cacert first/ca.pem https://{https}/ping")).ok();
}
