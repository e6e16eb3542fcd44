//! Images that the masters store: pushes, scopes, limits and placement. `tests/peers/images.sh` tests them with engines.

use std::io::{self, Write as _};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::Request;
use flate2::Compression;
use flate2::write::GzEncoder;
use platformd::domain::{AgentId, Architecture, Digest, Timestamp};
use platformd::planner::stored_images::images_to_remove;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// The result is as large as the content.
fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn announcement(app: &str, layers: &[&[u8]]) -> Value {
    let digests: Vec<Digest> = layers.iter().map(|layer| Digest::of(layer)).collect();
    let config = json!({"os": "linux", "architecture": "arm64", "rootfs": {"diff_ids": digests}});
    json!({"app": app, "config": config.to_string()})
}

fn running(id: &str, image: &str) -> Value {
    with(container(id), "/container/docker/image", json!(image))
}

impl Client {
    async fn upload(&self, digest: Digest, body: impl Into<Body>) -> Response {
        let request =
            Request::put(format!("/v1/images/layers/{digest}")).header("authorization", &self.authorization);
        self.api.send(request.body(body.into()).unwrap()).await
    }

    /// Returns the last response, and the number of uploaded layers.
    async fn try_push(&self, app: &str, layers: &[&[u8]]) -> (Response, usize) {
        let missing =
            self.post("/v1/images", announcement(app, layers)).await.json()["missingLayers"].clone();
        let is_missing = |layer: &&&[u8]| missing.as_array().unwrap().contains(&json!(Digest::of(layer)));
        for layer in layers.iter().filter(is_missing) {
            self.upload(Digest::of(layer), gzip(layer)).await.expect_status(204);
        }
        (self.post("/v1/images", announcement(app, layers)).await, missing.as_array().unwrap().len())
    }

    async fn push(&self, app: &str, layers: &[&[u8]]) -> String {
        self.try_push(app, layers).await.0.expect_status(200).json()["name"].as_str().unwrap().to_owned()
    }

