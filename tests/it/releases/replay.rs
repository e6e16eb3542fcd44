//! Applying the logs of a release gives the states that the release itself got.
//!
//! Two things are compared. The final state is compared by value with a backup, which holds however later releases encode it.
//! Digests and refusals on the way say where a difference begins, and find one that later entries hide. They hold as long as
//! new stored fields are left out at their default.

use std::fs;
use std::path::Path;

use platformd::raft::backup::{Backup, Survivor};
use platformd::state::digest::digest;
use platformd::state::{ClusterState, Command, LogEntry, apply, codec};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::conversion::converts;
use super::{recording, unpack};

/// About as many digests are taken of each log, the last one at its end. Each encodes the whole state.
const CHECKPOINTS: usize = 16;

/// Entries with their indexes. Those of Raft itself have no commands.
type Log = Vec<(u64, Option<LogEntry>)>;

/// `golden/releases/README.md` says how these were recorded.
pub fn replays_sequences(release: &str) {
    let dir = unpack(release, "sequences.tar.xz");
    let (mut lines, mut different, mut converted) = (Vec::new(), Vec::new(), 0);
    for seed in (0..).take_while(|seed| dir.path().join(format!("{seed}.log")).exists()) {
        let bytes = fs::read(dir.path().join(format!("{seed}.log"))).unwrap();
        let entries = frames(&bytes, 4).map(|frame| Some(codec::decode_entry(frame).unwrap()));
        let (mut state, log): (ClusterState, Log) = (ClusterState::default(), (1..).zip(entries).collect());
        lines.extend(replay(&format!("seed {seed}"), &mut state, &log));
        converted += converts_at_each_request(&format!("seed {seed}"), &log);
        if state != Backup::load(&dir.path().join(format!("{seed}.backup"))).unwrap().state {
            different.push(seed);
        }
    }
    compare(&recording(release, "replayed-sequences.txt"), &lines, different.is_empty());
    assert!(converted > 20, "only {converted} settled states");
    assert!(different.is_empty(), "seeds {different:?} end in another state than in {release}");
}

/// From the master's snapshot to the backup that it made at the end.
pub fn replays_log(release: &str) {
    let dir = unpack(release, "data.tar.xz");
    let master = dir.path().join("master");
    let expected = Backup::load(&dir.path().join("cluster.backup")).unwrap().state;
    let mut segments: Vec<_> =
        fs::read_dir(master.join("log")).unwrap().map(|it| it.unwrap().path()).collect();
    segments.sort();
    let bytes: Vec<Vec<u8>> = segments.iter().map(|path| fs::read(path).unwrap()).collect();
    // Without its log, the master has the state of its snapshot.
    segments.iter().for_each(|path| fs::remove_file(path).unwrap());
    let mut state = Survivor::open(&master).unwrap().contents.state;
    let log =
        bytes.iter().flat_map(|segment| entries_in(segment, state.index + 1..=expected.index)).collect();
    let lines = replay("log", &mut state, &log);
    let is_same = state == expected;
    compare(&recording(release, "replayed-log.txt"), &lines, is_same);
    assert!(is_same, "the log ends in another state than in {release}");
    converts("the log", &state);
}

/// Returns the number of settled states.
fn converts_at_each_request(name: &str, log: &Log) -> usize {
    let (mut state, mut settled) = (ClusterState::default(), 0);
    for (index, entry) in log.iter().filter_map(|(index, entry)| Some((index, entry.as_ref()?))) {
        if entry
            .commands
            .iter()
            .any(|it| matches!(it, Command::StartDeployment(start) if start.origin.is_some()))
        {
            settled += usize::from(converts(&format!("{name}, before entry {index}"), &state));
        }
        apply(&mut state, *index, entry);
    }
    settled + usize::from(converts(name, &state))
}

/// Returns a line for each refused command and each checkpoint.
fn replay(name: &str, state: &mut ClusterState, log: &Log) -> Vec<String> {
    assert!(log.len() > CHECKPOINTS, "{name} has only {} entries", log.len());
    let mut lines = Vec::new();
    for (at, (index, entry)) in log.iter().enumerate() {
        if let Some(entry) = entry {
            // The reasons are not stored, so their names may change.
            for (command, _) in apply(state, *index, entry).refusals {
                lines.push(format!("{name}, entry {index}: refuses command {command}"));
            }
        }
        state.index = *index;
        if (log.len() - 1 - at).is_multiple_of(log.len() / CHECKPOINTS) {
            lines.push(format!("{name}, entry {index}: digest {:016x}", digest(state)));
        }
    }
    lines
}

/// Writes the file first if it does not exist, `PLATFORMD_WRITE_GOLDEN` is set, and the replay has ended as in the release.
fn compare(file: &Path, lines: &[String], ends_alike: bool) {
    if ends_alike && std::env::var_os("PLATFORMD_WRITE_GOLDEN").is_some() && !file.exists() {
        fs::write(file, lines.join("\n") + "\n").unwrap();
    }
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let mut last_equal = "the start";
    for (recorded, found) in text.lines().zip(lines) {
        assert_eq!(found, recorded, "the replay differs from {} after '{last_equal}'", file.display());
        last_equal = recorded;
    }
    assert_eq!(lines.len(), text.lines().count(), "{}", file.display());
}

/// The contents of frames whose header begins with their length. Zeros may follow the last one.
fn frames(mut bytes: &[u8], header_bytes: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
        let frame;
        (frame, bytes) = bytes[header_bytes..].split_at(length);
        (length > 0).then_some(frame)
    })
}

/// Reads the segment of a single master, which never takes an entry back.
fn entries_in(segment: &[u8], indexes: std::ops::RangeInclusive<u64>) -> Log {
    #[derive(Deserialize)]
    enum Record {
        Entry {
            index: u64,
            content: Content,
        },
        #[serde(alias = "Header", alias = "Vote", alias = "Purge", alias = "Committed", alias = "Synced")]
        Other(IgnoredAny),
    }
    #[derive(Deserialize)]
    enum Content {
        Blank,
        Commands(Vec<u8>),
        Membership(IgnoredAny),
    }
    let records = frames(segment.strip_prefix(b"PDWAL001").unwrap(), 8);
    let entries = records.filter_map(|record| match rmp_serde::from_slice(record).unwrap() {
        Record::Entry { index, content } if indexes.contains(&index) => Some((index, content)),
        _ => None,
    });
    let decode = |content| match content {
        Content::Commands(bytes) => Some(codec::decode_entry(&bytes).unwrap()),
        Content::Blank | Content::Membership(_) => None,
    };
    entries.map(|(index, content)| (index, decode(content))).collect()
}
