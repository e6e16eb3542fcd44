//! What an operator sees while a majority of the masters is down.

use super::*;

#[test]
fn commands_that_look_answer_from_the_copy_with_the_password() {
    let (first, _first_master, _) = Machine::first();
    let _agent = first.start_agent();
    let others = [Machine::new(), Machine::new()];
    let masters = others.each_ref().map(|machine| {
        machine
            .set_up(&["join", &first.create_token(&["master"]), "--master", "--no-agent"])
            .expect_success();
        machine.start_master()
    });
    eventually("three masters vote", || {
        (first.list("members").iter().filter(|it| it["isVoter"] == true).count() == 3).then_some(())
    });
    first
        .run(&["run", "--name", "nap", "--cpus", "0.1", "--", "echo awake; exec sleep 1000"])
        .expect_success();
    let status = first.run(&["status"]).expect_success();
    assert!(!status.contains("never registered"), "masters need no agent: {status}");
    drop(masters);
    wait_for_ready(&first.http, 503);

    first.run(&["ps"]).expect_error(1, "--http-credentials with /etc/platformd/credentials");
    let (settings, password) = (first.path(SETTINGS), first.path("etc/platformd/credentials"));
    let (settings, password) = (settings.to_str().unwrap(), password.to_str().unwrap());
    let expect_copy = |ended: Ended, code: i32, part: &str| {
        assert!(ended.code == code && ended.stdout.matches(part).count() == 1, "{part}: {ended:?}");
        assert_eq!(
            ended.stderr.matches("there is no leader; this is the copy of master").count(),
            1,
            "{ended:?}"
        );
    };
    let looks: [(&[&str], _, _); 6] = [
        (&["status"], 1, "1 of 3 reachable, leader none\nAgents: "),
        (&["status", "nap"], 0, "App:          /nap"),
        (&["ps"], 0, "/nap"),
        (&["ps", "nap"], 0, "running"),
        (&["agents", "list"], 0, "ready"),
        (&["logs", "nap"], 0, "awake"),
    ];
    std::thread::scope(|scope| {
        for (command, code, part) in looks {
            // With the password, and with a login by a user who can read the files of the master.
            for flags in [["--http-credentials", password], ["--config", settings]] {
                let first = &first;
                scope.spawn(move || expect_copy(first.run(&[command, &flags].concat()), code, part));
            }
        }
    });

    // The password of this machine's master is not for another cluster.
    let stranger = Machine::new();
    stranger.set_up(&["init"]).expect_success();
    first
        .run(&["ps", "--config", stranger.path(SETTINGS).to_str().unwrap()])
        .expect_error(1, "cannot be verified");
}

#[test]
fn leader_without_a_majority_refuses_tokens_before_its_lease_ends() {
    let first = Machine::new();
    first.set_up(&["init"]).expect_success();
    let _leader = first.start(&["master", "--election-timeout", "5s"]);
    wait_for_ready(&first.http, 200);
    let others = [Machine::new(), Machine::new()];
    let masters = others.each_ref().map(|machine| {
        machine.set_up(&["join", &first.create_token(&["master"]), "--master"]).expect_success();
        machine.start_master()
    });
    eventually("three masters vote", || {
        (first.list("members").iter().filter(|it| it["isVoter"] == true).count() == 3).then_some(())
    });
    let token = first.run(&["token", "create", "probe", "--role", "viewer"]).expect_success();
    let authorization = format!("Bearer {}", token.trim());
    let whoami =
        || crate::spawned::http(&first.http, "GET", "/v1/whoami", &[("Authorization", &authorization)], "");
    assert_eq!(whoami().unwrap().status, 200);
    drop(masters);
    // A confirmation is valid for 800 ms, and the lease for 10 s.
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(whoami().unwrap().status, 503);
}
