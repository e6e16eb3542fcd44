//! Jobs that are like an app, and the rights of their runs.

use platformd::domain::{JobId, RunSpec};

use super::*;

fn like(app: &str) -> Value {
    json!({"id": "shop.task", "run": {"like": app, "args": ["migrate"]}})
}

/// The definition that a new run gets, or why it has failed.
async fn start(client: &Client) -> Result<RunSpec, String> {
    let run = client.post("/v1/jobs/shop.task/runs", Value::Null).await.expect_status(201).json();
    let (state, job) = (client.api.state(), JobId::parse("shop.task").unwrap());
    match state.active_runs(&job).find(|it| it.id.as_str() == run["id"]) {
        Some(row) => Ok(state.versions.get(&(row.owner.clone(), row.version)).unwrap().spec.clone()),
        None => Err(state.job_histories.get(&job).unwrap().failed.back().unwrap().failure.clone().unwrap()),
    }
}

#[tokio::test]
async fn run_follows_its_app_within_the_rights_of_the_creator() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    shop.run(container("/shop/web")).await;
    shop.post("/v1/jobs", like("/shop/web")).await.expect_status(201);
    let changed = with(container("/shop/web"), "/container/docker/image", json!("web:2"));
    shop.put("/v2/apps/shop/web?force=true", changed.clone()).await.expect_status(200);
    let run = start(&shop).await.unwrap();
    assert_eq!((run.image(), &run.args[..]), (Some("web:2"), &["migrate".to_owned()][..]));

    let privileged = with(changed, "/container/docker/privileged", json!(true));
    ann.put("/v2/apps/shop/web?force=true", privileged).await.expect_status(200);
    // Neither a change nor a start by an admin gives the job more rights.
    ann.put("/v1/jobs/shop.task", like("/shop/web")).await.expect_status(200);
    for client in [&shop, &ann] {
        let reason = start(client).await.unwrap_err();
        assert!(reason.contains("could not submit /shop/web") && reason.contains("privileged"), "{reason}");
    }
    assert_eq!(ann.api.state().runs.len(), 1);
}

#[tokio::test]
async fn status_names_a_scheduled_job_whose_app_is_gone() {
    let ann = Client::admin();
    ann.run(container("/shop/web")).await;
    let job = with(like("/shop/web"), "/schedules", json!([{"id": "nightly", "cron": "0 3 * * *"}]));
    ann.post("/v1/jobs", job).await.expect_status(201);
    ann.api.ask("DELETE", "/v2/apps/shop/web?force=true", &[("authorization", ANN)]).await.expect_status(200);
    assert!(ann.get("/v1/status").await.text.contains("its app /shop/web does not exist"));
}

#[tokio::test]
async fn deployer_gets_nothing_of_an_app_that_it_could_not_submit() {
    let ann = Client::admin();
    let shop = ann.shop_deployer().await;
    ann.run(container("/shopping/web")).await;
    ann.run(with(container("/shop/admin"), "/container/docker/privileged", json!(true))).await;
    let [known, unknown] =
        [like("/shopping/web"), like("/shopping/none")].map(|job| shop.post("/v1/jobs", job));
    assert_eq!(known.await.expect_status(403).text, unknown.await.expect_status(403).text);
    assert!(shop.post("/v1/jobs", like("/shop/admin")).await.expect_status(422).text.contains("privileged"));

    ann.post("/v1/jobs", like("/shop/admin")).await.expect_status(201);
    shop.post("/v1/jobs/shop.task/runs", Value::Null).await.expect_status(403);
    shop.put("/v1/jobs/shop.task", like("/shop/admin")).await.expect_status(403);
    assert!(start(&ann).await.is_ok());
}

#[tokio::test]
async fn definitions_set_jobs_and_policies_only_if_all_are_valid() {
    let shop = Client::admin().shop_deployer().await;
    let later =
        json!({"id": "shop.later", "dependencies": [{"id": "shop.task"}], "run": {"like": "/shop/web"}});
    let request = |app: &str| {
        let policy = json!({"autoscale": app, "min": 1, "max": 3, "cpuPercent": 50});
        json!({"definitions": [container("/shop/web")], "jobs": [later, like("/shop/web")], "autoscaling": [policy]})
    };
    let index = shop.api.state().index;
    for app in ["/shop/none", "/shopping/web"] {
        let refused = shop.post("/v1/definitions", request(app)).await.expect_status(422).json();
        assert_eq!(
            (&refused["details"][0]["path"], shop.api.state().index),
            (&json!("/autoscaling(0)"), index)
        );
    }
    for action in [json!("create"), Value::Null] {
        let response =
            shop.post("/v1/definitions?force=true", request("/shop/web")).await.expect_status(200).json();
        let actions: Vec<&Value> =
            response["extras"].as_array().unwrap().iter().map(|it| &it["change"]["action"]).collect();
        assert_eq!((actions, shop.api.state().jobs.len()), (vec![&action; 3], 2));
    }
}
