//! Who is offered what, and when.

use platformd::scheduler::IneligibleReason;
use platformd::testkit::an_agent;

use super::*;

#[tokio::test(start_paused = true)]
async fn rule_1_rescinds_an_offer_after_two_minutes_and_reserves_nothing() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let (offer, index) = (framework.offer(), cluster.api.state().index);
    cluster.wait(119).await;
    assert_eq!(framework.rescinded(), NOTHING);
    cluster.wait(2).await;
    assert_eq!(framework.rescinded(), [offer["id"].clone()]);
    assert_ne!(framework.offer()["id"], offer["id"]);
    assert_eq!(cluster.api.state().index, index, "offers are not in the log");
    assert_eq!(framework.take("HEARTBEAT").len(), 9);
}

#[tokio::test(start_paused = true)]
async fn rule_2_a_framework_that_never_answers_delays_others_by_five_seconds_and_apps_not_at_all() {
    let cluster = Cluster::with_one_agent().await;
    let hoarder = cluster.subscribe("hoarder").await;
    assert_eq!(cpus(&hoarder.offer()), 4_000);
    let other = cluster.subscribe("other").await;
    cluster.deploy("/web", 1.0).await;
    assert_eq!(cluster.agent_of_app("/web").as_deref(), Some("h1"));
    cluster.wait(4).await;
    assert_eq!(other.offers(), NOTHING);
    cluster.wait(1).await;
    other.launch(&other.offer(), &[task("t", 3.0)]).await;
    assert_eq!(cluster.task("other", "t").agent.as_str(), "h1");

    // It has had its five seconds.
    cluster.api.agent("h3");
    settle().await;
    assert!(other.offers().iter().any(|offer| offer["hostname"] == "h3"));
}

#[tokio::test(start_paused = true)]
async fn apps_prefer_agents_without_a_recent_offer() {
    for (kept, free) in [(0, "h2"), (1, "h1")] {
        let cluster = Cluster::start().await;
        let framework = cluster.subscribe("f").await;
        framework.decline(&framework.offers()[1 - kept], 60).await;
        cluster.deploy("/web", 1.0).await;
        assert_eq!(cluster.agent_of_app("/web").as_deref(), Some(free));
    }
}

#[tokio::test(start_paused = true)]
async fn rule_3_replaces_an_offer_of_which_others_took_a_part_once_a_second() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let first = framework.offer();
    cluster.deploy("/a", 1.0).await;
    cluster.deploy("/b", 1.0).await;
    assert_eq!(framework.rescinded(), NOTHING);
    cluster.wait(1).await;
    assert_eq!(framework.rescinded(), [first["id"].clone()]);
    assert_eq!(cpus(&framework.offer()), 2_000);
}

#[tokio::test(start_paused = true)]
async fn rule_4_accepts_an_offer_that_was_rescinded_lately_if_the_tasks_fit() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let first = framework.offer();
    cluster.deploy("/a", 1.0).await;
    cluster.wait(29).await;
    let second = framework.offer();
    framework.launch(&first, &[task("fits", 2.0), task("too-late", 2.0)]).await;
    let update = framework.update();
    assert_eq!(
        (text(&update["task_id"]["value"]), text(&update["reason"])),
        ("too-late", "REASON_INVALID_OFFERS")
    );
    assert!(text(&update["message"]).contains("it needs cpus:2; mem:32, and only cpus:1;"), "{update}");
    assert_eq!(cluster.task("f", "fits").agent.as_str(), "h1");

    framework.launch(&first, &[task("answered", 0.1)]).await;
    cluster.wait(32).await;
    framework.launch(&second, &[task("too-old", 0.1)]).await;
    assert_eq!(
        framework.read_updates().await,
        ["answered LOST INVALID_OFFERS", "too-old LOST INVALID_OFFERS"]
    );
}

