//! Registration, reachability and conditions of agents.

use super::*;

#[test]
fn ignores_unchanged_agent_registration() {
    let mut test_cluster = TestCluster::with_agents(1);
    assert_eq!(test_cluster.record(vec![an_agent("a1").register()]).events, []);
    let later = test_cluster.record(vec![an_agent("a1").run(2).register()]);
    assert_eq!(agent_changes(&later), [AgentChange::Registered]);
}

#[test]
fn tracks_index_of_last_agent_change() {
    let mut test_cluster = TestCluster::with_agents(1);
    let is_unchanged_since =
        |test_cluster: &TestCluster, index| test_cluster.state.agents_unchanged_since(index);
    let joined = test_cluster.state.index;
    test_cluster.record(vec![
        an_agent("a1").register(),
        Command::CollectGarbage { requests_before: Timestamp::default() },
    ]);
    assert!(test_cluster.state.index > joined && is_unchanged_since(&test_cluster, joined), "unchanged");
    let before = test_cluster.state.index;
    test_cluster.record(vec![an_agent("a1").run(2).register()]);
    assert!(
        !is_unchanged_since(&test_cluster, before)
            && is_unchanged_since(&test_cluster, test_cluster.state.index),
        "another run"
    );
    let before = test_cluster.state.index;
    test_cluster.record(vec![an_agent("a2").register()]);
    assert!(!is_unchanged_since(&test_cluster, before), "another agent");
}

#[test]
fn rejects_registration_of_earlier_agent_run() {
    let mut test_cluster = TestCluster::with_agents(0);
    test_cluster.record(vec![an_agent("a1").run(2).register()]);
    let applied = test_cluster.record(vec![an_agent("a1").run(1).register()]);
    assert_eq!(applied.refusal(), Some(&Refusal::AgentRunSuperseded(AgentId::new("a1"))));
}

#[test]
fn accepts_original_agent_after_its_copy() {
    let mut test_cluster = TestCluster::with_agents(0);
    let register = |data_dir_id: &str, run: u64| {
        let mut command = an_agent("a1").run(run).register();
        if let Command::RegisterAgent { info, .. } = &mut command {
            info.incarnation.data_dir_id = data_dir_id.to_owned();
            info.incarnation.started = Timestamp::from_millis(i64::try_from(run).unwrap());
        }
        command
    };
    for (data_dir_id, run, refused) in
        [("original", 3, false), ("copy", 4, false), ("original", 3, false), ("original", 2, true)]
    {
        let applied = test_cluster.record(vec![register(data_dir_id, run)]);
        assert_eq!(applied.refusal().is_some(), refused, "{data_dir_id} {run}: {applied:?}");
    }
}

#[test]
fn rejects_agent_with_different_identity_token() {
    let mut test_cluster = TestCluster::default();
    let register = |run: u64, digest: Option<&str>| {
        let Command::RegisterAgent { info, held_ports, .. } = an_agent("a1").run(run).register() else {
            unreachable!()
        };
        Command::RegisterAgent { info, held_ports, identity_token: digest.map(str::to_owned) }
    };
    assert_eq!(test_cluster.record(vec![register(1, None)]).refusal(), None);
    assert_eq!(
        test_cluster.record(vec![register(1, Some("d1"))]).refusal(),
        None,
        "the first token is recorded"
    );
    for (run, other) in [(1, None), (2, None), (2, Some("d2"))] {
        let refused = test_cluster.record(vec![register(run, other)]);
        assert_eq!(refused.refusal(), Some(&Refusal::AgentIdTaken(AgentId::new("a1"))));
    }
    let back = test_cluster.record(vec![register(2, Some("d1"))]);
    assert_eq!(agent_changes(&back), [AgentChange::Registered]);
}

#[test]
fn does_not_mark_restarted_agent_unreachable() {
    let mut test_cluster = TestCluster::default();
    test_cluster.record(vec![an_agent("a1").run(2).register()]);
    let mark =
        |run| Command::MarkAgentUnreachable { agent: AgentId::new("a1"), run, since: Timestamp::default() };
    assert_eq!(
        test_cluster.record(vec![mark(1)]).refusal(),
        Some(&Refusal::AgentReturned(AgentId::new("a1")))
    );
    assert_eq!(test_cluster.record(vec![mark(2)]).refusal(), None);
    assert!(matches!(
        test_cluster.state.agents.get(&AgentId::new("a1")).unwrap().availability,
        AgentAvailability::Unreachable { .. }
    ));
}

#[test]
fn marks_tasks_unreachable_with_their_agent() {
    let (mut test_cluster, id) = running(&an_app("/web"));
    test_cluster.mark_unreachable("a1");
    assert!(task_of(test_cluster.row(&id)).unreachable_since.is_some());
    test_cluster.record(vec![Command::MarkInactive { instances: vec![id.clone()] }]);
    assert!(!test_cluster.row(&id).is_counted());
    test_cluster.register("a1");
    assert!(task_of(test_cluster.row(&id)).unreachable_since.is_none() && test_cluster.row(&id).is_counted());
}

#[test]
fn excludes_occupied_ports_from_offers() {
    let mut test_cluster = TestCluster::with_agents(1);
    let agent = AgentId::new("a1");
    let ports = PortRanges::new([(31_000, 31_998)]);
    test_cluster.record(vec![Command::SetHeldPorts { agent: agent.clone(), ports }]);
    assert_eq!(test_cluster.state.agents.get(&agent).unwrap().available().ports, PortRanges::of([31_999]));
    let unknown = Command::SetHeldPorts { agent: AgentId::new("x"), ports: PortRanges::default() };
    assert_eq!(test_cluster.record(vec![unknown]).refusal(), Some(&Refusal::UnknownAgent(AgentId::new("x"))));
}

#[test]
fn agent_conditions_block_new_tasks_and_containers() {
    let mut test_cluster = TestCluster::with_agents(1);
    let agent = AgentId::new("a1");
    let mut set = |conditions: AgentConditions| {
        let applied =
            test_cluster.record(vec![Command::SetAgentConditions { agent: agent.clone(), conditions }]);
        let row = test_cluster.state.agents.get(&agent).unwrap();
        (applied.events.len(), row.can_run_tasks(), row.can_run_containers())
    };
    let message = || Some("full".to_owned());
    assert_eq!(set(AgentConditions::default()), (0, true, true));
    assert_eq!(
        set(AgentConditions { runtime_unavailable: message(), ..AgentConditions::default() }),
        (1, true, false)
    );
    assert_eq!(
        set(AgentConditions { disk_pressure: message(), ..AgentConditions::default() }),
        (1, false, true)
    );
    assert_eq!(
        set(AgentConditions { disk_pressure: message(), ..AgentConditions::default() }),
        (0, false, true)
    );
    assert_eq!(set(AgentConditions::default()), (1, true, true));
    let unknown =
        Command::SetAgentConditions { agent: AgentId::new("x"), conditions: AgentConditions::default() };
    assert_eq!(test_cluster.record(vec![unknown]).refusal(), Some(&Refusal::UnknownAgent(AgentId::new("x"))));
}
