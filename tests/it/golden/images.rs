//! Log entries about the images of versions.

use platformd::domain::image::PullResult;
use platformd::domain::{ImageDigests, PinnedImages};

use super::*;

#[test]
fn reads_log_entry_with_image_digests() {
    let app = AppId::parse("/web").unwrap();
    let digests = ImageDigests::from([("web:1".to_owned(), format!("sha256:{}", "0f".repeat(32)))]);
    let version = SpecVersion(Timestamp::from_millis(1_767_225_600_000));
    let content = AppVersion {
        app: app.clone(),
        spec: RunSpec::default(),
        last_scaling: version,
        last_config_change: version,
        keys_index: 0,
    };
    let change = AppChange {
        app: app.clone(),
        expected: None,
        content: Some(Box::new(content)),
        same_as: None,
        images: Some(PinnedImages { digests: digests.clone(), is_restored: true }),
        order: None,
    };
    let start = StartDeployment {
        id: DeploymentId::new("d1"),
        version,
        plan: Plan::default(),
        changes: vec![change],
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: true,
        secrets: Vec::new(),
        request: None,
        is_rollback: true,
        failed: None,
        origin: None,
    };
    let task = TaskId::new("web.instance-00000000-0000-4000-8000-000000000001._app.1");
    let commands = vec![
        Command::StartDeployment(Box::new(start)),
        Command::PinImages { agent: AgentId::new("agent-1"), task, digests },
        Command::ExtendDeadline { app },
    ];
    let entry = LogEntry { at: version.0, commands };
    let bytes = read_or_write("entry-images.bin", &codec::encode(&entry));
    let read: LogEntry = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, entry);
}

#[test]
fn reads_log_entry_with_pulls() {
    let config = SpecVersion(Timestamp::from_millis(1_767_225_600_000));
    let digests = ImageDigests::from([("web:1".to_owned(), format!("sha256:{}", "0f".repeat(32)))]);
    let commands = [Ok(digests), Err("manifest unknown".to_owned())].map(|outcome| {
        let task = TaskId::new("web.instance-00000000-0000-4000-8000-000000000001._app.1");
        Command::RecordPull {
            agent: AgentId::new("agent-1"),
            result: Box::new(PullResult { task, config, outcome }),
        }
    });
    let entry = LogEntry { at: config.0, commands: commands.into() };
    let bytes = read_or_write("entry-pulls.bin", &codec::encode(&entry));
    assert_eq!(codec::decode::<LogEntry>("log entry", &bytes).unwrap(), entry);
}
