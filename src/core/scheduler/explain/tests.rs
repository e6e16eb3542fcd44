//! Tests that counts add up, messages contain the numbers, and suggestions have the promised effect.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::domain::{
    AgentConditions, AgentId, AppVersion, PortRanges, ReadinessResult, Scalar, Strategy, TaskState,
    TaskStatus,
};
use crate::scheduler::free_capacity::FreeCapacity;
use crate::scheduler::{IneligibleReason, SchedulingView, feasibility};
use crate::state::Command;
use crate::testkit::{AgentBuilder, AppBuilder, TestCluster, an_agent, an_app};

/// Places as many instances of the app as fit.
fn cluster(agents: Vec<AgentBuilder>, app: &AppBuilder) -> TestCluster {
    let mut cluster = TestCluster::default();
    cluster.record(agents.into_iter().map(AgentBuilder::register).collect());
    cluster.put(app);
    cluster.create(app.id().as_str(), app.clone().spec().instances as usize);
    cluster.place();
    cluster
}

fn explain_app(cluster: &TestCluster, app: &AppBuilder) -> Explanation {
    let none = IneligibleAgents::new();
    explain(&cluster.state, &app.id(), &none, cluster.now(), Strategy::Spread).unwrap()
}

fn messages(explanation: &Explanation) -> Vec<&str> {
    explanation.reasons.iter().map(|reason| reason.message.as_str()).collect()
}

fn suggested(explanation: &Explanation) -> Vec<String> {
    explanation.suggestions.iter().map(|it| it.text.clone()).collect()
}

#[track_caller]
fn check(
    agents: Vec<AgentBuilder>,
    app: &AppBuilder,
    expected_messages: &[&str],
    expected_suggestions: &[&str],
) {
    let explanation = explain_app(&cluster(agents, app), app);
    assert_eq!(messages(&explanation), expected_messages);
    let texts = suggested(&explanation);
    let (add, others) = texts.split_last().unwrap();
    assert_eq!(others, expected_suggestions);
    assert!(add.starts_with("Add an agent"), "{add}");
}

#[test]
fn counts_each_agent_under_its_first_reason() {
    let app = an_app("/web").cpus(9.0).mem(64.0).constraint("rack", "LIKE", Some("r1"));
    let r1 = |id: &str| an_agent(id).attribute("rack", "r1");
    check(
        vec![
            r1("a1"),
            r1("a2").cpus(8.5),
            an_agent("a3").attribute("rack", "r2").cpus(16.0),
            r1("a4").mem(1.0),
        ],
        &app,
        &[
            "3 agents have too few free CPUs (9 requested; at most 8.5 free, on a2.local)",
            r#"1 agent cannot satisfy a constraint (["rack","LIKE","r1"]: rack is "r2", on a3.local)"#,
        ],
        &[
            "Lower cpus from 9 to 8.5: 1 agent would fit.",
            r#"Relax or remove the constraint ["rack","LIKE","r1"]: 1 agent would fit."#,
        ],
    );
}

#[test]
fn reports_resource_shortages_with_units() {
    let agents = || vec![an_agent("a1").cpus(2.0).mem(100.0)];
    check(
        agents(),
        &an_app("/web").mem(128.0),
        &["1 agent has too little free memory (128 MiB requested; 100 MiB free, on a1.local)"],
        &["Lower mem from 128 to 100: 1 agent would fit."],
    );
    check(
        agents(),
        &an_app("/web").gpus(1.0),
        &["1 agent has too few free GPUs (1 requested; 0 free, on a1.local)"],
        &["Lower gpus from 1 to 0: 1 agent would fit."],
    );
    // An app cannot run without any CPU.
    check(
        vec![an_agent("a1").cpus(0.0)],
        &an_app("/web").cpus(1.0),
        &["1 agent has too few free CPUs (1 requested; 0 free, on a1.local)"],
        &[],
    );
}

