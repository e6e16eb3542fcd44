//! An agent's routes for backups and moves, on a disk whose volumes are counters of writes.
//!
//! They replace the code that needs files, restic and signals. The masters, the authentication, the agent's core and its
//! holds on volumes are the real ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use platformd::agent::AgentView;
use platformd::agent::driver::fake::FakeMachine;
use platformd::api::{self, AgentClients};
use platformd::daemon::agent::RunningAgent;
use platformd::domain::{Backup, CompletedBackup, InstanceId, VolumeContent, VolumeFailure};
use platformd::env::net::TcpListener;
use platformd::env::{self, injected_bugs};
use platformd::protocol::volume_jobs::{
    BackupJob, BackupSource, VolumeJob, VolumeJobOutput, VolumeJobState, VolumeProbe,
};
use serde::Deserialize;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::pause;

pub const HTTP_PORT: u16 = 5051;

/// A copy takes long enough for faults to hit it.
const COPY_STEPS: u32 = 8;
const COPY_STEP_TIME: Duration = Duration::from_millis(200);

/// Of the pass while the tasks run, and of the one while they are paused.
const PASS_MILLIS_MAX: u64 = 1_000;

/// As those of a real agent.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);
const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The backups of all agents, oldest first, each with its number of writes.
type Store = Mutex<Vec<(Backup, u64)>>;

/// Survives restarts of the agent.
pub struct Disk(Mutex<DiskState>, Arc<Store>);

#[derive(Default)]
pub struct DiskState {
    pub writes: BTreeMap<InstanceId, u64>,
    /// The volume whose tasks cannot write now.
    pub paused: Option<InstanceId>,
    /// The backups that were made since the last check, each with its number of writes.
    pub new_backups: Vec<(Backup, u64)>,
}

impl Disk {
    pub fn new(store: &Arc<Store>) -> Self {
        Self(Mutex::default(), Arc::clone(store))
    }

    fn store(&self) -> MutexGuard<'_, Vec<(Backup, u64)>> {
        self.1.lock()
    }

    pub fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock()
    }

    fn writes(&self, volume: &InstanceId) -> u64 {
        self.lock().writes.get(volume).copied().unwrap_or(0)
    }
}

/// Also ends with the agent, like the process that holds a real pause.
struct Pause<'a>(&'a Disk);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.lock().paused = None;
    }
}

/// One run of an agent.
struct Server {
    view: Arc<AgentView>,
    tasks: Arc<FakeMachine>,
    disk: Arc<Disk>,
    jobs: watch::Sender<BTreeMap<String, VolumeJobState>>,
    backups: Semaphore,
    imports: Semaphore,
}

/// Serves until the host crashes.
pub async fn serve(agent: &RunningAgent, tasks: &Arc<FakeMachine>, disk: &Arc<Disk>) -> io::Result<()> {
    let server = Server {
        view: Arc::clone(&agent.view),
        tasks: Arc::clone(tasks),
        disk: Arc::clone(disk),
        jobs: watch::Sender::default(),
        backups: Semaphore::new(1),
        imports: Semaphore::new(1),
    };
    let router = Router::new()
        .route("/ping", get(|| async { "pong" }))
        .route("/v1/volumes/{id}", get(export).put(import))
        .route("/v1/volume-jobs/{id}", get(show_job).put(start_job))
        .with_state(Arc::new(server));
    let never = CancellationToken::new();
    let router = agent.master_access.clone().guard(router, AgentClients::Nobody, never.clone());
    let listener = TcpListener::bind(("0.0.0.0", HTTP_PORT)).await?;
    api::serve(listener, router, 256, never).await;
    Ok(())
}

impl Server {
    fn job(&self, id: &str) -> Option<VolumeJobState> {
        self.jobs.borrow().get(id).cloned()
    }

    fn record(&self, id: &str, state: VolumeJobState) {
        self.jobs.send_modify(|jobs| drop(jobs.insert(id.to_owned(), state)));
    }

