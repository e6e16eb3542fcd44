//! Messages with which agents and masters get the blobs of stored images from a master.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::IdentityToken;
use crate::domain::{AgentId, Blob, Digest};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ImageRequest {
    /// The first request of an agent, which may then read the blobs of this image. Gets [`ImageResponse::Image`].
    Open { agent: AgentId, identity_token: IdentityToken, image: String },
    /// Gets [`ImageResponse::Blob`], and then its chunks.
    Read(Digest),
    /// The blob that was read has other content. The master checks its file, and responds with [`ImageResponse::Missing`].
    Damaged(Digest),
    /// Only from masters, like the next one. Gets [`ImageResponse::Present`] with all blobs.
    List,
    /// Lets the master fetch those of the blobs that it lacks. Gets [`ImageResponse::Present`] with those that it has after
    /// a few seconds.
    Copy(BTreeSet<Digest>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ImageResponse {
    Image {
        config: Blob,
        layers: Vec<Blob>,
    },
    Blob {
        bytes: u64,
    },
    Chunk(#[serde(with = "serde_bytes")] Vec<u8>),
    Present(BTreeSet<Digest>),
    /// The master does not have the image or the blob.
    Missing,
    /// The master sends too many images now.
    Busy,
    Failed(String),
}
