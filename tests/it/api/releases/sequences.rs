//! Random sequences of commands during releases that fail, checked against what they may do to a project's data.
//!
//! The checks use only the images of tasks and the output of commands, so they share no rule with the product.

use std::collections::{BTreeMap, BTreeSet};

use platformd::domain::{DataVerdict, TaskId};
use platformd::state::{DeploymentOutcome, InstanceRow};
use platformd::testkit::simulated_agent_updates;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// `.ci/run --full` sets a larger range with `PLATFORMD_RELEASE_SEEDS`.
const SEEDS: &str = "0..4";
const ACTIONS_PER_SEED: usize = 18;
const ACTIONS_PER_RELEASE: usize = 6;

const ROUNDS_TO_SETTLE: usize = 80;

/// A deployment also fails if another command takes away what it needs.
const BLOCKED: [&str; 3] = ["cannot start, since", "is older than the version", "has not run, since"];

const NAMES: [&str; 5] = ["db", "migrate", "seed", "web", "worker"];
const MIGRATIONS: [&str; 2] = ["migrate", "seed"];
const SERVICES: &str = "
  db: {image: 'db:$DB', restart: always, volumes: ['./data$DIR:/data'], healthcheck: {test: 'true'}}
  migrate: {image: 'migrate:$TAG', depends_on: {db: {condition: service_healthy}}}
  seed: {image: 'seed:$TAG', depends_on: {migrate: {condition: service_completed_successfully}}}
  web:
    image: web:$TAG
    restart: always
    healthcheck: {test: 'true'}
    depends_on: {seed: {condition: service_completed_successfully}}
  worker: {image: 'worker:$TAG', restart: always, healthcheck: {test: 'true'}, depends_on: [web]}";

const COMMANDS: [&str; 36] = [
    "rollback shop/seed",
    "stop shop/seed --force",
    "start shop/seed --force",
    "restart shop/seed --force",
    "restart shop/worker --force",
    "update shop/worker -e MODE=fast --force",
    "rollback shop/worker",
    "stop shop/worker --force",
    "start shop/worker --force",
    "delete shop/web",
    "delete shop/worker",
    "stop shop/db --force",
    "update shop/db -e MODE=fast --force",
    "update shop/migrate -e MODE=fast --force",
    "deploy .",
    "deploy . --force",
    "rollback shop",
    "rollback shop",
    "rollback shop --include db",
    "rollback shop/web",
    "rollback shop/migrate",
    "rollback shop/db",
    "stop shop --force",
    "start shop --force",
    "start shop",
    "restart shop --force",
    "stop shop/web --force",
    "start shop/web --force",
    "restart shop/web --force",
    "scale shop/web 2 --force",
    "update shop/web -e MODE=fast --force",
    "stop shop/migrate --force",
    "start shop/migrate --force",
    "restart shop/migrate --force",
    "restart shop/db --force",
    "start shop/db --force",
];

