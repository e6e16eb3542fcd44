//! Two frameworks beside an app, under random faults: no agent is above its capacity, no role above its quota, every task
//! runs once, and its framework learns of its end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use platformd::domain::{Resources, Scalar, TaskId};
use platformd::env::SystemClock;
use platformd::mesos::split_record;
use platformd::transport::send_http;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::client::{ask_until, pause, random_master};
use crate::delays::Delays;
use crate::faults::{Faults, Step};
use crate::oracle::Oracle;
use crate::simulation::{self, Machine, SeededRng};

const FAULTS: Step = 20_000;
const CONVERGE_MAX: Step = 60_000;
const AGENT_OUTAGE_MAX: Step = 15_000;
const CHECK_EVERY: Step = 20;

const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Longer than the time between two heartbeats.
const SILENCE_MAX: Duration = Duration::from_secs(16);

/// Of each simulated agent, and of the role `team`, which also has the app.
const AGENT_CPUS: u64 = 8;
const QUOTA_CPUS: u64 = 7;

/// Returns the number of tasks, or the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<usize, String> {
    let (masters, agents) = (simulation::names("master", 3), simulation::names("agent", 3));
    let machines: Vec<Arc<Machine>> = agents.iter().map(|name| Machine::new(name)).collect();
    let mut sim = simulation::build(seed);
    for (n, (name, machine)) in masters.iter().zip(&machines).enumerate() {
        simulation::add_master(&mut sim, seed, n, name, &masters, oracle, Arc::new(SystemClock));
        simulation::add_agent(&mut sim, seed, n, machine, &masters, Arc::new(SystemClock));
    }
    Delays::of(seed).apply(&sim, &masters, &agents);
    let is_healed = Arc::new(AtomicBool::new(false));
    sim.client("operator", SeededRng::scope(seed, scale_app(masters.clone(), Arc::clone(&is_healed))));
    for (n, (id, role, cpus)) in (1..).zip([("limited", "team", 2), ("greedy", "*", 3)]) {
        let (tasks, stream) = Default::default();
        let framework = Framework {
            id,
            role,
            cpus,
            tasks,
            stream,
            oracle: oracle.clone(),
            is_healed: Arc::clone(&is_healed),
        };
        sim.client(id, SeededRng::scope(seed + n, framework.run(masters.clone())));
    }
    let mut faults = Faults::new(seed, masters, agents, AGENT_OUTAGE_MAX);
    let (mut runs, mut given_up, mut started_at) = (BTreeMap::new(), BTreeSet::new(), None);
    for step in 0.. {
        let is_done = sim.step().map_err(|error| error.to_string())?;
        oracle.set_time(sim.elapsed());
        if step % CHECK_EVERY == 0 {
            given_up.extend(given_up_tasks(oracle));
            check(oracle, &machines, &mut runs, &given_up)?;
        }
        if is_done {
            break;
        }
        started_at = started_at.or((!runs.is_empty()).then_some(step));
        if step > started_at.unwrap_or(0) + FAULTS + AGENT_OUTAGE_MAX + CONVERGE_MAX {
            return Err(format!(
                "the frameworks have not got the end of all their tasks; {} have run",
                runs.len()
            ));
        }
        let Some(started) = started_at else { continue };
        faults.step(&mut sim, step, step < started + FAULTS, oracle);
        is_healed.store(step >= started + FAULTS && faults.is_healed(), Ordering::Relaxed);
    }
    let left = oracle.state().frameworks.tasks.len();
    if left > 0 {
        return Err(format!("the state has {left} tasks that their frameworks do not know"));
    }
    oracle.failure().map_or(Ok(runs.len()), Err)
}

/// Tasks on lost agents that the cluster does without. A quota does not count them, although they may still run.
fn given_up_tasks(oracle: &Oracle) -> Vec<TaskId> {
    let state = oracle.state();
    let tasks = state.instances.values().filter_map(|row| Some((row.task.as_ref()?, row.expunged)));
    let lost = tasks
        .filter(|(task, is_expunged)| task.unreachable_since.is_some() && (task.inactive || *is_expunged));
    lost.map(|(task, _)| task.id.clone()).collect()
}

