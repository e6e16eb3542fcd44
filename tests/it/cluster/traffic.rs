//! Requests through a traffic proxy while instances are upgraded, scaled and moved: none may fail.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use serde_json::json;

use super::harness::{Cluster, apply, eventually, http};
use crate::spawned::free_addresses;

const CLIENTS: usize = 8;

/// Clients that send one request after the other until [`Load::end`].
pub struct Load {
    is_done: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    failures: Arc<Mutex<Vec<String>>>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    pub fn start(address: &str) -> Self {
        let (is_done, answered, failures) = (Arc::default(), Arc::default(), Arc::default());
        let client = |_| {
            let (is_done, answered, failures): (Arc<AtomicBool>, Arc<AtomicU64>, Arc<Mutex<Vec<String>>>) =
                (Arc::clone(&is_done), Arc::clone(&answered), Arc::clone(&failures));
            let address = address.to_owned();
            std::thread::spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    // A proxy must not repeat a POST that may have arrived.
                    match http(&address, "POST", "/", &[], "") {
                        Some(answer) if answer.status == 200 && answer.body.contains("from /web") => {
                            answered.fetch_add(1, Ordering::Relaxed);
                        }
                        other => failures.lock().unwrap().push(format!("{other:?}")),
                    }
                }
            })
        };
        let clients = (0..CLIENTS).map(client).collect();
        Self { is_done, answered, failures, clients }
    }

    /// Waits until some more requests were answered.
    pub fn go_on(&self) {
        let until = self.answered.load(Ordering::Relaxed) + 2 * CLIENTS as u64;
        eventually("requests are answered", || {
            (self.answered.load(Ordering::Relaxed) >= until).then_some(())
        });
        assert_eq!(*self.failures.lock().unwrap(), [""; 0]);
    }

    pub fn end(self) {
        self.go_on();
        self.is_done.store(true, Ordering::Relaxed);
        self.clients.into_iter().for_each(|client| client.join().unwrap());
        assert_eq!(*self.failures.lock().unwrap(), [""; 0]);
    }
}

#[test]
fn answers_all_requests_during_upgrade_rollback_scaling_and_drain() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.proxy = "127.0.0.1";
    cluster.add_agent();
    cluster.proxy = "off";
    cluster.add_agent();
    let api = cluster.http[0].clone();
    let address = free_addresses(1).remove(0);
    let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let app = json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 16, "instances": 4,
        "env": {"RESPONSE_DELAY_MS": "200"},
        "portDefinitions": [{"port": port}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    });
    apply(&api, "/web", &app);
    cluster.running("/web", 4);
    eventually("the service port answers", || {
        http(&address, "POST", "/", &[], "").filter(|it| it.status == 200)
    });
    let load = Load::start(&address);
    load.go_on();
    let usage = eventually("requests are measured", || {
        let usage = cluster.ask("/v1/usage?app=/web")?.json();
        (usage["apps"][0]["traffic"]["requestsPerSecond"].as_f64()? > 0.0).then_some(usage)
    });
    assert!(usage["apps"][0]["traffic"]["p50Millis"].as_f64().unwrap() >= 100.0, "{usage}");
    assert_eq!(
        (usage["apps"][0]["tasks"].as_u64(), usage["instances"].as_array().unwrap().len()),
        (Some(4), 4)
    );

    apply(&api, "/web", &json!({"env": {"RESPONSE_DELAY_MS": "200", "GREETING": "new"}}));
    cluster.running("/web", 4);
    assert!(http(&address, "GET", "/", &[], "").unwrap().body.starts_with("new from /web"));
    load.go_on();

    // A version that crashes is rolled back, and the good instances are not touched.
    let good = cluster.running("/web", 4);
    let failing = apply(&api, "/web", &json!({"cmd": "exit 3"})).json();
    let deployment = format!("/v1/deployments/{}", failing["deploymentId"].as_str().unwrap());
    let failed = eventually("the upgrade has failed", || {
        cluster.ask(&deployment).map(|it| it.json()).filter(|it| it["status"] == "failed")
    });
    assert!(failed["reason"].as_str().unwrap().contains("failed 4 times"), "{failed}");
    assert_eq!(http(&api, "DELETE", &deployment.replace("/v1/", "/v2/"), &[], "").unwrap().status, 200);
    let ids = |tasks: &[serde_json::Value]| tasks.iter().map(|task| task["id"].clone()).collect::<Vec<_>>();
    assert_eq!(ids(&cluster.running("/web", 4)), ids(&good));
    load.go_on();

    apply(&api, "/web", &json!({"instances": 2}));
    let tasks = cluster.running("/web", 2);
    load.go_on();

    let agent = tasks[0]["slaveId"].as_str().unwrap();
    let drain = format!("/v1/agents/{agent}/drain");
    assert_eq!(http(&api, "POST", &drain, &[], "").unwrap().status, 200);
    eventually("the agent is drained", || {
        cluster.ask(&drain).filter(|it| it.json()["drain"]["status"] == "drained")
    });
    cluster.running("/web", 2);
    load.end();
}
