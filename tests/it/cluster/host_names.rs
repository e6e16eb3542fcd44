//! Host names with real processes.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use platformd::testkit::has_programs;
use rustix::process::Signal;
use serde_json::json;

use super::harness::{Cluster, apply, eventually, put};
use crate::spawned::{free_addresses, platformd};

pub(super) const HELLO: &str = "exec /proc/$PPID/exe hello";

/// The body, a line break and the status. A proxy must not repeat this POST.
fn curl(address: &str, host: &str) -> String {
    let arguments = ["-s", "--noproxy", "*", "-d", "", "-w", "\n%{http_code}", "--connect-to"];
    let output = Command::new("curl")
        .args(arguments)
        .arg(format!("::{address}"))
        .arg(format!("http://{host}/"))
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

pub(super) fn wait_for_answer(address: &str, host: &str, part: &str) {
    eventually(&format!("{host} answers with {part}"), || curl(address, host).contains(part).then_some(()));
}

/// Whether the command succeeded, and its output.
fn cli(api: &str, arguments: &[&str]) -> (bool, String) {
    let output = platformd(arguments).env("PLATFORMD_URL", format!("http://{api}")).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

pub fn free_port() -> String {
    free_addresses(1)[0].rsplit(':').next().unwrap().to_owned()
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn answers_all_requests_by_name_during_upgrade_and_change_of_settings() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut cluster = Cluster::start(1, 0, "process");
    let (api, ingress) = (cluster.http[0].clone(), free_addresses(1).remove(0));
    cluster.proxy = "127.0.0.1";
    cluster.agent_flags = vec!["--ingress-http".to_owned(), ingress.clone()];
    cluster.add_agent();
    let run = |name: &str| {
        cli(&api, &["run", "--name", name, "--port", &free_port(), "--host", "shop.example.com", "--", HELLO])
    };
    let (is_running, output) = run("shop");
    let url = format!("/shop is served at http://shop.example.com:{}", ingress.rsplit(':').next().unwrap());
    assert!(is_running && output.matches(&url).count() == 1, "{output}");
    for command in [["ps"].as_slice(), &["status"], &["status", "shop"]] {
        assert!(cli(&api, command).1.contains(&url), "{command:?}");
    }
    wait_for_answer(&ingress, "shop.example.com", "hello from /shop");
    assert!(curl(&ingress, "other.example.com").ends_with("404"));
    let (is_running, output) = run("copy");
    assert!(!is_running && output.contains("is used by app '/shop'"), "{output}");
    let of_group = json!({
        "cmd": HELLO, "cpus": 0.1, "mem": 16, "portDefinitions": [{"port": free_port().parse::<u16>().unwrap()}],
        "labels": {"HAPROXY_GROUP": "internal,external", "HAPROXY_0_VHOST": "old.example.com"},
    });
    apply(&api, "/old", &of_group);

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let done = SetOnDrop(&is_done);
        let client = scope.spawn(|| {
            let answers = std::iter::repeat_with(|| curl(&ingress, "shop.example.com"));
            answers.take_while(|_| !is_done.load(Ordering::Relaxed)).collect::<Vec<_>>()
        });
        let (is_updated, output) = cli(&api, &["update", "shop", "--env", "GREETING=welcome", "--private"]);
        assert!(is_updated, "{output}");
        wait_for_answer(&ingress, "shop.example.com", "welcome from /shop");
        let apps = cli(&api, &["ps"]).1;
        let marked: Vec<_> = apps.lines().filter(|line| line.contains(" (private)")).collect();
        assert!(matches!(marked[..], [line] if line.starts_with("/shop ")), "{apps}");
        assert!(cli(&api, &["status", "shop"]).1.contains(" (private)\n"));

        assert!(curl(&ingress, "old.example.com").ends_with("404"), "it is left to marathon-lb");
        assert_eq!(cluster.agents[0].take().unwrap().stop(Signal::TERM), Some(0));
        cluster.agent_flags.extend(["--ingress-group".to_owned(), "external".to_owned()]);
        cluster.start_agent(0);
        wait_for_answer(&ingress, "old.example.com", "hello from /old");
        drop(done);
        let answers = client.join().unwrap();
        assert!(answers.iter().any(|answer| answer.starts_with("hello")), "{answers:?}");
        assert_eq!(answers.iter().filter(|answer| !answer.ends_with("\n200")).collect::<Vec<_>>(), [""; 0]);
    });
}

#[test]
fn assigns_service_ports_from_the_configured_range() {
    let cluster = Cluster::start_with(1, 0, "process", &["--service-ports", "65535-65535"]);
    let (api, app) = (&cluster.http[0], json!({"cmd": "true", "instances": 0}));
    eventually("the app is created", || put(api, "/a", &app).filter(|it| it.status < 300));
    assert_eq!(cluster.ask("/v2/apps/a").unwrap().json()["app"]["portDefinitions"][0]["port"], 65_535);
    let refused = put(api, "/b", &app).unwrap();
    assert!(refused.status == 422 && refused.body.contains("--service-ports"), "{refused:?}");
}
