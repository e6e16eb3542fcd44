//! Injects crashes, restarts and network partitions.
//!
//! Each run also isolates a leader from the other masters for several seconds, and disconnects one agent
//! from its next leader, so that it may return to the isolated one.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::oracle::{Leader, Oracle};

/// One step of the simulation is one millisecond.
pub type Step = u64;

/// Time without faults after each fault of an agent, so that it can register.
const AGENT_RECOVERY: Step = 5_000;

const MASTER_OUTAGE_MAX: Step = 3_000;

/// Random faults begin only while fewer than this are active.
const FAULTS_MAX: usize = 2;

/// When the leader is isolated, counted from the first fault.
const ISOLATED_AT: std::ops::Range<Step> = 500..6_000;
/// Much longer than agents wait for a silent leader.
const ISOLATED_FOR: std::ops::Range<Step> = 12_000..15_000;
/// Longer than agents wait for a silent leader, and then for a connection to it.
const AGENT_LOSES_LEADER_FOR: std::ops::Range<Step> = 6_000..8_000;
/// Shorter than `--agent-timeout`.
const AGENT_LOSES_OTHERS_FOR: std::ops::Range<Step> = 4_000..5_000;

enum Fault {
    Crash {
        host: String,
    },
    /// No messages pass between `host` and `others`.
    Partition {
        host: String,
        others: Vec<String>,
    },
    /// A partition after which the messages arrive, as TCP retransmits them. The simulated TCP does not: a lost message
    /// stalls one direction of its connection for good, so that a short outage of an agent can become a long one.
    Delay {
        host: String,
        others: Vec<String>,
    },
}

impl Fault {
    fn host(&self) -> &str {
        match self {
            Self::Crash { host } | Self::Partition { host, .. } | Self::Delay { host, .. } => host,
        }
    }

    fn separates(&self, one: &str, another: &str) -> bool {
        let Self::Partition { host, others } = self else { return false };
        let separates = |from: &str, to: &str| host == from && others.iter().any(|other| other == to);
        separates(one, another) || separates(another, one)
    }
}

/// Progress of the isolation of a leader. Agents still reach it.
enum Isolation {
    /// Starts after this number of steps.
    After(Step),
    /// The leader is isolated, and the agent has to find the next one.
    Active {
        leader: Leader,
        agent: String,
    },
    Done,
}

pub struct Faults {
    rng: StdRng,
    masters: Vec<String>,
    agents: Vec<String>,
    agent_outage_max: Step,
    active: Vec<(Step, Fault)>,
    isolation: Isolation,
    started: Option<Step>,
    next: Step,
    agents_free_from: Step,
    /// Whether random partitions of agents only delay their messages.
    pub retransmits: bool,
    /// Whether all partitions of agents do. A copy of a volume that has stalled for good would take a day to fail.
    pub always_retransmits: bool,
    pub crashes: u32,
    pub partitions: u32,
}

