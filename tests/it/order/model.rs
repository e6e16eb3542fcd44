//! Checks the real requests, planner, scheduler and gate exhaustively: every command, at every moment of those before it.
//!
//! The project has one database, two chained migrations and one service. The checks use a separate record of the data, and the
//! images of tasks, so they share no rule with the product.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use platformd::domain::{
    AppId, DataVerdict, DeploymentId, Exit, HazardKind, HealthResult, InstanceId, RunSpec, SpecVersion,
    TaskState, TaskStatus, Timestamp,
};
use platformd::planner::{Definitions, Edit, NewIds, advance_deployments, reconcile};
use platformd::policy::gate::{Gate, Verdict};
use platformd::requests::{Change, ProjectEdit, Request, undo_except_writers};
use platformd::scheduler::PlacementIndex;
use platformd::state::{ClusterState, Command, InstanceRow, LogEntry, apply};
use platformd::testkit::{TestCluster, simulated_agent_updates};
use serde_json::json;

const NAMES: [&str; 4] = ["db", "migrate", "seed", "web"];
const MIGRATIONS: [&str; 2] = ["migrate", "seed"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// The controllers act, and each task makes one step.
    Round,
    Deploy,
    DeployDatabase,
    DeployInOtherDirectory,
    Cancel,
    Undo,
    RollBack,
    RollBackMigration,
    Restart(&'static str),
    Stop(&'static str),
    Start,
    Purge,
    /// All tasks of the image that is starting fail. A database changes its data, and never becomes ready.
    Break(&'static str),
    Reboot,
}

const COMMANDS: [Step; 13] = [
    Step::Deploy,
    Step::DeployDatabase,
    Step::DeployInOtherDirectory,
    Step::Cancel,
    Step::Undo,
    Step::RollBack,
    Step::RollBackMigration,
    Step::Restart("db"),
    Step::Restart("migrate"),
    Step::Restart("web"),
    Step::Stop("db"),
    Step::Start,
    Step::Purge,
];
const FAULTS: [Step; 5] =
    [Step::Break("db"), Step::Break("migrate"), Step::Break("seed"), Step::Break("web"), Step::Reboot];

/// What is on the disk, and what the user has done.
#[derive(Clone, Debug, Default, Hash)]
struct Facts {
    /// The tags and the directory in the files.
    files: (u32, u32, u32),
    /// The one in which the database has last started.
    directory: u32,
    /// By directory and service: the highest tag that has worked on it.
    touched: BTreeMap<(u32, &'static str), u32>,
    /// The same for migrations that have succeeded.
    migrated: BTreeMap<(u32, &'static str), u32>,
    /// The directory on which each running migration has begun.
    running: BTreeMap<&'static str, u32>,
    /// The migrations that the user has told to run in the version that they had.
    restarted: BTreeSet<(&'static str, u32)>,
    broken: BTreeSet<(&'static str, u32)>,
    left: (u8, u8),
}

#[derive(Clone)]
struct World {
    cluster: TestCluster,
    facts: Facts,
    history: Vec<Step>,
}

struct Ids(u128);

impl NewIds for Ids {
    fn instance(&mut self, app: &AppId) -> InstanceId {
        self.0 += 1;
        InstanceId::new_id(app, uuid::Uuid::from_u128(self.0))
    }

    fn deployment(&mut self) -> DeploymentId {
        self.0 += 1;
        DeploymentId::new(format!("rollback-{}", self.0))
    }
}

fn id(name: &str) -> AppId {
    AppId::parse(&format!("/shop/{name}")).unwrap()
}

fn spec(name: &str, (tag, db_tag, directory): (u32, u32, u32)) -> RunSpec {
    let image = format!("{name}:{}", if name == "db" { db_tag } else { tag });
    let mut app =
        json!({"id": id(name), "cpus": 0.1, "backoffSeconds": 0, "container": {"docker": {"image": image}}});
    if let Some(at) = NAMES.iter().position(|it| *it == name).filter(|at| *at > 0) {
        app["dependencies"] = json!([id(NAMES[at - 1])]);
    }
    if MIGRATIONS.contains(&name) {
        app["completion"] = json!("required");
    } else {
        app["healthChecks"] = json!([{"protocol": "COMMAND", "command": {"value": "true"}}]);
    }
    if name == "db" {
        app["container"]["volumes"] =
            json!([{"containerPath": "/data", "mode": "RW", "project": format!("data{directory}")}]);
    }
    platformd::api::wire::app::decode_app(&app, "/").unwrap().spec
}

/// The service, tag and directory of an instance.
fn image(state: &ClusterState, row: &InstanceRow) -> (&'static str, u32, u32) {
    let spec = &state.app_version_of(row).unwrap().spec;
    let (name, tag) = spec.image().unwrap().split_once(':').unwrap();
    let directory = spec.data_directories().first().map_or(0, |it| it["data".len()..].parse().unwrap());
    (NAMES.into_iter().find(|it| *it == name).unwrap(), tag.parse().unwrap(), directory)
}

fn live<'a>(state: &'a ClusterState, name: &str) -> Vec<&'a InstanceRow> {
    state
        .instances
        .values()
        .filter(|row| row.is_live() && row.app.as_str().strip_prefix("/shop/") == Some(name))
        .map(|row| &**row)
        .collect()
}

fn ensure(holds: bool, fault: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(fault.to_owned()) }
}

impl World {
    fn released(left: (u8, u8)) -> Result<Self, String> {
        let mut world = Self {
            cluster: TestCluster::with_agents(1),
            facts: Facts { left, ..Facts::default() },
            history: Vec::new(),
        };
        world.good_release()?;
        Ok(world)
    }

    /// Whatever has happened, the next good release must work.
    fn good_release(&mut self) -> Result<(), String> {
        ensure(self.take(Step::DeployDatabase)?, "a good release is refused")?;
        for _ in 0..40 {
            if self.cluster.state.deployments.is_empty() {
                break;
            }
            self.take(Step::Round)?;
        }
        let (state, (tag, db_tag, _)) = (&self.cluster.state, self.facts.files);
        let tags = ["db", "web"]
            .map(|name| live(state, name).iter().map(|row| image(state, row).1).collect::<Vec<_>>());
        ensure(tags == [[db_tag], [tag]] && state.deployments.is_empty(), "a good release does not succeed")
    }

    /// Returns whether the step was possible.
    fn take(&mut self, step: Step) -> Result<bool, String> {
        self.history.push(step);
        let (state, project) = (self.cluster.state.clone(), AppId::parse("/shop").unwrap());
        let running = state.deployments.values().next();
        let change = match step {
            Step::Round => return self.round().map(|()| true),
            Step::Deploy | Step::DeployDatabase | Step::DeployInOtherDirectory => {
                let (tag, db_tag, directory) = &mut self.facts.files;
                *tag += u32::from(step != Step::DeployInOtherDirectory);
                *db_tag += u32::from(step == Step::DeployDatabase);
                *directory ^= u32::from(step == Step::DeployInOtherDirectory);
                let apps = NAMES.map(|name| (id(name), Edit::Put(Box::new(spec(name, self.facts.files)))));
                Change::Definitions(Definitions { apps: apps.into(), ..Definitions::default() })
            }
            Step::Cancel | Step::Undo if running.is_none() => return Ok(false),
            Step::Cancel => {
                self.cluster
                    .record(vec![Command::CancelDeployment { deployment: running.unwrap().id.clone() }]);
                return Ok(true);
            }
            Step::Undo => undo_except_writers(&state, running.unwrap(), &[]).unwrap(),
            Step::RollBack => Change::Project(project, ProjectEdit::Rollback(Default::default())),
            Step::RollBackMigration => {
                let app = id("migrate");
                Change::Project(
                    app.clone(),
                    ProjectEdit::RollbackApp(state.app_versions(&app).next().unwrap().0),
                )
            }
            Step::Restart(name) => {
                let tag = state.current(&id(name)).unwrap().spec.image().unwrap().split_once(':').unwrap().1;
                self.facts.restarted.extend(MIGRATIONS.contains(&name).then(|| (name, tag.parse().unwrap())));
                Change::Apps(vec![(id(name), Edit::Restart)])
            }
            Step::Stop(name) => Change::Apps(vec![(id(name), Edit::Scale(0))]),
            Step::Start => Change::Project(project, ProjectEdit::Start),
            Step::Purge | Step::Reboot => {
                for row in NAMES.iter().flat_map(|name| live(&state, name)) {
                    self.cluster.report_state(&row.id, TaskState::Dropped);
                }
                self.facts.running.clear();
                let Some(row) = state.project_volumes.get("/shop").filter(|_| step == Step::Purge) else {
                    return Ok(true);
                };
                let volumes = vec![(row.agent.clone(), row.volume.clone())];
                assert_eq!(
                    self.cluster.record(vec![Command::PurgeVolumes { volumes, stop_tasks: false }]).refusals,
                    []
                );
                (self.facts.touched, self.facts.migrated) = Default::default();
                return Ok(true);
            }
            Step::Break(name) => {
                let starting = live(&state, name)
                    .into_iter()
                    .find(|row| row.task.as_ref().unwrap().started_at.is_none());
                return Ok(starting.is_some_and(|row| self.facts.broken.insert((name, image(&state, row).1))));
            }
        };
        let accepted = [HazardKind::StartsEmpty, HazardKind::InterruptsMigration].into();
        Ok(self.cluster.request(Request { force: true, accepted, ..change.into() }).is_ok())
    }

    fn round(&mut self) -> Result<(), String> {
        self.run_tasks();
        for _ in 0..20 {
            let before = self.cluster.state.clone();
            if !(self.plan() | self.place()) {
                return Ok(());
            }
            self.check_controllers(&before)?;
        }
        Err("the controllers do not come to rest".to_owned())
    }

    /// Without the checks of [`TestCluster::record`], which would take most of the time. Returns whether there was a command.
    fn record(&mut self, commands: Vec<Command>) -> bool {
        let has_commands = !commands.is_empty();
        if has_commands {
            self.cluster.advance_time(Duration::from_millis(1));
            let (index, at) = (self.cluster.state.index + 1, self.cluster.now());
            apply(&mut self.cluster.state, index, &LogEntry { at, commands });
        }
        has_commands
    }

    fn plan(&mut self) -> bool {
        let (state, now) = (&self.cluster.state, self.cluster.now());
        let mut ids = Ids(u128::from(state.index) << 16);
        let (mut commands, _) =
            advance_deployments(state, &BTreeMap::new(), now, Timestamp::default(), &mut ids);
        commands.extend(
            reconcile(state, now, &mut |app| ids.instance(app)).intents.into_iter().map(Command::from),
        );
        self.record(commands)
    }

    fn place(&mut self) -> bool {
        let state = &self.cluster.state;
        if !state.instances.values().any(|row| row.is_pending()) {
            return false;
        }
        let placements =
            PlacementIndex::default().cycle(state, &BTreeSet::new(), self.cluster.now()).placements;
        !placements.is_empty() && self.record(vec![Command::LaunchTasks { placements, seen_at: state.index }])
    }

    fn check_controllers(&mut self, before: &ClusterState) -> Result<(), String> {
        let (state, facts) = (&self.cluster.state, &mut self.facts);
        let serving = |state| {
            live(state, "db").into_iter().filter(|it| !it.task.as_ref().unwrap().is_stopping()).count()
        };
        let runs = MIGRATIONS.iter().flat_map(|name| live(state, name)).count();
        ensure(runs == 0 || serving(state) >= serving(before), "the database stops under a run")?;
        ensure(runs <= 1, "two runs overlap")?;
        let launched = NAMES.iter().flat_map(|name| live(state, name));
        for row in launched.filter(|row| before.task(&row.task.as_ref().unwrap().id).is_none()) {
            let (name, tag, own) = image(state, row);
            let directory = if name == "db" { own } else { facts.directory };
            let needed = &NAMES[1..NAMES.iter().position(|it| *it == name).unwrap().max(1)];
            let has_schema = needed.iter().all(|it| facts.migrated.get(&(directory, *it)) >= Some(&tag));
            ensure(has_schema, &format!("{name} starts without its schema"))?;
            let is_asked = name == "web" || facts.restarted.contains(&(name, tag));
            ensure(
                is_asked || facts.touched.get(&(directory, name)) <= Some(&tag),
                &format!("{name} goes back unasked"),
            )?;
            if MIGRATIONS.contains(&name) {
                ensure(
                    live(state, "db").iter().any(|it| it.is_ready()),
                    &format!("{name} runs without its database"),
                )?;
                facts.running.insert(name, directory);
            }
        }
        Ok(())
    }

    fn run_tasks(&mut self) {
        let (state, now) = (self.cluster.state.clone(), self.cluster.now());
        let updates = simulated_agent_updates(&state, now, |_| true);
        let pulls: Vec<Command> =
            updates.into_iter().filter(|it| matches!(it, Command::RecordPull { .. })).collect();
        let mut statuses = Vec::new();
        for row in NAMES.iter().flat_map(|name| live(&state, name)) {
            let (task, (name, tag, own)) = (row.task.as_ref().unwrap(), image(&state, row));
            let is_broken = self.facts.broken.contains(&(name, tag));
            let mut status = TaskStatus::new(TaskState::Running, now, "");
            if task.is_stopping() {
                status.state = TaskState::Killed;
                self.facts.running.remove(name);
            } else if task.started_at.is_none() {
                self.facts.directory = if name == "db" { own } else { self.facts.directory };
                let touched = self.facts.touched.entry((self.facts.directory, name)).or_default();
                *touched = tag.max(*touched);
            } else if is_broken && name == "db" {
                status.data_verdict = state.data_trial(row).map(|_| DataVerdict::Changed);
            } else if is_broken {
                (status.state, status.exit) =
                    (TaskState::Failed, Some(Exit { code: Some(1), ..Exit::default() }));
                self.facts.running.remove(name);
            } else if let Some(directory) = self.facts.running.remove(name) {
                status.state = TaskState::Finished;
                let migrated = self.facts.migrated.entry((directory, name)).or_default();
                *migrated = tag.max(*migrated);
            } else {
                (status.ready, status.health) =
                    (true, vec![HealthResult { alive: true, ..HealthResult::default() }]);
            }
            let is_news = |it: &TaskStatus| {
                (it.state, it.ready, it.data_verdict)
                    != (task.status.state, task.status.ready, task.status.data_verdict)
            };
            statuses.extend(Some(status).filter(is_news).map(|status| Command::RecordStatuses {
                agent: task.agent.clone(),
                statuses: vec![(task.id.clone(), status)],
            }));
        }
        self.record([pulls, statuses].concat());
    }

    /// Only a database that never becomes ready may leave something waiting.
    fn check_rest(mut self) -> Result<(), String> {
        let state = self.cluster.state.clone();
        if !live(&state, "db").iter().any(|row| self.facts.broken.contains(&("db", image(&state, row).1))) {
            let gate = Gate::new(&state, state.now);
            ensure(state.deployments.is_empty(), "a deployment waits in vain")?;
            ensure(
                !NAMES.iter().any(|it| matches!(gate.may_change(&id(it)), Verdict::Wait(_))),
                "an app waits in vain",
            )?;
        }
        self.cluster.advance_time(Duration::from_secs(2));
        self.good_release().map_err(|fault| format!("{fault} after {:?}", self.history))
    }

    /// Equal for states that differ only in ids, times and counters. Versions and log indexes count by their order.
    fn fingerprint(&self) -> u64 {
        let (state, hasher) = (&self.cluster.state, &mut DefaultHasher::new());
        let versions: BTreeSet<SpecVersion> =
            state.versions.iter().map(|((_, version), _)| *version).collect();
        let rank = |version: SpecVersion| versions.range(..version).count();
        let changes = state
            .order
            .data
            .values()
            .flat_map(|it| it.directories.iter().map(|(at, _)| *at).chain([it.generation]));
        let changes: BTreeSet<u64> = changes.collect();
        let era = |index: u64| changes.range(..=index).count();
        let ticket = |it: platformd::state::Ticket| (rank(it.definition), rank(it.asked));
        self.facts.hash(hasher);
        for ((app, version), it) in state.versions.iter() {
            (
                app,
                rank(*version),
                rank(it.last_config_change),
                it.spec.image(),
                it.spec.instances,
                it.spec.data_directories(),
            )
                .hash(hasher);
            let order = state.order.of_version(app, *version).into_iter();
            order
                .flat_map(|it| it.ticket.iter().chain(it.needs.values()))
                .for_each(|it| ticket(*it).hash(hasher));
        }
        for row in state.apps.values() {
            let rollout = row.rollout.as_ref().map(|it| (it.phase as u8, it.failures.min(3)));
            (rank(row.version), row.last_good.map(rank), rollout).hash(hasher);
            for run in state.order.runs_of(&row.id) {
                (ticket(run.ticket), era(run.span.0), era(run.span.1), run.outcome as u8).hash(hasher);
            }
        }
        for (owner, it) in state.order.data.iter() {
            (owner, era(it.generation), era(it.ready_at), it.opened.map(rank)).hash(hasher);
            it.directories.iter().for_each(|(at, names)| (era(*at), names).hash(hasher));
        }
        for row in state.instances.values() {
            let task = row.task.as_ref().filter(|it| it.is_live());
            let task = task.map(|it| {
                (it.status.state as u8, it.status.ready, it.status.data_verdict.is_some(), it.is_stopping())
            });
            (
                &row.app,
                rank(row.version),
                row.is_counted(),
                row.is_finished,
                row.has_failed,
                row.pull.is_some(),
                task,
            )
                .hash(hasher);
        }
        for row in state.deployments.values() {
            (rank(row.version), row.steps_done, row.is_rollback, row.plan.affected_apps()).hash(hasher);
        }
        state
            .releases_of(&AppId::parse("/shop").unwrap())
            .iter()
            .for_each(|it| (it.outcome as u8).hash(hasher));
        hasher.finish()
    }
}

/// `bounds` are the numbers of commands and faults after the first release. Returns the number of states, or the first fault
/// with the steps that lead to it.
pub fn explore(bounds: (u8, u8)) -> Result<usize, String> {
    explore_only(&[&COMMANDS[..], &FAULTS].concat(), bounds)
}

/// The part of [`explore`] that has no other commands and faults than `steps`.
pub fn explore_only(steps: &[Step], bounds: (u8, u8)) -> Result<usize, String> {
    let (mut open, mut seen) = (vec![World::released(bounds)?], HashSet::new());
    while let Some(world) = open.pop() {
        let (commands, faults) = world.facts.left;
        let commands = COMMANDS.iter().filter(|_| commands > 0).map(|step| (*step, (commands - 1, faults)));
        let faults =
            FAULTS.iter().filter(|_| faults > 0).map(|step| (*step, (world.facts.left.0, faults - 1)));
        let chosen = commands.chain(faults).filter(|(step, _)| steps.contains(step));
        for (step, left) in chosen.chain([(Step::Round, world.facts.left)]) {
            let mut next = world.clone();
            next.facts.left = left;
            if !next.take(step).map_err(|fault| format!("{fault} after {:?}", next.history))? {
                continue;
            }
            let fingerprint = next.fingerprint();
            if seen.insert(fingerprint) {
                open.push(next);
            } else if step == Step::Round && fingerprint == world.fingerprint() {
                next.check_rest().map_err(|fault| format!("{fault}; at rest after {:?}", world.history))?;
            }
        }
    }
    Ok(seen.len())
}