    fn record_copy(&self, id: &str, archive: &[u8]) {
        let digest = String::from_utf8_lossy(archive).trim().to_owned();
        self.record(id, VolumeJobState::Done(VolumeJobOutput::Copied(digest)));
    }

    fn content(&self, volume: &InstanceId) -> Result<VolumeContent, String> {
        self.tasks.volume_content(volume).ok_or_else(|| format!("volume {volume} is not on this agent"))
    }

    /// Under its mutant, the guard of the agent is gone, too.
    fn is_used(&self, volume: &InstanceId) -> bool {
        self.view.is_volume_used(volume) && !injected_bugs::switches_early()
    }

    async fn run(&self, id: &str, job: VolumeJob) -> Result<VolumeJobOutput, VolumeFailure> {
        Ok(match job {
            VolumeJob::Probe { directory, .. } => VolumeJobOutput::Probed(VolumeProbe {
                has_restic: true,
                free_bytes: 1 << 40,
                marker: directory,
                shares_disk: false,
            }),
            VolumeJob::Open { .. } => VolumeJobOutput::Nothing,
            VolumeJob::Survey { .. } => VolumeJobOutput::Surveyed(Default::default()),
            VolumeJob::Measure { volume } => VolumeJobOutput::Measured(self.content(&volume)?.bytes),
            VolumeJob::BackUp(job) => VolumeJobOutput::BackedUp(self.back_up(id, &job).await?),
            VolumeJob::List { app, .. } => {
                let all = self.disk.store().clone().into_iter().map(|(backup, _)| backup);
                VolumeJobOutput::Listed(all.filter(|it| it.volume.uuid(&app).is_some()).collect())
            }
            VolumeJob::Restore { backup, volume, .. } => {
                if self.content(&volume).is_ok() {
                    return Err("cannot create the volume".to_owned().into());
                }
                sleep(COPY_STEP_TIME * COPY_STEPS).await;
                let writes =
                    self.disk.store().iter().find(|(it, _)| it.id == backup).expect("a listed backup").1;
                self.tasks
                    .add_volume(volume.clone(), VolumeContent { paths: vec!["data".to_owned()], bytes: 1 });
                self.disk.lock().writes.insert(volume, writes);
                self.view.notify_volumes_changed();
                VolumeJobOutput::Nothing
            }
            VolumeJob::TakeOver { from, to } => {
                while self.is_used(&from) {
                    sleep(COPY_STEP_TIME).await;
                }
                if let Ok(mut old) = self.content(&from) {
                    let mut new = self.content(&to)?;
                    let moved: Vec<String> =
                        old.paths.extract_if(.., |name| !new.paths.contains(name)).collect();
                    new.paths.extend(moved);
                    self.tasks.add_volume(from, old);
                    self.tasks.add_volume(to, new);
                }
                pause(PASS_MILLIS_MAX).await;
                VolumeJobOutput::Nothing
            }
        })
    }

    async fn back_up(&self, id: &str, job: &BackupJob) -> Result<CompletedBackup, String> {
        let _turn = self.backups.acquire().await;
        let backup = Backup {
            id: id.to_owned(),
            at: job.now,
            volume: job.volume.clone(),
            bytes: 1,
            tags: Default::default(),
        };
        if let BackupSource::Volume { .. } = &job.source {
            self.content(&job.volume)?;
            let _reading = self.view.holds().read(&job.volume);
            pause(PASS_MILLIS_MAX).await;
            let _held = self.view.holds().pause(&job.volume);
            self.disk.lock().paused = Some(job.volume.clone());
            let _paused = Pause(&self.disk);
            pause(PASS_MILLIS_MAX).await;
            let writes = self.disk.writes(&job.volume);
            self.disk.lock().new_backups.push((backup.clone(), writes));
            self.disk.store().push((backup.clone(), writes));
        }
        Ok(CompletedBackup {
            backup,
            pause: Duration::ZERO,
            is_maintained: false,
            warning: None,
            report: Box::default(),
        })
    }
}

