//! What `init` and `join` write, and what they leave alone.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use platformd::api::wire::join::JoinToken;
use platformd::testkit::stop_listening;

use super::*;

#[test]
fn init_writes_a_cluster_that_needs_credentials_and_changes_nothing_when_repeated() {
    let machine = Machine::new();
    let taken = TcpListener::bind(&machine.https).unwrap();
    machine.set_up(&["init"]).expect_error(4, "--https-port");
    assert_eq!(machine.files().len(), 0);
    stop_listening(taken);

    let output = machine.set_up(&["init"]).expect_success();
    assert!(output.contains("Recovery key") && output.contains("platformd.toml master"), "{output}");
    for secret in [CLUSTER_SECRET, AGENT_KEY, "etc/platformd/credentials", "config/platformd/contexts.json"] {
        assert_eq!(machine.path(secret).metadata().unwrap().permissions().mode() & 0o777, 0o600, "{secret}");
    }
    let unit = machine.read("etc/systemd/system/platformd-agent.service");
    assert!(unit.contains(&format!("--config {} agent", machine.path(SETTINGS).display())), "{unit}");
    let token = output.split_whitespace().find_map(|word| JoinToken::parse(word).ok()).unwrap();
    let before = machine.files();
    for (path, bytes) in &before {
        assert!(!String::from_utf8_lossy(bytes).contains(&token.secret), "{path:?} has the join token");
    }

    let again = machine.set_up(&["init"]).expect_success();
    assert!(again.contains("set up already") && !again.contains("Recovery key"), "{again}");
    assert!(machine.files() == before, "the second run has changed a file");

    let (master, _agent) = (machine.start_master(), machine.start_agent());
    assert_eq!(get(&machine.http, "/v2/apps").unwrap().status, 401);
    assert_eq!(machine.list("agents")[0]["id"], machine.agent_id());

    drop(master);
    fs::remove_dir_all(machine.path(MASTER_DIR)).unwrap();
    machine.set_up(&["init"]).expect_error(3, "restore a backup");
}

#[test]
fn init_keeps_files_of_another_installation() {
    let others = [
        SETTINGS,
        CLUSTER_SECRET,
        "var/lib/platformd/master/identity.json",
        AGENT_KEY,
        "etc/systemd/system/platformd-agent.service",
    ];
    for other in others {
        let machine = Machine::new();
        fs::create_dir_all(machine.path(other).parent().unwrap()).unwrap();
        fs::write(machine.path(other), "# mine\n").unwrap();
        let before = machine.files();
        machine.set_up(&["init"]).expect_error(3, "another installation");
        assert_eq!(machine.files(), before, "{other}");
    }
}

#[test]
fn init_continues_after_an_interruption() {
    let machine = Machine::new();
    machine.set_up(&["init"]).expect_success();
    let (secret, agent) = (machine.read(CLUSTER_SECRET), machine.agent_id());
    // As if it had been killed before it printed the recovery key.
    fs::write(machine.path("etc/platformd/init.unfinished"), "").unwrap();
    assert!(machine.set_up(&["init"]).expect_success().contains("Recovery key"));
    assert_eq!((machine.read(CLUSTER_SECRET), machine.agent_id()), (secret, agent));
    assert!(!machine.path("etc/platformd/init.unfinished").exists());
    let logins: Value = serde_json::from_str(&machine.read("config/platformd/contexts.json")).unwrap();
    assert_eq!(logins["contexts"].as_object().unwrap().len(), 2, "the earlier login stays");
}

#[test]
fn join_refuses_bad_tokens_and_can_be_repeated() {
    let (first, _master, token) = Machine::first();
    let short_lived = first.create_token(&["--ttl", "1s"]);
    let machine = Machine::new();
    let join = |token: &str| machine.set_up(&["join", token]);
    let changed = |change: fn(&mut JoinToken)| {
        let mut parsed = JoinToken::parse(&token).unwrap();
        change(&mut parsed);
        parsed.encode()
    };
    join("hello").expect_error(2, "not a join token");
    join(&token[..token.len() - 4]).expect_error(2, "incomplete");
    machine.set_up(&["join", &token, "--master"]).expect_error(2, "for agents");
    join(&changed(|token| token.fingerprint.0[0] ^= 1)).expect_error(1, "nothing was sent");
    assert_eq!(machine.files().len(), 0);
    join(&changed(|token| token.secret.push('x'))).expect_error(1, "unknown");
    let as_master = changed(|token| token.role = platformd::state::joins::JoinRole::Master);
    machine.set_up(&["join", &as_master, "--master"]).expect_error(1, "has the role agent");

    let names = || {
        let listed = first.run(&["token", "list"]).expect_success();
        listed
            .split_whitespace()
            .filter(|word| word.starts_with("join-"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    eventually("a token expires", || (names().len() == 1).then_some(()));
    join(&short_lived).expect_error(1, "expired");
    first.run(&["token", "create", "--join", "master", "--ttl", "2d"]).expect_error(1, "1s to 1d");

    join(&token).expect_success();
    assert!(!machine.path(CLUSTER_SECRET).exists() && !machine.read(AGENT_KEY).contains("platformd-agent-1"));
    first.run(&["token", "revoke", &names()[0]]).expect_success();
    Machine::new().set_up(&["join", &token]).expect_error(1, "revoked");
    let before = machine.files();
    assert!(join(&token).expect_success().contains("already"));
    join(&changed(|token| token.fingerprint.0[0] ^= 1)).expect_error(3, "another cluster");
    machine.set_up(&["init"]).expect_error(3, "is an agent");
    assert_eq!(machine.files(), before);
}

#[test]
fn names_a_mounted_link_that_leads_out_of_a_project() {
    let (first, _master, _) = Machine::first();
    fs::create_dir(first.path("shop")).unwrap();
    fs::write(first.path("private.key"), "key").unwrap();
    std::os::unix::fs::symlink("../private.key", first.path("shop/conf")).unwrap();
    let file = first.path("shop/compose.yaml");
    for (source, is_named) in [("./conf", true), ("../private.key", false)] {
        fs::write(
            &file,
            format!("services: {{web: {{image: web.invalid/web, volumes: ['{source}:/conf:ro']}}}}"),
        )
        .unwrap();
        let ended = first.run(&["deploy", "--dry-run", file.to_str().unwrap()]);
        assert_eq!((ended.code, ended.stdout.contains("private.key is sent")), (0, is_named), "{ended:?}");
    }
}
