//! The rules that use measurements, without processes: judging versions, autoscaling, and the history.

use std::collections::BTreeSet;
use std::time::Duration;

use platformd::domain::{
    AgentId, AppId, AutoscalePolicy, AutoscaleState, Canary, ErrorRate, Level, MAX_ERROR_PERCENT,
    RolloutOptions, RolloutPhase, Scalar, TaskId, VersionErrorRates,
};
use platformd::measurements::{Measurements, STEP};
use platformd::planner::{AutoscaleMemory, autoscale};
use platformd::protocol::{MeasurementReport, RequestTotals, UsageTotals};
use platformd::state::{Command, DeploymentOutcome};
use platformd::testkit::{AppBuilder, TestCluster, an_agent, an_app};
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

fn web() -> AppBuilder {
    an_app("/web").instances(2).cpus(0.5).service_ports(&[10_000]).label("PLATFORMD_0_MODE", "http")
}

fn id() -> AppId {
    web().id()
}

fn rate(requests: u64, errors: u64) -> ErrorRate {
    ErrorRate { requests, errors, abandoned: 0, ended: requests }
}

/// SplitMix64, so that every run draws the same numbers.
struct Random(u64);

impl Random {
    fn requests(&mut self, count: u64, error_percent: u64) -> ErrorRate {
        let mut next = || {
            self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^ (mixed >> 31)
        };
        rate(count, (0..count).map(|_| u64::from(next() % 100 < error_percent)).sum())
    }

    /// The second in which a canary with `share` of 100 requests per second fails, if it does within five minutes.
    fn fails_after(&mut self, share: u64, old_percent: u64, new_percent: u64) -> Option<u32> {
        let (mut old, mut new) = (ErrorRate::default(), ErrorRate::default());
        (1..=300).find(|_| {
            old = old.plus(self.requests(100 - share, old_percent));
            new = new.plus(self.requests(share, new_percent));
            new.is_clearly_above(old, MAX_ERROR_PERCENT)
        })
    }
}

#[test]
fn rolls_back_at_most_one_of_a_thousand_good_versions() {
    let mut random = Random(1);
    for (percent, versions) in [(2, 1_000), (50, 200)] {
        let shares = [1, 5, 10, 50].into_iter().cycle().take(versions);
        let failed = shares.filter(|share| random.fails_after(*share, percent, percent).is_some()).count();
        println!("{failed} of {versions} versions with the same {percent} % of errors were rolled back");
        assert!(failed <= versions / 1_000, "{failed} with {percent} %");
    }
}

#[test]
fn finds_bad_canaries_in_seconds() {
    let mut random = Random(2);
    for (percent, seconds_max) in [(100, 1), (20, 27)] {
        let seconds = (0..1_000).map(|_| random.fails_after(10, 2, percent).unwrap()).max().unwrap();
        println!("the slowest of 1000 canaries with {percent} % of errors failed after {seconds} s");
        assert!(seconds <= seconds_max, "{seconds} s with {percent} %");
    }
    assert!(!rate(1_000, 1_000).is_clearly_above(rate(0, 0), MAX_ERROR_PERCENT), "nothing to compare with");
    assert!(!rate(100_000, 4_000).is_clearly_above(rate(100_000, 0), MAX_ERROR_PERCENT), "within the margin");
}

#[test]
fn rolls_back_hardly_any_good_version_with_impatient_clients() {
    let mut random = Random(3);
    let mut second = |count, abandoned_percent| ErrorRate {
        abandoned: random.requests(count, abandoned_percent).errors,
        ..random.requests(count, 1)
    };
    let mut fails_after = |share, old_percent, new_percent| {
        let mut rates = VersionErrorRates::default();
        (1..=300).find(|_| {
            rates.old = rates.old.plus(second(10 - share, old_percent));
            rates.new = rates.new.plus(second(share, new_percent));
            rates.is_failure(&canary())
        })
    };
    let trials = [1, 5, 9].into_iter().cycle().zip([10, 30, 60, 95].into_iter().cycle()).take(1_000);
    let failed = trials.filter(|(share, percent)| fails_after(*share, *percent, *percent).is_some()).count();
    println!("{failed} of 1000 good versions with impatient clients were rolled back");
    assert!(failed <= 10, "{failed}");
    let slowest = (0..100).map(|_| fails_after(1, 10, 100).unwrap()).max().unwrap();
    assert!(slowest <= 20, "a version that hangs is found after {slowest} s");
}

