//! Measures the speed of the scheduler with 1,000, 10,000 and 50,000 agents.
//!
//! `cargo bench --bench placements` prints a table of medians of [`ROUNDS`] rounds.
//! `cargo bench --bench placements -- TEXT` prints only rows whose names contain the text;
//! `-- --plot FILE` writes the cost of a placement by cluster size as an SVG instead.
//!
//! Each cycle updates the placement index with the last placements and the new pending instances, and then places
//! the instances. Log writes and `apply` are not measured. Times are CPU time of the scheduling thread, so that
//! other load on the machine has little influence.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "a benchmark may end at once"
)]

mod cluster;
mod plot;

use std::collections::{BTreeSet, HashMap};
use std::hint::black_box;
use std::time::Duration;

use platformd::domain::{InstanceId, Preferences, Strategy};
use platformd::scheduler::{CycleReport, IneligibleAgents, PLACEMENTS_MAX, PlacementIndex, explain};
use platformd::state::ClusterState;
use platformd::testkit::{AppBuilder, an_app};

use crate::cluster::Cluster;
use crate::plot::Curve;

/// The allocator of the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 5;
const SIZES: [usize; 3] = [1_000, 10_000, 50_000];
const PLOTTED: [usize; 7] = [100, 300, 1_000, 3_000, 10_000, 25_000, 50_000];

fn cycle(placement_index: &mut PlacementIndex, state: &ClusterState) -> (CycleReport, Duration) {
    let none = BTreeSet::new();
    let start = cpu_time();
    let report = placement_index.cycle(state, &none, state.now);
    (report, cpu_time() - start)
}

/// Reads the whole state. Not inlined, so that profiles show it.
#[inline(never)]
fn index_state(placement_index: &mut PlacementIndex, state: &ClusterState) {
    placement_index.update(state);
}

/// CPU time of this thread.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap(), u32::try_from(time.tv_nsec).unwrap())
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// Placements per second with `each` new pending instances of each app in every cycle.
fn rate(base: &Cluster, apps: &[AppBuilder], each: usize, cycles: usize, blocked: &[AppBuilder]) -> f64 {
    let mut base = base.clone();
    for app in blocked.iter().chain(apps) {
        base.put(app);
    }
    for app in blocked {
        base.create(&app.id(), 1);
    }
    let round = || {
        let mut cluster = base.clone();
        let mut placement_index = PlacementIndex::default();
        // The first cycle is not measured: it forms classes.
        let (mut placed, mut took) = (0, Duration::ZERO);
        index_state(&mut placement_index, &cluster.state);
        for at in 0..=cycles {
            apps.iter().for_each(|app| cluster.create(&app.id(), if at == 0 { 1 } else { each }));
            let (report, time) = cycle(&mut placement_index, &cluster.state);
            assert_eq!(report.left, blocked.len(), "only blocked apps stay pending");
            if at > 0 {
                placed += report.placements.len();
                took += time;
            }
            cluster.launch(report);
        }
        placed as f64 / took.as_secs_f64()
    };
    median((0..ROUNDS).map(|_| round()).collect())
}

/// Seconds of the first cycle for an app that fits nowhere, and of the next cycle without changes.
fn time_to_reject(base: &Cluster, app: &AppBuilder) -> (f64, f64) {
    let mut base = base.clone();
    if !base.state.apps.contains(&app.id()) {
        base.put(app);
    }
    base.create(&app.id(), 1);
    let mut placement_index = PlacementIndex::default();
    placement_index.update(&base.state);
    let (mut first, mut again) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let mut placement_index = placement_index.clone();
        let (report, took) = cycle(&mut placement_index, &base.state);
        assert_eq!((report.placements.len(), report.blocked.len()), (0, 1));
        first.push(took.as_secs_f64());
        let mut next = Vec::new();
        for _ in 0..100 {
            next.push(cycle(&mut placement_index, &base.state).1.as_secs_f64());
        }
        again.push(median(next));
    }
    (median(first), median(again))
}

