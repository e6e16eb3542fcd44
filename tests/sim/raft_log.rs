//! N1: three Raft nodes without agents crash in turn, on simulated disks that lose all unsynced data.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use platformd::domain::AgentId;
use platformd::env::net::TcpListener;
use platformd::env::{SystemClock, spawn};
use platformd::raft::{RaftHandle, RaftSettings, start};
use platformd::state::Command;
use platformd::store::{StateStore, View};
use platformd::testkit::an_agent;
use platformd::transport::Security;
use turmoil::Sim;

use crate::delays::Delays;
use crate::simulation::{self, SeededRng};

#[derive(Default)]
struct Observed {
    acknowledged: Mutex<Vec<String>>,
    views: Mutex<BTreeMap<u64, View>>,
    next_agent: AtomicU64,
}

fn register(name: &str) -> Vec<Command> {
    vec![an_agent(name).register()]
}

async fn serve_peers(raft: RaftHandle) -> std::io::Result<()> {
    let listener = TcpListener::bind("0.0.0.0:5050").await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let raft = raft.clone();
        spawn(async move {
            if let Ok((connection, _)) = Security::off().accept(stream).await {
                let _ = raft.serve(connection).await;
            }
        });
    }
}

async fn run_master(host: u64, observed: Arc<Observed>) -> turmoil::Result {
    let masters = (1..=3).map(|n| format!("m{n}:5050")).collect();
    let mut settings =
        RaftSettings::new(PathBuf::from("/data"), masters, format!("m{host}:5050"), format!("m{host}:8080"));
    settings.snapshot_every = 40;
    settings.trailing_log_entries = 10;
    settings.segment_bytes = 16 << 10;
    let raft = start(settings, Arc::new(SystemClock)).await?;
    spawn(serve_peers(raft.clone()));
    let store = raft.store();
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if let Some(reason) = raft.failed().borrow().clone() {
            return Err(reason.into());
        }
        if store.leadership().borrow().is_leader {
            let name = format!("agent-{}", observed.next_agent.fetch_add(1, Ordering::Relaxed));
            if store.propose(register(&name), None).await.is_ok() {
                observed.acknowledged.lock().unwrap().push(name);
            }
        }
        observed.views.lock().unwrap().insert(host, store.snapshot());
    }
}

fn run_for(sim: &mut Sim<'_>, millis: u64) {
    for _ in 0..millis {
        sim.step().unwrap();
    }
}

/// Returns the number of acknowledged writes. Panics if a node has lost one.
pub fn run(seed: u64) -> usize {
    let observed = Arc::new(Observed::default());
    let mut sim = simulation::build(seed);
    for host in 1..=3 {
        let (observed, boots) = (Arc::clone(&observed), AtomicU64::new(0));
        sim.host(format!("m{host}"), move || {
            let boot = boots.fetch_add(1, Ordering::Relaxed);
            let rng_seed = seed * 1000 + host * 100 + boot;
            SeededRng::scope(rng_seed, run_master(host, Arc::clone(&observed)))
        });
    }
    Delays::NONE.apply(&sim, &[], &[]);
    run_for(&mut sim, 4000);
    for round in 0..6 {
        let victim = format!("m{}", (seed + round) % 3 + 1);
        sim.crash(victim.clone());
        run_for(&mut sim, 700);
        sim.bounce(victim);
        run_for(&mut sim, 700);
    }
    run_for(&mut sim, 2000);
    let acknowledged = observed.acknowledged.lock().unwrap().clone();
    assert!(acknowledged.len() > 50, "only {} writes were acknowledged", acknowledged.len());
    let views = observed.views.lock().unwrap().clone();
    for (host, view) in &views {
        for name in acknowledged.iter().take(acknowledged.len() - 5) {
            assert!(view.agents.contains(&AgentId::new(name.as_str())), "m{host} lost {name}, seed {seed}");
        }
    }
    acknowledged.len()
}
