//! What happens to the app and the cluster while the load continues.

use std::time::{Duration, Instant};

use platformd::testkit::image::TestImage;
use serde_json::{Value, json};

use crate::harness::{Cluster, eventually, http, put};
use crate::ingress;
use crate::load::{Load, Protocol, Rate, Results};
use crate::spawned::free_addresses;

const MASTERS: usize = 3;
/// Each agent and its proxy have a loopback address of their own, as hosts would.
const ADDRESSES: [&str; 3] = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
const INSTANCES: u64 = 6;
const APP: &str = "/web";
const FAILURES_SHOWN: usize = 5;
/// How long a killed process stays away.
const OUTAGE: Duration = Duration::from_secs(1);

type Scenario = (&'static str, fn(&mut Bench));

pub const SCENARIOS: [Scenario; 14] = [
    ("no change", |_| {}),
    ("blue-green upgrade", |bench| bench.upgrade(&json!({}))),
    ("rolling upgrade", |bench| {
        bench.upgrade(&json!({"upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0}}));
    }),
    ("scale down and up", scale),
    ("drain of an agent", drain),
    ("restart", restart),
    ("canary, then all", |bench| {
        bench.upgrade(&json!({"upgradeStrategy": blue_green("canary", json!({"share": 10, "seconds": 3}))}));
    }),
    ("rollback by hand", roll_back),
    ("automatic rollback, never healthy", |bench| {
        bench.fail_to_upgrade(0, blue_green("deadlineSeconds", json!(5)));
    }),
    ("automatic rollback, unhealthy after 5 s", |bench| {
        bench.fail_to_upgrade(5_000, blue_green("bakeSeconds", json!(60)));
    }),
    ("leader killed during an upgrade", kill_leader),
    ("agent killed during an upgrade", kill_agent),
    ("all masters killed", kill_masters),
    ("binary upgraded", upgrade_binary),
];

pub struct Bench {
    cluster: Cluster,
    service_port: u16,
    /// If set, the load goes to this port of the ingress.
    https_port: Option<u16>,
    app: Value,
    /// `VERSION` of the app, which it responds with.
    version: u32,
    load: Option<Load>,
    scenario_time: Duration,
}

impl Bench {
    /// `command` starts the app's server.
    pub fn start(
        runtime: &'static str,
        image: Option<&TestImage>,
        command: &str,
        scenario_time: Duration,
        has_ingress: bool,
    ) -> Self {
        let mut cluster = Cluster::start(MASTERS, 0, runtime);
        let ports: Vec<u16> =
            free_addresses(3).iter().map(|it| it.rsplit(':').next().unwrap().parse().unwrap()).collect();
        let (service_port, grpc_port, https_port) = (ports[0], ports[1], has_ingress.then_some(ports[2]));
        for address in ADDRESSES {
            (cluster.proxy, cluster.agent_flags) = (address, agent_flags(address, https_port));
            cluster.add_agent();
        }
        let mut app = json!({
            "cmd": command, "cpus": 0.1, "mem": 32, "instances": INSTANCES, "taskKillGracePeriodSeconds": 1,
            // Given each time, because an update keeps what it does not name.
            "upgradeStrategy": {"minimumHealthCapacity": 1, "maximumOverCapacity": 1},
            "healthChecks": [{"protocol": "HTTP", "path": "/health", "portIndex": 0, "intervalSeconds": 1}],
        });
        if let Some(image) = image {
            app["container"] = json!({"type": "DOCKER", "docker": {"image": image.name()},
                "portMappings": [{"containerPort": 8080, "hostPort": 0, "servicePort": service_port}]});
            app["networks"] = json!([{"mode": "container/bridge"}]);
        } else {
            app["portDefinitions"] = json!([{"port": service_port}]);
        }
        if has_ingress {
            let (ports, port, argument) = match image {
                Some(_) => (
                    "/container/portMappings",
                    json!({"containerPort": 8081, "hostPort": 0, "servicePort": grpc_port}),
                    "8081",
                ),
                None => ("/portDefinitions", json!({"port": grpc_port}), "$PORT1"),
            };
            app.pointer_mut(ports).unwrap().as_array_mut().unwrap().push(port);
            app["cmd"] = format!("{command} {argument}").into();
            app["labels"] = json!({"PLATFORMD_0_HOST": ingress::HOST, "PLATFORMD_1_HOST": ingress::GRPC_HOST, "PLATFORMD_1_MODE": "grpc"});
        }
        let mut bench =
            Self { cluster, service_port, https_port, app, version: 0, load: None, scenario_time };
        bench.upgrade(&json!({}));
        bench
    }

    fn start_agent(&mut self, n: usize) {
        self.cluster.agent_flags = agent_flags(ADDRESSES[n], self.https_port);
        self.cluster.start_agent(n);
    }

    /// Waits until all proxies serve the app's host name. Returns the certificate of the authority.
    fn wait_for_https(&self, port: u16) -> String {
        let authority = eventually("the authority exists", || self.cluster.ask("/v1/ca/hosts")).json();
        let authority = authority["certificate"].as_str().unwrap().to_owned();
        let (runtime, tls) =
            (tokio::runtime::Runtime::new().unwrap(), ingress::connector(&authority, Protocol::Http1));
        for address in addresses(port) {
            eventually("the proxy has the certificate", || {
                runtime.block_on(ingress::connect(&address, Some(&tls))).ok()
            });
        }
        authority
    }

    pub fn start_load(&mut self, rate: Rate) {
        self.load = None;
        let authority = self.https_port.map(|port| self.wait_for_https(port));
        let addresses = addresses(self.https_port.unwrap_or(self.service_port));
        self.load = Some(Load::start(rate, &addresses, APP, authority.as_deref()));
    }

    /// Runs a scenario and prints its row.
    pub fn measure(&mut self, name: &str, run: fn(&mut Self)) -> Results {
        let started_at = Instant::now();
        drop(self.results());
        run(self);
        let took = started_at.elapsed();
        std::thread::sleep(self.scenario_time.saturating_sub(took));
        let mut results = self.results();
        let (requests, failed) = (results.requests(), results.failures.len());
        println!(
            "| {name} | {:.1} s | {requests} | {failed} | {:.1} ms |",
            took.as_secs_f64(),
            results.p99()
        );
        for failure in results.failures.iter().take(FAILURES_SHOWN) {
            println!("    {failure}");
        }
        results
    }

    fn results(&self) -> Results {
        self.load.as_ref().unwrap().take()
    }

    fn api(&self) -> &str {
        &self.cluster.http[self.cluster.leader()]
    }

    /// Changes the app and waits until only its new version responds.
    fn upgrade(&mut self, change: &Value) {
        self.begin_upgrade(change);
        self.wait_until_upgraded();
    }

    /// Upgrades to a version that is healthy for this time, and waits until it has been rolled back.
    fn fail_to_upgrade(&mut self, healthy_ms: u32, strategy: Value) {
        let version = (self.version + 1).to_string();
        let change = json!({"env": {"VERSION": version, "HEALTHY_MS": healthy_ms.to_string()}, "upgradeStrategy": strategy});
        let deployment = format!("/v1/deployments/{}", self.begin_upgrade(&change));
        eventually("the upgrade fails", || {
            self.cluster.ask(&deployment).filter(|answer| answer.json()["status"] == "failed")
        });
        self.version -= 1;
        self.wait_until_upgraded();
    }

    /// Returns the id of the deployment.
    fn begin_upgrade(&mut self, change: &Value) -> String {
        self.version += 1;
        let mut app = self.app.clone();
        app["env"] = json!({"VERSION": self.version.to_string()});
        app.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let answer = put(self.api(), APP, &app).unwrap();
        assert!(matches!(answer.status, 200 | 201), "{}", answer.body);
        answer.json()["deploymentId"].as_str().unwrap_or_default().to_owned()
    }

    fn wait_until_upgraded(&self) {
        self.cluster.running(APP, INSTANCES);
        let expected = format!("{APP} {}\n", self.version);
        for address in addresses(self.service_port) {
            eventually("the current version responds", || {
                http(&address, "GET", "/", &[], "").filter(|answer| answer.status == 200)
            });
            let answer = http(&address, "GET", "/", &[], "").unwrap();
            assert_eq!(answer.body, expected);
        }
    }

    /// Waits until a task of the new version runs.
    fn wait_until_started(&self) {
        let version = |task: &Value| task["version"].as_str().unwrap_or_default().to_owned();
        eventually("a new task runs", || {
            let tasks = self.cluster.ask(&format!("/v2/apps{APP}/tasks"))?.json();
            let tasks = tasks["tasks"].as_array()?.clone();
            let newest = tasks.iter().map(version).max()?;
            let is_old = tasks.iter().any(|task| version(task) != newest);
            let runs = |task: &&Value| version(task) == newest && task["state"] == "TASK_RUNNING";
            (is_old && tasks.iter().any(|task| runs(&task))).then_some(())
        });
    }

    fn scale(&self, instances: u64) {
        put(self.api(), APP, &json!({"instances": instances})).unwrap();
        self.cluster.running(APP, instances);
    }
}

fn addresses(port: u16) -> Vec<String> {
    ADDRESSES.iter().map(|address| format!("{address}:{port}")).collect()
}

fn agent_flags(address: &str, https_port: Option<u16>) -> Vec<String> {
    https_port.iter().map(|port| format!("--ingress-https={address}:{port}")).collect()
}

/// Marathon's default strategy with one more option.
fn blue_green(option: &str, value: Value) -> Value {
    json!({"minimumHealthCapacity": 1, "maximumOverCapacity": 1, option: value})
}

fn scale(bench: &mut Bench) {
    bench.scale(INSTANCES / 3);
    bench.scale(INSTANCES);
}

fn drain(bench: &mut Bench) {
    let tasks = bench.cluster.running(APP, INSTANCES);
    let agent = tasks[0]["slaveId"].as_str().unwrap();
    let path = format!("/v1/agents/{agent}/drain");
    assert_eq!(http(bench.api(), "POST", &path, &[], "").unwrap().status, 200);
    eventually("the agent is drained", || {
        bench.cluster.ask(&path).filter(|answer| answer.json()["drain"]["status"] == "drained")
    });
    assert_eq!(http(bench.api(), "DELETE", &path, &[], "").unwrap().status, 200);
    bench.cluster.running(APP, INSTANCES);
}

fn restart(bench: &mut Bench) {
    let answer = http(bench.api(), "POST", &format!("/v2/apps{APP}/restart"), &[], "").unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    bench.wait_until_upgraded();
}

fn roll_back(bench: &mut Bench) {
    let id = bench.begin_upgrade(&json!({}));
    bench.wait_until_started();
    let answer = http(bench.api(), "DELETE", &format!("/v2/deployments/{id}"), &[], "").unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    bench.version -= 1;
    bench.wait_until_upgraded();
}

fn kill_leader(bench: &mut Bench) {
    bench.begin_upgrade(&json!({}));
    bench.wait_until_started();
    let leader = bench.cluster.leader();
    bench.cluster.masters[leader].as_mut().unwrap().kill();
    bench.wait_until_upgraded();
    bench.cluster.start_master(leader);
}

fn kill_agent(bench: &mut Bench) {
    bench.begin_upgrade(&json!({}));
    bench.wait_until_started();
    bench.cluster.agents[0].as_mut().unwrap().kill();
    std::thread::sleep(OUTAGE);
    bench.start_agent(0);
    bench.wait_until_upgraded();
}

fn kill_masters(bench: &mut Bench) {
    bench.cluster.masters.iter_mut().flatten().for_each(crate::spawned::Process::kill);
    std::thread::sleep(OUTAGE);
    (0..MASTERS).for_each(|n| bench.cluster.start_master(n));
    bench.upgrade(&json!({}));
}

/// Restarts all agents with a new binary, so that they replace their proxies.
fn upgrade_binary(bench: &mut Bench) {
    let program = std::path::Path::new(env!("CARGO_BIN_EXE_platformd"));
    let copy = program.with_extension("copy");
    std::fs::copy(program, &copy).unwrap();
    std::fs::rename(copy, program).unwrap();
    for agent in 0..ADDRESSES.len() {
        let socket = format!("{}/proxy.sock", bench.cluster.data_dir(&format!("agent{agent}")));
        let proxy = || {
            let stream = std::os::unix::net::UnixStream::connect(&socket).ok()?;
            rustix::net::sockopt::socket_peercred(&stream).ok().map(|peer| peer.pid)
        };
        let previous = proxy().unwrap();
        bench.cluster.agents[agent].take().unwrap().stop(rustix::process::Signal::TERM);
        bench.start_agent(agent);
        eventually("the agent replaces its proxy", || proxy().filter(|current| *current != previous));
    }
    bench.upgrade(&json!({}));
}
