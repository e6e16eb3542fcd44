//! Answers the requests of agents and other masters for blobs.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::ImageStore;
use crate::dispatcher::key_error;
use platformd_base::transport::{Connection, PublicKey};
use platformd_core::domain::{AgentId, Digest};
use platformd_core::protocol::{IdentityToken, ImageRequest, ImageResponse};
use platformd_core::state::ClusterState;

const CHUNK_BYTES: u64 = 128 << 10;
/// A connection ends if the peer neither asks nor reads for this long. An agent reads only as fast as its engine.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

async fn send(connection: &mut Connection, response: &ImageResponse) -> io::Result<()> {
    timeout(IDLE_TIMEOUT, connection.send(response)).await?
}

async fn receive(connection: &mut Connection) -> io::Result<Option<ImageRequest>> {
    timeout(IDLE_TIMEOUT, connection.receive()).await?
}

/// Whether the peer is this agent, and has a task with the image, or one whose successor has it.
fn may_read(
    state: &ClusterState,
    (agent, token, key): (&AgentId, &IdentityToken, Option<PublicKey>),
    image: &str,
) -> bool {
    let mut versions = state
        .live_instances_on(agent)
        .flat_map(|row| state.app_version_of(row).into_iter().chain(state.awaited_pull(row)));
    key_error(state, agent, key).is_none()
        && state.agents.get(agent).is_some_and(|row| row.identity_token == token.digest())
        && versions.any(|version| version.spec.stored_images().any(|own| own == image))
}

impl ImageStore {
    /// Serves one image.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn serve_agent(&self, mut connection: Connection) -> io::Result<()> {
        let Some(ImageRequest::Open { agent, identity_token, image }) = receive(&mut connection).await?
        else {
            return Ok(());
        };
        let state = self.service.store().snapshot();
        if !may_read(&state, (&agent, &identity_token, connection.agent_key()), &image) {
            let refusal = ImageResponse::Failed("it knows no task of this agent with the image".to_owned());
            return send(&mut connection, &refusal).await;
        }
        let Some(image) = state.stored_images.get(&image).cloned() else {
            return send(&mut connection, &ImageResponse::Missing).await;
        };
        drop(state);
        let Ok(_permit) = self.transfers.try_acquire() else {
            return send(&mut connection, &ImageResponse::Busy).await;
        };
        send(&mut connection, &ImageResponse::Image { config: image.config, layers: image.layers.clone() })
            .await?;
        let own: BTreeSet<Digest> = image.blobs().map(|blob| blob.digest).collect();
        loop {
            match receive(&mut connection).await? {
                Some(request @ (ImageRequest::Read(digest) | ImageRequest::Damaged(digest)))
                    if own.contains(&digest) =>
                {
                    self.respond(&mut connection, request).await?;
                }
                _ => return Ok(()),
            }
        }
    }

    /// # Errors
    /// If the connection fails.
    pub async fn serve_master(&self, mut connection: Connection) -> io::Result<()> {
        while let Some(request) = receive(&mut connection).await? {
            self.respond(&mut connection, request).await?;
        }
        Ok(())
    }

    async fn respond(&self, connection: &mut Connection, request: ImageRequest) -> io::Result<()> {
        let response = match request {
            ImageRequest::Read(digest) => return self.send_blob(connection, digest).await,
            ImageRequest::Damaged(digest) => {
                self.files.remove_if_damaged(digest).await;
                self.is_wanted.notify_one();
                ImageResponse::Missing
            }
            ImageRequest::List => ImageResponse::Present(self.files.list().await.into_keys().collect()),
            ImageRequest::Copy(digests) => self.copy_for_push(digests).await,
            ImageRequest::Open { .. } => ImageResponse::Missing,
        };
        send(connection, &response).await
    }

    async fn send_blob(&self, connection: &mut Connection, digest: Digest) -> io::Result<()> {
        let mut file = match tokio::fs::File::open(self.files.path(digest)).await {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return send(connection, &ImageResponse::Missing).await;
            }
            Err(error) => return send(connection, &ImageResponse::Failed(error.to_string())).await,
        };
        let mut left = file.metadata().await?.len();
        send(connection, &ImageResponse::Blob { bytes: left }).await?;
        while left > 0 {
            let bytes = left.min(CHUNK_BYTES);
            let mut data = vec![0; usize::try_from(bytes).unwrap_or(0)];
            file.read_exact(&mut data).await?;
            left -= bytes;
            send(connection, &ImageResponse::Chunk(data)).await?;
        }
        Ok(())
    }
}
