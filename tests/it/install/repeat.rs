//! `init` and `join` on a machine that is set up.

use serde_json::json;

use super::*;

#[test]
fn applies_allow_and_address_and_refuses_other_ports() {
    let (mut first, master, _) = Machine::first();
    let agent = first.start(&["agent", "--runtime", "process", "--proxy", "off"]);
    wait_for_ready(&first.agent, 200);
    first.deploy(&json!({"id": "/nap", "cmd": "exec sleep 600", "cpus": 0.1, "mem": 16}));
    let line = first.read(SETTINGS).lines().position(|line| line.starts_with("# allow")).unwrap() + 1;
    let advice = format!("write allow = \"exec\" in line {line} of {}", first.path(SETTINGS).display());
    first.run(&["exec", "nap", "--", "true"]).expect_error(1, &advice);

    first.set_up(&["init", "--allow", "sudo"]).expect_error(2, "unknown option");
    assert!(first.set_up(&["init", "--no-agent"]).stderr.contains("--no-agent has no effect"));
    first.set_up(&["init", "--datacenter", "west"]).expect_error(2, "is named dc1");
    first.set_up(&["init", "--address", "::1"]).expect_error(2, "advertise-cluster");
    let port = std::mem::replace(&mut first.cluster, free_addresses(1).remove(0));
    first.set_up(&["init"]).expect_error(2, "cluster and advertise-cluster below [master]");
    first.cluster = port;

    first.set_up(&["init", "--attributes", "rack"]).expect_error(2, "expected 'rack:r1;zone:a'");
    let changed = first.set_up(&["init", "--allow", "exec", "--attributes", "rack:r7"]).expect_success();
    assert!(changed.contains("Changed"));
    drop(agent);
    let _agent = first.start(&["agent", "--runtime", "process", "--proxy", "off"]);
    eventually("exec is allowed", || (first.run(&["exec", "nap", "--", "true"]).code == 0).then_some(()));
    assert!(first.run(&["agents", "list"]).expect_success().contains("rack:r7"));
    drop(master);

    first.set_up(&["init", "--address", "127.0.0.2"]).expect_success();
    let (settings, port) = (first.read(SETTINGS), first.cluster.rsplit(':').next().unwrap());
    for key in ["masters", "join", "advertise-cluster"] {
        assert!(settings.contains(&format!("\n{key} = \"127.0.0.2:{port}\"")), "{settings}");
    }
    assert!(
        settings.contains("hostname = \"127.0.0.2\"") && settings.contains("\nallow = \"exec\""),
        "{settings}"
    );
}

#[test]
fn doctor_and_leave_name_a_copy_of_a_machine() {
    let (first, _master, token) = Machine::first();
    let (original, copy) = (Machine::new(), Machine::new());
    original.set_up(&["join", &token]).expect_success();
    let _agent = original.start_agent();
    for (path, bytes) in original.files() {
        let path = copy.root.path().join(path.strip_prefix(original.root.path()).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        platformd::env::fs::write_atomic(&path, &bytes).unwrap();
    }
    let roots = [&original, &copy].map(|it| it.root.path().to_str().unwrap());
    fs::write(
        copy.path(SETTINGS),
        copy.read(SETTINGS).replace(roots[0], roots[1]).replace(&original.agent, &copy.agent),
    )
    .unwrap();
    let unit = "etc/systemd/system/platformd-agent.service";
    fs::write(copy.path(unit), copy.read(unit).replace(roots[0], roots[1])).unwrap();
    let _copied_agent = copy.spawn_agent(&[]);
    eventually("doctor names the copy", || {
        let findings = copy.run(&["--config", copy.path(SETTINGS).to_str().unwrap(), "doctor"]).stdout;
        findings.contains("this data directory is a copy").then_some(())
    });
    copy.run(&["leave", "--root", roots[1]]).expect_error(3, "platformd leave --local");
    copy.run(&["leave", "--local", "--root", roots[1]]).expect_success();
    copy.set_up(&["join", &token]).expect_success();
    let _new_agent = copy.start_agent();
    assert_eq!(first.list("agents").iter().filter(|agent| agent["status"] == "ready").count(), 2);
}

#[test]
fn last_master_to_join_prints_a_login_for_all() {
    let (first, _master, _) = Machine::first();
    let (second, _second_master) = first.add_master(&[]);
    let third = Machine::new();
    let output = third.set_up(&["join", &first.create_token(&["master"]), "--master"]).expect_success();
    assert!([&first, &second, &third].iter().all(|it| output.contains(&it.https)), "{output}");
}

#[test]
fn refuses_a_join_token_that_a_foreign_certificate_would_break() {
    let (first, master, _) = Machine::first();
    drop(master);
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (chain, key) = (first.path("chain.pem"), first.path("key.pem"));
    fs::write(&chain, own.cert.pem()).unwrap();
    platformd::env::fs::write_atomic(&key, own.signing_key.serialize_pem().as_bytes()).unwrap();
    let _master =
        first.start(&["master", "--tls-cert", chain.to_str().unwrap(), "--tls-key", key.to_str().unwrap()]);
    wait_for_ready(&first.http, 200);
    first.as_admin(&["token", "create", "--join"]).expect_error(1, "Remove tls-cert");
}