async fn start_job(State(server): State<Arc<Server>>, Path(id): Path<String>, body: Bytes) -> Response {
    if server.job(&id).is_none() {
        server.record(&id, VolumeJobState::Running);
        let (server, id, job) =
            (Arc::clone(&server), id.clone(), rmp_serde::from_slice(&body).expect("a job"));
        env::spawn(async move {
            let result = server.run(&id, job).await;
            server.record(&id, result.map_or_else(VolumeJobState::Failed, VolumeJobState::Done));
        });
    }
    Json(server.job(&id)).into_response()
}

async fn show_job(State(server): State<Arc<Server>>, Path(id): Path<String>) -> Response {
    let mut jobs = server.jobs.subscribe();
    let ended = async { drop(jobs.wait_for(|jobs| jobs.get(&id) != Some(&VolumeJobState::Running)).await) };
    let _still_runs = timeout(POLL_TIMEOUT, ended).await;
    match server.job(&id) {
        Some(state) => Json(state).into_response(),
        None => (StatusCode::NOT_FOUND, "was restarted before it had finished").into_response(),
    }
}

#[derive(Deserialize)]
struct Transfer {
    job: String,
}

/// The archive is JSON, which follows some spaces. So one that has broken off cannot be read.
async fn export(
    State(server): State<Arc<Server>>,
    Path(id): Path<String>,
    Query(Transfer { job }): Query<Transfer>,
) -> Response {
    let volume = InstanceId::new(id);
    let content = match server.content(&volume) {
        Ok(content) => content,
        Err(message) => return (StatusCode::NOT_FOUND, message).into_response(),
    };
    if server.is_used(&volume) {
        return (StatusCode::CONFLICT, "a task uses the volume").into_response();
    }
    let archive = Bytes::from(serde_json::to_vec(&(content, server.disk.writes(&volume))).expect("JSON"));
    let next_chunk = move |step: u32| {
        let (server, volume, job, archive) =
            (Arc::clone(&server), volume.clone(), job.clone(), archive.clone());
        async move {
            if step > COPY_STEPS {
                return Ok(None);
            }
            sleep(COPY_STEP_TIME).await;
            if server.is_used(&volume) {
                return Err(io::Error::other("a task has started to use the volume"));
            }
            if step < COPY_STEPS {
                return Ok(Some((Bytes::from_static(b" "), step + 1)));
            }
            server.record_copy(&job, &archive);
            Ok(Some((archive, step + 1)))
        }
    };
    Body::from_stream(stream::try_unfold(0, next_chunk)).into_response()
}

async fn import(
    State(server): State<Arc<Server>>,
    Path(id): Path<String>,
    Query(Transfer { job }): Query<Transfer>,
    body: Body,
) -> Response {
    let volume = InstanceId::new(id);
    if server.content(&volume).is_ok() {
        return (StatusCode::CONFLICT, "cannot create the volume").into_response();
    }
    let Ok(_permit) = server.imports.try_acquire() else {
        return (StatusCode::CONFLICT, "another import is running").into_response();
    };
    let archive = timeout(IMPORT_TIMEOUT, to_bytes(body, usize::MAX)).await;
    let archive = archive.ok().and_then(Result::ok).unwrap_or_default();
    let Ok((content, writes)) = serde_json::from_slice::<(VolumeContent, u64)>(&archive) else {
        return (StatusCode::UNPROCESSABLE_ENTITY, "nothing was imported").into_response();
    };
    server.tasks.add_volume(volume.clone(), content);
    server.disk.lock().writes.insert(volume, writes);
    server.view.notify_volumes_changed();
    server.record_copy(&job, &archive);
    StatusCode::OK.into_response()
}
