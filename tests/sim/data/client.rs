//! An operator who releases a project, and backs up, moves and drains its database and that of another app.

use std::time::Duration;

use platformd::domain::{AppId, VolumeStatus};
use platformd::env;
use platformd::state::{ClusterState, PersistentVolume};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::{ask_until, ask_within, definition, pause, random_master};
use crate::oracle::Oracle;

const PROJECT: &str = "/shop";
const RESIDENT: &str = "/db";

/// The project and the app that have data.
pub const OWNERS: [&str; 2] = [PROJECT, RESIDENT];

pub const MIGRATE: &str = "/shop/migrate";
pub const WEB: &str = "/shop/web";
pub const MIGRATION_TIME: Duration = Duration::from_secs(1);

/// The master asks agents before it answers, which takes up to 30 round trips.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const PAUSE_MAX_MILLIS: u64 = 2_500;

pub fn draw(choices: usize) -> usize {
    usize::try_from(env::random_u64()).unwrap_or(0) % choices
}

/// Without the delay of the first check, deployments would refuse moves during most of a run.
fn server(id: &str, number: u64, instances: u64) -> Value {
    let mut app = definition(id, number, instances);
    app["healthChecks"][0]["delaySeconds"] = json!(0);
    app
}

/// Like a real database, it still writes for a while after the signal to stop.
fn database(id: &str, number: u64) -> Value {
    let mut app = server(id, number, 1);
    app["cmd"] = json!(format!("trap '' TERM; serve {number}"));
    app["taskKillGracePeriodSeconds"] = json!(2);
    app
}

fn resident(number: u64) -> Value {
    let mut app = database(RESIDENT, number);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    app["container"] = json!({"type": "MESOS", "volumes": [volume]});
    app
}

/// Every second release changes the database, too.
pub fn project(release: u64, migration_exit_code: u8) -> Value {
    let member = |mut app: Value, image: String| {
        let has_port = app.as_object_mut().expect("an object").remove("portDefinitions").is_some();
        app["networks"] = json!([{"mode": "project"}]);
        app["container"] = json!({"type": "DOCKER", "docker": {"image": image}});
        if has_port {
            app["container"]["portMappings"] = json!([{"containerPort": 8000, "hostPort": 0}]);
        }
        app
    };
    let mut db = member(database("/shop/db", release / 2), "db:1".to_owned());
    db["container"]["volumes"] = json!([{"containerPath": "/var/lib/db", "mode": "RW", "project": "data"}]);
    let migrate = json!({
        "id": MIGRATE, "cmd": format!("sleep {}; exit {migration_exit_code}", MIGRATION_TIME.as_secs()),
        "cpus": 0.1, "mem": 16, "backoffSeconds": 1, "completion": "required", "dependencies": ["/shop/db"],
    });
    let mut web = member(server(WEB, release, 2), format!("web:{release}"));
    web["dependencies"] = json!([MIGRATE]);
    let apps = [db, member(migrate, format!("web:{release}")), web];
    json!({"definitions": [{"id": PROJECT, "apps": apps}]})
}

pub fn volume_of(state: &ClusterState, owner: &str) -> Option<PersistentVolume> {
    let volumes = state.persistent_volumes(Some(&AppId::parse(owner).expect("an id")));
    volumes.into_iter().find(|volume| matches!(volume.status, VolumeStatus::InUse | VolumeStatus::Stopped))
}

pub struct Operator {
    masters: Vec<String>,
    pub oracle: Oracle,
    /// Of the latest change.
    number: u64,
    /// The path of the drain.
    drain: Option<String>,
}

impl Operator {
    pub fn new(masters: Vec<String>, oracle: Oracle) -> Self {
        Self { masters, oracle, number: 0, drain: None }
    }

    /// Sends one request, which may be refused or lost. Returns whether it is known to be accepted.
    pub async fn try_once(&self, method: &str, path: &str, body: Option<&Value>) -> bool {
        let answer =
            ask_within(REQUEST_TIMEOUT, random_master(&self.masters), method, path, None, body).await;
        let outcome = answer.as_ref().map(|answer| (answer.status, answer.body["message"].as_str()));
        self.oracle.note(&format!("{method} {path} -> {outcome:?}"));
        answer.is_some_and(|answer| answer.status < 300)
    }

    pub async fn insist(&self, method: &str, path: &str, body: Option<&Value>) {
        while !self.try_once(method, path, body).await {
            sleep(Duration::from_millis(500)).await;
        }
    }