/// Looks at what the machines run. `runs` has the task that has run for each id of a framework.
fn check(
    oracle: &Oracle,
    machines: &[Arc<Machine>],
    runs: &mut BTreeMap<String, TaskId>,
    given_up: &BTreeSet<TaskId>,
) -> Result<(), String> {
    let (mut of_team, cpus) = (Scalar::ZERO, |cpus| Scalar::from_thousandths(cpus * 1_000));
    for machine in machines {
        let mut used = Resources::default();
        for launch in machine.tasks.running() {
            used = used.plus(&launch.resources);
            let is_of_team = launch.app.starts_with("/team/") || launch.app.starts_with("/Framework-limited");
            if is_of_team && !given_up.contains(&launch.task) {
                of_team = of_team.plus(launch.resources.cpus);
            }
            if let Some((framework, id)) =
                launch.env.get("MESOS_FRAMEWORK_ID").zip(launch.env.get("MESOS_TASK_ID"))
            {
                let earlier = runs.insert(format!("{framework}/{id}"), launch.task.clone());
                if earlier.is_some_and(|earlier| earlier != launch.task) {
                    return Err(format!("task {id} of {framework} has run twice"));
                }
            }
        }
        if used.cpus > cpus(AGENT_CPUS) {
            return Err(format!("a machine runs tasks with {} CPUs", used.cpus));
        }
    }
    if of_team > cpus(QUOTA_CPUS) {
        return Err(format!("the role team runs tasks with {of_team} CPUs"));
    }
    oracle.failure().map_or(Ok(()), Err)
}

async fn set_quota(masters: &[String]) {
    let quota = json!({"limits": {"cpus": QUOTA_CPUS}});
    ask_until(masters, "PUT", "/v1/quotas/team", None, Some(&quota), |answer| answer.status == 200).await;
}

/// The app competes for agents and for the quota.
async fn scale_app(masters: Vec<String>, is_healed: Arc<AtomicBool>) -> turmoil::Result {
    set_quota(&masters).await;
    for instances in [1, 4].into_iter().cycle().take_while(|_| !is_healed.load(Ordering::Relaxed)) {
        let app = json!({"cmd": "serve", "cpus": 1, "instances": instances, "portDefinitions": [], "unreachableStrategy": "disabled"});
        ask_until(&masters, "PUT", "/v2/apps/team/web?force=true", None, Some(&app), |answer| {
            answer.status < 300
        })
        .await;
        pause(3_000).await;
    }
    Ok(())
}

struct Framework {
    id: &'static str,
    role: &'static str,
    /// Of each task.
    cpus: u32,
    tasks: Tasks,
    stream: String,
    oracle: Oracle,
    is_healed: Arc<AtomicBool>,
}

#[derive(Default)]
struct Tasks {
    count: u64,
    /// They did not run, and are launched again with the same id.
    dropped: BTreeSet<String>,
    open: BTreeSet<String>,
    /// Their reconciliation has no answer yet. After another launch with that id, the answer would seem to be about that.
    asked: BTreeSet<String>,
    /// Their end is known, but its acknowledgement may have been lost.
    finished: BTreeSet<String>,
}

impl Framework {
    async fn run(mut self, masters: Vec<String>) -> turmoil::Result {
        set_quota(&masters).await;
        while self.follow_stream(random_master(&masters)).await.is_none() {
            pause(200).await;
        }
        self.oracle.note(&format!("{} has finished {} tasks", self.id, self.tasks.finished.len()));
        Ok(())
    }

    async fn post(&self, host: &str, kind: &str, body: Value, status: u16) -> Option<Response<Incoming>> {
        let call = json!({"type": kind, "framework_id": {"value": self.id}, kind.to_lowercase(): body});
        let mut request = Request::post("/api/v1/scheduler")
            .header("host", host)
            .header("content-type", "application/json");
        if kind != "SUBSCRIBE" {
            request = request.header("mesos-stream-id", &self.stream);
        }
        let request = request.body(Full::new(Bytes::from(call.to_string()))).ok()?;
        let exchange = async {
            let socket = turmoil::net::TcpStream::connect((host, 8080)).await.ok()?;
            send_http(socket, request, std::future::pending()).await.ok()
        };
        timeout(CALL_TIMEOUT, exchange).await.ok()?.filter(|response| response.status() == status)
    }

