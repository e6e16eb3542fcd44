//! Streams that break, leaders that change, and agents that are lost.

use super::*;

/// A framework with the running task `t`.
async fn with_task(cluster: &Cluster, info: Value) -> (Scheduler, FrameworkTask) {
    let framework = cluster.subscribe_with("f", info).await;
    framework.launch(&framework.offers()[0], &[task("t", 1.0)]).await;
    let task = cluster.task("f", "t");
    cluster.report(&task, TaskState::Running).await;
    assert_eq!(framework.read_updates().await, ["t RUNNING"]);
    (framework, task)
}

#[tokio::test(start_paused = true)]
async fn rule_6_keeps_tasks_for_a_minute_after_the_stream_is_lost() {
    let cluster = Cluster::start().await;
    let (framework, task) = with_task(&cluster, json!({"failover_timeout": 0})).await;
    let index = cluster.api.state().index;
    drop(framework);
    cluster.wait(9).await;
    let framework = cluster.subscribe_with("f", json!({"failover_timeout": 0})).await;
    assert_eq!(cluster.api.state().index, index, "a short break writes nothing");
    drop(framework);
    cluster.wait(59).await;
    assert!(!cluster.is_stopping(&task));
    let shown = cluster.api.get("/v1/frameworks/f").await.json()["framework"].clone();
    assert_eq!((text(&shown["status"]), &shown["failoverSeconds"]), ("disconnected", &json!(60)));
    cluster.wait(2).await;
    assert!(cluster.is_stopping(&task));
}