#[tokio::test(start_paused = true)]
async fn rule_5_gives_the_loser_of_a_conflict_an_offer_that_nobody_else_can_take() {
    let cluster = Cluster::with_one_agent().await;
    let slow = cluster.subscribe_with("slow", capabilities(&["PARTITION_AWARE"])).await;
    let fast = cluster.subscribe("fast").await;
    cluster.wait(5).await;
    fast.launch(&fast.offer(), &[task("a", 2.0)]).await;
    let of_fast = fast.offer();
    slow.launch(&slow.offers()[0], &[task("b", 3.0)]).await;
    assert_eq!(slow.read_updates().await, ["b DROPPED INVALID_OFFERS"]);
    // The replacement of its first offer is still out.
    cluster.wait(5).await;
    slow.call("DECLINE", json!({"offer_ids": [], "filters": {}})).await;
    let second = cluster.subscribe_with("slow", capabilities(&["PARTITION_AWARE"])).await;
    let exclusive = second.offer();
    assert_eq!(fast.rescinded(), [of_fast["id"].clone()]);

    cluster.deploy("/web", 1.0).await;
    cluster.wait(4).await;
    fast.launch(&of_fast, &[task("c", 1.0)]).await;
    assert_eq!(fast.read_updates().await, ["c LOST INVALID_OFFERS"]);
    assert_eq!(cluster.agent_of_app("/web"), None);
    fast.call("SUPPRESS", json!({})).await;
    second.launch(&exclusive, &[task("b", 1.0)]).await;
    cluster.wait(1).await;
    assert_eq!(
        (cluster.task("slow", "b").agent.as_str(), cluster.agent_of_app("/web").as_deref()),
        ("h1", Some("h1"))
    );
}

#[tokio::test(start_paused = true)]
async fn rule_10_a_framework_that_declined_waits_until_the_others_have_seen_the_agent() {
    let cluster = Cluster::with_one_agent().await;
    let busy = cluster.subscribe("busy").await;
    let idle = cluster.subscribe("idle").await;
    busy.launch(&busy.offer(), &[task("t", 1.0)]).await;
    // By its share, `idle` would get every offer.
    let mut order = Vec::new();
    for _ in 0..4 {
        cluster.wait(2).await;
        let (name, framework, offer) = match idle.offers().pop() {
            Some(offer) => ("idle", &idle, offer),
            None => ("busy", &busy, busy.offer()),
        };
        order.push(name);
        framework.decline(&offer, 0).await;
    }
    assert_eq!(order, ["idle", "busy", "idle", "busy"]);
}

#[tokio::test(start_paused = true)]
async fn rule_11_offers_follow_changes_and_repeat_at_most_once_a_second() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    framework.decline(&framework.offer(), 0).await;
    assert_eq!(framework.offers(), NOTHING);
    cluster.wait(1).await;
    framework.launch(&framework.offer(), &[task("t", 1.0)]).await;
    framework.decline(&framework.offer(), 600).await;
    cluster.wait(20).await;
    assert_eq!(framework.offers(), NOTHING);
    cluster.report(&cluster.task("f", "t"), TaskState::Finished).await;
    let larger = framework.offer();
    assert_eq!(cpus(&larger), 4_000);
    framework.decline(&larger, 7).await;
    cluster.wait(6).await;
    assert_eq!(framework.offers(), NOTHING);
    cluster.wait(1).await;
    framework.offer();
}

#[tokio::test(start_paused = true)]
async fn rule_12_a_framework_that_launched_nothing_for_a_minute_comes_before_smaller_shares() {
    let cluster = Cluster::with_one_agent().await;
    let large = cluster.subscribe("large").await;
    large.launch(&large.offer(), &[task("t", 3.0)]).await;
    large.decline(&large.offer(), 3_600).await;
    for (seconds, expected) in [(10, "small"), (60, "large")] {
        cluster.wait(seconds).await;
        let small = cluster.subscribe("small").await;
        small.decline(&small.offer(), 3_600).await;
        let agent = format!("new-{seconds}");
        cluster.api.agent(&agent);
        settle().await;
        let (first, second) = if expected == "small" { (&small, &large) } else { (&large, &small) };
        assert_eq!(second.offers(), NOTHING, "after {seconds} s");
        assert_eq!(first.offer()["hostname"], agent);
        cluster.api.record(Command::DrainAgent { agent: AgentId::new(agent), deadline: None });
    }
}

