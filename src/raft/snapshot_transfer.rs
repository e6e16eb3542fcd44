//! Transfers a snapshot file to another master, in chunks on a separate connection.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::messages::{Chunk, Reply, ReplyEnvelope, Request, RequestEnvelope};
use super::network::Peer;
use super::records::{Blob, SnapshotMetaRecord};
use super::types::Vote;
use platformd_base::env::{self, fs::File};
use platformd_base::transport::Connection;

const CHUNK_BYTES: usize = 1 << 20;

/// Maximum time to send or receive one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn send(
    peer: &Peer,
    vote: Vote,
    meta: SnapshotMetaRecord,
    path: PathBuf,
) -> io::Result<Reply> {
    let (mut file, bytes) = env::blocking(move || -> io::Result<_> {
        let file = File::open(&path)?;
        let bytes = file.metadata()?.len();
        Ok((file, bytes))
    })
    .await?;
    let mut connection = peer.connect().await?;
    let request = Request::Snapshot { vote: vote.into(), meta, bytes };
    connection.send(&RequestEnvelope { number: 0, to: Some(peer.target), request }).await?;
    let mut remaining = bytes;
    while remaining > 0 {
        let chunk;
        (chunk, file) = env::blocking(move || read_chunk(file)).await?;
        remaining = remaining.saturating_sub(chunk.len() as u64);
        if chunk.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let sent = timeout(CHUNK_TIMEOUT, connection.send(&Chunk { data: Blob(chunk) })).await;
        sent.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    }
    let envelope: Option<ReplyEnvelope> = connection.receive().await?;
    envelope.map(|envelope| envelope.reply).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

fn read_chunk(mut file: File) -> io::Result<(Bytes, File)> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok((chunk.into(), file))
}

/// Receives a file of `bytes` bytes, writes it to `path` and syncs it.
pub(super) async fn receive(connection: &mut Connection, path: &Path, bytes: u64) -> io::Result<()> {
    let target = path.to_owned();
    let mut file = env::blocking(move || File::create(&target)).await?;
    let mut remaining = bytes;
    while remaining > 0 {
        let chunk: Option<Chunk> = timeout(CHUNK_TIMEOUT, connection.receive())
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        let Some(Chunk { data: Blob(data) }) = chunk else { return Err(io::ErrorKind::UnexpectedEof.into()) };
        let size = data.len() as u64;
        remaining = match remaining.checked_sub(size) {
            Some(remaining) if size > 0 => remaining,
            _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "snapshot chunk has a wrong size")),
        };
        file = env::blocking(move || file.write_all(&data).map(|()| file)).await?;
    }
    env::blocking(move || file.sync_all()).await
}