#[test]
fn names_closest_agent_with_all_its_reasons() {
    let app = an_app("/web").cpus(9.0).mem(500.0);
    let agents = vec![an_agent("a1").cpus(1.0).mem(8.0), an_agent("a2").mem(400.0), an_agent("a3").mem(8.0)];
    let explanation = explain_app(&cluster(agents, &app), &app);
    let closest = explanation.closest.clone().unwrap();
    let reasons: Vec<String> = closest.unmet.iter().map(UnmetRequirement::message).collect();
    assert_eq!(closest.info.id.as_str(), "a2");
    assert_eq!(
        reasons,
        [
            "has too few free CPUs (9 requested; 8 free)",
            "has too little free memory (500 MiB requested; 400 MiB free)"
        ]
    );
    assert_eq!(suggested(&explanation), ["Add an agent with 9 CPUs, 500 MiB of memory."]);
}

#[test]
fn names_agent_where_fixed_port_is_in_use_before_one_that_does_not_offer_it() {
    let app = an_app("/web").exact_ports(&[31_001]);
    let mut cluster = cluster(vec![an_agent("a1").ports(31_002, 31_003), an_agent("a2")], &app);
    let ports = PortRanges::new([(31_001, 31_001)]);
    cluster.record(vec![Command::SetHeldPorts { agent: AgentId::new("a2"), ports }]);
    assert_eq!(
        messages(&explain_app(&cluster, &app)),
        ["2 agents cannot provide the fixed host ports (31001 in use, on a2.local)"]
    );
}

#[test]
fn distinguishes_ports_in_use_from_ports_not_offered() {
    let app = an_app("/web").exact_ports(&[80, 31_001]);
    let mut cluster = cluster(vec![an_agent("a1")], &app);
    let ports = PortRanges::new([(31_001, 31_001)]);
    cluster.record(vec![Command::SetHeldPorts { agent: AgentId::new("a1"), ports }]);
    let explanation = explain_app(&cluster, &app);
    assert_eq!(
        messages(&explanation),
        ["1 agent cannot provide the fixed host ports (31001 in use, 80 outside the agent's port ranges, \
             on a1.local)"]
    );
    assert_eq!(
        suggested(&explanation)[0],
        "Request any free host port (0) instead of 80, 31001: 1 agent would fit."
    );
    assert!(suggested(&explanation)[1].ends_with(", host ports 80, 31001."), "{:?}", suggested(&explanation));
    check(
        vec![an_agent("a1").ports(31_000, 31_001), an_agent("a2").ports(31_000, 31_000)],
        &an_app("/web").any_ports(3),
        &["2 agents have too few free host ports (3 requested; at most 2 free, on a1.local)"],
        &[],
    );
}

#[test]
fn reports_resources_reserved_for_other_roles() {
    let agents = || vec![an_agent("a1").cpus(4.0).reserve("db", 2.0, 64.0, None)];
    check(
        agents(),
        &an_app("/web").cpus(3.0),
        &["1 agent has reserved too much for other roles (the app accepts only *, on a1.local)"],
        &[],
    );
    check(
        agents(),
        &an_app("/db/one").role("db").accepts(&["db"]).cpus(3.0),
        &["1 agent has reserved too much for other roles (the app accepts only db, on a1.local)"],
        &[],
    );
}

#[test]
fn suggests_restoring_unavailable_agents() {
    let app = an_app("/web").cpus(2.0);
    let mut cluster = TestCluster::with_agents(4);
    cluster.put(&app);
    cluster.create("/web", 1);
    cluster.mark_unreachable("a1");
    cluster.mark_unreachable("a2");
    let limit = Duration::from_secs(10);
    let ineligible_agents = IneligibleAgents::from([
        // An agent that is recorded as unreachable is reported as such, whatever its connection status is.
        (AgentId::new("a1"), IneligibleReason::NotReconnected),
        (AgentId::new("a3"), IneligibleReason::Silent { elapsed: Duration::from_secs(4), limit }),
        (AgentId::new("a4"), IneligibleReason::Draining),
    ]);
    let explanation =
        explain(&cluster.state, &app.id(), &ineligible_agents, cluster.now(), Strategy::Spread).unwrap();
    assert!(messages(&explanation)[0].starts_with("2 agents are unreachable (since "));
    assert_eq!(
        messages(&explanation)[1..],
        ["1 agent is silent (no message for 4 s, on a3.local)", "1 agent is draining"]
    );
    assert_eq!(
        suggested(&explanation),
        [
            "2 unreachable agents would fit. Restore them, or wait.",
            "1 silent agent would fit. Restore it, or wait.",
            "1 draining agent would fit: run 'platformd agents activate a4.local'.",
            "Add an agent with 2 CPUs, 32 MiB of memory.",
        ]
    );
}