#[tokio::test(start_paused = true)]
async fn rule_13_an_offer_has_all_that_is_free_and_grows_at_most_every_five_seconds() {
    let cluster = Cluster::with_one_agent().await;
    let framework =
        cluster.subscribe_with("f", merged(capabilities(&["MULTI_ROLE"]), json!({"roles": ["a"]}))).await;
    let first = framework.offer();
    let of_role = |resource| merged(resource, json!({"role": "*", "allocation_info": {"role": "a"}}));
    let ports =
        json!({"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": 31_000, "end": 32_000}]}});
    assert_eq!(first["resources"], json!([scalar("cpus", 4.0), scalar("mem", 4_096.0), ports].map(of_role)));
    framework.launch(&first, &[task("t", 3.0)]).await;
    let rest = framework.offer();
    cluster.report(&cluster.task("f", "t"), TaskState::Finished).await;
    cluster.wait(4).await;
    assert_eq!(framework.offers(), NOTHING);
    cluster.wait(1).await;
    assert_eq!((framework.rescinded(), cpus(&framework.offer())), (vec![rest["id"].clone()], 4_000));
}

#[tokio::test(start_paused = true)]
async fn rule_14_explains_why_each_agent_is_not_offered() {
    let cluster = Cluster::with_one_agent().await;
    let mut with_gpus = an_agent("gpus").info();
    with_gpus.totals.gpus = platformd::domain::Scalar::from_thousandths(1_000);
    let (info, held_ports) = (Box::new(with_gpus), Default::default());
    cluster.api.record(Command::RegisterAgent { info, held_ports, identity_token: None });
    cluster.api.record(an_agent("reserved").reserve("db", 8.0, 16_384.0, None).register());
    cluster.api.record(an_agent("small").cpus(0.001).mem(1.0).register());
    let framework = cluster.subscribe("f").await;
    let fixed = ["agent_unavailable 1", "gpus 1", "reserved 1", "too_little_free 1"];
    assert_eq!(cluster.reasons("f").await, [&fixed[..], &["offered 1"]].concat());
    let _other = cluster.subscribe("other").await;
    assert_eq!(cluster.reasons("other").await, [&fixed[..], &["offered_to_other 1"]].concat());
    framework.decline(&framework.offer(), 60).await;
    assert_eq!(cluster.reasons("f").await, [&["filtered 1"], &fixed[..]].concat());
    cluster.api.put("/v1/quotas/*", json!({"limits": {"cpus": 0}})).await.expect_status(200);
    assert_eq!(cluster.reasons("f").await[0], "quota 3");
    framework.call("SUPPRESS", json!({})).await;
    assert_eq!(cluster.reasons("f").await, ["suppressed 5"]);
    drop(framework);
    settle().await;
    assert_eq!(cluster.reasons("f").await, ["not_subscribed 5"]);
}

#[tokio::test(start_paused = true)]
async fn rule_15_merges_revivals_and_revives_only_the_named_roles() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster
        .subscribe_with("f", merged(capabilities(&["MULTI_ROLE"]), json!({"roles": ["a", "b"]})))
        .await;
    for _ in 0..2 {
        framework.decline(&framework.offer(), 3_600).await;
    }
    cluster.wait(2).await;
    let index = cluster.api.state().index;
    framework.call("REVIVE", json!({"roles": ["b", "foreign"]})).await;
    assert_eq!(framework.offers(), NOTHING);
    let mut roles = Vec::new();
    for _ in 0..25 {
        framework.call("REVIVE", json!({"roles": ["b"]})).await;
        for offer in framework.offers() {
            roles.push(offer["allocation_info"]["role"].clone());
            framework.decline(&offer, 3_600).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(roles, ["b"; 3]);
    assert_eq!(cluster.api.state().index, index);
}

#[tokio::test(start_paused = true)]
async fn rule_16_answers_suppress_and_revive_after_they_are_in_the_log() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let suppressed = || cluster.api.state().frameworks.rows.values().next().unwrap().suppressed.len();
    *cluster.api.store.quorum_is_lost.lock().unwrap() = true;
    let mut suppressing = std::pin::pin!(framework.send("SUPPRESS", Value::Null));
    assert!(tokio::time::timeout(Duration::from_secs(3), &mut suppressing).await.is_err());
    *cluster.api.store.quorum_is_lost.lock().unwrap() = false;
    suppressing.await.expect_status(202);
    assert_eq!(suppressed(), 1);
    // The offer that is out stays valid.
    framework.launch(&framework.offer(), &[task("t", 1.0)]).await;
    cluster.wait(10).await;
    assert_eq!((framework.offers(), framework.updates()), (vec![], vec![]));
    framework.send("REVIVE", Value::Null).await.expect_status(202);
    assert_eq!(suppressed(), 0);
    settle().await;
    framework.offer();
}