    /// `None` if the stream or a call has failed.
    async fn follow_stream(&mut self, host: &str) -> Option<()> {
        let capabilities = if self.role == "*" { json!([]) } else { json!([{"type": "PARTITION_AWARE"}]) };
        let info = json!({
            "id": {"value": self.id}, "name": self.id, "user": "", "role": self.role, "capabilities": capabilities,
            "failover_timeout": 600,
        });
        let response = self.post(host, "SUBSCRIBE", json!({"framework_info": info}), 200).await?;
        response.headers().get("mesos-stream-id")?.to_str().ok()?.clone_into(&mut self.stream);
        let open: Vec<Value> = self.tasks.open.iter().map(|id| json!({"task_id": {"value": id}})).collect();
        self.post(host, "RECONCILE", json!({"tasks": open}), 202).await?;
        self.tasks.asked.clone_from(&self.tasks.open);
        let (mut body, mut unread) = (response.into_body(), Vec::new());
        loop {
            let is_done = self.is_healed.load(Ordering::Relaxed) && self.tasks.open.is_empty();
            // What is still to be acknowledged arrives meanwhile.
            let Ok(frame) =
                timeout(if is_done { Duration::from_secs(2) } else { SILENCE_MAX }, body.frame()).await
            else {
                return is_done.then_some(());
            };
            unread.extend(frame?.ok()?.into_data().ok()?);
            while let Some((record, rest)) = split_record(&unread) {
                let event: Value = serde_json::from_slice(record).ok()?;
                unread = rest.to_vec();
                for offer in event["offers"]["offers"].as_array().into_iter().flatten() {
                    self.on_offer(host, offer).await?;
                }
                if let Some(status) = event.pointer("/update/status") {
                    self.on_update(host, status).await?;
                }
            }
        }
    }

    async fn on_offer(&mut self, host: &str, offer: &Value) -> Option<()> {
        let is_healed = self.is_healed.load(Ordering::Relaxed);
        let cpus = offer["resources"].as_array()?.iter().find(|resource| resource["name"] == "cpus");
        let fits = cpus
            .and_then(|cpus| cpus["scalar"]["value"].as_f64())
            .is_some_and(|cpus| cpus >= self.cpus.into());
        let task = (fits && !is_healed).then(|| {
            self.tasks.count += 1;
            let again = self.tasks.dropped.difference(&self.tasks.asked).next().cloned();
            let id = again.unwrap_or_else(|| self.tasks.count.to_string());
            self.tasks.dropped.remove(&id);
            self.tasks.open.insert(id.clone());
            let resources = [json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": self.cpus}})];
            let (command, agent) = (json!({"value": "sleep 2; exit 0"}), &offer["agent_id"]);
            json!({"name": id, "task_id": {"value": id}, "agent_id": agent, "resources": resources, "command": command})
        });
        // Others get the time to take what is offered.
        pause(100).await;
        let operations = json!([{"type": "LAUNCH", "launch": {"task_infos": Vec::from_iter(task)}}]);
        let filters = json!({"refuse_seconds": if is_healed { 600 } else { 2 }});
        self.post(
            host,
            "ACCEPT",
            json!({"offer_ids": [offer["id"]], "operations": operations, "filters": filters}),
            202,
        )
        .await
        .map(drop)
    }

    async fn on_update(&mut self, host: &str, status: &Value) -> Option<()> {
        let (id, is_recorded) = (status["task_id"]["value"].as_str()?.to_owned(), status["uuid"].is_string());
        if status["reason"] == "REASON_RECONCILIATION" {
            self.tasks.asked.remove(&id);
        }
        match status["state"].as_str()? {
            "TASK_STAGING" | "TASK_STARTING" | "TASK_RUNNING" | "TASK_UNREACHABLE" => {}
            "TASK_FINISHED" => {
                self.tasks.open.remove(&id);
                self.tasks.finished.insert(id);
            }
            // If it has run all the same, it runs twice.
            "TASK_LOST" | "TASK_DROPPED" | "TASK_UNKNOWN" if !is_recorded => {
                self.oracle.note(&format!("{} has lost task {id}: {}", self.id, status["message"]));
                let was_open = self.tasks.open.remove(&id);
                self.tasks.dropped.extend(was_open.then_some(id));
            }
            _ => self.oracle.fail(format!("{} got {status}", self.id)),
        }
        if is_recorded {
            let body =
                json!({"agent_id": status["agent_id"], "task_id": status["task_id"], "uuid": status["uuid"]});
            self.post(host, "ACKNOWLEDGE", body, 202).await?;
        }
        Some(())
    }
}