#[derive(Clone, Debug)]
enum Action {
    Release {
        has_new_db: bool,
        /// Whether a JSON file has their `instances`. If not, every other release lacks those of the services, too.
        starts_migrations: bool,
        broken: Option<&'static str>,
    },
    /// With this query. Does nothing without a deployment.
    Cancel(&'static str),
    Crash(&'static str),
    /// Through the API.
    KillTasks(&'static str),
    /// After `stop` of this app or project, and followed by its `start`.
    Purge(&'static str),
    /// All tasks end, through no fault of their own.
    Reboot,
    /// To the nth latest version of a service, or of the group if none is named.
    PutVersion(Option<&'static str>, usize),
    RollBackTo(&'static str, usize),
    /// What has made tasks fail is gone, and the same files are deployed again.
    Retry,
    /// The tasks of a service neither become ready nor end for so many rounds.
    Delay(&'static str, usize),
    Command(String),
}

/// Each action has the number of rounds that pass after it.
fn draw_actions(seed: u64) -> Vec<(Action, usize)> {
    fn one_of<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
        *choices.choose(random).unwrap()
    }
    let random = &mut StdRng::seed_from_u64(seed);
    let draw = |at: usize| {
        let kind = if at.is_multiple_of(ACTIONS_PER_RELEASE) { 0 } else { random.random_range(0..28) };
        let action = match kind {
            0 => Action::Release {
                has_new_db: random.random(),
                starts_migrations: random.random(),
                broken: one_of(random, &[None, None, Some("migrate"), Some("seed"), Some("web"), Some("db")]),
            },
            1..6 => Action::Cancel(one_of(random, &["force=true", "force=true", "keepWriters=true", ""])),
            6 => Action::Crash(one_of(random, &["db", "web"])),
            7 => Action::KillTasks(one_of(random, &NAMES)),
            8 => Action::Reboot,
            9 => Action::Retry,
            13 | 14 => Action::Delay(one_of(random, &NAMES), random.random_range(4..20)),
            15 => Action::Purge(one_of(random, &["shop", "shop/db"])),
            10 => Action::PutVersion(
                one_of(random, &[None, Some("web"), Some("migrate")]),
                random.random_range(1..4),
            ),
            11 => Action::RollBackTo(one_of(random, &NAMES), random.random_range(1..4)),
            12 => Action::Command(format!("rollback shop --to {}", random.random_range(1..4))),
            _ => Action::Command(one_of(random, &COMMANDS).to_owned()),
        };
        // Most actions interrupt the one before.
        let rounds = match kind {
            0 => random.random_range(0..20),
            _ => one_of(random, &[0, 0, 1, 1, 2, 3, 4, 6, 8, 12, ROUNDS_TO_SETTLE]),
        };
        (action, rounds)
    };
    (0..ACTIONS_PER_SEED).map(draw).collect()
}

/// The same project in Marathon's JSON, whose migration is repeated until its upgrade fails.
fn group(tag: u32, (db_tag, directory): (u32, u32), starts_migrations: bool) -> Value {
    let docker = |service: &str, tag: u32| json!({"image": format!("{service}:{tag}")});
    let checks = json!([{"protocol": "COMMAND", "command": {"value": "true"}}]);
    let volume = json!({"containerPath": "/data", "mode": "RW", "project": format!("data{directory}")});
    let db = json!({"docker": docker("db", db_tag), "volumes": [volume]});
    let mut group = json!({"id": "/shop", "apps": [
        {"id": "db", "instances": 1, "cpus": 0.1, "container": db, "healthChecks": checks},
        {"id": "migrate", "instances": 1, "cpus": 0.1, "container": {"docker": docker("migrate", tag)}, "dependencies": ["db"], "completion": "required"},
        {"id": "seed", "instances": 1, "cpus": 0.1, "container": {"docker": docker("seed", tag)}, "dependencies": ["migrate"], "completion": "required"},
        {
            "id": "web", "instances": 2, "cpus": 0.1, "container": {"docker": docker("web", tag)}, "dependencies": ["seed"], "healthChecks": checks,
            "upgradeStrategy": {"canary": {"share": 10, "seconds": 6}, "bakeSeconds": 6},
        },
        {"id": "worker", "instances": 1, "cpus": 0.1, "container": {"docker": docker("worker", tag)}, "dependencies": ["web"], "healthChecks": checks},
    ]});
    let without_instances = if tag.is_multiple_of(2) { 1..3 } else { 1..5 };
    for app in
        group["apps"].as_array_mut().unwrap()[without_instances].iter_mut().filter(|_| !starts_migrations)
    {
        app.as_object_mut().unwrap().remove("instances");
    }
    group
}

struct Sequence {
    shop: Shop,
    is_json: bool,
    /// Whether each version of the database has a directory of its own.
    moves_data: bool,
    /// The one in which the database has last started.
    directory: u32,
    /// By migration and directory: the highest tag that has succeeded.
    migrated: BTreeMap<(AppId, u32), u32>,
    /// The directory on which each migration has last begun.
    begun_on: BTreeMap<AppId, u32>,
    history: Vec<String>,
    /// The tags in the files.
    tag: u32,
    db_tag: u32,
    /// Images whose tasks fail.
    broken: BTreeSet<String>,
    /// Those of which a task has failed.
    failed: BTreeSet<String>,
    launched: BTreeSet<TaskId>,
    delay: (AppId, usize),
    /// The images of migrations.
    succeeded: BTreeSet<String>,
    /// By service and directory: the last version that has worked on the data. A warning to the user removes it.
    last_on_data: BTreeMap<(AppId, u32), u32>,
}

fn tag_of(image: &str) -> u32 {
    image.rsplit(':').next().unwrap().parse().unwrap()
}

impl Drop for Sequence {
    /// The simulated cluster has checks of its own, which panic.
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.history.join("\n"));
        }
    }
}

impl Sequence {
    /// Returns the fault, and the history that has led to it.
    async fn find_fault(actions: &[(Action, usize)], seed: u64) -> Option<(String, Vec<String>)> {
        let mut sequence = Self {
            shop: Shop::of(SERVICES),
            is_json: seed % 2 == 1,
            moves_data: seed % 4 >= 2,
            directory: 0,
            migrated: BTreeMap::new(),
            begun_on: BTreeMap::new(),
            history: Vec::new(),
            failed: BTreeSet::new(),
            tag: 0,
            db_tag: 0,
            broken: BTreeSet::new(),
            launched: BTreeSet::new(),
            delay: (id("db"), 0),
            succeeded: BTreeSet::new(),
            last_on_data: BTreeMap::new(),
        };
        Some((sequence.play(actions).await.err()?, sequence.history.clone()))
    }

    async fn play(&mut self, actions: &[(Action, usize)]) -> Result<(), String> {
        self.release_working_files().await?;
        for (action, rounds) in actions {
            self.act(action).await?;
            self.pass(*rounds)?;
            self.check_status().await?;
        }
        self.release_working_files().await
    }

    /// Whatever has happened, the next good release must work.
    async fn release_working_files(&mut self) -> Result<(), String> {
        self.act(&Action::Release { has_new_db: true, broken: None, starts_migrations: true }).await?;
        self.pass(ROUNDS_TO_SETTLE)?;
        for (service, tag) in [("db", self.db_tag), ("web", self.tag), ("worker", self.tag)] {
            let images: BTreeSet<String> =
                self.shop.live(service).iter().map(|row| self.image(row)).collect();
            if images != [format!("{service}:{tag}")].into() {
                return Err(format!("after a good release, {service} runs {images:?}"));
            }
        }
        Ok(())
    }

    async fn act(&mut self, action: &Action) -> Result<(), String> {
        self.history.push(format!("{action:?}"));
        match action {
            Action::Release { has_new_db, broken, starts_migrations } => {
                (self.tag, self.db_tag) = (self.tag + 1, self.db_tag + u32::from(*has_new_db));
                self.broken.extend(match *broken {
                    Some("db") => has_new_db.then(|| format!("db:{}", self.db_tag)),
                    other => other.map(|service| format!("{service}:{}", self.tag)),
                });
                let directory = self.db_tag * u32::from(self.moves_data);
                self.shop.edit(self.tag, &format!("DB={}\nDIR={directory}", self.db_tag));
                let group = group(self.tag, (self.db_tag, directory), *starts_migrations);
                self.shop.write("shop.json", &group.to_string());
                self.command("deploy . --force").await
            }
            Action::Cancel(query) => {
                let Some(running) = self.shop.cluster.state.deployments.values().next() else {
                    return Ok(());
                };
                self.request("DELETE", &format!("/v2/deployments/{}?{query}", running.id), json!({})).await
            }
            Action::KillTasks(service) => {
                // A canary fails if none of its instances is left.
                self.failed
                    .extend(self.shop.live(service).iter().map(|row| self.image(row)).collect::<Vec<_>>());
                self.request("DELETE", &format!("/v2/apps/shop/{service}/tasks"), json!({})).await
            }
            Action::Purge(stopped) => {
                self.command(&format!("stop {stopped} --force")).await?;
                self.pass(ROUNDS_TO_SETTLE)?;
                let Some(row) = self.shop.cluster.state.project_volumes.get("/shop") else { return Ok(()) };
                let line = format!("volumes purge {} --yes", row.volume);
                if self.shop.expect(&line, &[]).await.ends_with("exit 0") {
                    self.history.push("  the volume is purged".to_owned());
                    self.migrated.clear();
                    self.last_on_data.clear();
                }
                self.command(&format!("start {stopped} --force")).await
            }
            Action::Reboot => {
                for row in NAMES.iter().flat_map(|service| self.shop.live(service)).collect::<Vec<_>>() {
                    self.failed.extend(MIGRATIONS.map(id).contains(&row.app).then(|| self.image(&row)));
                    self.shop.cluster.report_state(&row.id, TaskState::Dropped);
                }
                Ok(())
            }
            Action::PutVersion(service, nth) => {
                let Some(version) = self.version(service.unwrap_or("migrate"), *nth) else { return Ok(()) };
                let path = service.map_or("groups/shop".to_owned(), |service| format!("apps/shop/{service}"));
                self.request("PUT", &format!("/v2/{path}?force=true"), json!({"version": version})).await
            }
            Action::RollBackTo(service, nth) => {
                let Some(version) = self.version(service, *nth) else { return Ok(()) };
                self.command(&format!("rollback shop/{service} --to {version}")).await
            }
            Action::Crash(service) => {
                self.shop.live(service).iter().for_each(|row| self.fail(row));
                Ok(())
            }
            Action::Delay(service, rounds) => {
                self.delay = (id(service), *rounds);
                Ok(())
            }
            Action::Retry => {
                self.broken.clear();
                self.command("deploy . --force").await
            }
            Action::Command(line) => self.command(line).await,
        }
    }

    async fn command(&mut self, line: &str) -> Result<(), String> {
        let line = line.replace("deploy .", if self.is_json { "deploy shop.json" } else { "deploy ." });
        let text = self.shop.expect(&format!("{line} -d --yes"), &[]).await;
        self.read(&text);
        let is_clear =
            ["exit 0", "exit 1", "exit 2"].iter().any(|end| text.ends_with(end)) && !text.contains("--help");
        is_clear.then_some(()).ok_or(format!("'{line}' has a wrong flag or an unexpected exit code"))
    }

    async fn request(&mut self, method: &str, path: &str, body: Value) -> Result<(), String> {
        let api = self.shop.api();
        let headers = [("content-type", "application/json")];
        let mut response = api.send_text(method, path, &headers, &body.to_string()).await;
        if response.text.contains("?accept=") {
            self.read(&response.text);
            let separator = if path.contains('?') { '&' } else { '?' };
            let path = format!("{path}{separator}accept=startsEmpty,interruptsMigration");
            response = api.send_text(method, &path, &headers, &body.to_string()).await;
        }
        self.shop.cluster.state = (*api.state()).clone();
        // Marathon's responses have warnings only in a header.
        response.headers.get_all("warning").iter().for_each(|warning| self.read(warning.to_str().unwrap()));
        self.history.push(format!("  | {}", response.status));
        (!response.status.is_server_error()).then_some(()).ok_or(response.text)
    }

    fn version(&self, service: &str, nth: usize) -> Option<String> {
        let app = id(service);
        let versions: Vec<_> = self.shop.cluster.state.app_versions(&app).collect();
        versions.iter().rev().nth(nth).map(|(version, _)| version.to_string())
    }

    fn read(&mut self, response: &str) {
        let warnings = ["writes data, which stays as it is", "runs in an earlier version"];
        self.last_on_data
            .retain(|(app, _), _| !warnings.iter().any(|it| response.contains(&format!("{app} {it}"))));
        let lines = response.lines().filter(|line| !line.ends_with(" started"));
        self.history.extend(lines.map(|line| format!("  | {line}")));
    }

    fn image(&self, row: &InstanceRow) -> String {
        self.shop.cluster.state.app_version_of(row).unwrap().spec.image().unwrap().to_owned()
    }

    fn defined_images(&self) -> Vec<String> {
        let defined = NAMES.iter().filter(|service| self.shop.has(service));
        defined.map(|service| self.shop.spec(service).image().unwrap().to_owned()).collect()
    }

    fn fail(&mut self, row: &InstanceRow) {
        self.history.push(format!("  {} fails", self.image(row)));
        self.failed.insert(self.image(row));
        let verdict =
            if self.converts(&self.image(row)) { DataVerdict::Changed } else { DataVerdict::Unchanged };
        self.shop.end_with(row, TaskState::Failed, 1, verdict);
    }

    fn converts(&self, image: &str) -> bool {
        !self.broken.contains(image) || tag_of(image).is_multiple_of(2)
    }

    fn pass(&mut self, rounds: usize) -> Result<(), String> {
        self.history.push(format!("  {rounds} rounds pass"));
        for _ in 0..rounds {
            let may_fail = self.defined_images().iter().any(|image| self.failed.contains(image));
            let running = self.shop.cluster.state.deployments.clone();
            let had_db = !self.shop.is_stopping("db") && self.is_migrating();
            self.shop.step();
            if had_db && self.shop.is_stopping("db") && self.is_migrating() {
                return Err("the database stops under a migration".to_owned());
            }
            let ended = self.shop.cluster.state.ended_deployments.values();
            for ended in ended.filter(|it| running.contains(&it.deployment.id)) {
                self.history.push(format!("  a deployment ends: {:?}", ended.outcome));
                let is_blocked = |reason: &str| BLOCKED.iter().any(|it| reason.contains(it));
                if matches!(&ended.outcome, DeploymentOutcome::Failed { reason } if !may_fail && !is_blocked(reason))
                {
                    return Err("a deployment fails although none of its tasks has".to_owned());
                }
            }
            self.check_launches()?;
            self.run_tasks();
        }
        // As in Marathon, a deployment without a version to go back to goes on while its tasks fail.
        let state = &self.shop.cluster.state;
        let keeps_failing =
            state.instances.values().any(|row| !row.has_failed && self.broken.contains(&self.image(row)));
        let is_done = rounds < ROUNDS_TO_SETTLE || keeps_failing || state.deployments.is_empty();
        is_done.then_some(()).ok_or("a deployment does not end although no task keeps failing".to_owned())
    }

    fn is_migrating(&self) -> bool {
        let runs = MIGRATIONS.iter().flat_map(|migration| self.shop.live(migration));
        runs.into_iter().any(|row| row.task.unwrap().status.state == TaskState::Running)
    }

    fn check_launches(&mut self) -> Result<(), String> {
        for row in NAMES.into_iter().flat_map(|service| self.shop.live(service)) {
            if !self.launched.insert(row.task.as_ref().unwrap().id.clone()) {
                continue;
            }
            let image = self.image(&row);
            self.history.push(format!("  {image} is launched"));
            let (service, tag) = (image.split(':').next().unwrap(), tag_of(&image));
            let needed = match service {
                "web" | "worker" => &MIGRATIONS[..],
                "seed" => &MIGRATIONS[..1],
                _ => &[],
            };
            if !needed
                .iter()
                .all(|migration| self.migrated.get(&(id(migration), self.directory)) >= Some(&tag))
            {
                return Err(format!("{service} starts without its migration"));
            }
            let directory = if service == "db" && self.moves_data { tag } else { self.directory };
            if self.last_on_data.get(&(row.app.clone(), directory)).is_some_and(|last| tag < *last) {
                return Err(format!("{service} goes back without a warning"));
            }
            if MIGRATIONS.contains(&service) {
                self.begun_on.insert(row.app.clone(), directory);
                if MIGRATIONS.iter().flat_map(|migration| self.shop.live(migration)).count() > 1 {
                    return Err(format!("{service} runs beside another migration"));
                }
            }
            let mut rivals = self.shop.live(service);
            rivals.retain(|other| service != "db" || !self.moves_data || self.image(other) == image);
            if (service == "db" || MIGRATIONS.contains(&service)) && rivals.len() > 1 {
                return Err(format!("{service} runs twice"));
            }
        }
        Ok(())
    }

    /// A task runs for a round before it is ready, finishes or fails.
    fn run_tasks(&mut self) {
        let before = self.shop.cluster.state.clone();
        self.delay.1 = self.delay.1.saturating_sub(1);
        for update in simulated_agent_updates(&before, self.shop.cluster.now(), |_| true) {
            if let Command::RecordStatuses { statuses, .. } = &update {
                let (row, task) = before.task(&statuses[0].0).unwrap();
                let (image, next) = (self.image(row), statuses[0].1.state);
                if next != TaskState::Killed && task.status.state != TaskState::Running {
                    self.shop.cluster.start_unready(&row.id);
                    if row.app == id("db") && row.is_counted() && self.moves_data {
                        self.directory = tag_of(&image);
                    }
                    // Every other broken database changes its files before it fails.
                    if self.begun_on.contains_key(&row.app) || (row.app == id("db") && self.converts(&image))
                    {
                        let directory = self.begun_on.get(&row.app).copied().unwrap_or(self.directory);
                        self.last_on_data.insert((row.app.clone(), directory), tag_of(&image));
                    }
                    continue;
                } else if row.app == self.delay.0 && self.delay.1 > 0 {
                    continue;
                } else if next != TaskState::Killed && self.broken.contains(&image) {
                    self.fail(row);
                    continue;
                } else if next == TaskState::Finished {
                    self.succeeded.insert(image.clone());
                    let migrated =
                        self.migrated.entry((row.app.clone(), self.begun_on[&row.app])).or_default();
                    *migrated = tag_of(&image).max(*migrated);
                }
                self.history.push(format!("  {image}: {next:?}"));
            }
            self.shop.cluster.record(vec![update]);
        }
    }

    async fn check_status(&mut self) -> Result<(), String> {
        let api = self.shop.api();
        for migration in MIGRATIONS {
            let list = api.get(&format!("/v1/apps?app=/shop/{migration}")).await.expect_status(200).json();
            let tag = tag_of(self.shop.spec(migration).image().unwrap());
            let is_finished = list["apps"][0]["status"].as_str().unwrap() == "finished";
            if is_finished && self.migrated.get(&(id(migration), self.directory)) < Some(&tag) {
                return Err(format!(
                    "{migration} shows as finished, but has not succeeded on this directory"
                ));
            }
        }
        let project = api.get("/v1/projects/shop").await.expect_status(200).json();
        for release in project["releases"].as_array().unwrap().iter().filter(|it| it["obstacle"].is_null()) {
            for app in MIGRATIONS.map(id) {
                let mut versions = self.shop.cluster.state.app_versions(&app);
                let version = versions.find(|(it, _)| release["versions"][app.as_str()] == it.to_string());
                let image = version.unwrap().1.spec.image().unwrap();
                let is_changed = release["changed"].as_array().unwrap().contains(&json!(app));
                let is_running = self.shop.cluster.state.has_running_migration(&app);
                if is_changed && !is_running && self.failed.contains(image) && !self.succeeded.contains(image)
                {
                    return Err(format!(
                        "release {} is restorable, but {image} has only failed",
                        release["number"]
                    ));
                }
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn no_sequence_of_commands_skips_a_migration_or_downgrades_data_unannounced() {
    let seeds = std::env::var("PLATFORMD_RELEASE_SEEDS").unwrap_or(SEEDS.to_owned());
    let (first, end) = seeds.split_once("..").expect("PLATFORMD_RELEASE_SEEDS is no range such as 0..100");
    let mut faults = Vec::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let mut actions = draw_actions(seed);
        println!("running seed {seed}");
        let Some(mut found) = Sequence::find_fault(&actions, seed).await else { continue };
        // Leaves out each action that the fault does not need.
        for at in (0..actions.len()).rev() {
            let fewer = [&actions[..at], &actions[at + 1..]].concat();
            if let Some(again) = Sequence::find_fault(&fewer, seed).await {
                (actions, found) = (fewer, again);
            }
        }
        faults.push(format!("seed {seed}: {}\n{}\n", found.0, found.1.join("\n")));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