#[tokio::test(start_paused = true)]
async fn cuts_offers_to_the_quota_and_drops_launches_beyond_it() {
    let cluster = Cluster::start().await;
    cluster.api.put("/v1/quotas/team", json!({"limits": {"cpus": 3}})).await.expect_status(200);
    let framework = cluster.subscribe_with("f", json!({"role": "team/batch"})).await;
    let offers = framework.offers();
    assert_eq!(offers.iter().map(cpus).collect::<Vec<_>>(), [3_000, 3_000]);
    framework.launch(&offers[0], &[task("a", 3.0)]).await;
    framework.launch(&offers[1], &[task("b", 1.0)]).await;
    assert!(text(&framework.update()["message"]).contains("role team uses 3 of its quota of 3 CPUs"));
    cluster.wait(10).await;
    assert_eq!(framework.offers(), NOTHING);
    cluster.report(&cluster.task("f", "a"), TaskState::Finished).await;
    cluster.wait(1).await;
    let offers = framework.offers();
    assert_eq!(offers.len(), 2);
    framework.decline(&offers[0], 60).await;
    let explanation = cluster.api.get("/v1/frameworks/f/explain").await.text;
    assert!(explanation.contains("the quota cuts the offer to 3 CPUs"), "{explanation}");
}

#[tokio::test(start_paused = true)]
async fn offers_first_to_the_role_with_the_smallest_weighted_share() {
    for (weight, first) in [(1, "b"), (4, "a")] {
        let cluster = Cluster::with_one_agent().await;
        cluster.api.put("/v1/quotas/a", json!({"weight": weight})).await.expect_status(200);
        let mut frameworks = Vec::new();
        for (role, used) in [("a", 2.0), ("b", 1.0)] {
            let framework = cluster.subscribe_with(role, json!({"role": role})).await;
            framework.launch(&framework.offer(), &[task("t", used)]).await;
            framework.decline(&framework.offer(), 60).await;
            frameworks.push(framework);
        }
        cluster.api.agent("h3");
        settle().await;
        let offered = frameworks.iter().filter(|framework| !framework.offers().is_empty());
        assert_eq!(offered.map(|framework| framework.id.as_str()).collect::<Vec<_>>(), [first]);
    }
}

#[tokio::test(start_paused = true)]
async fn divides_free_agents_among_frameworks_with_equal_shares() {
    let cluster = Cluster::with_one_agent().await;
    let frameworks = [cluster.subscribe("a").await, cluster.subscribe("b").await];
    for framework in &frameworks {
        framework.decline(&framework.offer(), 60).await;
    }
    for name in ["h3", "h4", "h5", "h6"] {
        cluster.api.agent(name);
    }
    settle().await;
    assert_eq!(frameworks.map(|framework| framework.offers().len()), [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn offers_a_reservation_to_its_role_and_rescinds_offers_of_a_silent_agent() {
    let cluster = Cluster::with_one_agent().await;
    cluster.api.record(an_agent("h9").reserve("db", 2.0, 64.0, None).register());
    let framework = cluster.subscribe_with("f", json!({"role": "db"})).await;
    let offer = framework.offers().remove(1);
    assert!(
        offer["resources"].as_array().unwrap().contains(&merged(scalar("cpus", 2.0), json!({"role": "db"})))
    );
    framework.launch(&offer, &[task("t", 7.0)]).await;
    let rest = framework.offer();
    assert_eq!(cpus(&rest), 1_000);
    cluster.agents.ineligible.lock().unwrap().insert(AgentId::new("h9"), IneligibleReason::NotReconnected);
    cluster.wait(1).await;
    assert_eq!(framework.rescinded(), [rest["id"].clone()]);
}
