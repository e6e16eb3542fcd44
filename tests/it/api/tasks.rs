//! Tasks and the queue.

use std::time::Duration;

use serde_json::json;

use super::test_api::TestApi;
use platformd::domain::{AgentId, AppId, Goal, TaskState, TaskStatus};
use platformd::scheduler::IneligibleReason;
use platformd::state::Command;
use platformd::store::Leadership;

#[tokio::test]
async fn includes_service_ports_only_in_global_task_list() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let id = api.run("/a", "host-1").remove(0);
    let all = api.get("/v2/tasks").await.expect_status(200).json();
    let task = &all["tasks"][0];
    assert_eq!(task["id"], id.as_str());
    assert_eq!(
        (&task["state"], &task["host"], &task["slaveId"]),
        (&json!("TASK_RUNNING"), &json!("host-1"), &json!("host-1"))
    );
    assert_eq!((&task["ports"], &task["servicePorts"]), (&json!([31_000]), &json!([10_000])));
    let own = api.get("/v2/apps/a/tasks").await.json();
    assert_eq!(own["tasks"][0]["servicePorts"], json!([]));
    assert_eq!(api.get("/v2/apps/*/tasks").await.json(), own);
}

#[tokio::test]
async fn filters_tasks_by_status() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    api.app("/b", 1).await;
    api.run("/a", "host-1");
    api.launch("/b", "host-2");
    let count = async |query: &str| {
        api.get(&format!("/v2/tasks{query}")).await.json()["tasks"].as_array().unwrap().len()
    };
    assert_eq!(count("").await, 2);
    assert_eq!(count("?status=running").await, 1);
    assert_eq!(count("?status%5B%5D=running&status[]=staging").await, 2);
    assert_eq!(count("?status=nonsense").await, 2);
    let odd = api.get("/v2/tasks?status=zz&status[]=RUNNING").await;
    assert_eq!(odd.header("warning"), "299 platformd \"unknown value 'status=zz'\"");
    assert_eq!(odd.json()["tasks"].as_array().unwrap().len(), 1);
    assert_eq!(api.get("/v2/tasks?status=staging").await.header("warning"), "");
}

#[tokio::test]
async fn lists_tasks_of_removed_app_until_they_end() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let id = api.run("/a", "host-1").remove(0);
    api.delete("/v2/apps/a").await.expect_status(200);
    api.get("/v2/apps/a").await.expect_status(404);
    let report = |state| {
        let status = TaskStatus::new(state, api.state().now, "");
        api.record(Command::RecordStatuses {
            agent: AgentId::new("host-1"),
            statuses: vec![(id.clone(), status)],
        });
    };
    report(TaskState::Killing);
    let all = api.get("/v2/tasks").await.expect_status(200).json();
    let task = &all["tasks"][0];
    assert_eq!((&task["id"], &task["appId"]), (&json!(id.as_str()), &json!("/a")));
    assert_eq!((&task["state"], &task["servicePorts"]), (&json!("TASK_KILLING"), &json!([])));
    report(TaskState::Killed);
    api.get("/v2/tasks").await.expect(200, json!({"tasks": []}));
}

/// The reason for an agent that has been silent for four seconds.
fn silent() -> IneligibleReason {
    IneligibleReason::Silent { elapsed: Duration::from_secs(4), limit: Duration::from_secs(10) }
}