/// Seconds per app in the cycle after a task ended, with 100 apps that fit nowhere.
fn recheck(base: &Cluster) -> f64 {
    let mut cluster = base.clone();
    let other = an_app("/ends").instances(200);
    cluster.put(&other);
    cluster.create(&other.id(), 200);
    let mut placement_index = PlacementIndex::default();
    cluster.launch(cycle(&mut placement_index, &cluster.state).0);
    let blocked: Vec<AppBuilder> = (0..100).map(|at| an_app(&format!("/huge-{at}")).cpus(100.0)).collect();
    for app in &blocked {
        cluster.put(app);
        cluster.create(&app.id(), 1);
    }
    let recheck = |cluster: &mut Cluster, placement_index: &mut PlacementIndex| {
        cluster.finish_one(&other.id());
        let (report, took) = cycle(placement_index, &cluster.state);
        assert_eq!(report.blocked.len(), blocked.len());
        took.as_secs_f64() / blocked.len() as f64
    };
    recheck(&mut cluster, &mut placement_index);
    median((0..100).map(|_| recheck(&mut cluster, &mut placement_index)).collect())
}

/// Seconds to explain an app that fits nowhere.
fn explain_pending(base: &Cluster) -> f64 {
    let mut cluster = base.clone();
    let app = an_app("/huge").cpus(100.0).constraint("rack", "UNLIKE", Some("r1"));
    cluster.put(&app);
    cluster.create(&app.id(), 1);
    explain_time(&cluster, &app)
}

/// Seconds to explain an app with 500 running instances.
fn explain_running(base: &Cluster) -> f64 {
    let mut cluster = base.clone();
    let app = an_app("/runs").instances(500).constraint("hostname", "UNIQUE", None);
    cluster.put(&app);
    cluster.create(&app.id(), 500);
    let report = cycle(&mut PlacementIndex::default(), &cluster.state).0;
    assert_eq!(report.placements.len(), 500);
    cluster.launch(report);
    explain_time(&cluster, &app)
}

fn explain_time(cluster: &Cluster, app: &AppBuilder) -> f64 {
    let one = || {
        let start = cpu_time();
        black_box(
            explain(
                &cluster.state,
                &app.id(),
                &IneligibleAgents::new(),
                cluster.state.now,
                Default::default(),
            )
            .unwrap(),
        );
        (cpu_time() - start).as_secs_f64()
    };
    median((0..ROUNDS).map(|_| one()).collect())
}

/// For comparison: placements per second with a linear search for the agent with the most free CPUs.
fn linear_search(base: &Cluster) -> f64 {
    let one = || {
        let start = cpu_time();
        let rows = base.state.agents.values();
        let fitting = rows.filter(|row| row.info.totals.minus(&row.used).cpus.thousandths() >= 100);
        black_box(fitting.max_by_key(|row| row.info.totals.cpus.minus(row.used.cpus)).unwrap());
        1.0 / (cpu_time() - start).as_secs_f64()
    };
    median((0..50).map(|_| one()).collect())
}

/// For comparison: instance ids per second that are inserted into a hash map and removed again.
fn hash_map_updates(base: &Cluster) -> f64 {
    let agents: Vec<_> = base.state.agents.iter().map(|(id, _)| id.clone()).collect();
    let ids: Vec<InstanceId> =
        (0..10_240).map(|at| InstanceId::new(format!("app.instance-{at:032x}"))).collect();
    let one = || {
        let mut map = HashMap::new();
        let start = cpu_time();
        for part in ids.chunks(PLACEMENTS_MAX) {
            for (at, id) in part.iter().enumerate() {
                map.insert(id.clone(), agents[at * 7_919 % agents.len()].clone());
            }
            part.iter().for_each(|id| drop(black_box(map.remove(id))));
        }
        ids.len() as f64 / (cpu_time() - start).as_secs_f64()
    };
    median((0..ROUNDS).map(|_| one()).collect())
}

/// An app with an instance on every agent, and `UNIQUE`.
fn with_instance_everywhere(base: &Cluster) -> (Cluster, AppBuilder) {
    let mut cluster = base.clone();
    let app = an_app("/everywhere").constraint("hostname", "UNIQUE", None);
    cluster.put(&app);
    cluster.create(&app.id(), cluster.state.agents.len());
    let mut placement_index = PlacementIndex::default();
    loop {
        let (report, _) = cycle(&mut placement_index, &cluster.state);
        if report.placements.is_empty() {
            return (cluster, app);
        }
        cluster.launch(report);
    }
}

