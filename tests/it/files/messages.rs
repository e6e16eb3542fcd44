//! Usual mistakes in settings, definitions and password files get a message that names them.

use std::path::Path;

use platformd::api::Credentials;
use platformd::domain::{AgentId, TaskState, TaskStatus};
use platformd::settings::SettingsFile;
use platformd::state::Command;
use serde_json::json;

use super::{Files, Master};

#[test]
fn says_what_is_wrong_with_a_setting() {
    let files = Files::new();
    for (text, part) in [
        (
            "[master]\n[agent]\nacme-email = \"a@b\"",
            "line 3, column 1: unknown field `acme-email`; it belongs below [master]",
        ),
        ("acme-email = \"a@b\"", "it belongs below [master]"),
        ("[master]\nagent_timeout = \"20s\"", "did you mean 'agent-timeout'?"),
        ("[agent]\nmasters = [\"a:5050\"]", "\"a:5050,b:5050\""),
        ("[master]\nagent-timeout = 20", "\"20s\""),
        ("[master]\ndns = false", "\"off\""),
    ] {
        let error =
            SettingsFile::load(Some(Path::new(&files.write("a.toml", text)))).unwrap_err().to_string();
        assert!(error.contains(part) && error.len() < 200, "{error}");
    }
}

#[test]
fn warns_about_a_hash_in_place_of_a_password() {
    let credentials = Credentials::parse("ann:word\nbob:$apr1$salt$hash\n").unwrap();
    assert!(matches!(credentials.warnings(), [only] if only.starts_with("line 2: this looks like a hash")));
}

#[tokio::test(flavor = "multi_thread")]
async fn says_what_is_wrong_with_a_definition() {
    let master = Master::start().await;
    for line in ["labels:\n  PLATFORMD_0_HOST: *.example.com", "cmd: echo a: b", "env:\n  A: {{ value }}"] {
        let ended = master.deploy(&format!("id: a\n{line}\n")).await;
        assert!(ended.1.contains("put the value in quotes"), "{line}: {ended:?}");
    }
    let env: serde_json::Map<_, _> = (0..7_000).map(|at| (format!("V{at}"), json!(""))).collect();
    for (fields, part) in [
        (json!({"id": "a", "cmd": "x", "env": env}), "more than 2048 entries"),
        (json!({"id": "a", "container": {"docker": {"image": "a\nb"}}}), "control character"),
        (json!({"id": "a", "cmd": "x", "secrets": {"a": {"source": "a\nb"}}}), "control character"),
    ] {
        let ended = master.deploy(&fields.to_string()).await;
        assert!(ended.0 != 0 && ended.1.contains(part), "{part}: {}", ended.1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn newline_in_a_definition_starts_no_line() {
    let master = Master::start().await;
    master.api.agent("a1");
    let app = json!({"id": "a", "cmd": "true\nforged", "constraints": [["rack", "IS", "x"], ["zone", "LIKE", "a\nforged"]]});
    master.deploy(&app.to_string()).await.expect(0, &[]);
    let status = TaskStatus::new(TaskState::Failed, master.api.state().now, "no secret x\nforged");
    let statuses = vec![(master.api.run("/a", "a1").remove(0), status)];
    master.api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    for line in ["status", "status a", "explain a"] {
        let output = master.run(line, "").await.expect(0, &[]);
        assert!(!output.contains("\nforged"), "{line}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_gets_its_network_from_a_flag() {
    let master = Master::start().await;
    for (flags, mode) in [
        ("@daily --image x --network bridge", "container/bridge"),
        ("@daily --mem 64", "container/bridge"),
        ("@daily --network host", "host"),
    ] {
        master.run(&format!("job schedule a {flags}"), "").await.expect(0, &[]);
        assert_eq!(master.api.get("/v1/jobs/a").await.json()["run"]["networks"][0]["mode"], mode);
    }
}