#[test]
fn needs_no_comparison_for_a_version_that_fails_most_requests() {
    let abandoned = ErrorRate { abandoned: 100, ..rate(100, 0) };
    for (old, new, is_failure) in [
        (rate(0, 0), rate(168, 168), true),
        (rate(2, 0), rate(20, 12), true),
        (rate(0, 0), rate(9, 9), false),
        (rate(0, 0), rate(100, 50), false),
        (rate(3, 3), rate(100, 100), false),
        (rate(100, 55), rate(100, 65), false),
        (rate(0, 0), abandoned, false),
        (rate(100, 0), abandoned, true),
    ] {
        assert_eq!(VersionErrorRates { old, new }.is_failure(&canary()), is_failure, "{old:?} {new:?}");
    }
}

/// A cluster with the leader's measurements, in simulated time.
struct Measured {
    cluster: TestCluster,
    measurements: Measurements,
    memory: AutoscaleMemory,
    started_at: Instant,
    now: Instant,
}

impl Measured {
    fn new() -> Self {
        let mut cluster = TestCluster::default();
        cluster.record(vec![
            Command::RaiseLevel { level: Level::LATEST },
            an_agent("a1").with_proxy().register(),
        ]);
        cluster.deploy(&web());
        cluster.settle();
        let (measurements, memory, now) =
            (Measurements::default(), AutoscaleMemory::default(), Instant::now());
        Self { cluster, measurements, memory, started_at: now, now }
    }

    fn report(&self, agent: &str, report: MeasurementReport) {
        self.measurements.record(&AgentId::new(agent), report, &self.cluster.state, self.now);
    }

    /// Each with whether it is of an old version.
    fn tasks(&self) -> Vec<(TaskId, bool)> {
        let rows = self.cluster.counted_instances("/web").into_iter().map(|id| self.cluster.row(&id));
        rows.map(|row| (row.task.as_ref().unwrap().id.clone(), self.cluster.state.is_outdated(row))).collect()
    }

    /// Lets time pass as the leader's controllers would. Returns the last state of the autoscaler.
    fn run(&mut self, seconds: u32, report: impl Fn(&Self)) -> Option<AutoscaleState> {
        let mut last = None;
        for _ in 0..seconds {
            self.now += SECOND;
            self.cluster.advance_time(SECOND);
            let autoscaled: BTreeSet<AppId> =
                self.cluster.state.apps.get(&id()).unwrap().autoscaling.map(|_| id()).into_iter().collect();
            self.measurements.update_watches(&self.cluster.state, &autoscaled, self.now);
            report(self);
            self.cluster.error_rates = self.measurements.all_version_errors(&self.cluster.state, self.now);
            for (app, load) in self.measurements.loads(&self.cluster.state, self.now) {
                let now = self.now - self.started_at;
                let (status, step) =
                    autoscale(&self.cluster.state, &app, &load, &mut self.memory, now).unwrap();
                assert_eq!(self.cluster.record(step.into_iter().collect()).refusals, []);
                last = Some(status.state);
            }
            self.cluster.settle();
        }
        last
    }

    /// Each instance of a version gets 10 requests per second, of which `errors` fail.
    fn serve(&mut self, seconds: u32, old_errors: u64, new_errors: u64) {
        self.run(seconds, |it| {
            let errors = |(task, is_old)| (task, rate(10, if is_old { old_errors } else { new_errors }));
            it.report("a1", MeasurementReport::TaskRequests(it.tasks().into_iter().map(errors).collect()));
        });
    }

    fn load(&mut self, seconds: u32, requests: u64) -> Option<AutoscaleState> {
        self.run(seconds, |it| {
            let tasks = it.tasks().into_iter().take(1).map(|(task, _)| (task, rate(requests, 0)));
            it.report("a1", MeasurementReport::TaskRequests(tasks.filter(|_| requests > 0).collect()));
        })
    }

    fn upgrade(&mut self, options: RolloutOptions) {
        self.cluster.deploy(&web().cmd("new").rollout(options));
    }

    fn phase(&self) -> Option<RolloutPhase> {
        Some(self.cluster.state.apps.get(&id())?.rollout.as_ref()?.phase)
    }

    fn failure(&self) -> Option<String> {
        self.cluster.state.ended_deployments.values().find_map(|ended| match &ended.outcome {
            DeploymentOutcome::Failed { reason } => Some(reason.clone()),
            _ => None,
        })
    }