#[test]
fn reports_agent_conditions_and_blocked_tasks() {
    let app = an_app("/web").bridged("web:1", &[]);
    let mut cluster = cluster(vec![an_agent("a1")], &app);
    let mut conditions = AgentConditions {
        runtime_unavailable: Some("docker does not answer".to_owned()),
        ..AgentConditions::default()
    };
    let mut set = |conditions: &AgentConditions| {
        let agent = AgentId::new("a1");
        cluster.record(vec![Command::SetAgentConditions { agent, conditions: conditions.clone() }]);
        explain_app(&cluster, &app)
    };
    let explanation = set(&conditions);
    assert_eq!(
        messages(&explanation),
        ["1 agent cannot start containers (docker does not answer, on a1.local)"]
    );
    let task = explanation.placed[0].task.clone();
    assert_eq!(explanation.notes, [format!("{task} cannot start on a1.local: docker does not answer")]);
    conditions.disk_pressure = Some("its disk is full".to_owned());
    let explanation = set(&conditions);
    assert_eq!(messages(&explanation), ["1 agent cannot start tasks (its disk is full, on a1.local)"]);
    assert_eq!(explanation.notes, [format!("{task} cannot start on a1.local: its disk is full")]);
}

#[test]
fn counts_instances_by_state() {
    let app = an_app("/web").instances(5).cpus(4.0);
    let mut cluster = cluster(vec![an_agent("a1"), an_agent("a2")], &app);
    let counts = |cluster: &TestCluster| {
        let it = explain_app(cluster, &app).instances;
        (it.running, it.starting, it.unreachable, it.pending)
    };
    assert_eq!(counts(&cluster), (0, 4, 0, 1));
    let id = cluster.state.app_instances(&app.id()).next().unwrap().id.clone();
    cluster.report_state(&id, crate::domain::TaskState::Running);
    assert_eq!(counts(&cluster), (1, 3, 0, 1));
    cluster.mark_unreachable("a2");
    let (running, starting, unreachable, pending) = counts(&cluster);
    assert_eq!((running + starting, unreachable, pending), (2, 2, 1));
}

#[test]
fn reports_latest_health_check_failure() {
    let app = an_app("/web").instances(2).health_check();
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&app);
    let healthy = cluster.run_one("/web");
    cluster.report_health(&healthy, true);
    assert_eq!(explain_app(&cluster, &app).notes, [""; 0]);
    let unhealthy = cluster.run_one("/web");
    let explanation = explain_app(&cluster, &app);
    assert_eq!((explanation.instances.running, explanation.instances.unhealthy), (2, 1));
    assert_eq!(
        explanation.notes,
        ["1 running instance does not pass all health checks. No check has passed or failed yet."]
    );
    cluster.report_message(&unhealthy, "404 Not Found");
    let notes = explain_app(&cluster, &app).notes;
    assert!(notes[0].ends_with(" fails: 404 Not Found"), "{notes:?}");
    cluster.fail_check_once(&unhealthy, "connection refused");
    let notes = explain_app(&cluster, &app).notes;
    assert!(notes[0].ends_with(": connection refused"), "{notes:?}");
    cluster.exceed_check_failures(&healthy, "connection refused");
    let notes = explain_app(&cluster, &app).notes;
    assert_eq!(notes[1], "1 unhealthy instance waits until the replacements of others are healthy.");
}

#[test]
fn reports_pending_readiness_check() {
    let app = an_app("/web");
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&app);
    let id = cluster.run_one("/web");
    let task = cluster.row(&id).task.clone().unwrap();
    let mut check = |is_ready| {
        let readiness = Some(Box::new(ReadinessResult { is_ready, ..Default::default() }));
        let status = TaskStatus { readiness, ready: is_ready, ..task.status.clone() };
        let statuses = vec![(task.id.clone(), status)];
        cluster.record(vec![Command::RecordStatuses { agent: task.agent.clone(), statuses }]);
        explain_app(&cluster, &app).notes
    };
    assert_eq!(
        check(false),
        [format!("1 running instance does not pass the readiness check, as in task {}.", task.id)]
    );
    assert_eq!(check(true), [""; 0]);
}

