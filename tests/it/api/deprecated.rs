//! The request bodies and fields of release fcb3dba have the values that they had there.

use serde_json::{Value, json};

use super::test_api::TestApi;
use super::what_if::{api, unbalanced, what_if};

/// The fields of `value` with these names.
fn fields(value: &Value, names: &str) -> Value {
    names
        .split(' ')
        .map(|name| value.get(name).unwrap_or_else(|| panic!("no {name} in {value}")).clone())
        .collect()
}

#[tokio::test]
async fn lists_agents_and_critical_agents() {
    let api = TestApi::default();
    api.app("/web", 2).await;
    api.run("/web", "a1");
    let agent = &api.get("/v1/agents").await.json()["agents"][0];
    assert_eq!(fields(agent, "presence heldPorts hindrances"), json!(["registered", "[]", []]));
    let report = api.get("/v1/resilience").await.json();
    let critical = json!({"agent": "a1", "hostname": "a1", "waits": {"/web": 2}});
    assert_eq!(fields(&report, "dispensable indispensable indispensableLeftOut"), json!([0, [critical], 0]));
}

#[tokio::test]
async fn what_if_lists_each_instance() {
    let api = api().await;
    let counts = "wanted placed moved replaced stopped waitingBefore waitingAfter";
    let lost = what_if(&api, json!({"lose": ["a1"], "drain": null})).await;
    assert_eq!(fields(&lost, "rest wouldAllRun stops stays waits"), json!(["reached", true, [], [], []]));
    assert_eq!(fields(&lost["apps"][0], counts), json!([2, 2, 2, 0, 0, 0, 0]));
    let agent = |id: &str| json!({"agent": id, "hostname": id});
    let expected = json!(["/web", agent("a1"), agent("a2"), lost["placements"][1]["instance"]]);
    assert_eq!(fields(&lost["moves"][1], "app from to replacement"), expected);
    assert_eq!(lost["free"]["before"]["mostOnOneAgent"]["cpus"], 4.0);
    assert_eq!(lost["free"]["after"]["sum"]["cpus"], lost["freeAfter"]["cpus"]);

    let scaled = what_if(&api, json!({"scale": {"/web": 1}})).await;
    assert_eq!(fields(&scaled["apps"][0], counts), json!([1, 0, 0, 0, 1, 0, 0]));
    assert_eq!(fields(&scaled["stops"][0], "app agent"), json!(["/web", "a1"]));
    let stuck = what_if(&api, json!({"drain": ["a1", "a2"]})).await;
    assert_eq!((&stuck["wouldAllRun"], stuck["stays"].as_array().unwrap().len()), (&json!(false), 2));
}

#[tokio::test]
async fn what_if_adds_agents_with_resources_ports_and_docker() {
    let api = api().await;
    let image = json!({"type": "DOCKER", "docker": {"image": "web"}});
    let put = json!([{"id": "/big", "cpus": 6, "container": image, "portDefinitions": [{"port": 0}]}]);
    let added = json!({"resources": {"cpus": 8, "mem": 1024, "ports": "[7]"}});
    let placed = what_if(&api, json!({"put": put, "add": [added]})).await;
    assert_eq!(fields(&placed["placements"][0], "app agent ports"), json!(["/big", "added-1", [7]]));

    let added = json!({"count": 3, "resources": {"cpus": 8, "mem": 1024}, "docker": false});
    let wait = &what_if(&api, json!({"put": put, "add": [added]})).await["waits"][0];
    assert_eq!(
        fields(wait, "app wanted waiting waitingBefore agents suitable"),
        json!(["/big", 1, 1, 0, 5, 0])
    );
    assert_eq!(fields(&wait["obstacles"][0], "lacks agents"), json!([["containers"], 3]));

    for (added, message) in [
        (json!({"resources": {"cpus": 1}}), "missing field `mem`"),
        (json!({"resources": {"cpus": -1, "mem": 1}}), "must be from 0"),
        (json!({"resources": {"cpus": 1, "mem": 1, "ports": "x"}}), "expected ranges"),
        (json!({"resources": {"cpus": 1, "mem": 1}, "cpus": 1}), "unknown field `cpus`"),
    ] {
        let answer = api.post("/v1/what-if", json!({"add": [added]})).await.expect_status(422);
        assert!(answer.text.contains(message), "{}", answer.text);
    }
}

