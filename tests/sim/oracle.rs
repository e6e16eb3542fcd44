//! Records the history of a run and checks it against the promises of docs/reference/reliability.md.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use platformd::domain::TaskId;
use platformd::protocol::Fence;
use platformd::state::invariants::broken_invariants;
use platformd::state::{ClusterState, digest::digest};

#[derive(Clone, Debug)]
pub enum Write {
    Put { number: u64, instances: u64 },
    Delete,
}

impl Write {
    /// The number in the app's command after this write. `None` if the app is deleted.
    fn outcome(&self) -> Option<u64> {
        match self {
            Self::Put { number, .. } => Some(*number),
            Self::Delete => None,
        }
    }
}

#[derive(Default)]
struct Inner {
    history: Vec<String>,
    /// Simulated time at the end of the latest step.
    now: Duration,
    /// Outcome of the latest acknowledged write of each app.
    acknowledged: BTreeMap<String, Option<u64>>,
    /// Outcomes of writes without an answer. They may have happened.
    unanswered: BTreeMap<String, Vec<Option<u64>>>,
    /// Digest of the state at each log index, and the first master that had it.
    digests: BTreeMap<u64, (u64, String)>,
    leader: Option<Leader>,
    /// The state with the highest index that a master has had.
    state: ClusterState,
    /// Epoch and term of the latest leader that each agent has accepted.
    last_fence: BTreeMap<String, (u64, u64)>,
    failures: Vec<String>,
    stops: Stops,
    /// Largest number of endpoints in the table of a proxy.
    routes: usize,
    requests: u64,
    acknowledgements: u64,
}

/// Planned stops, as the masters recorded them.
#[derive(Default)]
struct Stops {
    /// Index of the latest state.
    index: u64,
    /// When a task began to drain, or was stopped without a drain.
    since: BTreeMap<TaskId, Duration>,
    /// When each host was last recorded as unreachable.
    unreachable: BTreeMap<String, Duration>,
    checked: u64,
}

/// A state with an unreachable agent may be seen this long before the drain that does not wait for it.
const UNREACHABLE_MARGIN: Duration = Duration::from_secs(1);

impl Stops {
    fn record(&mut self, state: &ClusterState, now: Duration) {
        if state.index <= self.index {
            return;
        }
        self.index = state.index;
        for row in state.agents.values() {
            if !row.has_reachable_proxy() {
                self.unreachable.insert(row.info.hostname.clone(), now);
            }
        }
        for task in state.instances.values().filter_map(|row| row.task.as_ref()) {
            if task.is_stopping() {
                self.since.entry(task.id.clone()).or_insert(now);
            } else {
                self.since.remove(&task.id);
            }
        }
    }
}

#[derive(Clone, Debug)]
pub struct Leader {
    pub term: u64,
    pub host: String,
}

/// Shared by all parts of a run.
#[derive(Clone, Default)]
pub struct Oracle(Arc<Mutex<Inner>>);

impl Oracle {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    pub fn set_time(&self, now: Duration) {
        self.lock().now = now;
    }

    /// The same for all hosts during one step.
    pub fn now(&self) -> Duration {
        self.lock().now
    }

    /// Adds a line to the history.
    pub fn note(&self, what: &str) {
        let mut inner = self.lock();
        let at = turmoil::sim_elapsed().unwrap_or(inner.now);
        inner.history.push(format!("{at:?} {what}"));
    }

    pub fn fail(&self, what: String) {
        self.note(&format!("VIOLATION {what}"));
        self.lock().failures.push(what);
    }

    pub fn wrote(&self, app: &str, write: Write, answer: Option<u16>) {
        self.note(&format!("{app} {write:?} -> {answer:?}"));
        let mut inner = self.lock();
        inner.requests += 1;
        let outcome = write.outcome();
        match answer {
            Some(200..=299) => {
                inner.acknowledgements += 1;
                inner.acknowledged.insert(app.to_owned(), outcome);
            }
            Some(400..=499) => {}
            _ => inner.unanswered.entry(app.to_owned()).or_default().push(outcome),
        }
    }

    /// All apps, deleted ones included.
    pub fn apps(&self) -> Vec<String> {
        let inner = self.lock();
        let mut apps: Vec<String> =
            inner.acknowledged.keys().chain(inner.unanswered.keys()).cloned().collect();
        apps.push(crate::client::STEADY.to_owned());
        apps.sort();
        apps.dedup();
        apps
    }

    /// N1, N2: the app matches the latest acknowledged write, or one without an answer.
    pub fn check_final(&self, app: &str, found: Option<u64>) -> Result<(), String> {
        self.note(&format!("{app} is {found:?}"));
        if app == crate::client::STEADY {
            return if found == Some(0) { Ok(()) } else { Err(format!("{app} is {found:?}")) };
        }
        let inner = self.lock();
        let acknowledged = inner.acknowledged.get(app).copied();
        let is_unanswered = inner.unanswered.get(app).is_some_and(|outcomes| outcomes.contains(&found));
        if acknowledged == Some(found) || is_unanswered || (acknowledged.is_none() && found.is_none()) {
            return Ok(());
        }
        Err(format!("acknowledged write lost: {app} is {found:?}, acknowledged was {acknowledged:?}"))
    }