#[test]
fn reports_instances_that_do_not_listen() {
    let app = an_app("/web").service_ports(&[10_000]);
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&app);
    cluster.run_one("/web");
    assert_eq!(explain_app(&cluster, &app).notes, [""; 0]);
    let not_listening = cluster.stage_one("/web");
    let task = cluster.row(&not_listening).task.clone().unwrap();
    let statuses = vec![(task.id, TaskStatus::new(TaskState::Running, cluster.now(), ""))];
    cluster.record(vec![Command::RecordStatuses { agent: task.agent, statuses }]);
    let notes = explain_app(&cluster, &app).notes;
    assert!(
        notes[0].starts_with("1 running instance gets no requests at the service port yet."),
        "{notes:?}"
    );
    assert!(notes[0].ends_with(&format!("in this case {}:{}.", task.hostname, task.ports[0])), "{notes:?}");
}

#[test]
fn reports_when_unreachable_instances_are_replaced() {
    let hour = Duration::from_secs(3600);
    for (app, expected) in [
        (an_app("/a").unreachable_after(hour, hour), "A replacement is created at 1970-01-01T01:00:00"),
        (
            an_app("/b").never_replace(),
            "A replacement is never created, because unreachableStrategy is disabled.",
        ),
    ] {
        let mut cluster = TestCluster::with_agents(1);
        cluster.deploy(&app);
        cluster.settle();
        cluster.mark_unreachable("a1");
        cluster.settle();
        let notes = explain_app(&cluster, &app).notes;
        assert!(notes[0].starts_with("1 instance is unreachable, on a1.local since "), "{notes:?}");
        assert!(notes[0].contains(expected), "{notes:?}");
    }
}

#[test]
fn reports_that_outdated_instances_keep_their_resources() {
    let app = an_app("/web").instances(2).cpus(6.0);
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&app);
    cluster.settle();
    cluster.deploy(&app.clone().cmd("another"));
    cluster.settle();
    let explanation = explain_app(&cluster, &app);
    let counts = explanation.instances;
    assert_eq!((counts.outdated, counts.pending, counts.replacements), (2, 0, 2));
    assert_eq!(explanation.notes, ["2 outdated instances run until enough replacements are healthy."]);
    let suggestion = "Lower minimumHealthCapacity from 1 to 0.5, so that an outdated instance stops first: 2 agents would fit.";
    assert_eq!(suggested(&explanation)[0], suggestion);
    assert_eq!(suggested(&explanation).len(), 2, "smaller replacements would not help: {explanation:?}");

    let new = app.cmd("another").upgrade(0.5, 1.0);
    cluster.deploy(&new);
    cluster.settle();
    let expected = InstanceCounts { desired: 2, running: 2, ..InstanceCounts::default() };
    assert_eq!(explain_app(&cluster, &new).instances, expected);
}

#[test]
fn ignores_requirements_of_earlier_definition() {
    let app = an_app("/web").cpus(100.0);
    let mut cluster = TestCluster::with_agents(1);
    cluster.deploy(&app);
    cluster.settle();
    assert_eq!(explain_app(&cluster, &app).eligible, 0);
    cluster.deploy(&app.clone().cpus(1.0));
    let explanation = explain_app(&cluster, &app);
    assert_eq!((explanation.eligible, suggested(&explanation)), (1, Vec::new()));
}

#[test]
fn suggests_size_at_which_running_instances_fit_too() {
    let app = an_app("/web").instances(2).cpus(1.5);
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").cpus(1.7).register()]);
    cluster.deploy(&app);
    cluster.settle();
    let expected = "Lower cpus from 1.5 to 0.85 and minimumHealthCapacity to 0: 1 agent would fit.";
    assert_eq!(suggested(&explain_app(&cluster, &app))[0], expected);
    let new = app.cpus(0.85).upgrade(0.0, 1.0);
    cluster.deploy(&new);
    cluster.settle();
    let counts = explain_app(&cluster, &new).instances;
    assert_eq!((counts.running, counts.outdated, counts.pending), (2, 0, 0));
}

