//! What tokens need in daily work, and what an admin's work must leave to them.

use platformd::domain::{AgentId, Goal, StoredVolume, TaskState, TaskStatus, VolumeAction};

use super::*;

#[tokio::test]
async fn only_the_wipe_of_an_admin_purges_a_volume() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let volumes = json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]);
    for (client, id, expected) in [(&shop, "/shop/kept", "deleted"), (&ann, "/shop/purged", "purging")] {
        let task = client.run(with(container(id), "/container/volumes", volumes.clone())).await;
        let agent: AgentId = ann.api.state().task(&task).unwrap().1.agent.clone();
        let instance = task.parts().unwrap().0;
        let volumes = vec![StoredVolume { instance, has_task: true, content: None, retention_left: None }];
        ann.api.record(Command::RecordVolumes { agent: agent.clone(), volumes });
        client.delete(&format!("/v2/apps{id}/tasks/{task}?wipe=true")).await.expect_status(200);
        let status = TaskStatus::new(TaskState::Killed, ann.api.state().now, "");
        ann.api.record(Command::RecordStatuses { agent, statuses: vec![(task, status)] });
        let listed = ann.get("/v1/volumes").await.json();
        let volume = listed["volumes"].as_array().unwrap().iter().find(|it| it["app"] == id);
        assert_eq!(volume.unwrap()["status"], expected, "{listed}");
        assert_eq!(volume.unwrap()["retention"] == "discarded", expected == "deleted", "{listed}");
    }
}

#[tokio::test]
async fn purge_of_a_deployer_lets_only_deleted_volumes_of_its_scope_expire() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let volumes = json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]);
    for (id, status, action) in
        [("/shop/db", 200, VolumeAction::Release), ("/other/db", 404, VolumeAction::Keep)]
    {
        let task = ann.run(with(container(id), "/container/volumes", volumes.clone())).await;
        let (agent, instance) =
            (ann.api.state().task(&task).unwrap().1.agent.clone(), task.parts().unwrap().0);
        ann.api.record(Command::RecordVolumes {
            agent: agent.clone(),
            volumes: vec![StoredVolume::new(instance.clone())],
        });
        let purge = || shop.post("/v1/volumes/purge", json!({"volumes": [instance]}));
        purge().await.expect_status(if status == 200 { 403 } else { 404 });
        ann.delete(&format!("/v2/apps{id}")).await.expect_status(200);
        purge().await.expect_status(status);
        let killed = TaskStatus::new(TaskState::Killed, ann.api.state().now, "");
        let stop = Command::SetGoal {
            instances: vec![instance.clone()],
            goal: Goal::Decommissioned,
            reason: String::new(),
        };
        ann.api.record(stop);
        ann.api.record(Command::RecordStatuses { agent: agent.clone(), statuses: vec![(task, killed)] });
        assert_eq!(ann.api.state().volume_action(&agent, &instance), action);
    }
}

#[tokio::test]
async fn job_keeps_its_network_whoever_deploys_it() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    let mode = async || ann.get("/v1/jobs/shop.job").await.json()["run"]["networks"][0]["mode"].clone();
    shop.post("/v1/jobs", job("shop.job")).await.expect_status(201);
    for path in ["/v1/jobs/shop.job", "/v0/scheduled-jobs/shop.job"] {
        ann.put(path, job("shop.job")).await.expect_status(200);
        assert_eq!(mode().await, "container/bridge");
    }
    shop.post("/v1/jobs/shop.job/runs", Value::Null).await.expect_status(201);
    let on_host = with(job("shop.job"), "/run/networks", json!([{"mode": "host"}]));
    ann.put("/v1/jobs/shop.job", on_host).await.expect_status(200);
    assert_eq!(mode().await, "host");
}

#[tokio::test]
async fn viewer_may_send_a_transaction_that_only_reads() {
    let ann = Client::admin();
    ann.put("/v1/kv/shop/a", json!(1)).await.expect_status(200);
    let viewer = ann.client("viewer", "viewer", Some("/shop")).await;
    let operation = |verb: &str, key: &str| json!({"KV": {"Verb": verb, "Key": key}});
    let (get, index) = (operation("get", "shop/a"), ann.api.state().index);
    let read = viewer.put("/v1/txn", json!([get])).await.expect_status(200).json();
    assert_eq!(read["Results"][0]["KV"]["Value"], "MQ==");
    for other in [operation("set", "shop/a"), operation("delete", "shop/a"), operation("get", "shopping/a")] {
        viewer.put("/v1/txn", json!([get, other])).await.expect_status(403);
    }
    assert_eq!(ann.api.state().index, index);
}

#[tokio::test]
async fn progress_of_another_scope_is_refused() {
    let shop = Client::admin().shop_deployer().await;
    let change = json!({"app": "/shopping/web", "deployment": "d", "version": "2020-01-01T00:00:00.000Z"});
    expect_code(shop.post("/v1/progress", json!({"changes": [change]})).await, 403, "outside_scope");
}

#[tokio::test]
async fn running_migration_is_named_only_within_the_scope() {
    let ann = Client::admin();
    let volumes = json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]);
    ann.run(with(container("/shop/data/db"), "/container/volumes", volumes)).await;
    let migration = with(container("/shop/migrate"), "/completion", json!("required"));
    ann.run(with(migration, "/dependencies", json!(["/shop/data/db"]))).await;
    let deployer = ann.client("data", "deployer", Some("/shop/data")).await;
    let refusal = deployer.delete("/v2/apps/shop/data/db/tasks").await.expect_status(422).text;
    assert!(
        refusal.contains("the migration of another group") && !refusal.contains("/shop/migrate"),
        "{refusal}"
    );
}
