//! Placements on agents with resources that are reserved for roles.

use super::*;

#[test]
fn rejects_placement_exceeding_role_reservation() {
    let (mut test_cluster, first, second) = two_pending();
    let agent = an_agent("a1").cpus(4.0).reserve("db", 1.0, 0.0, Some((31_000, 31_000))).run(2);
    test_cluster.record(vec![agent.register()]);
    let cpus = |amount| Resources { cpus: Scalar::from_thousandths(amount), ..Resources::default() };
    let with_reserved = |test_cluster: &TestCluster, taken: u64, reserved_part: u64| Placement {
        reserved_part: [("db".to_owned(), cpus(reserved_part))].into(),
        ..placement_on_a1(test_cluster, &first, taken, &[])
    };
    let refused = |test_cluster: &mut TestCluster, placement: Placement| {
        let refusals = launch(test_cluster, vec![placement]).refusals;
        assert!(matches!(refusals.as_slice(), [(0, Refusal::OfferStale { .. })]), "{refusals:?}");
    };
    let placement = with_reserved(&test_cluster, 1_500, 1_001);
    refused(&mut test_cluster, placement);
    let placement = with_reserved(&test_cluster, 500, 600);
    refused(&mut test_cluster, placement);
    let placement = placement_on_a1(&test_cluster, &first, 3_001, &[]);
    refused(&mut test_cluster, placement);
    let placement = placement_on_a1(&test_cluster, &first, 1, &[31_000]);
    refused(&mut test_cluster, placement);
    let mut placement = with_reserved(&test_cluster, 500, 500);
    placement.reserved_part = [("ml".to_owned(), cpus(500))].into();
    refused(&mut test_cluster, placement);
    let placement = with_reserved(&test_cluster, 4_000, 1_000);
    assert_eq!(launch(&mut test_cluster, vec![placement]).refusals, []);
    let placement = placement_on_a1(&test_cluster, &second, 1, &[]);
    refused(&mut test_cluster, placement);
    let reserved_part = |test_cluster: &TestCluster| {
        test_cluster.state.agents.get(&AgentId::new("a1")).unwrap().reserved_part.clone()
    };
    assert_eq!(reserved_part(&test_cluster)["db"], cpus(1_000));
    // The agent returns without the reservation. The used part stays recorded until the task ends.
    test_cluster.record(vec![an_agent("a1").cpus(4.0).run(3).register()]);
    let placement = placement_on_a1(&test_cluster, &second, 1, &[]);
    refused(&mut test_cluster, placement);
    test_cluster.report_state(&first, TaskState::Failed);
    assert!(reserved_part(&test_cluster).is_empty());
    let placement = placement_on_a1(&test_cluster, &second, 4_000, &[]);
    assert_eq!(launch(&mut test_cluster, vec![placement]).refusals, []);
}