#[test]
fn distinguishes_pending_instances_from_replacements_during_drain() {
    let app = an_app("/web").instances(2).constraint("hostname", "UNIQUE", None);
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&app);
    cluster.settle();
    cluster.record(vec![Command::DrainAgent { agent: AgentId::new("a1"), deadline: None }]);
    cluster.settle();
    let explanation = explain_app(&cluster, &app);
    let counts = explanation.instances;
    assert_eq!((counts.running, counts.pending, counts.replacements), (2, 0, 1));
    assert_eq!(
        explanation.notes,
        ["1 instance is leaving a1.local; it runs until its replacement is healthy."]
    );
    let expected = "1 agent already runs an instance (UNIQUE allows one per hostname)";
    assert!(messages(&explanation).contains(&expected), "{:?}", messages(&explanation));

    // Without a task the agent is drained.
    let deadline = Some(cluster.now());
    cluster.record(vec![Command::DrainAgent { agent: AgentId::new("a1"), deadline }]);
    cluster.settle();
    let explanation = explain_app(&cluster, &app);
    assert_eq!((explanation.instances.pending, explanation.instances.replacements), (1, 0));
    let expected = "1 drained agent would fit: run 'platformd agents activate a1.local'.";
    assert!(suggested(&explanation).iter().any(|it| it == expected), "{:?}", suggested(&explanation));
}

#[test]
fn names_deployment_step_in_progress() {
    let mut cluster = TestCluster::with_agents(1);
    let (db, web) = (an_app("/shop/db").cpus(100.0), an_app("/shop/web").after("/shop/db"));
    cluster.deploy_together(&[db.clone(), web.clone()]);
    cluster.settle();
    let notes = explain_app(&cluster, &web).notes;
    assert!(notes[0].ends_with("in step 3 of 3. Step 2 is in progress, for /shop/db."), "{notes:?}");
    assert_eq!(explain_app(&cluster, &db).notes, [""; 0]);
}

#[test]
fn scores_agents_of_running_tasks() {
    let agents = ["a", "b", "b"].iter().enumerate();
    let agents =
        agents.map(|(at, zone)| an_agent(&format!("a{}", at + 1)).attribute("zone", zone).register());
    let mut cluster = TestCluster::default();
    cluster.record(agents.collect());
    cluster.put(&an_app("/cache"));
    let ids = cluster.create("/cache", 1);
    cluster.place_on("a2", &ids);
    let app =
        an_app("/web").prefer("zone", "b", 50).spread("zone", 20, &[("a", 50)]).near("/cache", "zone", -10);
    cluster.put(&app);
    cluster.run_one("/web");
    let score = &explain_app(&cluster, &app).placed[0].score;
    let parts = score.components.iter().flatten().map(|part| (part.preference.as_str(), part.points));
    let expected =
        [("preferences(0)", 50_000), ("spread(0)", 10_000), ("affinity(0)", -10_000), ("load", 10_000)];
    assert_eq!(score.agent.id.as_str(), "a3", "as near to the cache as a2, which is fuller");
    assert_eq!((parts.collect::<Vec<_>>(), score.points()), (expected.to_vec(), Some(60_000)));
    let plain = an_app("/plain").instances(13).cpus(0.1).mem(1.0);
    let explanation = explain_app(&self::cluster(vec![an_agent("a1")], &plain), &plain);
    assert_eq!((explanation.placed.len(), explanation.placed_left_out), (PLACED_MAX, 3));
    assert_eq!(
        (explanation.placed[0].score.instances_on_agent, explanation.placed[0].score.points()),
        (12, None)
    );
}

#[test]
fn summarizes_why_no_agent_fits() {
    let app = an_app("/web").cpus(9.0);
    let why = |agents| explain_app(&cluster(agents, &app), &app).why_no_agent_fits();
    assert_eq!(why(vec![]).unwrap(), "no agent fits: there are no agents");
    assert_eq!(
        why(vec![an_agent("a1"), an_agent("a2").cpus(9.0).mem(1.0)]).unwrap(),
        "no agent fits: 1 agent has too few free CPUs (9 requested; 8 free, on a1.local); \
         1 agent has too little free memory (32 MiB requested; 1 MiB free, on a2.local)"
    );
    assert_eq!(why(vec![an_agent("a1").cpus(18.0)]), None);
}