    /// N12 and the invariants of the state.
    pub fn check_state(&self, master: &str, state: &ClusterState) {
        let broken = broken_invariants(state);
        if !broken.is_empty() {
            self.fail(format!("{master} at {}: {}", state.index, broken.join("; ")));
        }
        {
            let mut inner = self.lock();
            let now = turmoil::sim_elapsed().unwrap_or(inner.now);
            inner.stops.record(state, now);
            if state.index > inner.state.index {
                inner.state = state.clone();
            }
        }
        let digest = digest(state);
        let (first, by) = {
            let mut inner = self.lock();
            inner.digests.entry(state.index).or_insert_with(|| (digest, master.to_owned())).clone()
        };
        if first != digest {
            self.fail(format!("{master} and {by} have different states at index {}", state.index));
        }
    }

    /// The latest state of any master.
    pub fn state(&self) -> ClusterState {
        self.lock().state.clone()
    }

    pub fn record_leader(&self, host: &str, term: u64) {
        if self.leader().is_none_or(|known| known.term < term) {
            self.note(&format!("{host} is the leader of term {term}"));
            self.lock().leader = Some(Leader { term, host: host.to_owned() });
        }
    }

    /// The latest leader, which may have failed since.
    pub fn leader(&self) -> Option<Leader> {
        self.lock().leader.clone()
    }

    /// Fencing: after an agent has accepted a leader, it never accepts an earlier one, not even after a
    /// restart.
    pub fn check_accepted_leader(&self, agent: &str, fence: &Fence) {
        let accepted = (fence.epoch, fence.term);
        let known = self.lock().last_fence.insert(agent.to_owned(), accepted);
        if known == Some(accepted) {
            return;
        }
        self.note(&format!("{agent} accepts term {} of epoch {}", fence.term, fence.epoch));
        if let Some((epoch, term)) = known.filter(|known| accepted < *known) {
            let now = format!("term {} of epoch {}", fence.term, fence.epoch);
            self.fail(format!("{agent} accepts {now} after term {term} of epoch {epoch}"));
        }
    }

    /// Term of the latest leader that an agent has accepted.
    pub fn accepted_term(&self, agent: &str) -> Option<u64> {
        self.lock().last_fence.get(agent).map(|(_, term)| *term)
    }

    /// N9: `forwarding` are the hosts whose proxies still forward requests to a task that its agent stops. There must be
    /// none, apart from hosts that the masters could not reach.
    pub fn check_stop<'a>(&self, task: &TaskId, mut forwarding: impl Iterator<Item = &'a str>) {
        let mut inner = self.lock();
        // Agents also stop tasks that the state does not contain.
        let Some(since) = inner.stops.since.get(task).copied() else { return };
        inner.stops.checked += 1;
        let was_reachable = |host: &&str| {
            inner.stops.unreachable.get(*host).is_none_or(|at| *at + UNREACHABLE_MARGIN < since)
        };
        let host = forwarding.find(was_reachable).map(str::to_owned);
        drop(inner);
        if let Some(host) = host {
            self.fail(format!("{task} is stopped while the proxy of {host} forwards requests to it"));
        }
    }

    pub fn count_routes(&self, routes: usize) {
        let mut inner = self.lock();
        inner.routes = inner.routes.max(routes);
    }

    /// N5: no instance has two running tasks.
    pub fn check_running(&self, running: &[(String, Vec<TaskId>)]) {
        let mut task_by_instance: BTreeMap<String, String> = BTreeMap::new();
        for (machine, tasks) in running {
            for task in tasks {
                let Some((instance, _)) = task.parts() else { continue };
                let location = format!("{task} on {machine}");
                if let Some(other) = task_by_instance.insert(instance.to_string(), location.clone()) {
                    self.fail(format!("two tasks of one instance are running: {location} and {other}"));
                }
            }
        }
    }

    /// The first violation.
    pub fn failure(&self) -> Option<String> {
        self.lock().failures.first().cloned()
    }

    /// Hash and size of the history.
    pub fn summary(&self) -> String {
        let inner = self.lock();
        let hash = inner
            .history
            .iter()
            .flat_map(|line| line.bytes())
            .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
                (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
            });
        format!(
            "history {hash:016x} of {} lines, {} requests, {} acknowledged, {} states compared, {} routes, {} stops",
            inner.history.len(),
            inner.requests,
            inner.acknowledgements,
            inner.digests.len(),
            inner.routes,
            inner.stops.checked,
        )
    }

    pub fn history(&self) -> Vec<String> {
        self.lock().history.clone()
    }
}