    async fn stored_names(&self) -> Vec<String> {
        let list = self.get("/v1/images/stored").await.expect_status(200).json();
        list["images"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Returns the new version, which becomes the last good one.
    async fn release(&self, image: &str) -> String {
        let app = with(running("/web", image), "/instances", json!(0));
        let response = self.put("/v2/apps/web", app).await;
        assert!(response.status.is_success(), "{}", response.text);
        self.api.settle();
        response.json()["version"].as_str().unwrap().to_owned()
    }

    fn files(&self) -> usize {
        let dir = self.api.fakes.data_dir.0.path().join("images");
        let entries = [dir.join("partial"), dir].into_iter().filter_map(|dir| dir.read_dir().ok()).flatten();
        entries.filter(|entry| entry.as_ref().unwrap().path().is_file()).count()
    }
}

#[tokio::test]
async fn scope_can_neither_see_nor_use_nor_replace_the_image_of_another() {
    let ann = Client::admin();
    let (shop, other) = (ann.shop_deployer().await, ann.client("other", "deployer", Some("/shopping")).await);
    let theirs = other.push("/shopping/web", &[b"base", b"private"]).await;
    let before = ann.api.state().stored_images.clone();

    assert_eq!(shop.stored_names().await, [""; 0]);
    expect_code(
        shop.post("/v1/images", announcement("/shopping/web", &[b"base"])).await,
        403,
        "outside_scope",
    );
    let disguised = theirs.replace("/shopping/", "/shop/");
    for image in [&theirs, &theirs.replace("cluster", "CLUSTER"), &format!("{theirs}@{}", Digest::of(b""))] {
        expect_code(shop.post("/v2/apps", running("/shop/web", image)).await, 403, "definition_not_allowed");
        let job = with(job("shop.job"), "/run/docker/image", json!(image));
        expect_code(shop.post("/v1/jobs", job).await, 403, "definition_not_allowed");
        let pod = with(pod("/shop/pod"), "/containers/0/image/id", json!(image));
        expect_code(shop.post("/v2/pods", pod).await, 403, "definition_not_allowed");
    }
    shop.post("/v2/apps", running("/shop/web", &disguised)).await.expect_status(422);

    // Knowing the configuration, and so the digests, gives no access to the layers.
    shop.upload(Digest::of(b"private"), gzip(b"replaced")).await.expect_status(422);
    shop.upload(Digest::of(b"base"), gzip(b"base")).await.expect_status(204);
    let copy =
        shop.post("/v1/images", announcement("/shop/web", &[b"base", b"private"])).await.expect_status(202);
    assert_eq!(copy.json()["missingLayers"], json!([Digest::of(b"private")]));
    assert!(ann.api.state().stored_images == before);

    let (own, uploads) = shop.try_push("/shop/web", &[b"base", b"own"]).await;
    let own = own.json()["name"].as_str().unwrap().to_owned();
    assert_eq!((uploads, shop.stored_names().await), (1, vec![own.clone()]));
    shop.post("/v2/apps", running("/shop/worker", &own)).await.expect_status(201);
    assert_eq!(ann.try_push("/copy", &[b"base", b"private", b"own"]).await.1, 0);
}

#[tokio::test]
async fn shows_a_configuration_only_to_those_who_can_run_its_image() {
    let ann = Client::admin();
    let (shop, other) = (ann.shop_deployer().await, ann.client("other", "deployer", Some("/shopping")).await);
    for app in ["/shop/web", "/shop/worker"] {
        shop.push(app, &[b"base", b"own"]).await;
    }
    let base = format!("/v1/images/configs?layers={}", Digest::of(b"base"));
    let both = format!("{base},{}", Digest::of(b"own"));
    let (found, none) = (json!([announcement("", &[b"base", b"own"])["config"]]), json!([]));
    for (client, path, expected) in
        [(&ann, &both, &found), (&shop, &both, &found), (&shop, &base, &none), (&other, &both, &none)]
    {
        assert_eq!(&client.get(path).await.expect_status(200).json()["configs"], expected);
    }
    for (path, expected) in [("/shop/web", &found), ("/shop", &none)] {
        assert_eq!(
            &ann.get(&format!("{both}&path={path}")).await.expect_status(200).json()["configs"],
            expected
        );
    }
    ann.client("reader", "viewer", None).await.get(&both).await.expect_status(403);
    shop.get(&format!("{base},x")).await.expect_status(400);
}

#[tokio::test]
async fn keeps_nothing_of_a_wrong_or_cut_upload() {
    let (ann, content) = (Client::admin(), vec![7; 600_000]);
    let (digest, whole) = (Digest::of(&content), gzip(&content));
    let wrong =
        [content.clone(), whole[..whole.len() - 1].to_vec(), [&whole[..], b"x"].concat(), gzip(b"x"), vec![]];
    for body in wrong {
        assert!(ann.upload(digest, body).await.expect_status(422).text.contains(&digest.to_string()));
    }
    let cut = [Ok(Bytes::copy_from_slice(&whole[..400_000])), Err(io::Error::other("cut"))];
    let response = ann.upload(digest, Body::from_stream(futures_util::stream::iter(cut))).await;
    assert!(response.expect_status(400).text.contains("ended early"));
    ann.post("/v1/images", announcement("/web", &[&content])).await.expect_status(202);
    assert_eq!((ann.files(), ann.stored_names().await), (0, vec![]));
    let beyond_disk = with(announcement("/web", &[&content]), "/uploadBytes", json!(1_u64 << 55));
    ann.put("/v1/settings/image-store-size", json!({"value": "999999999G"})).await.expect_status(200);
    assert!(ann.post("/v1/images", beyond_disk).await.expect_status(507).text.contains("to the Raft log"));
}

#[tokio::test]
async fn full_store_deletes_the_oldest_versions_but_never_a_current_one() {
    let ann = Client::admin();
    ann.put("/v1/settings/image-store-size", json!({"value": "1M"})).await.expect_status(200);
    let (mut names, mut versions) = (Vec::new(), Vec::new());
    for byte in 0..3 {
        ann.api.clock.advance(HOUR);
        names.push(ann.push("/web", &[&[9; 300_000], &[byte; 300_000]]).await);
        versions.push(ann.release(&names[usize::from(byte)]).await);
    }
    let is_stored = |name: &String| ann.api.state().stored_images.contains(name);
    assert_eq!(names.iter().map(is_stored).collect::<Vec<_>>(), [false, true, true]);
    let refused = ann.put("/v2/apps/web", json!({"version": versions[0]})).await.expect_status(422);
    assert!(refused.text.contains("was deleted"), "{}", refused.text);

    let (full, _) = ann.try_push("/other", &[&[8; 500_000]]).await;
    assert!(full.expect_status(422).text.contains("settings set image-store-size"));
    assert!(is_stored(&names[1]), "an image that does not fit deletes none");
    ann.put("/v2/apps/web", json!({"version": versions[1]})).await.expect_status(200);
}

#[tokio::test]
async fn image_that_nothing_names_expires_a_day_after_its_latest_push() {
    let ann = Client::admin();
    let mut names = Vec::new();
    for layer in ["earlier", "current", "job", "unnamed", "pushed again"] {
        names.push(ann.push("/web", &[layer.as_bytes()]).await);
    }
    ann.release(&names[0]).await;
    ann.release(&names[1]).await;
    ann.post("/v1/jobs", with(job("nightly"), "/run/docker/image", json!(names[2]))).await.expect_status(201);
    let start = ann.api.state().now;
    let expired = |now: Timestamp| images_to_remove(&ann.api.state(), None, now).images;
    assert_eq!(expired(start.plus(23 * HOUR)), []);
    let images = expired(start.plus(25 * HOUR));
    ann.api.clock.advance(25 * HOUR);
    ann.push("/web", &[b"pushed again"]).await;
    ann.api.record(Command::RemoveImages { images });
    names.remove(3);
    names.sort();
    assert_eq!(ann.stored_names().await, names);
}

#[tokio::test]
async fn places_an_image_only_on_its_architecture() {
    let ann = Client::admin();
    let register = |host: &str, architecture| {
        ann.api.agent(host);
        let known = Arc::clone(&ann.api.state().agents.get(&AgentId::new(host)).unwrap().info);
        let info = Box::new(AgentInfo { has_docker: true, architecture, ..AgentInfo::clone(&known) });
        ann.api.record(Command::RegisterAgent { info, held_ports: Default::default(), identity_token: None });
    };
    register("intel", Some(Architecture::Amd64));
    let image = ann.push("/web", &[b"layer"]).await;
    ann.post("/v2/apps", running("/web", &image)).await.expect_status(201);
    ann.api.create_pending("/web");
    let explanation = ann.get("/v2/apps/web/explain").await.expect_status(200).text;
    let reason = "has another architecture than the image (amd64; the image is for arm64)";
    assert!(explanation.contains(reason), "{explanation}");
    register("arm", Some(Architecture::Arm64));
    let (state, app) = (ann.api.state(), platformd::domain::AppId::parse("/web").unwrap());
    let targets = platformd::scheduler::every_agent_targets(&state, &state.current(&app).unwrap().spec);
    assert_eq!(Vec::from_iter(targets), [&AgentId::new("arm")]);
}
