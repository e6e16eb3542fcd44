//! Streams persistent volumes to and from masters, as tar archives.

use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use ring::digest::{self, SHA256};
use serde::Deserialize;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::{Context, FromMaster, not_found};
use crate::driver::volume_archive;
use platformd_base::env;
use platformd_core::domain::InstanceId;
use platformd_core::protocol::volume_jobs::{VolumeJobOutput, VolumeJobState};

const EXPORTS_MAX: usize = 4;

const CHUNK_BYTES: usize = 256 << 10;
const BUFFERED_CHUNKS: usize = 4;

/// An import fails if no data arrives for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits concurrent exports and imports, each of which occupies a thread.
pub(super) struct Transfers {
    exports: Arc<Semaphore>,
    imports: Arc<Semaphore>,
}

impl Default for Transfers {
    fn default() -> Self {
        Self { exports: Arc::new(Semaphore::new(EXPORTS_MAX)), imports: Arc::new(Semaphore::new(1)) }
    }
}

#[derive(Deserialize)]
pub(super) struct TransferQuery {
    /// Set for a move. The digest of the archive becomes the result of this job.
    job: Option<String>,
    /// Set for an import whose archive has the content of this one directory.
    directory: Option<String>,
}

impl TransferQuery {
    fn record(&self, context: &Context, archive: digest::Context) {
        let digest = hex::encode(archive.finish());
        if let Some(job) = &self.job {
            context.jobs.record(job, VolumeJobState::Done(VolumeJobOutput::Copied(digest)));
        }
    }
}

fn volume_dir(context: &Context, instance: &InstanceId) -> Option<PathBuf> {
    instance.parse_app().and(context.driver.volumes_dir()).map(|dir| dir.join(instance.as_str()))
}

fn refuse(status: StatusCode, text: &str) -> Response {
    (status, format!("{text}\n")).into_response()
}

/// A failure after the start of the response aborts its body.
pub(super) async fn export(
    _: FromMaster,
    State(context): State<Context>,
    Path(id): Path<String>,
    Query(query): Query<TransferQuery>,
) -> Response {
    let instance = InstanceId::new(id);
    let Some(dir) = volume_dir(&context, &instance).filter(|dir| dir.is_dir()) else {
        return not_found(format!("volume {instance} is not on this agent"));
    };
    if context.view.is_volume_used(&instance) {
        return refuse(StatusCode::CONFLICT, "a task uses the volume; stop it first");
    }
    let Ok(permit) = context.transfers.exports.clone().try_acquire_owned() else {
        return refuse(StatusCode::CONFLICT, &format!("{EXPORTS_MAX} exports are running; try again later"));
    };
    let (sender, mut chunks) = mpsc::channel(BUFFERED_CHUNKS);
    env::spawn(env::blocking(move || {
        let mut writer = ChunkWriter(sender.clone(), digest::Context::new(&SHA256));
        let output = BufWriter::with_capacity(CHUNK_BYTES, &mut writer);
        let export =
            if query.job.is_some() { volume_archive::export_for_move } else { volume_archive::export };
        match export(&dir, output, || !context.view.is_volume_used(&instance)) {
            Ok(()) => query.record(&context, writer.1),
            Err(error) => {
                tracing::warn!(%instance, %error, "failed to export persistent volumes");
                let _ = sender.blocking_send(Err(error));
            }
        }
        drop(permit);
    }));
    Body::from_stream(stream::poll_fn(move |task| chunks.poll_recv(task))).into_response()
}

/// Creates a volume that no instance has yet.
pub(super) async fn import(
    _: FromMaster,
    State(context): State<Context>,
    Path(id): Path<String>,
    Query(query): Query<TransferQuery>,
    body: Body,
) -> Response {
    let instance = InstanceId::new(id);
    let Some(dir) = volume_dir(&context, &instance).filter(|dir| !dir.exists()) else {
        return refuse(StatusCode::CONFLICT, &format!("cannot create volume {instance}"));
    };
    let Ok(permit) = context.transfers.imports.clone().try_acquire_owned() else {
        return refuse(StatusCode::CONFLICT, "another import is running; try again later");
    };
    let (sender, chunks) = mpsc::channel(BUFFERED_CHUNKS);
    // Reads to the end even after an error, since a client that is still sending would miss the response.
    let receive = async move {
        let (mut body, mut archive) = (body.into_data_stream(), digest::Context::new(&SHA256));
        while let Ok(Some(Ok(chunk))) = timeout(IDLE_TIMEOUT, body.next()).await {
            archive.update(&chunk);
            let _ = sender.send(chunk).await;
        }
        archive
    };
    let (view, directory) = (Arc::clone(&context.view), query.directory.clone());
    let unpack = env::blocking(move || {
        let input = ChunkReader { chunks, current: Bytes::new() };
        let imported = match directory {
            Some(directory) => volume_archive::import_directory(&dir, &directory, input),
            None => volume_archive::import(&dir, input),
        };
        view.volumes_changed.notify_one();
        drop(permit);
        imported
    });
    let (imported, archive) = tokio::join!(unpack, receive);
    match imported {
        Ok(()) => {
            query.record(&context, archive);
            tracing::info!(%instance, "imported persistent volumes");
            StatusCode::OK.into_response()
        }
        Err(error) => {
            let is_full = error.kind() == io::ErrorKind::StorageFull;
            let status =
                if is_full { StatusCode::INSUFFICIENT_STORAGE } else { StatusCode::UNPROCESSABLE_ENTITY };
            refuse(status, &format!("nothing was imported: {error}"))
        }
    }
}

struct ChunkWriter(mpsc::Sender<io::Result<Bytes>>, digest::Context);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.update(bytes);
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.current = chunk;
        }
        (&mut self.current).reader().read(buffer)
    }
}
