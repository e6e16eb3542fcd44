//! `platformd doctor`.

use std::net::TcpListener;

use super::*;

/// Each finding in one line with its fix, and with single blanks.
fn findings(ended: &Ended) -> Vec<String> {
    let mut findings: Vec<String> = Vec::new();
    for line in ended.stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")) {
        match findings.last_mut().filter(|_| line.starts_with("fix:")) {
            Some(finding) => *finding = format!("{finding} {line}"),
            None => findings.push(line),
        }
    }
    findings.retain(|line| !line.starts_with(|first: char| first.is_ascii_digit()));
    findings
}

#[track_caller]
fn expect(ended: &Ended, code: i32, expected: &[(&str, &str)]) {
    let findings = findings(ended);
    assert_eq!(ended.code, code, "{findings:#?}");
    for (start, part) in expected {
        let is_found = findings.iter().any(|line| line.starts_with(start) && line.contains(part));
        assert!(is_found, "{start:?} with {part:?} is missing in {findings:#?}");
    }
    assert!(findings.iter().all(|line| line.starts_with("ok ") != line.contains(" fix: ")), "{findings:#?}");
}

#[test]
fn reports_findings_with_fixes_with_and_without_a_cluster() {
    let machine = Machine::new();
    machine.set_up(&["init"]).expect_success();
    let (dns, socket) = (free_addresses(1).remove(0), machine.path("no-docker.sock"));
    let settings = machine
        .read(SETTINGS)
        .replace("[agent]\n", &format!("[agent]\ndns = {dns:?}\ndocker-socket = {socket:?}\n"));
    fs::write(machine.path(SETTINGS), &settings).unwrap();
    let file = machine.path(SETTINGS);
    let doctor = || machine.run(&["--config", file.to_str().unwrap(), "doctor"]);

    let other_program = TcpListener::bind(&machine.cluster).unwrap();
    let without_cluster = [
        ("ok settings", "a master and an agent"),
        ("PROBLEM ports", &format!("process {}, has {}", std::process::id(), machine.cluster)),
        ("PROBLEM ports", "systemctl start platformd-agent"),
        ("warning Docker", "no-docker.sock"),
        ("not checked backups", "backup-dir"),
        ("not checked masters", "platformd login"),
    ];
    let ended = doctor();
    expect(&ended, 1, &without_cluster);
    for check in ["clock", "fsync", "disk", "cgroups", "open files", "DNS", "plain HTTP"] {
        assert!(ended.stdout.contains(&format!(" {check} ")), "{check} is missing: {}", ended.stdout);
    }
    drop(other_program);

    let master = machine.start_master();
    let agent = ["--config", file.to_str().unwrap(), "agent", "--runtime", "process", "--proxy", "off"];
    let _agent = Process::start_after("unset PLATFORMD_DNS; ulimit -n 900", &agent);
    wait_for_ready(&machine.agent, 200);
    let running = [
        ("ok ports", machine.https.as_str()),
        ("warning open files", "the running agent may open only 900"),
        ("warning masters", "add 2 more"),
        ("ok plain HTTP", "loopback"),
        ("warning backups", "is on the disk of the master"),
        ("ok cluster", "no problem"),
        ("ok agent", "is registered"),
    ];
    expect(&doctor(), 7, &running);

    drop(master);
    wait_for_ready(&machine.agent, 503);
    expect(&doctor(), 1, &[("PROBLEM agent", "is not registered")]);
    machine
        .run(&["recover", "--yes", "--data-dir", machine.path(super::MASTER_DIR).to_str().unwrap()])
        .expect_success();
    let _master = machine.start_master();
    wait_for_ready(&machine.agent, 200);
    expect(&doctor(), 7, &[("warning cluster", "the brake is on")]);

    fs::write(&file, settings + "colour = 1\n").unwrap();
    expect(&doctor(), 1, &[("PROBLEM settings", "colour"), ("not checked backups", "on a master")]);
}

#[test]
fn join_and_doctor_read_settings_however_they_are_saved() {
    let (_first, _master, token) = Machine::first();
    let machine = Machine::new();
    machine.set_up(&["join", &token]).expect_success();
    let (file, text) = (machine.path(SETTINGS), machine.read(SETTINGS));
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{text}").into_bytes(), utf16] {
        fs::write(&file, bytes).unwrap();
        machine.set_up(&["join", &format!("\u{feff}{token}")]).expect_success();
        let found = findings(&machine.run(&["--config", file.to_str().unwrap(), "doctor"]));
        assert!(found.iter().any(|it| it.starts_with("ok settings") && it.contains("an agent")), "{found:?}");
    }
}