    fn autoscaled(cpu_percent: Option<u32>, requests_per_second: Option<u32>) -> Self {
        let mut it = Self::new();
        let policy = AutoscalePolicy {
            min: 2,
            max: 8,
            cpu_percent,
            requests_per_second,
            cooldown_seconds: 60,
            ignores_placeholder: false,
        };
        it.cluster.record(vec![Command::SetAutoscaling { app: id(), policy: Some(policy) }]);
        it
    }

    fn instances(&self) -> usize {
        self.tasks().len()
    }
}

fn canary() -> RolloutOptions {
    RolloutOptions {
        canary: Some(Canary { share: 50, duration: Some(20 * SECOND), min_requests: None }),
        ..Default::default()
    }
}

#[test]
fn compares_canary_with_old_version_in_the_same_time() {
    let (tolerant, held) = (Some(Scalar::from_thousandths(100_000)), Some(false));
    for (options, old_errors, new_errors, phase, has_failed) in [
        (canary(), 0, 10, None, true),
        (canary(), 10, 10, None, false),
        (RolloutOptions { max_error_percent: tolerant, ..canary() }, 0, 10, None, false),
        (RolloutOptions { auto_rollback: held, ..canary() }, 0, 10, Some(RolloutPhase::Canary), false),
    ] {
        let mut it = Measured::new();
        it.upgrade(options);
        it.serve(1, 0, 0);
        assert_eq!(it.phase(), Some(RolloutPhase::Canary));
        it.serve(30, old_errors, new_errors);
        let reason = "the new version failed 20 of 20 requests (100 %), the old one 0 of 20 requests (0 %)";
        assert_eq!((it.phase(), it.failure()), (phase, has_failed.then(|| reason.to_owned())), "{options:?}");
    }
}

#[test]
fn compares_baking_version_with_the_last_minutes_of_the_old_one() {
    for (earlier, has_failed) in
        [([0, 1_000, 0, 0, 0, 0], true), ([0, 500, 0, 0, 500, 0], false), ([0; 6], false)]
    {
        let mut it = Measured::new();
        let apps = vec![(id(), RequestTotals { results: earlier, ..RequestTotals::default() })];
        it.report("a1", MeasurementReport::Requests { millis: 10_000, apps });
        it.upgrade(RolloutOptions { bake: Some(20 * SECOND), ..Default::default() });
        it.run(1, |_| ());
        assert_eq!(it.phase(), Some(RolloutPhase::Baking));
        it.serve(30, 0, 5);
        assert_eq!((it.phase(), it.failure().is_some()), (None, has_failed), "{earlier:?}");
    }
}

#[test]
fn judges_a_bake_after_a_change_of_the_leader() {
    let mut it = Measured::new();
    let apps = vec![(id(), RequestTotals { results: [0, 1_000, 0, 0, 0, 0], ..RequestTotals::default() })];
    it.report("a1", MeasurementReport::Requests { millis: 10_000, apps });
    it.upgrade(RolloutOptions { bake: Some(20 * SECOND), ..Default::default() });
    it.run(2, |_| ());
    (it.measurements, it.cluster.error_rates) = Default::default();
    it.cluster.advance_time(30 * SECOND);
    it.cluster.leading_since = it.cluster.now();
    it.run(5, |_| ());
    assert_eq!(it.phase(), Some(RolloutPhase::Baking), "the new leader has seen no request");
    it.serve(5, 0, 3);
    assert!(it.failure().unwrap().ends_with("the old one 0 of 1000 requests (0 %)"));
}

#[test]
fn lets_a_canary_wait_for_requests() {
    for duration in [None, Some(20 * SECOND)] {
        let mut it = Measured::new();
        let canary = Some(Canary { share: 50, duration, min_requests: Some(100) });
        it.upgrade(RolloutOptions { canary, ..Default::default() });
        it.run(1, |_| ());
        it.serve(4, 0, 0);
        it.run(400, |_| ());
        assert_eq!(it.phase(), Some(RolloutPhase::Canary));
        it.serve(1, 0, 0);
        assert_eq!((it.phase(), it.failure()), (None, None), "the first 80 still count");
    }
}