#[tokio::test(start_paused = true)]
async fn rule_7_refuses_an_id_for_a_day_after_teardown_but_not_after_a_timeout() {
    let cluster = Cluster::start().await;
    let (framework, old) = with_task(&cluster, json!({})).await;
    drop(framework);
    cluster.wait(61).await;
    let (framework, new) = with_task(&cluster, json!({})).await;
    cluster.report(&old, TaskState::Killed).await;
    assert_eq!(framework.updates(), NOTHING);

    framework.call("TEARDOWN", Value::Null).await;
    assert!(cluster.is_stopping(&new) && framework.has_ended.is_cancelled());
    cluster.report(&new, TaskState::Killed).await;
    assert_eq!((framework.updates(), framework.take("ERROR")), (vec![], vec![]));
    assert!(cluster.api.state().frameworks.tasks.is_empty() && cluster.api.state().instances.is_empty());
    cluster.leader.jump(24 * 3_600 - 10);
    cluster.change_leader(1).await;
    assert_eq!(
        cluster.subscribe("f").await.take("ERROR"),
        [json!({"message": "Framework has been removed"})]
    );
    cluster.wait(10).await;
    assert_eq!(cluster.subscribe("f").await.take("SUBSCRIBED").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn rule_8_a_new_leader_keeps_the_deadline_but_waits_at_least_a_minute() {
    for (without_leader, left) in [(10, 190), (1_000, 60)] {
        let cluster = Cluster::start().await;
        let (framework, task) = with_task(&cluster, json!({"failover_timeout": 300})).await;
        drop(framework);
        cluster.wait(100).await;
        cluster.leader.jump(without_leader - 1);
        cluster.change_leader(1).await;
        cluster.wait(left - 2).await;
        assert!(!cluster.is_stopping(&task), "{without_leader}");
        cluster.wait(4).await;
        assert!(cluster.is_stopping(&task), "{without_leader}");
    }
}

#[tokio::test(start_paused = true)]
async fn rule_9_closes_a_stream_that_is_not_read_or_has_too_many_events() {
    let cluster = Cluster::with_one_agent().await;
    let (framework, _unread) = cluster.open("", "f", json!({})).await;
    cluster.wait(29).await;
    assert_eq!(cluster.api.frameworks.activity().offers.len(), 1);
    cluster.wait(2).await;
    assert_eq!(cluster.api.frameworks.activity().offers.len(), 0);
    assert_eq!(
        framework.send("REVIVE", Value::Null).await.expect_status(403).text,
        "Framework is not subscribed"
    );

    let (framework, _unread) = cluster.open("", "f", json!({})).await;
    let operations = vec![json!({"type": "RESERVE", "id": {"value": "x"}}); 4_000];
    for _ in 0..3 {
        framework.call("ACCEPT", json!({"operations": operations})).await;
    }
    framework.send("REVIVE", Value::Null).await.expect_status(403);
}

#[tokio::test(start_paused = true)]
async fn rule_17_a_task_is_lost_for_good_after_75_seconds() {
    let cluster = Cluster::start().await;
    let (framework, task) = with_task(&cluster, json!({})).await;
    cluster.lose_agent(&task.agent).await;
    cluster.wait(74).await;
    assert_eq!(framework.updates(), NOTHING);
    cluster.wait(2).await;
    assert_eq!(framework.read_updates().await, ["t LOST AGENT_REMOVED"]);
    assert_eq!(framework.take("FAILURE"), [json!({"agent_id": {"value": "h1"}})]);
    assert_eq!(cluster.api.state().role_usage("*"), Default::default());

    cluster.restore_agent(&task.agent).await;
    assert!(cluster.is_stopping(&task));
    cluster.report(&task, TaskState::Killed).await;
    cluster.wait(1).await;
    assert!(framework.updates().is_empty() && cluster.api.state().frameworks.tasks.is_empty());
}

#[tokio::test(start_paused = true)]
async fn rule_17_a_task_of_a_partition_aware_framework_is_unreachable_at_once_and_may_return() {
    let cluster = Cluster::start().await;
    let (framework, task) = with_task(&cluster, capabilities(&["PARTITION_AWARE"])).await;
    cluster.lose_agent(&task.agent).await;
    assert_eq!(framework.read_updates().await, ["t UNREACHABLE AGENT_REMOVED"]);
    cluster.wait(100).await;
    cluster.restore_agent(&task.agent).await;
    assert_eq!(framework.read_updates().await, ["t RUNNING AGENT_REREGISTERED"]);
    assert!(!cluster.is_stopping(&task));

    cluster.lose_agent(&task.agent).await;
    cluster.api.delete("/v1/agents/h1?force=true").await.expect_status(200);
    settle().await;
    let expected = ["t UNREACHABLE AGENT_REMOVED", "t GONE_BY_OPERATOR AGENT_REMOVED_BY_OPERATOR"];
    assert_eq!(framework.read_updates().await, expected);
}

#[tokio::test(start_paused = true)]
async fn rule_18_sends_an_update_again_until_it_is_acknowledged() {
    let cluster = Cluster::start().await;
    let framework = cluster.subscribe("f").await;
    framework.launch(&framework.offers()[0], &[task("t", 4.0)]).await;
    let task = cluster.task("f", "t");
    cluster.report(&task, TaskState::Running).await;
    cluster.report(&task, TaskState::Finished).await;
    let first = framework.update();
    assert_eq!((text(&first["state"]), text(&first["agent_id"]["value"])), ("TASK_RUNNING", "h1"));
    assert!(cluster.api.state().instances.is_empty(), "its resources are free");
    for pause in [10, 20] {
        cluster.wait(pause - 1).await;
        assert_eq!(framework.updates(), NOTHING);
        cluster.wait(1).await;
        settle().await;
        assert_eq!(framework.update(), first);
    }

    cluster.change_leader(1).await;
    assert!(framework.has_ended.is_cancelled());
    let framework = cluster.subscribe("f").await;
    assert_eq!(framework.update(), first);
    framework.acknowledge(&merged(first.clone(), json!({"uuid": "AAAAAAAAAAAAAAAAAAAAAA=="}))).await;
    assert_eq!(framework.updates(), NOTHING);
    framework.acknowledge(&first).await;
    assert_eq!(framework.read_updates().await, ["t FINISHED"]);
    assert!(cluster.api.state().frameworks.tasks.is_empty());
}

#[tokio::test(start_paused = true)]
async fn rule_19_launches_once_if_an_accept_is_repeated() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let (offer, tasks) = (framework.offer(), [task("0", 1.0)]);
    tokio::join!(framework.launch(&offer, &tasks), framework.launch(&offer, &tasks));
    framework.launch(&offer, &tasks).await;
    cluster.change_leader(1).await;
    let again = cluster.subscribe("f").await;
    again.launch(&offer, &tasks).await;
    assert_eq!((framework.updates(), again.updates()), (vec![], vec![]));
    assert_eq!(cluster.api.state().instances.len(), 1);

    again.launch(&again.offer(), &[task("0", 2.0)]).await;
    assert_eq!(again.update()["message"], "Task has duplicate ID: 0");
    // Ids belong to one framework, and are free again after the end.
    let other = cluster.subscribe("other").await;
    cluster.wait(5).await;
    other.launch(&other.offer(), &tasks).await;
    cluster.report(&cluster.task("other", "0"), TaskState::Finished).await;
    assert_eq!(other.read_updates().await, ["0 FINISHED"]);
    cluster.wait(5).await;
    other.launch(&other.offers().pop().unwrap(), &tasks).await;
    assert_eq!(cluster.api.state().instances.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_subscription_ends_the_old_one_and_its_offers() {
    let cluster = Cluster::with_one_agent().await;
    let old = cluster.subscribe("f").await;
    let new = cluster.subscribe_with("f", json!({"user": "root"})).await;
    assert_eq!(old.take("ERROR"), [json!({"message": "Framework failed over"})]);
    assert!(old.has_ended.is_cancelled());
    old.send("REVIVE", Value::Null).await.expect_status(400);
    new.launch(&old.offer(), &[task("t", 1.0)]).await;
    assert_eq!(new.read_updates().await, ["t LOST INVALID_OFFERS"]);
    assert_eq!(cluster.api.get("/v1/frameworks").await.json()["frameworks"][0]["user"], "nobody");
}

#[tokio::test(start_paused = true)]
async fn keeps_streams_and_takes_calls_while_the_leader_briefly_misses_its_quorum() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let set_leader = |is_leader| cluster.api.store.leadership.send_modify(|it| it.is_leader = is_leader);
    set_leader(false);
    cluster.wait(4).await;
    framework.launch(&framework.offer(), &[task("t", 1.0)]).await;
    set_leader(true);
    cluster.wait(10).await;
    assert!(!framework.has_ended.is_cancelled() && framework.updates().is_empty());
    set_leader(false);
    cluster.wait(6).await;
    assert!(framework.has_ended.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn opens_no_stream_while_the_leader_misses_its_quorum() {
    let cluster = Cluster::with_one_agent().await;
    drop(cluster.subscribe("f").await);
    cluster.api.store.leadership.send_modify(|it| it.is_leader = false);
    *cluster.api.store.quorum_is_lost.lock().unwrap() = true;
    cluster.wait(1).await;
    let info = json!({"id": {"value": "f"}, "name": "f", "user": "nobody"});
    let call =
        json!({"type": "SUBSCRIBE", "framework_id": {"value": "f"}, "subscribe": {"framework_info": info}});
    let answer = tokio::time::timeout(Duration::from_secs(1), cluster.api.post(PATH, call)).await;
    answer.expect("a stream was opened").expect_status(503);
}

#[tokio::test(start_paused = true)]
async fn records_the_first_subscription_after_the_quorum_has_returned() {
    let cluster = Cluster::with_one_agent().await;
    let _ended = cluster.subscribe("f").await;
    let set_leader = |is_leader| cluster.api.store.leadership.send_modify(|it| it.is_leader = is_leader);
    set_leader(false);
    cluster.wait(6).await;
    set_leader(true);
    cluster.wait(1).await;
    let index = cluster.api.state().index;
    let _framework = cluster.subscribe("f").await;
    assert_eq!(cluster.api.state().index, index + 1, "a launch from before may not be applied yet");
}

#[tokio::test(start_paused = true)]
async fn keeps_a_framework_that_subscribes_at_its_deadline() {
    for millis in 59_990..60_010 {
        let cluster = Cluster::with_one_agent().await;
        drop(cluster.subscribe("f").await);
        cluster.api.clock.advance(Duration::from_millis(millis));
        tokio::time::sleep(Duration::from_millis(millis)).await;
        let framework = cluster.subscribe("f").await;
        assert_eq!((framework.take("ERROR"), framework.offers().len()), (vec![], 1), "after {millis} ms");
    }
}
