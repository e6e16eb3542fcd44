//! Tests that each operator gives the same results as in Marathon, and which instances constraints count.

use super::*;
use crate::domain::{AttributeValue, Timestamp};
use crate::testkit::{TestCluster, an_agent, an_app};

/// An agent with this value in a field; without a value it has no such attribute.
fn agent_with(field: &str, value: Option<&str>) -> AgentRow {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").register()]);
    let row = AgentRow::clone(cluster.state.agents.values().next().unwrap());
    AgentRow { info: info_with(field, value).into(), ..row }
}

fn info_with(field: &str, value: Option<&str>) -> AgentInfo {
    let mut info = an_agent("a1").info();
    let Some(value) = value else { return info };
    match field {
        "hostname" | "@hostname" => info.hostname = value.to_owned(),
        field => {
            let name = field.trim_start_matches('@').to_owned();
            info.attributes.insert(name, AttributeValue::parse(value));
        }
    }
    info
}

fn constraint_set(field: &str, operator: &str, operand: Option<&str>, instances: u32) -> ConstraintSet {
    let constraint = Constraint {
        field: field.to_owned(),
        operator: Operator::parse(operator).unwrap(),
        operand: operand.map(str::to_owned),
    };
    ConstraintSet(vec![CompiledConstraint::of(&constraint, u64::from(instances))])
}

/// Asserts whether `constraint` allows an agent with attribute `value` (`-` for none). `placed` lists the attribute
/// values of the instances that are already placed.
#[track_caller]
fn check(constraint: (&str, &str, &str), value: &str, placed: &str, expected: bool) {
    check_with_instances(constraint, value, placed, 5, expected);
}

#[track_caller]
fn check_with_instances(
    (field, operator, operand): (&str, &str, &str),
    value: &str,
    placed: &str,
    instances: u32,
    expected: bool,
) {
    let operand = (operand != "-").then_some(operand);
    let mut constraints = constraint_set(field, operator, operand, instances);
    for value in placed.split_whitespace() {
        constraints.add_instance(&info_with(field, Some(value)));
    }
    let agent = agent_with(field, (value != "-").then_some(value));
    assert_eq!(
        constraints.allows(&agent),
        expected,
        "[{field}, {operator}, {operand:?}] on {value:?} beside {placed:?}"
    );
    assert_eq!(constraints.violation(&agent).is_none(), expected, "a violation has a message");
}

#[test]
fn cluster_keeps_instances_on_one_value() {
    check(("@hostname", "CLUSTER", "-"), "foohost", "", true);
    check(("@hostname", "CLUSTER", "right.com"), "wrong.com", "", false);
    check(("@hostname", "CLUSTER", "right.com"), "right.com", "", true);
    check(("rackid", "CLUSTER", "-"), "rack-1", "", true);
    check(("rackid", "CLUSTER", ""), "rack-1", "rack-1 rack-1", true);
    check(("rackid", "CLUSTER", "-"), "rack-2", "rack-1 rack-1", false);
    check(("rackid", "CLUSTER", "-"), "-", "", false);
    check(("jdk", "CLUSTER", "7"), "6", "7", false);
    check(("jdk", "CLUSTER", "7"), "7", "7", true);
    check(("jdk", "CLUSTER", "[6-7]"), "[5-7]", "[6-7]", false);
    check(("jdk", "CLUSTER", "[6-7]"), "[6-7]", "[6-7]", true);
    check(("gpu", "CLUSTER", "{0,1}"), "-", "{0,1}", false);
    check(("gpu", "CLUSTER", "{0,1}"), "{1,0}", "{0,1}", true);
}

