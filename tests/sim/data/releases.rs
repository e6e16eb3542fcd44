//! Two operators release a project, cancel that and roll it back under faults. No instance has the image of one release and the file of
//! another, no migration runs twice, a long one finishes, and the database never restarts.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use platformd::domain::{AppId, TaskId, TaskLaunch};
use platformd::state::{ClusterState, ReleaseOutcome};
use serde_json::{Value, json};

use super::client::{MIGRATE, Operator, WEB, draw, project};
use super::{Phase, start_cluster};
use crate::client::pause;
use crate::faults::{Faults, Step};
use crate::oracle::Oracle;
use crate::simulation::{self, SHORT_OUTAGE, SeededRng};

const FILE: &str = "/shop/compose/web/file.app.conf";
const FAULTS_FOR: Step = 25_000;
const CHECK_EVERY: Step = 50;

/// Besides the long migration.
const TIME_MAX: Duration = Duration::from_secs(300);

/// The numbers of the releases after the faults.
const FAILING: u64 = 1_000;
const LONG: u64 = 1_002;

/// Two releases in a row have the same file, so that a request often finds its secret unchanged.
fn file_of(number: u64) -> String {
    format!("file {}", number / 2)
}

/// With the fields that a Compose file gets. The database is always the same.
fn release(number: u64, seconds: u64, exit_code: u8) -> Value {
    let mut request = project(number, 0);
    let apps = &mut request["definitions"][0]["apps"];
    apps[0] = project(0, 0)["definitions"][0]["apps"][0].clone();
    apps[1]["cmd"] = json!(format!("sleep {seconds}; exit {exit_code}"));
    apps[1]["upgradeStrategy"] = json!({"maxAttempts": 1, "waitForDataWork": true});
    apps[2]["secrets"] = json!({"conf": {"source": FILE}});
    apps[2]["container"]["volumes"] = json!([{"containerPath": "/app.conf", "secret": "conf"}]);
    request["secrets"] = json!({FILE: STANDARD.encode(file_of(number))});
    request["message"] = json!(number.to_string());
    request
}

/// The tasks that have run, by app and tag of the image.
#[derive(Default)]
struct Runs(BTreeMap<(String, u64), BTreeSet<TaskId>>);

impl Runs {
    fn check(&mut self, launch: &TaskLaunch) -> Result<(), String> {
        let image = &launch.container.as_ref().expect("a container").image;
        let number: u64 = image.split([':', '@']).nth(1).and_then(|tag| tag.parse().ok()).expect("a tag");
        let tasks = self.0.entry((launch.app.clone(), number)).or_default();
        tasks.insert(launch.task.clone());
        if launch.app != WEB && tasks.len() > 1 {
            return Err(format!("{} has run more than once with {image}: {tasks:?}", launch.app));
        }
        let file = launch.secret_value(FILE)?.map(String::from_utf8_lossy);
        if launch.app == WEB && file.as_deref() != Some(file_of(number).as_str()) {
            return Err(format!("{} runs {image} with {file:?}", launch.task));
        }
        Ok(())
    }

    fn has(&self, app: &str, number: u64) -> bool {
        self.0.contains_key(&(app.to_owned(), number))
    }
}

