//! Feeds mutations of valid input to the parsers. None may panic or break the properties in [`targets`].
//!
//! By default, the seed and the number of inputs are fixed. `PLATFORMD_FUZZ_SECONDS` sets a duration instead, and
//! `PLATFORMD_FUZZ_SEED` another seed. A run continues after a finding, and reports each kind once.

mod mutate;
mod targets;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::mutate::Mutator;
use self::targets::Target;

/// Maximum number of inputs that a target keeps for further mutation.
const CORPUS_MAX: usize = 2_000;
const REPORT_INTERVAL: Duration = Duration::from_secs(300);

struct Progress {
    target: Target,
    /// Samples at the start of `target.samples`; the rest are inputs that had a new outcome.
    given: usize,
    outcomes: BTreeSet<String>,
    inputs: u64,
    accepted: u64,
    cpu_time: Duration,
    /// CPU time of the slowest input, and the input.
    slowest: (Duration, Vec<u8>),
}

impl Progress {
    /// Tries one input. Returns the message of a panic, and the input.
    fn step(&mut self, mutator: &mut Mutator) -> Option<(String, Vec<u8>)> {
        let samples = &mut self.target.samples;
        let known = if mutator.random.random_bool(0.5) { self.given } else { samples.len() };
        let [first, second] =
            [known, samples.len()].map(|count| &samples[mutator.random.random_range(0..count)]);
        let input = mutator.mutate(first, second);
        let started = cpu_time();
        let result = catch_unwind(AssertUnwindSafe(|| (self.target.check)(&input)));
        let elapsed = cpu_time() - started;
        if elapsed > self.slowest.0 {
            self.slowest = (elapsed, input.clone());
        }
        self.inputs += 1;
        self.cpu_time += elapsed;
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(cause) => {
                let text = cause.downcast_ref::<&str>().map(|text| (*text).to_owned());
                return Some((text.or_else(|| cause.downcast_ref().cloned()).unwrap_or_default(), input));
            }
        };
        self.accepted += u64::from(outcome.is_ok());
        let (Ok(outcome) | Err(outcome)) = outcome;
        if samples.len() < CORPUS_MAX && self.outcomes.insert(kind_of(&outcome)) {
            samples.push(input);
        }
        None
    }
}

/// Of all threads, since requests are decoded on others.
fn cpu_time() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime)).unwrap()
}

/// The start of a message, without numbers and quotations.
fn kind_of(message: &str) -> String {
    let unquoted = message.split(['\'', '"', '`']).step_by(2);
    unquoted.flat_map(str::chars).filter(char::is_ascii_alphabetic).take(60).collect()
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

#[test]
fn parsers_survive_mutated_input() {
    let seed = variable("PLATFORMD_FUZZ_SEED").unwrap_or(1);
    let duration = variable("PLATFORMD_FUZZ_SECONDS").map(Duration::from_secs);
    let start = |target: Target| Progress {
        given: target.samples.len(),
        target,
        outcomes: BTreeSet::new(),
        inputs: 0,
        accepted: 0,
        cpu_time: Duration::ZERO,
        slowest: Default::default(),
    };
    let mut all: Vec<Progress> = targets::all().into_iter().map(start).collect();
    let samples = all.iter().flat_map(|progress| &progress.target.samples);
    let mut mutator = Mutator::new(StdRng::seed_from_u64(seed), samples);
    let (started, mut reports, mut inputs, mut findings) = (Instant::now(), 1, 0_u64, BTreeSet::new());
    loop {
        let next = match duration {
            // All targets get the same time.
            Some(duration) => {
                all.iter_mut().min_by_key(|it| it.cpu_time).filter(|_| started.elapsed() < duration)
            }
            // Some targets accept only one input in a hundred, so the usual number may have none by chance.
            None => {
                all.iter_mut().find(|it| it.inputs < it.target.inputs * if it.accepted == 0 { 20 } else { 1 })
            }
        };
        let Some(progress) = next else { break };
        inputs += 1;
        if let Some((message, input)) = progress.step(&mut mutator)
            && findings.insert((progress.target.name, kind_of(&message)))
        {
            println!("FINDING in {}: {message}\n  {}", progress.target.name, input.escape_ascii());
        }
        if started.elapsed() > REPORT_INTERVAL * reports {
            reports += 1;
            println!("{:.0?}: {inputs} inputs, {} findings", started.elapsed(), findings.len());
        }
    }
    for Progress { target, inputs, accepted, slowest: (time, input), .. } in &all {
        let shown = input[..input.len().min(300)].escape_ascii();
        println!("{}: {inputs} inputs, {accepted} accepted; slowest {time:.1?}: {shown}", target.name);
    }
    println!("{:.0?}, {:.0?} of CPU, {} findings", started.elapsed(), cpu_time(), findings.len());
    assert!(findings.is_empty(), "{findings:?}");
    let idle: Vec<&str> = all.iter().filter(|it| it.accepted == 0).map(|it| it.target.name).collect();
    assert!(idle.is_empty(), "no input was accepted by {idle:?}");
}
