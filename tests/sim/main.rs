//! The simulator: whole clusters with simulated time, network and disk.
//!
//! `cargo sim` runs the default seeds. Options after `--`:
//!
//! * `--seeds 1000..2000` runs other seeds.
//! * `--seed 7` runs one seed, and also prints its history if `HISTORY=1` is set. `LOG=platformd=debug` prints
//!   the log of all hosts.
//! * `--scenario data` runs only one of `simulation::SCENARIOS` for each seed.
//! * `--mutant no-fsync` enables a deliberate bug; `simulation::enable_mutant` lists them. The command then succeeds
//!   if a seed detects it.
//! * `--model 3,1` runs no seed, but the model check of the gate with three commands and one fault, since this build is optimised.
//!
//! Each seed runs in its own process, because the runtime has random state that is global to a process.

mod client;
mod data;
mod delays;
mod faults;
mod frameworks;
mod full;
mod host_proxy;
mod linearizability;
mod locks;
#[path = "../it/order/model.rs"]
mod model;
mod nights;
mod oracle;
mod raft_log;
mod recovery;
mod register;
mod simulation;

use std::process::{Command, ExitCode};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Instant;

use tracing_subscriber::fmt::format::Writer;

/// Default seeds: enough for many faults of every kind.
const SEEDS: std::ops::Range<u64> = 0..50;

/// Number of seeds that run twice, to check that the simulation is deterministic.
const REPEATED: u64 = 6;

struct Options {
    seeds: std::ops::Range<u64>,
    variant: Variant,
}

/// What each seed runs.
#[derive(Clone)]
struct Variant {
    mutant: Option<String>,
    /// `None` runs all.
    scenario: Option<String>,
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let value = |name: &str| {
        let at = args.iter().position(|arg| arg == name)?;
        args.get(at + 1).cloned()
    };
    if let Some(bounds) = value("--model") {
        return check_model(&bounds);
    }
    let variant = Variant { mutant: value("--mutant"), scenario: value("--scenario") };
    if let Some(seed) = value("--seed") {
        return run_seed(seed.parse().expect("--seed takes a number"), &variant);
    }
    let seeds = value("--seeds").map_or(SEEDS, |range| {
        let (from, to) = range.split_once("..").expect("--seeds takes FROM..TO");
        from.parse().expect("a number")..to.parse().expect("a number")
    });
    run_many(&Options { seeds, variant })
}

/// Runs one seed in this process and prints the result.
fn run_seed(seed: u64, variant: &Variant) -> ExitCode {
    simulation::enable_mutant(variant.mutant.as_deref());
    if std::env::var_os("LOG").is_some() {
        log_with_simulated_time();
    }
    match simulation::run(seed, variant.scenario.as_deref()) {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("FAILED seed {seed}: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn log_with_simulated_time() {
    let time: fn(&mut Writer<'_>) -> std::fmt::Result =
        |writer| write!(writer, "{:?}", turmoil::sim_elapsed().unwrap_or_default());
    let filter = tracing_subscriber::EnvFilter::from_env("LOG");
    tracing_subscriber::fmt().with_timer(time).with_env_filter(filter).with_writer(std::io::stderr).init();
}

/// Runs a seed in a process of its own. Returns whether it passed, and its output.
fn run_in_child(seed: u64, variant: &Variant) -> (u64, bool, String) {
    let program = std::env::current_exe().expect("path of this program");
    let mut command = Command::new(program);
    command.args(["--seed", &seed.to_string()]);
    if let Some(mutant) = &variant.mutant {
        command.args(["--mutant", mutant]);
    }
    if let Some(scenario) = &variant.scenario {
        command.args(["--scenario", scenario]);
    }
    let output = command.output().expect("run a seed");
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() {
        return (seed, true, text);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let panic: Vec<&str> = errors.lines().filter(|line| !line.trim().is_empty()).take(4).collect();
    (seed, false, format!("{text} {}", panic.join(" | ")))
}

/// Runs a seed on each core, and the next as soon as any has ended. Returns one result for each of `seeds`.
fn run_on_all_cores(seeds: Vec<u64>, variant: &Variant) -> impl Iterator<Item = (u64, bool, String)> {
    let count = seeds.len();
    let todo = Arc::new(Mutex::new(seeds.into_iter()));
    let (results, finished) = mpsc::channel();
    for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
        let (todo, results, variant) = (Arc::clone(&todo), results.clone(), variant.clone());
        std::thread::spawn(move || {
            let next = || todo.lock().expect("no panic under the lock").next();
            while let Some(seed) = next() {
                results.send(run_in_child(seed, &variant)).expect("results are read");
            }
        });
    }
    (0..count).map(move |_| finished.recv().expect("every seed has a result"))
}

fn run_many(options: &Options) -> ExitCode {
    let began = Instant::now();
    let mutant = options.variant.mutant.as_deref();
    let repeated = options.seeds.clone().take(usize::try_from(REPEATED).unwrap_or(0));
    let todo: Vec<u64> = options.seeds.clone().chain(repeated).collect();
    let mut seen: std::collections::BTreeMap<u64, String> = std::collections::BTreeMap::new();
    let (mut passed, mut failed, mut same) = (0u64, 0u64, 0u64);
    for (seed, is_good, text) in run_on_all_cores(todo, &options.variant) {
        match seen.get(&seed) {
            Some(first) if *first == text => same += 1,
            // Panic messages contain a thread id, so they differ. The first failure was already printed.
            Some(_) if !is_good => {}
            Some(first) => {
                failed += 1;
                println!("seed {seed} is not deterministic:\n  {first}\n  {text}");
            }
            None => {
                if is_good {
                    passed += 1;
                } else {
                    failed += 1;
                    println!("seed {seed}: {text}\n  to repeat: cargo sim -- --seed {seed}");
                }
                seen.insert(seed, text);
            }
        }
    }
    let took = began.elapsed();
    let runs = passed + failed + same;
    let per_run = took.as_secs_f64() / f64::from(u32::try_from(runs.max(1)).unwrap_or(u32::MAX));
    println!(
        "simulator: {runs} runs in {took:.1?}, {per_run:.2} s each; {same} seeds repeated with the same history"
    );
    println!("{passed} passed, {failed} failed");
    let is_success = match mutant {
        None => failed == 0,
        Some(mutant) if failed > 0 => {
            println!("{mutant} was detected");
            true
        }
        Some(mutant) => {
            println!("{mutant} was NOT detected");
            false
        }
    };
    if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn check_model(bounds: &str) -> ExitCode {
    let bounds =
        bounds.split_once(',').and_then(|(commands, faults)| commands.parse().ok().zip(faults.parse().ok()));
    match model::explore(bounds.expect("--model takes the numbers of commands and faults, such as 3,1")) {
        Ok(states) => {
            println!("model: {states} states, no fault");
            ExitCode::SUCCESS
        }
        Err(fault) => {
            println!("FAILED model: {fault}");
            ExitCode::FAILURE
        }
    }
}