#[test]
fn unique_allows_one_instance_per_value() {
    check(("@hostname", "UNIQUE", "-"), "host2", "", true);
    check(("@hostname", "UNIQUE", "-"), "host4", "host1 host2 host3", true);
    check(("@hostname", "UNIQUE", "-"), "host2", "host1 host2 host3", false);
    check(("hostname", "UNIQUE", "-"), "host2", "host1 host2 host3", false);
    check(("rackid", "UNIQUE", "-"), "rack-1", "", true);
    check(("rackid", "UNIQUE", "-"), "rack-3", "rack-1 rack-2", true);
    check(("rackid", "UNIQUE", "-"), "rack-1", "rack-1 rack-2", false);
    check(("rackid", "UNIQUE", "-"), "-", "", false);
    check(("@region", "UNIQUE", "-"), "region1", "region1", false);
    check(("@region", "UNIQUE", "-"), "region2", "region1", true);
    check(("@zone", "UNIQUE", "-"), "zone1", "zone1", false);
    check(("@zone", "UNIQUE", "-"), "zone2", "zone1", true);
}

#[test]
fn like_and_unlike_match_the_whole_value() {
    check(("jdk", "LIKE", "7"), "6", "", false);
    check(("jdk", "LIKE", "7"), "7", "", true);
    check(("jdk", "LIKE", "7"), "17", "", false);
    check(("jdk", "LIKE", "7"), "-", "", false);
    check(("jdk", "UNLIKE", "7"), "6", "", true);
    check(("jdk", "UNLIKE", "7"), "7", "", false);
    check(("jdk", "UNLIKE", "7"), "-", "", true);
    check(("jdk", "LIKE", r"\[6-7\]"), "[5-7]", "", false);
    check(("jdk", "LIKE", r"\[6-7\]"), "[6-7]", "", true);
    check(("jdk", "LIKE", r"\[6-7\]"), "-", "", false);
    check(("jdk", "UNLIKE", r"\[6-7\]"), "[6-7]", "", false);
    check(("jdk", "UNLIKE", r"\[6-7\]"), "5-7", "", true);
    check(("jdk", "UNLIKE", r"\[6-7\]"), "-", "", true);
    check(("gpu", "LIKE", r"\{0,1\}"), "{2,1}", "", false);
    check(("gpu", "LIKE", r"\{0,1\}"), "{1,0}", "", true);
    check(("gpu", "LIKE", r"\{0,1\}"), "-", "", false);
    check(("gpu", "UNLIKE", r"\{0,1\}"), "{0,1}", "", false);
    check(("gpu", "UNLIKE", r"\{0,1\}"), "{1,2}", "", true);
    check(("gpu", "UNLIKE", r"\{0,1\}"), "-", "", true);
    // Empty patterns pass validation and allow nothing.
    check(("jdk", "LIKE", ""), "7", "", false);
    check(("jdk", "UNLIKE", ""), "7", "", false);
}

#[test]
fn is_compares_numbers_as_numbers() {
    check(("@hostname", "IS", "righthost.com"), "righthost.com", "", true);
    check(("@hostname", "IS", "righthost.com"), "other.com", "", false);
    check(("number", "IS", "1.0"), "1", "", true);
    check(("number", "IS", "1"), "1.0", "", true);
    check(("number", "IS", "1.0001"), "1.0", "", true);
    check(("number", "IS", "1.0005"), "1.0", "", true);
    check(("number", "IS", "1.00051"), "1.0", "", false);
    check(("number", "IS", "1.001"), "1.0", "", false);
    check(("number", "IS", "1"), "-", "", false);
    check(("name", "IS", "1."), "1.0", "", false);
    check(("name", "IS", "v1.2/3_4"), "v1.2/3_4", "", true);
}