#[test]
fn does_not_scale_up_for_instances_that_warm_up() {
    let mut it = Measured::autoscaled(Some(50), None);
    let compute = |it: &Measured| {
        let cpus = it.tasks().into_iter().map(|(task, _)| (task, Scalar::from_thousandths(500)));
        it.report("a1", MeasurementReport::TaskCpus(cpus.collect()));
    };
    it.run(55, compute);
    assert_eq!(it.instances(), 2);
    it.run(10, compute);
    assert!(it.instances() > 2);
}

#[test]
fn grows_both_versions_while_a_canary_waits() {
    let of_versions =
        |it: &Measured| [true, false].map(|old| it.tasks().iter().filter(|it| it.1 == old).count());
    let mut it = Measured::autoscaled(None, Some(100));
    let canary = Some(Canary { share: 10, duration: None, min_requests: None });
    it.upgrade(RolloutOptions { canary, ..Default::default() });
    it.load(15, 350);
    assert_eq!((of_versions(&it), it.phase()), ([4, 4], Some(RolloutPhase::Canary)));
    it.load(100, 0);
    assert_eq!(of_versions(&it), [4, 4], "it only grows");
}

#[test]
fn finishes_a_canary_that_has_outgrown_the_agents() {
    let mut it = Measured::autoscaled(None, Some(100));
    it.cluster.record(vec![an_agent("a1").with_proxy().cpus(3.0).run(2).register()]);
    let canary = Some(Canary { share: 10, duration: Some(100 * SECOND), min_requests: None });
    it.upgrade(RolloutOptions { canary, ..Default::default() });
    for _ in 0..200 {
        it.run(1, |it| {
            let rows = it.cluster.state.instances.values().filter_map(|row| row.task.as_ref());
            let tasks = rows.take(1).map(|task| (task.id.clone(), rate(450, 0)));
            it.report("a1", MeasurementReport::TaskRequests(tasks.collect()));
        });
    }
    assert_eq!((it.phase(), it.failure(), it.instances()), (None, None, 5));
    assert!(it.tasks().iter().all(|(_, is_old)| !is_old));
}

#[test]
fn scales_up_at_once_and_down_after_the_cooldown() {
    let mut it = Measured::autoscaled(None, Some(100));
    assert_eq!((it.load(15, 450), it.instances()), (Some(AutoscaleState::Steady), 5));
    assert_eq!((it.load(55, 0), it.instances()), (Some(AutoscaleState::CoolingDown), 5));
    assert_eq!((it.load(20, 0), it.instances()), (Some(AutoscaleState::Steady), 2));
    assert_eq!((it.load(15, 5_000), it.instances()), (Some(AutoscaleState::AtMaximum), 8));
    assert_eq!(it.cluster.state.app_versions(&id()).count(), 1);
}

#[test]
fn keeps_instances_while_measurements_are_missing() {
    let mut it = Measured::autoscaled(None, Some(100));
    it.load(15, 450);
    assert_eq!(
        (it.run(200, |_| ()), it.instances()),
        (Some(AutoscaleState::NoMeasurements), 5),
        "a silent proxy"
    );

    let mut it = Measured::autoscaled(Some(50), None);
    let use_cpus = |it: &mut Measured, seconds, tasks, thousandths| {
        let state = it.run(seconds, |it| {
            let measured = it.tasks().into_iter().take(tasks);
            let cpus = measured.map(|(task, _)| (task, Scalar::from_thousandths(thousandths)));
            it.report("a1", MeasurementReport::TaskCpus(cpus.collect()));
        });
        (state.unwrap(), it.instances())
    };
    it.run(60, |_| ());
    assert_eq!(use_cpus(&mut it, 1, 2, 500), (AutoscaleState::Steady, 4));
    assert_eq!(use_cpus(&mut it, 200, 3, 0), (AutoscaleState::NoMeasurements, 4));
    assert_eq!(use_cpus(&mut it, 55, 4, 0), (AutoscaleState::CoolingDown, 4));
    assert_eq!(use_cpus(&mut it, 10, 4, 0).1, 2);
}