fn packed(app: AppBuilder) -> AppBuilder {
    app.preferences(Preferences { strategy: Some(Strategy::Binpack), ..Preferences::default() })
}

fn mixed_apps(constrain: impl Fn(AppBuilder) -> AppBuilder, count: usize) -> Vec<AppBuilder> {
    let app = |at: usize| {
        let size = (at % 8 + 1) as f64;
        constrain(an_app(&format!("/app-{at}")).cpus(0.02 * size).mem(48.0 * size).instances(5_000))
    };
    (0..count).map(app).collect()
}

fn print_row(what: &str, figures: [String; 3]) {
    println!("{what:<44} {:>12} {:>12} {:>12}", figures[0], figures[1], figures[2]);
}

fn per_second(rate: f64) -> String {
    if rate < 10_000.0 { format!("{:.2} k/s", rate / 1e3) } else { format!("{:.0} k/s", rate / 1e3) }
}

fn time(seconds: f64) -> String {
    if seconds < 1e-3 { format!("{:.2} us", seconds * 1e6) } else { format!("{:.2} ms", seconds * 1e3) }
}

/// The name of a row and the function that measures one of its values.
type Measurement = (&'static str, fn(&Cluster) -> String);

fn curves() -> Vec<Curve> {
    let per_app = PLACEMENTS_MAX / 8;
    let rule = |field: &'static str, operator: &'static str, operand: Option<&'static str>| {
        mixed_apps(move |app| app.constraint(field, operator, operand), 8)
    };
    let kinds = [
        ("plain", mixed_apps(|app| app, 8)),
        ("UNIQUE", rule("hostname", "UNIQUE", None)),
        ("GROUP_BY 40 racks", rule("rack", "GROUP_BY", Some("40"))),
    ];
    let mut curves: Vec<Curve> = kinds.iter().map(|(name, _)| Curve { name, points: Vec::new() }).collect();
    for agents in PLOTTED {
        let cluster = Cluster::with_agents(agents);
        for (curve, (name, apps)) in curves.iter_mut().zip(&kinds) {
            // Small clusters have capacity for fewer instances.
            let (each, cycles) = if agents < 1_000 { (per_app / 16, 8) } else { (per_app, 6) };
            let cost = 1e6 / rate(&cluster, apps, each, cycles, &[]);
            println!("{agents:>7} agents, {name}: {cost:.2} us");
            curve.points.push((agents, cost));
        }
    }
    curves
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if let [flag, file] = arguments.as_slice()
        && flag == "--plot"
    {
        std::fs::write(file, plot::svg(&curves())).unwrap();
        return;
    }
    let wanted = arguments.first().cloned().unwrap_or_default();
    let chosen = |what: &str| what.contains(&wanted);
    let clusters = SIZES.map(Cluster::with_agents);
    print_row("medians of 5 rounds; agents:", ["1,000".to_owned(), "10,000".to_owned(), "50,000".to_owned()]);
    let per_app = PLACEMENTS_MAX / 8;
    let show = |what: &str, apps: &[AppBuilder], each: usize, cycles: usize| {
        if chosen(what) {
            print_row(what, [0, 1, 2].map(|at| per_second(rate(&clusters[at], apps, each, cycles, &[]))));
        }
    };
    let rule = |field: &'static str, operator: &'static str, operand: Option<&'static str>| {
        move |app: AppBuilder| app.constraint(field, operator, operand)
    };
    show("plain, 8 sizes interleaved", &mixed_apps(|app| app, 8), per_app, 12);
    show("plain, 2 dynamic ports each", &mixed_apps(|app| app.any_ports(2), 8), per_app, 12);
    show("LIKE rack (11 of 40)", &mixed_apps(rule("rack", "LIKE", Some("r1.?")), 8), per_app, 12);
    show("UNIQUE hostname", &mixed_apps(rule("hostname", "UNIQUE", None), 8), per_app, 6);
    show("GROUP_BY 40 racks, numbered", &mixed_apps(rule("rack", "GROUP_BY", Some("40")), 8), per_app, 6);
    show("GROUP_BY 40 racks, no number", &mixed_apps(rule("rack", "GROUP_BY", None), 8), per_app, 6);
    show("MAX_PER hostname 2", &mixed_apps(rule("hostname", "MAX_PER", Some("2")), 8), per_app, 12);
    show("UNIQUE, 1 instance a cycle", &mixed_apps(rule("hostname", "UNIQUE", None), 10), 1, 500);
    show("MAX_PER 2, 1 instance a cycle", &mixed_apps(rule("hostname", "MAX_PER", Some("2")), 10), 1, 500);
    show("plain, 1 instance a cycle", &mixed_apps(|app| app, 10), 1, 500);
    show("packed", &mixed_apps(packed, 8), per_app, 2);
    show("preference: a rack", &mixed_apps(|app| app.prefer("rack", "r7", 20), 8), per_app, 2);
    show("preference: spread over zones", &mixed_apps(|app| app.spread("zone", 50, &[]), 8), per_app, 2);
    show("preference, 1 instance a cycle", &mixed_apps(|app| app.prefer("rack", "r7", 20), 10), 1, 20);
    show("packed, 1 instance a cycle", &mixed_apps(packed, 10), 1, 20);
    if chosen("plain among 4,800 classes") {
        let figures = [0, 1, 2].map(|at| {
            let mut cluster = clusters[at].clone();
            let app = an_app("/classes").constraint("rack", "LIKE", Some(".*")).constraint(
                "kind",
                "LIKE",
                Some(".*"),
            );
            cluster.put(&app);
            cluster.create(&app.id(), 1);
            per_second(rate(
                &cluster,
                &mixed_apps(|app| app, 8),
                per_app,
                12,
                &[an_app("/huge").cpus(1_000.0)],
            ))
        });
        print_row("plain among 4,800 classes", figures);
    }
    if chosen("plain beside 100 blocked apps") {
        let blocked: Vec<AppBuilder> =
            (0..100).map(|at| an_app(&format!("/huge-{at}")).cpus(100.0)).collect();
        let figures = [0, 1, 2]
            .map(|at| per_second(rate(&clusters[at], &mixed_apps(|app| app, 8), per_app, 12, &blocked)));
        print_row("plain beside 100 blocked apps", figures);
    }
    if chosen("rebuild") {
        let figures = [0, 1, 2].map(|at| {
            let rebuild = || {
                let start = cpu_time();
                PlacementIndex::default().update(&clusters[at].state);
                (cpu_time() - start).as_secs_f64()
            };
            time(median((0..ROUNDS).map(|_| rebuild()).collect()))
        });
        print_row("building a new index", figures);
    }
    let singles: [Measurement; 5] = [
        ("one of 100 blocked apps, after a task ended", |cluster| time(recheck(cluster))),
        ("explain an app", |cluster| time(explain_pending(cluster))),
        ("explain a running app", |cluster| time(explain_running(cluster))),
        ("comparison: search all agents", |cluster| per_second(linear_search(cluster))),
        ("comparison: ids through a hash map", |cluster| per_second(hash_map_updates(cluster))),
    ];
    for (what, measure) in singles.iter().filter(|(what, _)| chosen(what)) {
        print_row(what, [0, 1, 2].map(|at| measure(&clusters[at])));
    }
    let refusals = |what: &str, app: &AppBuilder, clusters: &[Cluster; 3]| {
        if chosen(what) {
            let figures = [0, 1, 2].map(|at| time_to_reject(&clusters[at], app));
            print_row(&format!("{what}: first cycle"), figures.map(|(first, _)| time(first)));
            print_row(&format!("{what}: next cycle"), figures.map(|(_, again)| time(again)));
        }
    };
    refusals("too large for all agents", &an_app("/huge").cpus(100.0), &clusters);
    refusals("a port that no agent has", &an_app("/port").exact_ports(&[80]), &clusters);
    if chosen("UNIQUE on all agents") {
        let occupied = [0, 1, 2].map(|at| with_instance_everywhere(&clusters[at]));
        let app = occupied[0].1.clone();
        refusals("UNIQUE on all agents", &app, &occupied.map(|(cluster, _)| cluster));
    }
}