/// Returns a summary, or the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<String, String> {
    // A simulated hour costs as much as all other seeds together.
    let seconds = if seed % 50 == 49 { 3_600 } else { 2 };
    let (mut sim, masters, machines) =
        start_cluster(seed, oracle, simulation::DURATION_MAX + Duration::from_secs(seconds));
    let phase = Rc::new(Cell::new(Phase::SetUp));
    let operator = Operator::new(masters.clone(), oracle.clone());
    sim.client("client", SeededRng::scope(seed, operate(operator, seconds, Rc::clone(&phase))));
    let mut faults =
        Faults::new(seed, masters, machines.iter().map(|it| it.name.clone()).collect(), SHORT_OUTAGE);
    faults.always_retransmits = true;
    let (mut runs, mut faults_since) = (Runs::default(), None);
    for step in (0..).take_while(|_| phase.get() != Phase::Finished) {
        sim.step().map_err(|error| error.to_string())?;
        oracle.set_time(sim.elapsed());
        if phase.get() == Phase::Faults {
            let may_begin = step < *faults_since.get_or_insert(step) + FAULTS_FOR;
            faults.step(&mut sim, step, may_begin, oracle);
            if !may_begin {
                phase.set(Phase::Healed);
            }
        }
        if step % CHECK_EVERY == 0 {
            machines.iter().flat_map(|it| it.tasks.running()).try_for_each(|launch| runs.check(&launch))?;
            simulation::check_running(oracle, &machines);
            oracle.failure().map_or(Ok(()), Err)?;
        }
        if sim.elapsed() > TIME_MAX + Duration::from_secs(seconds) {
            return Err(format!("not finished; last event: {:?}", oracle.history().pop()));
        }
    }
    if !runs.has(MIGRATE, FAILING)
        || runs.has(WEB, FAILING)
        || !runs.has(MIGRATE, LONG)
        || !runs.has(WEB, LONG)
    {
        return Err(format!("the wrong versions have run: {:?}", runs.0.keys()));
    }
    Ok(format!("a migration of {seconds} s, {} versions, {}", runs.0.len(), oracle.summary()))
}

fn outcome(state: &ClusterState, number: u64) -> Option<ReleaseOutcome> {
    let releases = state.releases_of(&AppId::parse("/shop").expect("an id"));
    releases.iter().rfind(|it| it.message == Some(number.to_string())).map(|it| it.outcome)
}

/// Repeats the request only if it has had no effect, since that would run a failed migration again.
async fn deploy(operator: &Operator, number: u64, seconds: u64, exit_code: u8) -> Result<(), String> {
    let request = release(number, seconds, exit_code);
    while outcome(&operator.oracle.state(), number).is_none() {
        operator.try_once("POST", "/v1/definitions", Some(&request)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    operator.wait_until("the release has ended", |state| state.deployments.is_empty()).await;
    let expected = if exit_code == 0 { ReleaseOutcome::Succeeded } else { ReleaseOutcome::Failed };
    match outcome(&operator.oracle.state(), number) {
        Some(found) if found == expected => Ok(()),
        found => Err(format!("release {number} is {found:?}, and not {expected:?}")),
    }
}

async fn change_during_faults(operator: &Operator, latest: &Cell<u64>, phase: &Cell<Phase>) {
    while phase.get() == Phase::Faults {
        latest.set(latest.get() + 1);
        let running = operator.oracle.state().deployments.values().next().map(|it| it.id.clone());
        if let Some(id) = running.filter(|_| draw(4) == 0) {
            let query = ["force=true", "keepWriters=true&accept=interruptsMigration"][draw(2)];
            operator.try_once("DELETE", &format!("/v2/deployments/{id}?{query}"), None).await;
            pause(3_000).await;
            continue;
        }
        let (path, body) = match draw(8) {
            0..=2 => ("/v1/definitions", release(latest.get(), 1, 0)),
            3 => ("/v1/definitions?force=true&accept=interruptsMigration", release(latest.get(), 1, 0)),
            4 => ("/v1/definitions", release(latest.get(), 1, 1)),
            5 => ("/v1/projects/shop/rollback?force=true&accept=interruptsMigration", json!({})),
            6 => ("/v1/restart", json!({"apps": [WEB]})),
            _ => {
                let (state, web) = (operator.oracle.state(), AppId::parse(WEB).expect("an id"));
                let versions: Vec<String> = state.app_versions(&web).map(|(it, _)| it.to_string()).collect();
                ("/v1/apps/shop/web/rollback", json!({"version": versions[draw(versions.len())]}))
            }
        };
        operator.try_once("POST", path, Some(&body)).await;
        pause(6_000).await;
    }
}

async fn operate(operator: Operator, seconds: u64, phase: Rc<Cell<Phase>>) -> turmoil::Result {
    operator.wait_until("all agents have registered", |state| state.agents.len() == 3).await;
    deploy(&operator, 1, 1, 0).await?;
    phase.set(Phase::Faults);
    let latest = Cell::new(1);
    let change = || change_during_faults(&operator, &latest, &phase);
    futures_util::future::join(change(), change()).await;
    deploy(&operator, FAILING, 1, 1).await?;
    deploy(&operator, LONG, seconds, 0).await?;
    phase.set(Phase::Finished);
    Ok(())
}