#[test]
fn yields_to_users() {
    let mut it = Measured::autoscaled(None, Some(100));
    it.load(15, 450);
    it.cluster.deploy(&web().instances(3));
    assert_eq!((it.load(55, 450), it.instances()), (Some(AutoscaleState::ScaledByUser), 3));
    assert_eq!((it.load(10, 450), it.instances()), (Some(AutoscaleState::Steady), 5));
    it.cluster.deploy(&web().instances(8));
    assert_eq!((it.load(55, 450), it.instances()), (Some(AutoscaleState::CoolingDown), 8));
    it.cluster.deploy(&web().instances(0));
    assert_eq!((it.load(100, 450), it.instances()), (Some(AutoscaleState::Stopped), 0));
    it.cluster.deploy(&web());
    it.load(15, 0);
    it.upgrade(canary());
    assert_eq!(
        (it.load(15, 450), it.instances()),
        (Some(AutoscaleState::Deploying), 10),
        "five of each version"
    );
    assert_eq!((it.load(15, 450), it.instances()), (Some(AutoscaleState::Steady), 5));
}

#[test]
fn keeps_autoscaled_number_in_automatic_rollback() {
    let mut it = Measured::autoscaled(None, Some(100));
    it.cluster.put(&web().instances(3));
    it.load(15, 450);
    it.cluster.deploy(&web().instances(5).cmd("new").rollout(canary()));
    it.serve(3, 0, 10);
    assert_eq!((it.failure().is_some(), it.instances()), (true, 5));
}

#[test]
fn keeps_an_hour_of_even_points() {
    let mut it = Measured::new();
    let usage = UsageTotals { tasks: 1, cpu_micros: 15_000_000, throttled_micros: 0, memory_bytes: 100 };
    let step = |it: &mut Measured| {
        it.now += STEP;
        it.measurements.end_step(&it.cluster.state, it.now);
    };
    for at in 0..400 {
        for agent in ["a1", "a2"].into_iter().filter(|_| at % 3 == 0) {
            let apps = ["/web", "/job/20260101120000Aaaaa"].map(|app| (app.to_owned(), usage)).to_vec();
            it.report(agent, MeasurementReport::Usage { millis: 30_000, apps });
        }
        step(&mut it);
    }
    let history = |it: &Measured, app: Option<AppId>| {
        let points = it.measurements.history(app.as_ref(), it.now);
        points.iter().map(|point| (point.rates.cpus, point.rates.memory_bytes)).collect::<Vec<_>>()
    };
    assert_eq!(
        (history(&it, Some(id())), history(&it, None)),
        (vec![(1_000, 200); 360], vec![(2_000, 400); 360])
    );
    assert_eq!(it.measurements.totals().into_keys().collect::<Vec<_>>(), [id()]);

    it.cluster.remove(&web());
    (0..370).for_each(|_| step(&mut it));
    assert_eq!((history(&it, None), it.measurements.totals().len()), (vec![], 0), "the agents are silent");
}

#[test]
fn asks_for_rarer_reports_in_large_clusters() {
    let mut it = Measured::new();
    it.cluster.record((0..4_100).map(|at| an_agent(&format!("b{at}")).register()).collect());
    let interval = |it: &Measured| it.measurements.plan().borrow().interval;
    it.measurements.update_watches(&it.cluster.state, &BTreeSet::new(), it.now);
    assert_eq!(interval(&it), 30 * SECOND, "before the step ends");
    let small = Measured::new().cluster.state;
    it.measurements.update_watches(&small, &BTreeSet::new(), it.now);
    assert_eq!(interval(&it), 30 * SECOND);
    it.measurements.end_step(&small, it.now);
    assert_eq!(interval(&it), 10 * SECOND);
}

#[test]
fn week_has_means_and_peaks_and_a_limited_number_of_files() {
    use platformd::measurements::{PERIOD, Point, Rates, Summary, WEEK, WeekFiles};

    let dir = tempfile::tempdir().unwrap();
    let (files, start) =
        (WeekFiles { dir: dir.path().join("usage") }, platformd::domain::Timestamp::default().plus(WEEK));
    let add = |amount: u64, at| {
        let rates = Rates { cpus: amount, memory_bytes: amount, ..Rates::default() };
        let point = Point { at: Instant::now(), rates, quantiles: None };
        files.add(Vec::from_iter(Summary::of(None, [point].iter())), at).unwrap();
    };
    add(30, start);
    add(10, start);
    // A clock that is wrong for a moment.
    add(1, start.plus(WEEK * 100));
    let rates = files.read(&[None], start, start)[0].rates;
    assert_eq!((rates.cpus, rates.memory_bytes), (20, 30));
    (1..=1010).for_each(|n| add(1, start.plus(PERIOD * n)));
    assert_eq!(std::fs::read_dir(&files.dir).unwrap().count(), 1009);
    assert_eq!(files.read(&[None], start, start), []);
}
