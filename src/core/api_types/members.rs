//! `/v1/members`

use serde::{Deserialize, Serialize};

use crate::domain::Level;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberList {
    pub term: u64,
    pub level: Level,
    pub members: Vec<Member>,
    /// While the cluster forms: the cluster addresses in `--masters` that do not answer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Member {
    /// A string, because many JSON parsers keep only 53 bits of a number.
    pub id: String,
    pub http: String,
    pub https: Option<String>,
    pub cluster: String,
    /// The host name of its machine; `None` until it has reported one to the master that responds.
    pub machine: Option<String>,
    pub is_voter: bool,
    /// It only calls the members: it was removed, or waits to be added.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_non_member: bool,
    pub is_leader: bool,
    pub is_reachable: bool,
    pub entries_behind: Option<u64>,
    /// From the master that responds.
    pub round_trip_millis: Option<f64>,
    /// The usual time of a recent sync of its log.
    pub sync_millis: Option<f64>,
    pub election_timeout_millis: Option<f64>,
    pub version: Option<String>,
    pub level: Option<Level>,
}

impl MemberList {
    /// Says what a cluster without members waits for. `None` once it has formed.
    pub fn forming(&self) -> Option<String> {
        let awaited = match self.waiting_for.as_slice() {
            _ if self.members.iter().any(|member| member.is_voter) => return None,
            [] => "all masters in --masters".to_owned(),
            [address] => format!("the master at {address}"),
            addresses => format!("the masters at {}", addresses.join(", ")),
        };
        Some(format!("the cluster has not formed yet, and waits for {awaited}"))
    }
}

impl Member {
    pub fn has_plain_http(&self) -> bool {
        self.https.as_ref() != Some(&self.http)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberIds {
    pub ids: Vec<String>,
}
