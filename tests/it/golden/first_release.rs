//! Reads the golden files of release fcb3dba, in which commands and fields have other names.

use platformd::agent::TaskRecord;
use platformd::domain::{AgentConditions, AgentId, TaskId, Timestamp};
use platformd::state::{Command, LogEntry, codec};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{an_agent, copy, golden, later_commands, roles_and_preferences, start, version_1_commands};
use platformd::store::StateStore;

fn entry(name: &str) -> LogEntry {
    codec::decode("log entry", &std::fs::read(golden("fcb3dba").join(name)).unwrap()).unwrap()
}

#[test]
fn reads_log_entries() {
    assert_eq!(entry("entry-1.bin"), version_1_commands());
    assert_eq!(entry("entry-2.bin"), roles_and_preferences());
    assert_eq!(entry("entry-moves.bin"), later_commands());
    let conditions =
        AgentConditions { disk_pressure: Some("its disk is full".into()), runtime_unavailable: None };
    let commands = [Command::SetAgentConditions { agent: AgentId::new("agent-1"), conditions }];
    assert_eq!(entry("entry-hindrances.bin").commands, commands);
    assert_eq!(entry("entry-may-run.bin").commands, commands);
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_from_data_directory() {
    let dir = TempDir::new().unwrap();
    copy(&golden("fcb3dba/data-1"), dir.path());
    let raft = start(dir.path()).await;
    let state = raft.store().consistent_snapshot().await.unwrap();
    for name in (0..10).flat_map(|n| [format!("before-{n}"), format!("after-{n}")]) {
        let row = state.agents.get(&AgentId::new(name.as_str()));
        assert_eq!(row.map(|row| &*row.info), Some(&an_agent(&name)), "{name}");
    }
    raft.shutdown().await;
}

fn decode<T: serde::de::DeserializeOwned>(value: &Value) -> T {
    codec::decode("value", &codec::encode(value)).unwrap()
}

#[test]
fn reads_why_task_has_to_stop() {
    let record = TaskRecord::with_id_only(&TaskId::new("web.1"), "boot", Timestamp::from_millis(1));
    let mut stored = serde_json::to_value(record).unwrap();
    for (stop, reason) in [
        (json!(null), None),
        (json!("scaled down"), Some("scaled down")),
        (json!({"Wanted": {"reason": "scaled down"}}), Some("scaled down")),
        (
            json!({"Unhealthy": {"cause": "500"}}),
            Some("Task was killed since health check failed. Reason: 500"),
        ),
    ] {
        stored["stop"] = stop;
        assert_eq!(decode::<TaskRecord>(&stored).stop.as_deref(), reason);
    }
}
