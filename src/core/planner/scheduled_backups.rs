//! Decides when a scheduled backup is due, and which earlier ones to delete.

use std::time::Duration;

use crate::domain::{ClusterId, Timestamp};

const SUFFIX: &str = ".backup";

fn prefix(cluster: &ClusterId) -> String {
    let short_id: String = cluster.as_str().chars().filter(char::is_ascii_alphanumeric).take(8).collect();
    format!("platformd-{short_id}-")
}

/// For example `platformd-0777e86a-20150409T123000.000Z.backup`.
pub fn file_name(cluster: &ClusterId, at: Timestamp) -> String {
    format!("{}{}{SUFFIX}", prefix(cluster), at.to_string().replace(['-', ':'], ""))
}

/// The scheduled backups of `cluster` among `names`, newest first. Omits those dated after `now`: their age is unknown,
/// and they must not displace current ones.
pub fn newest_first(cluster: &ClusterId, names: Vec<String>, now: Timestamp) -> Vec<(Timestamp, String)> {
    let prefix = prefix(cluster);
    let dated = |name: String| {
        let at = Timestamp::parse(name.strip_prefix(&prefix)?.strip_suffix(SUFFIX)?)?;
        (at <= now && name == file_name(cluster, at)).then_some((at, name))
    };
    let mut backups: Vec<_> = names.into_iter().filter_map(dated).collect();
    backups.sort_by(|a, b| b.cmp(a));
    backups
}

/// Zero if a backup is due, which includes that the clock went back.
pub fn time_until_due(latest: Option<Timestamp>, every: Duration, now: Timestamp) -> Duration {
    latest.filter(|latest| *latest <= now).map_or(Duration::ZERO, |latest| latest.plus(every).since(now))
}