#[test]
fn max_per_limits_instances_per_value() {
    check(("@hostname", "MAX_PER", "2"), "host1", "", true);
    check(("@hostname", "MAX_PER", "2"), "host1", "host1", true);
    check(("@hostname", "MAX_PER", "2"), "host2", "host1 host1", true);
    check(("@hostname", "MAX_PER", "2"), "host1", "host1 host1 host2", false);
    check(("@hostname", "MAX_PER", "2"), "host3", "host1 host1 host2 host1", true);
    check(("rackid", "MAX_PER", "2"), "1", "1 2", true);
    check(("rackid", "MAX_PER", "2"), "1", "1 2 1", false);
    check(("rackid", "MAX_PER", "2"), "-", "", false);
    check(("rackid", "MAX_PER", "-1"), "1", "", false);
}

#[test]
fn group_by_with_count_limits_number_of_groups() {
    let group =
        |groups, value, placed, expected| check(("rackid", "GROUP_BY", groups), value, placed, expected);
    group("2", "r1", "", true);
    group("2", "r1", "r1 r1", true);
    group("4", "r1", "r1", true);
    group("2", "r1", "r1 r1 r1", false);
    group("4", "r1", "r1 r1", false);
    group("2", "r2", "r1", true);
    group("4", "r2", "r1 r1 r2", false);
    group("2", "r2", "r1 r1 r1 r2", true);
    group("2", "r3", "r1 r2", false);
    group("2", "-", "", false);
    group("3", "r1", "", true);
    group("3", "r2", "r1", true);
    group("3", "r3", "r1 r2", true);
    group("3", "r1", "r1", true);
}

#[test]
fn group_by_without_count_fills_smallest_group_first() {
    let group = |value, placed, expected| check(("rackid", "GROUP_BY", "-"), value, placed, expected);
    group("r1", "", true);
    group("r1", "r1", true);
    group("r2", "r1", true);
    group("r1", "r1 r2", true);
    group("r1", "r1 r1 r2", false);
    group("r1", "r1 r2 r3", true);
    group("r2", "r1 r2 r3 r1", true);
    group("r3", "r1 r2 r3 r1 r2", true);
    group("r2", "r1 r2 r3 r1 r2", false);
    group("-", "", false);
    check(("hostname", "GROUP_BY", "0"), "host3", "host1 host1 host2", true);
    check(("hostname", "GROUP_BY", "0"), "host1", "host1 host1 host2 host3", false);
}

#[test]
fn requires_all_constraints_to_match() {
    let both = ConstraintSet(
        [
            constraint_set("rackid", "LIKE", Some("r[12]"), 1).0,
            constraint_set("@hostname", "UNIQUE", None, 1).0,
        ]
        .concat(),
    );
    let mut agent = agent_with("rackid", Some("r1"));
    assert!(both.allows(&agent));
    let mut placed = both.clone();
    placed.add_instance(&agent.info);
    assert_eq!(
        placed.violation(&agent).unwrap(),
        r#"["@hostname","UNIQUE"]: @hostname "a1.local" already has 1 instance"#
    );
    agent = agent_with("rackid", Some("r3"));
    assert_eq!(both.violation(&agent).unwrap(), r#"["rackid","LIKE","r[12]"]: rackid is "r3""#);
    agent = agent_with("rackid", None);
    assert_eq!(both.violation(&agent).unwrap(), r#"["rackid","LIKE","r[12]"]: agent has no rackid"#);
}

/// Asserts whether the instance is counted. If it is, `UNIQUE` rejects the only agent.
#[track_caller]
fn check_counted(test_cluster: &TestCluster, app: &crate::testkit::AppBuilder, expected: bool) {
    let app_version = test_cluster.state.current(&app.id()).unwrap();
    let agent = test_cluster.state.agents.values().next().unwrap();
    assert_eq!(!ConstraintSet::of(&test_cluster.state, app_version).allows(agent), expected);
}

#[test]
fn counts_only_instances_on_reachable_agents() {
    let app = an_app("/web").constraint("hostname", "UNIQUE", None);
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&app);
    check_counted(&test_cluster, &app, false);
    let pending = test_cluster.create("/web", 1).remove(0);
    check_counted(&test_cluster, &app, false);
    test_cluster.place();
    check_counted(&test_cluster, &app, true);
    test_cluster.report_state(&pending, crate::domain::TaskState::Running);
    check_counted(&test_cluster, &app, true);
    test_cluster.mark_unreachable("a1");
    check_counted(&test_cluster, &app, false);
    test_cluster.register("a1");
    check_counted(&test_cluster, &app, true);
    test_cluster.report_state(&pending, crate::domain::TaskState::Failed);
    check_counted(&test_cluster, &app, false);
}

#[test]
fn counts_inactive_instances_until_expunged() {
    let app = an_app("/web").constraint("hostname", "UNIQUE", None);
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&app);
    let id = test_cluster.run_one("/web");
    test_cluster.mark_unreachable("a1");
    let now = test_cluster.now();
    let inactive = crate::state::Command::MarkInactive { instances: vec![id.clone()] };
    test_cluster.record(vec![inactive]);
    assert!(now > Timestamp::default());
    check_counted(&test_cluster, &app, true);
    test_cluster.record(vec![crate::state::Command::Expunge { instances: vec![id] }]);
    check_counted(&test_cluster, &app, false);
}

