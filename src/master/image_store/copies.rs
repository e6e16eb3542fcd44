//! Copies blobs between masters, and finds out which ones each of them lacks.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::{ImageStore, Peer, WriteError};
use crate::service::status::LackingBlobs;
use platformd_base::transport::{Connection, Purpose};
use platformd_core::domain::Digest;
use platformd_core::protocol::{ImageRequest, ImageResponse};

/// How often a master looks for blobs that it lacks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a master copies before it tells the leader how far it is.
const COPY_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Longest wait for a response, or for the next chunk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) enum Copies {
    Complete,
    Pending,
    /// With a reason for each master that has failed.
    Failed(Vec<String>),
}

async fn receive(connection: &mut Connection) -> io::Result<ImageResponse> {
    timeout(RESPONSE_TIMEOUT, connection.receive()).await??.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

async fn ask(connection: &mut Connection, request: &ImageRequest) -> io::Result<ImageResponse> {
    timeout(RESPONSE_TIMEOUT, connection.send(request)).await??;
    receive(connection).await
}

impl ImageStore {
    /// For the requests that get a list of blobs.
    pub(super) async fn query(
        &self,
        peer: &Peer,
        request: &ImageRequest,
    ) -> io::Result<(Connection, BTreeSet<Digest>)> {
        let mut connection = self.security.dial(&peer.master.cluster, Purpose::MasterImages).await?;
        match ask(&mut connection, request).await? {
            ImageResponse::Present(digests) => Ok((connection, digests)),
            ImageResponse::Failed(reason) => Err(io::Error::other(reason)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Asks the other voters to copy blobs that this master has.
    pub(super) async fn copy_to_majority(&self, digests: BTreeSet<Digest>) -> Copies {
        let voters: Vec<Peer> = (self.peers)().into_iter().filter(|peer| peer.is_voter).collect();
        // With this master, they are a majority.
        let needed = voters.len().div_ceil(2);
        let request = &ImageRequest::Copy(digests.clone());
        let mut responses: FuturesUnordered<_> =
            voters.iter().map(|peer| async move { (peer, self.query(peer, request).await) }).collect();
        let (mut complete, mut reasons) = (0, Vec::new());
        while complete < needed {
            match responses.next().await {
                Some((_, Ok((_, present)))) => complete += usize::from(present.is_superset(&digests)),
                Some((peer, Err(error))) => reasons.push(format!("master {}: {error}", peer.master.http)),
                None if voters.len() - reasons.len() >= needed => return Copies::Pending,
                None => return Copies::Failed(reasons),
            }
        }
        Copies::Complete
    }

    /// The other side of [`Self::copy_to_majority`].
    pub(super) async fn copy_for_push(&self, digests: BTreeSet<Digest>) -> ImageResponse {
        let until = Instant::now() + COPY_WAIT;
        loop {
            let present: BTreeSet<Digest> = self.files.renew(digests.clone()).await.into_keys().collect();
            {
                let mut wanted = self.wanted.lock();
                for digest in digests.difference(&present) {
                    match wanted.insert(*digest, None) {
                        Some(Some(reason)) => {
                            wanted.clear();
                            return ImageResponse::Failed(reason);
                        }
                        Some(None) => {}
                        None => self.is_wanted.notify_one(),
                    }
                }
            }
            if present == digests || Instant::now() >= until {
                return ImageResponse::Present(present);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn copy_blobs(&self) {
        let mut logged = None;
        loop {
            let _is_due = timeout(CHECK_INTERVAL, self.is_wanted.notified()).await;
            let mut peers = (self.peers)();
            let leader = self.service.store().leadership().borrow().leader.clone();
            peers.sort_by_key(|peer| leader.as_ref().is_none_or(|it| it.node != peer.master.node));
            for peer in peers {
                let Err(error) = self.copy_from(&peer).await else { continue };
                // The same error recurs every few seconds until somebody frees space.
                if logged.replace(std::mem::discriminant(&error)) != Some(std::mem::discriminant(&error)) {
                    tracing::warn!(from = peer.master.cluster, %error, "failed to copy a layer of an image");
                }
                self.wanted.lock().values_mut().for_each(|reason| *reason = Some(error.to_string()));
            }
            // A push that still waits asks again.
            self.wanted.lock().retain(|_, reason| reason.is_some());
        }
    }

    /// The blobs that this master should have, but lacks: first those for which a push waits.
    async fn missing_blobs(&self) -> Vec<Digest> {
        let wanted =
            self.wanted.lock().iter().filter(|(_, failure)| failure.is_none()).map(|(it, _)| *it).collect();
        let mut missing: Vec<Digest> = wanted;
        missing.extend(self.service.store().snapshot().stored_blobs());
        if !missing.is_empty() {
            let present = self.files.list().await;
            missing.retain(|digest| !present.contains_key(digest));
        }
        missing
    }

    /// Fails only if this master cannot write. The failures of the peer end the copy quietly, since another may work.
    async fn copy_from(&self, peer: &Peer) -> Result<(), WriteError> {
        if self.missing_blobs().await.is_empty() {
            return Ok(());
        }
        let Ok((mut connection, mut offered)) = self.query(peer, &ImageRequest::List).await else {
            return Ok(());
        };
        while let Some(digest) = self.missing_blobs().await.into_iter().find(|it| offered.remove(it)) {
            match self.copy_blob(&mut connection, digest).await {
                Ok(true) => tracing::info!(%digest, from = peer.master.cluster, "copied layer"),
                Ok(false) => break,
                Err(WriteError::WrongContent(_)) => {
                    let _best_effort =
                        timeout(RESPONSE_TIMEOUT, connection.send(&ImageRequest::Damaged(digest))).await;
                    let _checked = receive(&mut connection).await;
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns whether the peer has sent the blob.
    async fn copy_blob(&self, connection: &mut Connection, digest: Digest) -> Result<bool, WriteError> {
        let Ok(ImageResponse::Blob { bytes: mut left }) = ask(connection, &ImageRequest::Read(digest)).await
        else {
            return Ok(false);
        };
        self.files.check_disk(left)?;
        let (mut upload, mut outcome) = (self.files.create(digest, left).await?, Ok(()));
        while left > 0 {
            let Ok(ImageResponse::Chunk(data)) = receive(connection).await else { return Ok(false) };
            left = left.saturating_sub(data.len() as u64);
            // After damaged data the rest is still read, so that the peer gets to the next request.
            if outcome.is_ok() {
                outcome = upload.write(&data).await;
            }
        }
        outcome?;
        upload.finish().await.map(|_| true)
    }

    /// Asks each master which blobs it has, for [`Self::lacking`].
    pub(crate) async fn survey_masters(&self) {
        let needed = self.service.store().snapshot().stored_blobs();
        let mut lacking = Vec::new();
        if !needed.is_empty() {
            let (own, peers) = (self.files.list().await.into_keys().collect(), (self.peers)());
            let lists = join_all(peers.iter().map(|peer| self.query(peer, &ImageRequest::List))).await;
            let others =
                peers.into_iter().zip(lists).filter_map(|(peer, it)| Some((peer.master.http, it.ok()?.1)));
            for (master, present) in others.chain([(self.address.clone(), own)]) {
                lacking.push(LackingBlobs { master, blobs: needed.difference(&present).copied().collect() });
            }
        }
        *self.lacking.lock() = lacking;
    }

    pub(crate) fn clear_survey(&self) {
        self.lacking.lock().clear();
    }
}
