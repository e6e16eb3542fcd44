//! Nothing shows as ready or passing before it is, or after it has stopped.

use std::time::{Duration, Instant};

use hickory_proto::rr::DNSClass;
use serde_json::json;

use super::dns::discovery::ask;
use super::harness::{Cluster, Process, apply, eventually, get};
use crate::spawned::{free_addresses, platformd};

/// Runs a command, checks its exit code, and returns what it printed.
#[track_caller]
pub(super) fn run(api: &str, line: &str, code: i32) -> String {
    let output = platformd(&line.split(' ').collect::<Vec<_>>()).env("PLATFORMD_URL", api).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "platformd {line}\n{text}");
    text
}

#[test]
fn instances_without_checks_are_ready_after_min_ready_seconds() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let app = |cmd: &str, seconds: u32| {
        json!({"cmd": cmd, "instances": 0, "cpus": 0.1, "mem": 16, "backoffSeconds": 0,
               "upgradeStrategy": {"minReadySeconds": seconds}})
    };
    for (id, app) in [("/slow", app("exec sleep 1000", 3_000)), ("/quick", app("exec sleep 1000", 1))] {
        apply(api, id, &app);
    }
    apply(api, "/crash", &app("sleep 0.7; exit 3", 3_000));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let printed = run(api, "start crash", 6);
            assert!(printed.contains("/crash does not start") && !printed.contains("1 of 1"), "{printed}");
        });
        let started = Instant::now();
        let printed = run(api, "start quick", 0);
        assert!(
            printed.contains("/quick: 0 of 1 instances ready, 1 running but not listening\nDone"),
            "{printed}"
        );
        assert!(
            run(api, "ps quick", 0).contains("Not listening: ")
                && run(api, "ps", 0).contains("1 not listening")
        );
        let printed = run(api, "status", 0);
        assert!(
            printed.contains(" ready, 1 running but not listening\nCPUs") && !printed.contains("/quick"),
            "{printed}"
        );
        assert!(started.elapsed() >= Duration::from_secs(1));
        run(api, "start slow --detach", 0);
        cluster.running("/slow", 1);
        let printed = run(api, "wait slow --timeout 1s", 6);
        assert!(printed.starts_with("/slow: 0 of 1 instances ready, 1 starting\n"), "{printed}");
    });
}

#[test]
fn master_that_is_down_is_critical_and_leaves_dns() {
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
    let on_hosts = || hosts.map(|host| free_addresses(1)[0].replace("127.0.0.1", host));
    let (dir, apis, peers) = (tempfile::tempdir().unwrap(), on_hosts(), on_hosts());
    let (dns, all) = (free_addresses(3), peers.join(","));
    let start = |n: usize| {
        let dir = dir.path().join(n.to_string());
        let flags = ["--http", &apis[n], "--cluster", &peers[n], "--masters", &all, "--dns", &dns[n]];
        Process::start(&[&["master", "--data-dir", dir.to_str().unwrap()], &flags[..]].concat())
    };
    let expect_passing = |expected: &[&str]| {
        for n in 0..2 {
            eventually(&format!("master {n} lists {expected:?}"), || {
                let (_, mut addresses) = ask(&dns[n], "consul.service.consul.", DNSClass::IN)?;
                addresses.sort();
                let passing =
                    get(&apis[n], "/v1/health/service/consul?passing").filter(|it| it.status == 200)?;
                let passing = passing.json();
                let passing = passing.as_array()?.iter().map(|it| it["Service"]["Address"].as_str().unwrap());
                (addresses == expected && passing.eq(expected.iter().copied())).then_some(())
            });
        }
    };
    let (_others, third) = ([start(0), start(1)], start(2));
    expect_passing(&hosts);
    drop(third);
    expect_passing(&hosts[..2]);
    let critical = get(&apis[0], "/v1/health/state/critical?stale").unwrap().body;
    assert!(critical.contains("the master does not answer"), "{critical}");
    let _third = start(2);
    expect_passing(&hosts);
}