#[test]
fn excludes_outdated_instances_from_constraints() {
    let app = an_app("/web").constraint("hostname", "UNIQUE", None).instances(1);
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&app);
    test_cluster.run_one("/web");
    test_cluster.put(&app.clone().instances(3));
    check_counted(&test_cluster, &app, true);
    test_cluster.put(&app.clone().cmd("another"));
    check_counted(&test_cluster, &app, false);
}

fn name_machine(cluster: &mut TestCluster, agent: &str, name: &str) {
    let report = crate::domain::MachineReport { name: name.to_owned(), ..Default::default() }.into();
    cluster.record(vec![crate::state::Command::RecordMachine {
        agent: crate::domain::AgentId::new(agent),
        report,
    }]);
}

#[test]
fn matches_hostname_by_address_or_name_and_counts_by_address() {
    let mut cluster = TestCluster::default();
    for (agent, address, name) in
        [("a1", "10.0.0.1", "web-1"), ("a2", "10.0.0.2", "test-1"), ("a3", "10.0.0.3", "web-1")]
    {
        cluster.record(vec![an_agent(agent).hostname(address).register()]);
        name_machine(&mut cluster, agent, name);
    }
    let rows: Vec<_> = cluster.state.agents.values().collect();
    for (operator, operand, expected) in [
        ("LIKE", Some("web-.*"), [true, false, true]),
        ("IS", Some("test-1"), [false, true, false]),
        ("CLUSTER", Some("test-1"), [false, true, false]),
        ("IS", Some("10.0.0.3"), [false, false, true]),
        ("UNLIKE", Some("test-.*"), [true, false, true]),
        ("UNLIKE", Some("10.0.0.1"), [false, true, true]),
        ("UNIQUE", None, [false, true, true]),
        ("CLUSTER", None, [true, false, false]),
    ] {
        let mut constraints = constraint_set("hostname", operator, operand, 3);
        constraints.add_instance(&rows[0].info);
        let allowed: Vec<_> = rows.iter().map(|row| constraints.allows(row)).collect();
        assert_eq!(allowed, expected, "{operator} {operand:?}");
    }
    assert_eq!(rows[0].label(), "web-1 (10.0.0.1)");
}

#[test]
fn places_a_pending_instance_when_a_machine_gets_its_name() {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").hostname("10.0.0.1").register()]);
    let app = an_app("/web").constraint("hostname", "LIKE", Some("web-.*"));
    cluster.put(&app);
    cluster.settle();
    let live = |cluster: &TestCluster| cluster.state.instances.values().filter(|row| row.is_live()).count();
    assert_eq!(live(&cluster), 0);
    name_machine(&mut cluster, "a1", "web-1");
    cluster.settle();
    assert_eq!(live(&cluster), 1);
}
