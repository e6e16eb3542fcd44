//! Masters that join.

use super::*;

#[test]
fn second_master_votes_once_a_third_has_joined() {
    let (first, first_master, _) = Machine::first();
    let agent = first.start_agent();
    let voters = || {
        let members = first.list("members");
        let voters = members.iter().filter(|it| it["isVoter"] == true && it["isReachable"] == true).count();
        (voters, members.len())
    };
    let (second, third) = (Machine::new(), Machine::new());
    let token = first.create_token(&["master"]);
    second.set_up(&["join", &token]).expect_error(2, "add --master");
    second.set_up(&["join", &token, "--master"]).expect_success();
    third.set_up(&["join", &token, "--master"]).expect_error(1, "works for one master only");
    assert!(!third.path(CLUSTER_SECRET).exists());

    // As if the response had been lost.
    for file in [SETTINGS, CLUSTER_SECRET] {
        fs::remove_file(second.path(file)).unwrap();
    }
    fs::write(second.path("etc/platformd/join.unfinished"), "").unwrap();
    second.set_up(&["join", &token, "--master"]).expect_success();
    for file in [CLUSTER_SECRET, "etc/platformd/credentials"] {
        assert_eq!(second.read(file), first.read(file));
    }

    let second_master = second.start_master();
    assert_eq!(voters(), (1, 2));
    drop(second_master);
    first.run(&["kv", "put", "written", "alone"]).expect_success();
    let _second_master = second.start_master();

    // An agent's machine can become a master, too.
    third.set_up(&["join", &first.create_token(&[])]).expect_success();
    third.set_up(&["join", &first.create_token(&["master"]), "--master"]).expect_success();
    let _third_master = third.start_master();
    eventually("three masters vote", || (voters() == (3, 3)).then_some(()));

    // The agent's settings name only the first master.
    eventually("the agent knows all masters", || {
        (first.key()["masters"]["addresses"].as_array().unwrap().len() == 3).then_some(())
    });
    drop((first_master, agent));
    let _agent = first.start_agent();

    // Without its data, the first master creates no other cluster, and takes its earlier place.
    fs::remove_dir_all(first.path(MASTER_DIR)).unwrap();
    let _first_master = first.start_master();
    eventually("three masters vote again", || (voters() == (3, 3)).then_some(()));
    assert_eq!(first.run(&["kv", "get", "written"]).expect_success().trim(), "alone");
}

#[test]
fn sets_up_masters_without_agents() {
    let (first, second) = (Machine::new(), Machine::new());
    let output = first.set_up(&["init", "--no-agent"]).expect_success();
    let _first_master = first.start_master();
    second.set_up(&["join", &first.create_token(&[]), "--no-agent"]).expect_error(2, "join with --master");
    let joined =
        second.set_up(&["join", &first.create_token(&["master"]), "--master", "--no-agent"]).expect_success();
    let login =
        format!("platformd login https://{},https://{} --fingerprint sha256:", first.https, second.https);
    assert!(joined.contains(&login), "{joined}");
    let _second_master = second.start_master();
    let agent_unit = "etc/systemd/system/platformd-agent.service";
    for (machine, output) in [(&first, output), (&second, joined)] {
        assert!(output.contains(".toml master\n") && !output.contains(".toml agent\n"), "{output}");
        assert!(!machine.path(agent_unit).exists());
    }
    assert_eq!((first.list("members").len(), first.list("agents").len()), (2, 0));

    let settings = first.read(SETTINGS);
    let (start, end) = (settings.find("# [agent]").unwrap(), settings.find("\n[master]").unwrap());
    let table: String = settings[start..end].lines().map(|line| format!("{}\n", &line[2..])).collect();
    fs::write(first.path(SETTINGS), [&settings[..start], &table, &settings[end..]].concat()).unwrap();
    first.set_up(&["init", "--no-agent"]).expect_success();
    assert!(first.path(agent_unit).exists());
    let _agent = first.start_agent();
    assert_eq!(first.list("agents").len(), 1);
}

#[test]
fn removed_master_joins_again_and_keeps_its_earlier_state() {
    let (first, _master, _) = Machine::first();
    let (second, mut removed) = first.add_master(&[]);
    eventually("it has the state", || second.path(MASTER_DIR).join("ca.pem").exists().then_some(()));
    let join = || second.set_up(&["join", &first.create_token(&["master"]), "--master"]).expect_success();
    assert!(join().contains("has joined already"), "a member without a vote was not removed");
    first.run(&["members", "remove", &second.cluster]).expect_success();
    assert!(join().contains("had been removed"));
    removed.wait();
    let _master = second.start_master();
    let kept = second.path("var/lib/platformd/master.removed").read_dir().unwrap().next().unwrap().unwrap();
    assert!(kept.path().join("master/identity.json").exists());
}