#[test]
fn returns_nothing_for_unknown_app() {
    let cluster = TestCluster::with_agents(1);
    let (app, none) = (AppId::parse("/none").unwrap(), IneligibleAgents::new());
    assert_eq!(explain(&cluster.state, &app, &none, cluster.now(), Strategy::Spread), None);
}

prop_compose! {
    fn any_constraint()(at in 0usize..9) -> (&'static str, &'static str, Option<&'static str>) {
        [("hostname", "UNIQUE", None), ("rack", "UNIQUE", None), ("rack", "CLUSTER", None),
         ("rack", "LIKE", Some("r[01]")), ("rack", "UNLIKE", Some("r0")), ("rack", "IS", Some("r2")),
         ("rack", "MAX_PER", Some("2")), ("rack", "GROUP_BY", Some("2")), ("rack", "GROUP_BY", None)][at]
    }
}

/// The definition after a suggested change, and the number of agents that would fit then.
fn apply(suggestion: &str, app_version: &AppVersion) -> Option<(AppVersion, usize)> {
    let mut app_version = app_version.clone();
    let (change, effect) = suggestion.rsplit_once(": ")?;
    if let Some(constraint) = change.strip_prefix("Relax or remove the constraint ") {
        app_version.spec.constraints.retain(|other| other.to_string() != constraint);
    } else {
        let (kind, amounts) = change.strip_prefix("Lower ")?.split_once(" from ")?;
        let amount = Scalar::from_f64(amounts.split_once(" to ")?.1.parse().ok()?)?;
        *(if kind == "cpus" { &mut app_version.spec.cpus } else { &mut app_version.spec.mem }) = amount;
    }
    Some((app_version, effect.split(' ').next()?.parse().ok()?))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn counts_add_up_and_suggestions_hold(
        agents in proptest::collection::vec((1u32..60, 20u32..900, proptest::option::of(0u8..3)), 1..6),
        cpus in 1u32..50, mem in 10u32..800, instances in 1u32..8, has_preference in any::<bool>(),
        constraints in proptest::collection::vec(any_constraint(), 0..3),
    ) {
        let agents = agents.into_iter().enumerate().map(|(at, (cpus, mem, rack))| {
            let agent = an_agent(&format!("a{at}")).cpus(f64::from(cpus) / 10.0).mem(f64::from(mem));
            rack.into_iter().fold(agent, |agent, rack| agent.attribute("rack", &format!("r{rack}")))
        }).collect();
        let app = an_app("/web").instances(instances).cpus(f64::from(cpus) / 10.0).mem(f64::from(mem));
        let app = if has_preference { app.prefer("rack", "r1", 30).spread("rack", 50, &[]) } else { app };
        let app = constraints.iter().fold(app, |app, it| app.constraint(it.0, it.1, it.2));
        let mut cluster = cluster(agents, &app);
        let explanation = explain_app(&cluster, &app);
        let total = cluster.state.agents.len();
        prop_assert_eq!(explanation.reasons.iter().map(|reason| reason.agents).sum::<usize>() + explanation.eligible, total);
        let eligible = |app_version: &AppVersion| {
            let requirements = Requirements::of(&cluster.state, app_version);
            let capacity = FreeCapacity::of(&SchedulingView::of(&cluster.state, BTreeSet::new()));
            capacity.agents.iter().filter(|agent| feasibility::check(&requirements, agent).is_ok()).count()
        };
        let app_version = cluster.state.current(&app.id()).unwrap();
        prop_assert_eq!(eligible(app_version), explanation.eligible);
        prop_assert!(explanation.instances.pending == 0 || explanation.eligible == 0);
        for suggestion in &suggested(&explanation) {
            if let Some((app_version, agents)) = apply(suggestion, app_version) {
                prop_assert_eq!(eligible(&app_version), agents, "{}", suggestion);
            }
        }
        // The next instance runs on the predicted agent.
        if explanation.instances.pending == 0 {
            cluster.create("/web", 1);
            let placed = cluster.place().placements.first().map(|placement| placement.agent.clone());
            prop_assert_eq!(placed, explanation.next_agent.map(|next| next.agent.id.clone()));
        }
    }
}