#[tokio::test]
async fn reports_ineligible_agents_in_explain_queue_and_offers() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    api.agent("host-1");
    api.create_pending("/a");
    *api.fakes.ineligible_agents.lock().unwrap() = [(AgentId::new("host-1"), silent())].into();

    let explained = api.get("/v2/apps/a/explain").await.expect_status(200).json();
    assert_eq!(explained["eligible"], 0);
    assert_eq!(
        explained["ineligibleAgents"][0]["reasons"][0],
        json!({"reason": "silent", "message": "is silent (no message for 4 s)"})
    );
    assert_eq!(explained["suggestions"][0], "1 silent agent would fit. Restore it, or wait.");
    assert_eq!((&explained["placed"], &explained["placedLeftOut"]), (&json!([]), &json!(0)));

    let queue = api.get("/v2/queue?embed=lastUnusedOffers").await.expect_status(200).json();
    let summary = &queue["queue"][0]["processedOffersSummary"];
    assert_eq!((&summary["processedOffersCount"], &summary["unusedOffersCount"]), (&json!(1), &json!(1)));
    assert_eq!(queue["queue"][0]["lastUnusedOffers"][0]["reason"], json!(["AgentMaintenance"]));

    let offers = api.get("/v1/offers").await.expect_status(200).json();
    assert_eq!(offers["offers"], json!([]));
    let reason = silent().sentence();
    let withheld = json!([{"agentId": "host-1", "hostname": "host-1", "reason": reason}]);
    assert_eq!(offers["withheld"], withheld);

    // Agents connect only to the leader, so other masters cannot tell which are silent.
    let leadership = api.store.leadership.borrow().clone();
    api.store.leadership.send_replace(Leadership { is_leader: false, ..leadership });
    let stale = api.get("/v2/apps/a/explain?stale=true").await.expect_status(200).json();
    assert_eq!(stale["eligible"], 1);
}

#[tokio::test]
async fn explain_counts_instances_that_were_asked_to_stop() {
    let api = TestApi::default();
    api.app("/a", 2).await;
    let tasks = api.run("/a", "host-1");
    api.delete(&format!("/v2/apps/a/tasks/{}", tasks[0])).await.expect_status(200);
    let explained = api.get("/v2/apps/a/explain").await.expect_status(200).json();
    assert_eq!([&explained["running"], &explained["stopping"], &explained["unhealthy"]], [2, 1, 0]);
}

#[tokio::test]
async fn explain_names_the_configured_time_until_ready() {
    let api = TestApi::default();
    let app = json!({"id": "/a", "cmd": "serve", "ports": [0], "upgradeStrategy": {"minReadySeconds": 20}});
    api.post("/v2/apps", app).await.expect_status(201);
    api.settle();
    api.run("/a", "host-1");
    let notes = api.get("/v2/apps/a/explain").await.expect_status(200).json()["notes"].to_string();
    assert!(notes.contains("must run for 20 s"), "{notes}");
}

#[tokio::test]
async fn serves_task_list_as_plain_text() {
    let api = TestApi::default();
    api.app("/a/b", 2).await;
    api.run("/a/b", "host-1");
    let text = api.ask("GET", "/v2/tasks", &[("accept", "text/plain")]).await.expect_status(200);
    assert_eq!(text.text, "a_b\t10000\thost-1:31000\thost-1:31001\t\n");
    assert_eq!(text.header("content-type"), "text/plain");
    let own = api.ask("GET", "/v2/apps/a/b/tasks", &[("accept", "text/plain")]).await;
    assert_eq!(own.text, text.text);
    assert_eq!(
        api.ask("GET", "/v2/tasks", &[("accept", "*/*")]).await.header("content-type"),
        "application/json"
    );
}

#[tokio::test]
async fn returns_killed_tasks_with_previous_state() {
    let api = TestApi::default();
    api.app("/a", 2).await;
    let ids = api.run("/a", "host-1");
    let none = api.delete("/v2/apps/a/tasks?host=elsewhere").await.expect_status(200);
    assert_eq!(none.json(), json!({"tasks": []}));
    let one = api.delete(&format!("/v2/apps/a/tasks/{}", ids[0])).await.expect_status(200);
    assert_eq!(one.json()["task"]["state"], "TASK_RUNNING");
    assert_eq!(one.header("x-platformd-index"), api.state().index.to_string());
    assert!(api.state().task(&ids[0]).unwrap().1.stop.is_some());
    assert!(api.state().task(&ids[1]).unwrap().1.stop.is_none());
    let all = api.delete("/v2/apps/a/tasks?host=*").await.expect_status(200);
    assert_eq!(all.json()["tasks"].as_array().unwrap().len(), 2);
    assert!(api.state().task(&ids[1]).unwrap().1.stop.is_some());
    let unknown = api.delete("/v2/apps/a/tasks/nope").await;
    unknown.expect(404, json!({"message": "Task 'nope' does not exist", "details": []}));
}