    pub async fn wait_until(&self, what: &str, is_done: impl Fn(&ClusterState) -> bool) {
        self.oracle.note(&format!("waits until {what}"));
        while !is_done(&self.oracle.state()) {
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn deploy_both(&mut self) {
        // An even number changes the database of the project.
        self.number = (self.number + 2) / 2 * 2;
        self.insist("POST", "/v1/definitions", Some(&project(self.number, 0))).await;
        self.insist("PUT", "/v2/apps/db", Some(&resident(self.number))).await;
        ask_until(&self.masters, "GET", "/v2/deployments", None, None, |answer| answer.body == json!([]))
            .await;
    }

    pub async fn set_up(&mut self) {
        self.wait_until("all agents have registered", |state| state.agents.len() == 3).await;
        self.deploy_both().await;
        let target = json!({"url": "/backups", "password": "simulated", "schedule": "* * * * *"});
        self.insist("PUT", "/v1/backup-target", Some(&target)).await;
    }

    /// Returns the volume if its move was accepted.
    async fn move_away(&self, owner: &str) -> Option<PersistentVolume> {
        let state = self.oracle.state();
        let volume = volume_of(&state, owner)?;
        let others: Vec<_> = state.agents.values().filter(|row| row.info.id != volume.agent).collect();
        let body = json!({"to": others[draw(others.len())].info.hostname});
        let path = format!("/v1/volumes/{}/move", volume.instance);
        self.try_once("POST", &path, Some(&body)).await.then_some(volume)
    }

    async fn end_drain(&mut self) {
        if let Some(path) = self.drain.take() {
            self.insist("DELETE", &path, None).await;
        }
    }

    pub async fn change_something(&mut self) {
        let owner = OWNERS[draw(OWNERS.len())];
        self.number += 1;
        match draw(12) {
            0..=3 => drop(self.move_away(owner).await),
            4 => {
                if let Some(volume) = self.move_away(owner).await {
                    pause(5_000).await;
                    self.try_once("DELETE", &format!("/v1/volumes/{}/move", volume.instance), None).await;
                }
            }
            5 | 6 => drop(self.try_once("POST", "/v1/volume-backups", Some(&json!({}))).await),
            7 => drop(self.try_once("POST", "/v1/definitions", Some(&project(self.number, 0))).await),
            8 => drop(self.try_once("POST", "/v1/definitions", Some(&project(self.number, 1))).await),
            9 => drop(self.try_once("PUT", "/v2/apps/db", Some(&resident(self.number))).await),
            _ if self.drain.is_some() => self.end_drain().await,
            _ => {
                if let Some(volume) = volume_of(&self.oracle.state(), owner) {
                    let path = format!("/v1/agents/{}/drain", volume.agent);
                    self.insist("POST", &path, Some(&json!({"moveVolumes": true}))).await;
                    self.drain = Some(path);
                }
            }
        }
        pause(PAUSE_MAX_MILLIS).await;
    }

    /// After the faults, a release, a move and a backup of each volume must succeed.
    pub async fn finish(&mut self) -> Result<(), String> {
        self.end_drain().await;
        self.wait_until("no move runs", |state| state.volume_moves.running().next().is_none()).await;
        self.deploy_both().await;
        let web = self.oracle.state().current(&AppId::parse(WEB).expect("an id")).cloned();
        let image = web.and_then(|web| Some(web.spec.container.as_ref()?.docker.as_ref()?.image.clone()));
        if image != Some(format!("web:{}", self.number)) {
            return Err(format!("release {} was rolled back to {image:?}", self.number));
        }
        for owner in OWNERS {
            let volume = loop {
                if let Some(volume) = self.move_away(owner).await {
                    break volume;
                }
                sleep(Duration::from_millis(500)).await;
            };
            // The state of the oracle may be a moment behind the response.
            sleep(Duration::from_millis(500)).await;
            self.wait_until("the move has ended", |state| !state.is_moving(&volume.instance)).await;
            let result =
                self.oracle.state().volume_moves.rows.get(&volume.instance).map(|row| row.result.clone());
            if result != Some(Some(Ok(()))) {
                return Err(format!("a move without faults has ended with {result:?}"));
            }
        }
        self.back_up_both().await;
        Ok(())
    }

    pub async fn back_up_both(&self) {
        let since = self.oracle.state().now;
        self.insist("POST", "/v1/volume-backups", Some(&json!({}))).await;
        let is_backed_up = |state: &ClusterState, owner: &str| {
            let record =
                volume_of(state, owner).and_then(|volume| state.volume_backups.of_volume(&volume.instance));
            record.and_then(|record| record.complete.as_ref()).is_some_and(|(at, _)| *at >= since)
        };
        self.wait_until("both are backed up", |state| OWNERS.iter().all(|owner| is_backed_up(state, owner)))
            .await;
    }
}
