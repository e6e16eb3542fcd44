//! The results of requests with an idempotency key.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::domain::{DeploymentId, RunId, SpecVersion, Timestamp};

/// The response to a request with an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRow {
    /// Digest of method, path and body; a different request with the same key is refused.
    pub digest: String,
    pub result: RequestResult,
    /// State index of the response.
    pub index: u64,
    /// Rows are deleted after a day.
    pub at: Timestamp,
}

/// What a request has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestResult {
    Deployment {
        id: DeploymentId,
        /// Version that the changed apps got.
        version: SpecVersion,
        /// Whether the request created its app.
        created: bool,
    },
    Run(RunId),
}

/// A [`RequestRow`] in snapshots. Every release requires the fields of a deployment, so a run has placeholders in them.
#[derive(Serialize, Deserialize)]
struct StoredRequest<'a> {
    digest: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    run: Option<RunId>,
    deployment: Cow<'a, str>,
    version: SpecVersion,
    created: bool,
    index: u64,
    at: Timestamp,
}

impl Serialize for RequestRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { digest, result, index, at } = self;
        let (run, deployment, version, created) = match result {
            RequestResult::Deployment { id, version, created } => (None, id.as_str(), *version, *created),
            RequestResult::Run(run) => (Some(run.clone()), "", SpecVersion::default(), true),
        };
        let (digest, deployment) = (digest.into(), deployment.into());
        StoredRequest { digest, run, deployment, version, created, index: *index, at: *at }
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RequestRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredRequest { digest, run, deployment, version, created, index, at } =
            StoredRequest::deserialize(deserializer)?;
        let result = match run {
            Some(run) => RequestResult::Run(run),
            None => RequestResult::Deployment { id: DeploymentId::new(deployment), version, created },
        };
        Ok(Self { digest: digest.into_owned(), result, index, at })
    }
}