#[tokio::test]
async fn kills_tasks_with_scale_or_wipe() {
    let api = TestApi::default();
    api.app("/a", 2).await;
    let ids = api.run("/a", "host-1");
    let both = json!({"message": "You cannot use scale and wipe at the same time."});
    api.delete("/v2/apps/a/tasks?scale=true&wipe=true").await.expect(400, both.clone());
    api.post("/v2/tasks/delete?scale=true&wipe=true", json!({"ids": []})).await.expect(400, both);
    let scaled = api.delete(&format!("/v2/apps/a/tasks/{}?scale=true", ids[0])).await.expect_status(200);
    assert_eq!(scaled.json()["deploymentId"], scaled.header("marathon-deployment-id"));
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["instances"], 1);
    api.delete("/v2/apps/a/tasks?scale=true").await.expect_status(409);
    let wiped = api.delete(&format!("/v2/apps/a/tasks/{}?wipe=true", ids[1])).await.expect_status(200);
    assert_eq!(wiped.json()["task"]["id"], ids[1].as_str());
    assert_eq!(api.state().task(&ids[1]).unwrap().0.goal, Goal::Decommissioned);
}

#[tokio::test]
async fn kills_tasks_of_several_apps_by_id() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let id = api.run("/a", "host-1").remove(0);
    let unknown = "b.instance-00000000-0000-0000-0000-000000000001._app.1";
    let answer = api.post("/v2/tasks/delete", json!({"ids": [id.as_str(), unknown], "x": 1})).await;
    let answer = answer.expect_status(200);
    assert_eq!(answer.json()["tasks"].as_array().unwrap().len(), 1);
    assert_eq!(answer.header("warning"), "299 platformd \"unknown field '/x'\"");
    assert!(api.state().task(&id).unwrap().1.stop.is_some());
    let malformed =
        api.post("/v2/tasks/delete", json!({"ids": ["nonsense"]})).await.expect_status(400).json();
    assert!(malformed["message"].as_str().unwrap().starts_with("Invalid task id 'nonsense'. ["));
    api.post("/v2/tasks/delete", json!({"ids": [1]})).await.expect(
        422,
        json!({"message": "Invalid JSON", "details": [{"path": "/ids(0)", "errors": ["error.expected.jsstring"]}]}),
    );
}

#[tokio::test]
async fn queue_lists_pending_instances_and_resets_backoff() {
    let api = TestApi::default();
    api.get("/v2/queue").await.expect(200, json!({"queue": []}));
    api.app("/a", 2).await;
    let not_waiting = json!({"message": "Application /a not found in tasks queue."});
    let answer = api.delete("/v2/queue/a/delay").await.expect_status(404).json();
    assert_eq!(answer["message"], not_waiting["message"]);
    api.agent("host-1");
    api.create_pending("/a");
    let queue = api.get("/v2/queue").await.expect_status(200).json();
    let item = &queue["queue"][0];
    assert_eq!(item["count"], 2);
    assert_eq!(item["app"]["id"], "/a");
    assert_eq!(item["delay"], json!({"timeLeftSeconds": 0, "overdue": true}));
    assert_eq!(item["processedOffersSummary"]["rejectSummaryLastOffers"].as_array().unwrap().len(), 10);
    let reset = api.delete("/v2/queue//a/delay").await.expect_status(204);
    assert_eq!(reset.text, "");
    api.delete("/v2/queue/nope/delay").await.expect_status(404);
    assert!(api.state().app_instances(&AppId::parse("/a").unwrap()).count() == 2);
}

#[tokio::test]
async fn lists_offers_with_agent_and_index() {
    let api = TestApi::default();
    api.agent("host-1");
    let offers = api.get("/v1/offers").await.expect_status(200).json();
    assert_eq!(offers["index"], api.state().index);
    let offer = &offers["offers"][0];
    assert_eq!(
        (&offer["agentId"], &offer["hostname"], &offer["role"]),
        (&json!("host-1"), &json!("host-1"), &json!("*"))
    );
    assert!(offer["resources"].is_array() && offer["attributes"].is_array());
}

#[tokio::test]
async fn scales_down_once_for_task_that_is_named_twice() {
    let api = TestApi::default();
    api.app("/a", 2).await;
    let ids = api.run("/a", "host-1");
    api.post("/v2/tasks/delete?scale=true", json!({"ids": [ids[0].as_str(), ids[0].as_str()]}))
        .await
        .expect_status(200);
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["instances"], 1);
}
