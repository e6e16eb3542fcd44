//! What `status`, `quota` and the metrics say about real processes.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use serde_json::json;

use super::harness::{Cluster, Process, apply, eventually, get};
use super::readiness::run;
use crate::spawned::{free_addresses, platformd};

#[test]
fn names_masters_that_forming_cluster_waits_for() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(4));
    let (api, masters) = (&addresses[0], addresses[1..].join(","));
    let flags = ["--http", api, "--cluster", &addresses[1], "--masters", &masters];
    let _master =
        Process::start(&[&["master", "--data-dir", dir.path().to_str().unwrap()], &flags[..]].concat());
    eventually("the others were asked", || {
        get(api, "/v1/members").filter(|it| it.body.contains("waitingFor"))
    });
    for command in ["status", "members list"] {
        let printed = run(api, command, 1);
        let is_named = |address: &String| printed.contains(address.as_str());
        assert!(printed.contains("has not formed yet") && addresses[2..].iter().all(is_named), "{printed}");
        assert!(!printed.contains("0 of 0"), "{printed}");
    }
}

#[test]
fn avoids_and_names_agent_without_secret_file() {
    let mut cluster = Cluster::start(1, 2, "process");
    let (api, secrets) = (cluster.http[0].clone(), cluster.data_dir("secrets"));
    std::fs::create_dir_all(&secrets).unwrap();
    std::fs::write(format!("{secrets}/db"), "password").unwrap();
    let (data_dir, resources) =
        (cluster.data_dir("broken"), format!("cpus:4;mem:2048;{}", super::harness::task_ports()));
    let flags =
        ["--http", "127.0.0.1:0", "--hostname", "127.0.0.1", "--runtime", "process", "--proxy", "off"];
    let more =
        ["--masters", cluster.cluster_address(0), "--resources", &resources, "--secrets-dir", &data_dir];
    let broken = Process::start(&[&["agent", "--data-dir", &data_dir], &flags[..], &more[..]].concat());
    cluster.agents.push(Some(broken));
    cluster.wait_for_agents(3);
    for id in ["/one", "/two"] {
        let app = json!({"cmd": "exec sleep 1000", "instances": 3, "cpus": 0.1, "mem": 16, "backoffSeconds": 0,
                         "upgradeStrategy": {"minReadySeconds": 0}, "portDefinitions": [],
                         "secrets": {"password": {"source": "db"}}, "env": {"PASSWORD": {"secret": "password"}}});
        apply(&api, id, &app);
        assert!(cluster.running(id, 3).iter().all(|task| task["host"] == "localhost"));
    }
    eventually("the agent needs attention", || {
        run(&api, "status", 0).contains("agent 127.0.0.1: 2 apps fail to start here").then_some(())
    });
    let agents = cluster.ask("/v1/prometheus/targets?kind=agent").unwrap().json();
    for target in agents.as_array().unwrap() {
        let metrics = get(target["targets"][0].as_str().unwrap(), "/metrics").unwrap().body;
        let errors = "platformd_runtime_errors_total{driver=\"process\",operation=\"start\"} 0";
        assert!(metrics.contains(errors), "a missing secret is no error of the runtime: {metrics}");
    }
}

#[test]
fn limits_role_and_exports_metrics_of_quotas_and_jobs() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    eventually("the cluster has its level", || {
        let set =
            platformd(&["quota", "set", "shop", "--cpus", "0.2", "--url", &format!("http://{api}")]).output();
        set.unwrap().status.success().then_some(())
    });
    run(api, "quota set /shop --mem 1G", 0);
    apply(api, "/shop/web", &json!({"cmd": "exec sleep 1000", "instances": 3, "cpus": 0.1, "mem": 16}));
    eventually("the quota is used up", || {
        run(api, "explain shop/web", 0).contains("quota set shop --cpus 0.3").then_some(())
    });
    let listed = run(api, "quota list", 0).split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(listed, "ROLE CPUS MEMORY DISK GPUS WEIGHT SHARE shop 0.2/0.2 32Mi/1Gi 0 0 1 5%");
    assert!(run(api, "quota set shop", 2).contains("--cpus"));
    run(api, "quota set shop --cpus none", 0);
    cluster.running("/shop/web", 3);

    let job =
        json!({"id": "report", "run": {"cmd": "exit 3", "cpus": 0.1, "mem": 32, "disk": 0}}).to_string();
    for (path, body) in [("/v1/jobs", job.as_str()), ("/v1/jobs/report/runs", "")] {
        let response = super::harness::http(api, "POST", path, &[("Content-Type", "application/json")], body);
        assert_eq!(response.unwrap().status, 201);
    }
    let metrics = eventually("the job fails", || {
        get(api, "/metrics")
            .map(|it| it.body)
            .filter(|it| it.contains("platformd_job_failing{job_id=\"report\"} 1"))
    });
    for line in [
        "platformd_job_runs_total{job_id=\"report\",result=\"succeeded\"} 0",
        "platformd_job_runs_total{job_id=\"report\",result=\"failed\"} 1",
        "platformd_job_last_success_timestamp_seconds{job_id=\"report\"} 0",
        "platformd_job_last_duration_seconds{job_id=\"report\"}",
        "platformd_problems{code=\"job_failing\"} 1",
        "platformd_quota_limit{role=\"shop\",resource=\"mem\"} 1024",
        "platformd_quota_used{role=\"shop\",resource=\"cpus\"} 0.3",
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
    run(api, "quota delete shop", 0);
    assert!(run(api, "quota list", 0).starts_with("No quotas."));
}

#[test]
fn misspelt_image_is_no_error_of_the_runtime() {
    if !platformd::testkit::image::has_docker() {
        return;
    }
    // A registry without images.
    let registry = TcpListener::bind("127.0.0.1:0").unwrap();
    let image = format!("{}/misspelt:1", registry.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut client in registry.incoming().flatten() {
            let _request = client.read(&mut [0; 4_096]);
            let _sent =
                client.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    });
    let cluster = Cluster::start(1, 1, "docker");
    let app = json!({"cpus": 0.1, "mem": 32, "container": {"type": "DOCKER", "docker": {"image": image}}});
    apply(&cluster.http[0], "/x", &app);
    eventually("the pull fails", || {
        cluster.ask("/v2/apps/x")?.json()["app"]["lastTaskFailure"]["message"].as_str()?.find("misspelt")
    });
    let agents = cluster.ask("/v1/prometheus/targets?kind=agent").unwrap().json();
    let metrics = get(agents[0]["targets"][0].as_str().unwrap(), "/metrics").unwrap().body;
    let is_zero =
        |name: &str| metrics.contains(&format!("{name}_total{{driver=\"docker\",operation=\"start\"}} 0\n"));
    assert!(is_zero("runtime_errors") && !is_zero("runtime_operations"), "{metrics}");
}
