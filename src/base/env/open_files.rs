//! The limit of open files (`ulimit -n`), and how it is divided.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for everything except client and agent connections: the log, snapshots, other masters, Docker.
/// A master that cannot open its log has to stop.
const RESERVED: usize = 256;

/// Default limit of connections to an API, if there are enough descriptors. Bounds the memory for idle ones.
const API_CONNECTIONS_DEFAULT: usize = 16_384;

/// The soft limit before [`raise_limit`].
static INHERITED: OnceLock<Option<u64>> = OnceLock::new();

/// Raises the soft limit to the hard limit. The soft limit is usually 1,024, because programs that use `select`
/// fail with more.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    INHERITED.get_or_init(|| limit.current);
    // Cannot fail, and the limits of connections are derived from the actual value.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}

/// The soft limit with which this process was started. Tasks get this limit, because they may use `select`.
pub fn limit_for_tasks() -> Option<u64> {
    INHERITED.get().copied().flatten()
}

/// A third of the descriptors that are not reserved: the limit for clients of a proxy, and by default for those of an API.
pub fn client_connections_max() -> usize {
    unreserved(limit()) / 3
}

/// Maximum number of connections to the API of a master or agent, unless the operator sets it.
pub fn api_connections_default() -> usize {
    client_connections_max().min(API_CONNECTIONS_DEFAULT)
}

/// The highest limit that the operator may set. The remaining eighth is for agents on a leader, and for forwarded
/// requests on a standby.
pub fn api_connections_max() -> usize {
    unreserved(limit()) / 8 * 7
}

/// Maximum number of connections through which a standby forwards requests.
pub fn leader_connections_max() -> usize {
    unreserved(limit()) / 8
}

/// Maximum number of agents that can connect to a master: the descriptors that its API leaves.
pub fn agent_connections_max(api_connections: usize) -> usize {
    unreserved(limit()).saturating_sub(api_connections)
}

fn limit() -> usize {
    let limit = if cfg!(feature = "sim") { None } else { getrlimit(Resource::Nofile).current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

fn unreserved(limit: usize) -> usize {
    limit - RESERVED.min(limit / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_descriptors_at_every_limit() {
        for (limit, expected) in [(1_024, 768), (256, 128), (65_536, 65_280)] {
            assert_eq!(unreserved(limit), expected, "{limit}");
        }
    }
}
