//! Says which machines run which version, if they differ.

use std::collections::{BTreeMap, BTreeSet};

use super::table::{count_of, join};
use platformd_core::api_types::members::Member;

/// Machines that are named for each version.
const NAMES_MAX: usize = 3;

/// One line about the masters or agents in `machines`, each a name and a version. Empty if they have one version.
pub(crate) fn differences<'a>(machines: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, version) in machines.filter(|(_, version)| !version.is_empty()) {
        by_version.entry(version).or_default().push(name);
    }
    if by_version.len() < 2 {
        return String::new();
    }
    let describe = |(version, mut names): (&str, Vec<&str>)| {
        names.sort_unstable();
        let more = names.len().checked_sub(NAMES_MAX).filter(|more| *more > 0);
        names.truncate(NAMES_MAX);
        let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
        format!("{version} on {}{more}", names.join(", "))
    };
    format!("Versions differ: {}\n", by_version.into_iter().map(describe).collect::<Vec<_>>().join("; "))
}

/// The number of masters and agents with each version. `None` if all have the same.
pub(crate) fn summary(members: &[Member], agents: &BTreeMap<String, usize>) -> Option<String> {
    let masters = || members.iter().filter_map(|member| member.version.as_ref());
    let versions: BTreeSet<&String> = masters().chain(agents.keys()).collect();
    let describe = |version: &&String| {
        let counts = [
            (masters().filter(|it| it == version).count(), "master"),
            (agents.get(*version).copied().unwrap_or(0), "agent"),
        ];
        let counts =
            counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, kind)| count_of(count, kind));
        format!("{version} on {}", join(counts, " and "))
    };
    (versions.len() > 1).then(|| join(versions.iter().map(describe), "; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::json::from;

    #[test]
    fn names_machines_only_if_versions_differ() {
        let mut agents = ["e", "b", "c", "d"].map(|name| (name, "0.2.0")).to_vec();
        assert_eq!(differences(agents.iter().copied()), "");
        agents.push(("a", "0.1.0"));
        assert_eq!(
            differences(agents.into_iter()),
            "Versions differ: 0.1.0 on a; 0.2.0 on b, c, d and 1 more\n"
        );
    }

    #[test]
    fn counts_masters_and_agents_only_if_versions_differ() {
        let members: Vec<Member> = from(json!([{ "version": "0.2.0" }, { "version": null }]));
        assert_eq!(summary(&members, &from(json!({ "0.2.0": 2 }))), None);
        assert_eq!(
            summary(&members, &from(json!({ "0.1.0": 1, "0.2.0": 2 }))).unwrap(),
            "0.1.0 on 1 agent; 0.2.0 on 1 master and 2 agents"
        );
    }
}
