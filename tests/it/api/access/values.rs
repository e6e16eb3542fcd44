//! A viewer reads the names of variables, and never their values.

use http_body_util::BodyExt as _;
use platformd::api::routes;

use super::tokens::open_stream;
use super::*;

const PLANTED: &str = "pl4nt3d";

fn planted(place: &str) -> Value {
    json!({"DB_PW": format!("{PLANTED}-{place}")})
}

fn web(version: &str) -> Value {
    let parameters = json!([{"key": "env", "value": format!("SALT={PLANTED}-{version}")}]);
    with(with(container("/shop/web"), "/env", planted(version)), "/container/docker/parameters", parameters)
}

#[tokio::test]
async fn no_route_gives_a_viewer_a_value() {
    let ann = Client::admin();
    let task = ann.run(web("first")).await;
    let version = ann.api.state().task(&task).unwrap().0.version.to_string();
    let pod = with(
        with(pod("/shop/pod"), "/environment", planted("pod")),
        "/containers/0/environment",
        planted("in"),
    );
    let pod_version = ann.post("/v2/pods", pod).await.expect_status(201).json()["version"].clone();
    let job = with(job("shop.job"), "/run/env", planted("job"));
    let job = with(job, "/run/docker/parameters", web("job")["container"]["docker"]["parameters"].clone());
    ann.post("/v1/jobs", job).await.expect_status(201);
    let run = ann.post("/v1/jobs/shop.job/runs", Value::Null).await.expect_status(201).json();
    let changed = ann.put("/v2/apps/shop/web", web("second")).await.expect_status(200).json();
    ann.api.create_pending("/shop/pod");
    let ids = [
        ("{pod}::versions/{version}", format!("shop/pod::versions/{}", pod_version.as_str().unwrap())),
        ("{app}", "shop/web".to_owned()),
        ("{pod}", "shop/pod".to_owned()),
        ("{group}", "shop".to_owned()),
        ("{job}", "shop.job".to_owned()),
        ("{run}", run["id"].as_str().unwrap().to_owned()),
        ("{deployment}", changed["deploymentId"].as_str().unwrap().to_owned()),
        ("{version}", version),
    ];
    let reads = routes().iter().filter(|route| route.method == "GET" && route.path != "/v2/events");
    let paths =
        reads.map(|route| ids.iter().fold(route.path.to_owned(), |path, (name, id)| path.replace(name, id)));
    let more = [
        "/v1/definitions?app=/shop/web",
        "/v1/definitions?app=/shop",
        "/v1/versions?app=/shop/web",
        "/v2/apps?embed=apps.tasks&embed=apps.lastTaskFailure",
        "/v2/groups?embed=group.groups&embed=group.apps&embed=group.pods",
    ];
    let paths: Vec<String> =
        paths.filter(|path| !path.contains('{')).chain(more.map(str::to_owned)).collect();
    let viewers =
        [ann.client("all", "viewer", None).await, ann.client("shop", "viewer", Some("/shop")).await];
    let deployer = ann.shop_deployer().await;
    let mut with_values = 0;
    for path in &paths {
        // First, so that a cache has the values.
        let has_values = ann.get(path).await.text.contains(PLANTED) && path != "/v1/backup";
        with_values += usize::from(has_values);
        for viewer in &viewers {
            let text = viewer.get(path).await.text;
            assert!(!text.contains(PLANTED), "{path}: {text}");
            assert!(!has_values || text.contains("DB_PW"), "{path}: {text}");
        }
        assert!(!has_values || deployer.get(path).await.text.contains(PLANTED), "{path}");
    }
    assert!(with_values >= 12, "{with_values} routes have values");

    let mut read = viewers[0].get("/v2/apps/shop/web").await.json()["app"].clone();
    read.as_object_mut().unwrap().remove("version");
    let refused = ann.put("/v2/apps/shop/web?force=true", read).await.expect_status(422).text;
    assert!(refused.contains("/env/DB_PW") && refused.contains("parameters(0)"), "{refused}");
}

#[tokio::test]
async fn events_give_a_viewer_no_value() {
    let ann = Client::admin();
    let viewer = ann.client("all", "viewer", None).await;
    let streams =
        [(open_stream(&ann, "/v2/events").await, true), (open_stream(&viewer, "/v2/events").await, false)];
    ann.run(web("first")).await;
    for (mut stream, has_values) in streams {
        let mut text = String::new();
        while !text.contains("DB_PW") {
            text += std::str::from_utf8(stream.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
        }
        assert_eq!(text.contains(PLANTED), has_values, "{text}");
    }
}