#[tokio::test]
async fn explain_gives_verdict_for_every_agent() {
    let api = api().await;
    let explain = async |id: &str, cpus: u32| {
        let app = json!({"id": id, "cmd": "x", "cpus": cpus, "constraints": [["hostname", "CLUSTER", "a2"]]});
        api.post("/v2/apps", app).await.expect_status(201);
        api.create_pending(id);
        api.get(&format!("/v2/apps{id}/explain")).await.json()
    };
    let small = explain("/small", 1).await;
    assert_eq!(fields(&small, "wanted waiting suitable older verdictsLeftOut"), json!([1, 1, 1, 0, 0]));
    assert_eq!(fields(&small, "needs since"), fields(&small, "requested pendingSince"));
    assert_eq!(fields(&small["verdicts"][0], "agent suits"), json!(["a1", false]));
    assert_eq!(fields(&small["verdicts"][1], "agent suits lacks"), json!(["a2", true, []]));
    let obstacle = json!([["constraints(0)"], 1, small["verdicts"][0]]);
    assert_eq!(fields(&small["obstacles"][0], "lacks agents nearest"), obstacle);
    let lack = &explain("/big", 5).await["verdicts"][1]["lacks"][0];
    assert_eq!(fields(lack, "what needed spare short"), json!(["cpus", 5.0, 4.0, 1.0]));

    let placed = &api.get("/v2/apps/web/explain").await.json()["placed"][0];
    assert_eq!(fields(&placed["here"], "agent siblings load"), json!(["a1", 1, placed["load"]]));
}

#[tokio::test]
async fn rebalance_takes_limits_from_body() {
    let api = unbalanced().await;
    for body in [json!({"maxMoves": 0}), json!({"maxMovesPerApp": 1001}), json!({"moves": 1})] {
        api.post("/v1/rebalance", body).await.expect_status(422);
    }
    let plan = api.post("/v1/rebalance", json!({"maxMoves": 1})).await.expect_status(200).json();
    let [planned] = plan["moves"].as_array().unwrap().as_slice() else { panic!("{plan}") };
    assert_eq!((&planned["from"]["agent"], &planned["to"]["agent"]), (&json!("a1"), &json!("a2")));
    assert_eq!(fields(&plan, "isCutShort kept underWay movesLeftOut"), json!([false, [], [], 0]));
    let ongoing = &api.get("/v1/rebalance").await.json()["underWay"][0];
    assert_eq!(
        fields(ongoing, "instance agent reason"),
        json!([planned["instance"], "a1", planned["reason"]])
    );
    assert_eq!(api.delete("/v1/rebalance").await.json()["stopped"], 1);
}

#[tokio::test]
async fn explain_lists_the_changes_that_would_help() {
    let api = api().await;
    api.post("/v2/apps", json!({"id": "/big", "cmd": "x", "cpus": 9, "mem": 32})).await.expect_status(201);
    api.create_pending("/big");
    let explained = api.get("/v2/apps/big/explain").await.json();
    let (changes, sentences) = (&explained["changes"], &explained["suggestions"]);
    assert_eq!(
        fields(&changes[0], "change what from to sentence"),
        json!(["lower", "cpus", 9.0, 4.0, sentences[0]])
    );
    assert_eq!(fields(&changes[1], "change what facts sentence"), json!(["add", "agent", [], sentences[1]]));
    assert_eq!(changes[1]["needs"]["cpus"], 9.0);
}