impl Faults {
    pub fn new(seed: u64, masters: Vec<String>, agents: Vec<String>, agent_outage_max: Step) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x00fa_1175);
        let isolation = Isolation::After(rng.random_range(ISOLATED_AT));
        Self {
            rng,
            masters,
            agents,
            agent_outage_max,
            active: Vec::new(),
            isolation,
            started: None,
            next: 0,
            agents_free_from: 0,
            retransmits: false,
            always_retransmits: false,
            crashes: 0,
            partitions: 0,
        }
    }

    /// Whether no fault is active.
    pub fn is_healed(&self) -> bool {
        self.active.is_empty()
    }

    /// Ends faults that are due. With `may_begin`, begins new ones, otherwise ends all of them.
    pub fn step(&mut self, sim: &mut Sim<'_>, step: Step, may_begin: bool, oracle: &Oracle) {
        let (ended, rest): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.active).into_iter().partition(|(until, _)| *until <= step || !may_begin);
        self.active = rest;
        for (_, fault) in ended {
            self.end(sim, &fault, oracle);
        }
        if !may_begin {
            return;
        }
        let started = *self.started.get_or_insert(step);
        self.advance_isolation(sim, step, step - started, oracle);
        if step >= self.next {
            self.next = step + self.rng.random_range(300..2_500);
            if self.active.len() < FAULTS_MAX {
                self.begin(sim, step, oracle);
            }
        }
    }

    fn begin(&mut self, sim: &mut Sim<'_>, step: Step, oracle: &Oracle) {
        let pick_agent = self.rng.random_bool(0.35);
        if pick_agent && step < self.agents_free_from {
            return;
        }
        let host = self.pick(pick_agent);
        if self.is_faulty(&host) {
            return;
        }
        let longest = if pick_agent { self.agent_outage_max } else { MASTER_OUTAGE_MAX };
        let until = step + self.rng.random_range(50..longest);
        if pick_agent {
            self.agents_free_from = until + AGENT_RECOVERY;
        }
        if self.rng.random_bool(0.5) {
            self.crash(sim, host, until, oracle);
        } else if pick_agent && self.retransmits {
            let others = self.masters_except(&host);
            self.delay(sim, host, others, until, oracle);
        } else {
            let others = self.masters_except(&host);
            self.partition(sim, host, others, until, oracle);
        }
    }

    /// Advances the isolation of a leader. `age` is the time since the first fault.
    fn advance_isolation(&mut self, sim: &mut Sim<'_>, step: Step, age: Step, oracle: &Oracle) {
        match &self.isolation {
            Isolation::After(at) if age >= *at => {
                let agent = self.pick(true);
                if let Some(leader) = oracle.leader().filter(|leader| !self.is_faulty(&leader.host))
                    && !self.is_faulty(&agent)
                {
                    self.isolate_leader(sim, step, leader, agent, oracle);
                }
            }
            Isolation::Active { leader, agent } => {
                let follows_another = oracle.accepted_term(agent).is_some_and(|term| term > leader.term);
                if !self.is_faulty(&leader.host) {
                    self.isolation = Isolation::Done;
                } else if follows_another {
                    let (old, agent) = (leader.host.clone(), agent.clone());
                    self.isolation = Isolation::Done;
                    self.disconnect_from_successor(sim, step, &old, agent, oracle);
                }
            }
            Isolation::After(_) | Isolation::Done => {}
        }
    }

    fn isolate_leader(
        &mut self,
        sim: &mut Sim<'_>,
        step: Step,
        leader: Leader,
        agent: String,
        oracle: &Oracle,
    ) {
        let until = step + self.rng.random_range(ISOLATED_FOR);
        let agent_until = step + self.rng.random_range(AGENT_LOSES_LEADER_FOR);
        self.agents_free_from = self.agents_free_from.max(until + AGENT_RECOVERY);
        let others = self.masters_except(&leader.host);
        self.partition(sim, leader.host.clone(), others, until, oracle);
        self.partition(sim, agent.clone(), vec![leader.host.clone()], agent_until, oracle);
        self.isolation = Isolation::Active { leader, agent };
    }

    /// Separates an agent from the new leader: crashes that leader, or partitions the agent, or partitions
    /// and restarts the agent.
    fn disconnect_from_successor(
        &mut self,
        sim: &mut Sim<'_>,
        step: Step,
        old: &str,
        agent: String,
        oracle: &Oracle,
    ) {
        let until = step + self.rng.random_range(AGENT_LOSES_OTHERS_FOR);
        self.agents_free_from = self.agents_free_from.max(until + AGENT_RECOVERY);
        let variant = self.rng.random_range(0..3);
        if variant == 0
            && let Some(new) = oracle.leader().filter(|new| new.host != old && !self.is_faulty(&new.host))
        {
            let until = step + self.rng.random_range(500..MASTER_OUTAGE_MAX);
            return self.crash(sim, new.host, until, oracle);
        }
        let others = self.masters_except(old);
        self.partition(sim, agent.clone(), others, until, oracle);
        if variant == 1 {
            let back = step + self.rng.random_range(50..1_000);
            self.crash(sim, agent, back, oracle);
        }
    }

    fn crash(&mut self, sim: &mut Sim<'_>, host: String, until: Step, oracle: &Oracle) {
        oracle.note(&format!("crash {host}"));
        sim.crash(host.as_str());
        self.crashes += 1;
        self.active.push((until, Fault::Crash { host }));
    }

    fn partition(
        &mut self,
        sim: &mut Sim<'_>,
        host: String,
        others: Vec<String>,
        until: Step,
        oracle: &Oracle,
    ) {
        if self.always_retransmits && self.agents.contains(&host) {
            return self.delay(sim, host, others, until, oracle);
        }
        oracle.note(&format!("partition {host} from {others:?}"));
        for other in &others {
            sim.partition(host.as_str(), other.as_str());
        }
        self.partitions += 1;
        self.active.push((until, Fault::Partition { host, others }));
    }

    fn delay(&mut self, sim: &mut Sim<'_>, host: String, others: Vec<String>, until: Step, oracle: &Oracle) {
        oracle.note(&format!("delay messages between {host} and {others:?}"));
        for other in &others {
            sim.hold(host.as_str(), other.as_str());
        }
        self.partitions += 1;
        self.active.push((until, Fault::Delay { host, others }));
    }

    /// Restarts a host or repairs its connections, unless another partition still separates them.
    fn end(&self, sim: &mut Sim<'_>, fault: &Fault, oracle: &Oracle) {
        match fault {
            Fault::Crash { host } => {
                oracle.note(&format!("restart {host}"));
                sim.bounce(host.as_str());
            }
            Fault::Partition { host, others } => {
                oracle.note(&format!("heal {host}"));
                let is_free =
                    |other: &&String| !self.active.iter().any(|(_, still)| still.separates(host, other));
                for other in others.iter().filter(is_free) {
                    sim.repair(host.as_str(), other.as_str());
                }
            }
            Fault::Delay { host, others } => {
                oracle.note(&format!("heal {host}"));
                for other in others {
                    sim.release(host.as_str(), other.as_str());
                }
            }
        }
    }

    fn pick(&mut self, is_agent: bool) -> String {
        let hosts = if is_agent { &self.agents } else { &self.masters };
        let at = self.rng.random_range(0..hosts.len());
        hosts[at].clone()
    }

    fn is_faulty(&self, host: &str) -> bool {
        self.active.iter().any(|(_, fault)| fault.host() == host)
    }

    fn masters_except(&self, host: &str) -> Vec<String> {
        self.masters.iter().filter(|other| *other != host).cloned().collect()
    }
}
