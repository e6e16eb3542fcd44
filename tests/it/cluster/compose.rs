//! `deploy` and `dev` with Compose files, with a real engine.

mod meanings;

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use platformd::testkit::image::TestImage;
use platformd::testkit::test_not_run;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, Process, eventually, get, http, task_ports};
use crate::spawned::{free_addresses, platformd};

/// A directory `shop` with a Compose file.
struct Shop {
    dir: PathBuf,
    api: String,
    variables: Vec<(&'static str, String)>,
}

impl Shop {
    fn new(parent: &Path, api: &str, image: &str) -> Self {
        let dir = parent.join("shop");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join(".env"), format!("IMAGE={image}\n")).unwrap();
        Self { dir, api: api.to_owned(), variables: Vec::new() }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.join(name), text).unwrap();
    }

    /// Returns the output, which must contain each of `parts`.
    #[track_caller]
    fn run(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.dir).env("PLATFORMD_URL", &self.api).envs(self.variables.clone());
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "platformd {line}\n{text}");
        parts
            .iter()
            .for_each(|part| assert!(text.contains(part), "no {part:?} after platformd {line}\n{text}"));
        text
    }

    fn apps(&self) -> Option<Value> {
        let as_ann = format!("Basic {}", STANDARD.encode("ann:pass-of-ann"));
        let headers = Vec::from_iter(
            self.dir.with_file_name("credentials").exists().then_some(("Authorization", as_ann.as_str())),
        );
        http(&self.api, "GET", "/v2/apps", &headers, "").filter(|it| it.status == 200).map(|it| it.json())
    }

    /// The id and the version of each app.
    fn versions(&self) -> Vec<Value> {
        let apps = self.apps().unwrap();
        apps["apps"].as_array().unwrap().iter().map(|app| json!([app["id"], app["version"]])).collect()
    }
}

/// A master that assigns only the service port `assigned`, and an agent with its proxy.
fn a_cluster(assigned: u16) -> Option<Cluster> {
    let has_nft = std::process::Command::new("nft").args(["list", "tables"]).output();
    if !has_nft.is_ok_and(|output| output.status.success()) {
        test_not_run("needs root and nft");
        return None;
    }
    let range: &str = format!("{assigned}-{assigned}").leak();
    let mut cluster = Cluster::start_with(1, 0, "docker", vec!["--service-ports", range].leak());
    cluster.proxy = "127.0.0.1";
    cluster.agent_flags = vec!["--dns".to_owned(), free_addresses(1).remove(0)];
    cluster.add_agent();
    Some(cluster)
}

fn free_port() -> u16 {
    free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap()
}

fn expect_answer(port: u16, version: &str) {
    eventually(version, || get(&format!("127.0.0.1:{port}"), "/").filter(|it| it.body.trim() == version));
}

fn web(port: u16) -> String {
    format!(
        "services:
  web:
    image: $IMAGE
    ports: ['{port}:8080']
    stop_grace_period: 0s
    healthcheck: {{test: [CMD, cat, /version], interval: 1s}}
"
    )
}

#[test]
fn upgrades_only_what_has_changed_and_shows_a_failed_migration() {
    let (Some(first), Some(second)) = (TestImage::shared("v1"), TestImage::shared("v2")) else { return };
    let (Some(cluster), port) = (a_cluster(free_port()), free_port()) else { return };
    let mut shop = Shop::new(cluster.dir.path(), &cluster.http[0], first.name());
    let rest = "    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: $IMAGE
    entrypoint: [sh, /migrate.sh]
    environment: {DB_PASSWORD: s3cret}
    volumes: ['./migrate.sh:/migrate.sh:ro', 'data:/data']
    x-platformd: {backoffSeconds: 0}
volumes: {data: }
";
    shop.write("compose.yaml", &(web(port) + rest));
    shop.write("migrate.sh", "test $DB_PASSWORD = s3cret && echo done >>/data/log");
    shop.run("deploy --dry-run .", 0, &["/shop/web: would be created"]);
    assert!(shop.versions().is_empty());
    let published = format!("/shop/web: port 8080 is published at localhost:{port} ");
    shop.run("deploy compose.yaml", 0, &["/shop/migrate: finished", &published]);
    expect_answer(port, "v1");

    let before = (shop.versions(), cluster.running("/shop/web", 1)[0]["id"].clone());
    shop.run("deploy --dry-run .", 0, &["/shop/migrate: unchanged", "/shop/web: unchanged"]);
    shop.run("deploy .", 0, &["/shop/migrate: finished", &published]);
    assert_eq!((shop.versions(), cluster.running("/shop/web", 1)[0]["id"].clone()), before);

    shop.variables.push(("IMAGE", second.name().to_owned()));
    shop.run("deploy --dry-run .", 0, &["/container/docker/image"]);
    shop.run("deploy .", 0, &["/shop/migrate: finished"]);
    expect_answer(port, "v2");

    shop.variables.clear();
    shop.write("migrate.sh", "cat /data/log; echo no such table; exit 3");
    let failed = shop.run("deploy .", 6, &["exit code 3", "no such table", "rolled back"]);
    assert!(!failed.contains("s3cret"), "{failed}");
    expect_answer(port, "v2");
    eventually("the rollback ends", || cluster.ask("/v2/deployments").filter(|it| it.json() == json!([])));

    shop.variables.push(("IMAGE", second.name().to_owned()));
    shop.write("compose.yaml", &web(port));
    shop.run("deploy --dry-run .", 0, &["do not define /shop/migrate; nothing is deleted"]);
    shop.run("deploy --prune .", 0, &["/shop/migrate: deleted"]);
    assert_eq!(shop.versions().len(), 1);
}

#[test]
fn deployer_gets_a_stable_port_and_all_problems_at_once() {
    let Some(image) = TestImage::with_instructions("compose", &["VOLUME /cache"]) else { return };
    let assigned = free_port();
    let Some(mut cluster) = a_cluster(assigned) else { return };
    let mut shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    let credentials = cluster.data_dir("credentials");
    fs::write(&credentials, "ann:pass-of-ann\n").unwrap();
    fs::set_permissions(&credentials, fs::Permissions::from_mode(0o600)).unwrap();
    (cluster.masters[0], cluster.prelude) =
        (None, format!("export PLATFORMD_HTTP_CREDENTIALS={credentials}"));
    cluster.start_master(0);
    shop.variables.push(("PLATFORMD_HTTP_CREDENTIALS", credentials));
    eventually("the master leads", || shop.apps());
    let token = shop.run("token create ci --role deployer --scope /shop", 0, &[]);
    let foreign = "services: {web: {image: $IMAGE, scale: 0, ports: ['8081:80']}}";
    shop.write("blog.yaml", foreign);
    shop.run("deploy blog.yaml --name blog", 0, &[]);
    shop.write("compose.yaml", &web(8081));
    shop.run("deploy .", 2, &["error: ", "compose.yaml:4: ports: port 8081 is taken by /blog/web"]);
    shop.variables =
        vec![("PLATFORMD_TOKEN", token.lines().find(|it| it.starts_with("pdt_")).unwrap().to_owned())];
    shop.run("deploy . --name blog", 2, &["your token covers only /shop"]);

    let bad = "    cap_add: [SYS_ADMIN]\n    enviroment: {}\n  db:\n    build: {contxt: .}\n    volumes: ['/srv:/srv']\n";
    shop.write("compose.yaml", &(web(80) + bad));
    let expected =
        [":7: cap_add: reaches the host", ":8: enviroment: unknown key", ":10: contxt", ":11: volumes"];
    let refused = shop.run("deploy .", 2, &expected);
    assert_eq!(refused.lines().filter(|line| line.starts_with("error: ")).count(), 4, "{refused}");
    shop.write("compose.yaml", &(web(80) + "    labels: {HAPROXY_0_BACKEND_HEAD: x}\n"));
    shop.run("deploy .", 2, &["compose.yaml:2: web: ", "marathon-lb"]);
    assert_eq!(shop.versions().len(), 1);

    shop.write("compose.yaml", &(web(80) + "    environment: {API_TOKEN: x}\n"));
    let published = format!("localhost:{assigned} on every machine with an agent, in place of 80");
    shop.run("deploy .", 0, &[&published, "compose.yaml:2: web: its image keeps data in /cache"]);
    expect_answer(assigned, "v1");
    let before = shop.versions();
    shop.run("deploy --pull .", 0, &[&published, "has not got"]);
    assert_eq!(shop.versions(), before);

    shop.write("compose.yaml", "services: {wiki: {image: $IMAGE}}");
    shop.run("deploy --prune .", 2, &["named after the directory, has /shop/web", "--name shop"]);
    assert_eq!(shop.versions(), before);
}

#[test]
fn fails_for_a_broken_check_and_for_a_port_of_another_program() {
    let Some(image) = TestImage::shared("v1") else { return };
    let (Some(cluster), port) = (a_cluster(free_port()), free_port()) else { return };
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    let _other_program = TcpListener::bind(("127.0.0.1", port)).unwrap();
    shop.write("compose.yaml", &web(port));
    shop.run("deploy .", 6, &[&format!("compose.yaml:2: web: port {port} is closed on localhost")]);
    let deadline = "    x-platformd: {upgradeStrategy: {deadlineSeconds: 20}}\n";
    shop.write("compose.yaml", &(web(port).replace("/version", "/missing") + deadline));
    shop.run("deploy .", 6, &["/missing: No such file", "rolled back"]);
}

/// A service that ends, and fails unless `script` succeeds.
fn step(name: &str, script: &str, volumes: &str) -> String {
    format!(
        "  {name}: {{image: $IMAGE, entrypoint: [sh, -ec, '{script}'], volumes: [{volumes}], x-platformd: {{completion: required}}}}\n"
    )
}

#[test]
fn keeps_other_profiles_and_records_names_without_a_new_version() {
    let cluster = Cluster::start(1, 0, "process");
    cluster.leader();
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], "db");
    let text = "name: shop
volumes: {db: {name: pg16}}
services:
  web: {image: web, scale: 0}
  db: {image: db, scale: 0, profiles: [data], volumes: ['db:/data']}
";
    let directories = || cluster.ask("/v1/volumes?app=/shop").unwrap().json()["directories"].clone();
    eventually("the cluster has its level", || directories().is_object().then_some(()));
    shop.write("compose.yaml", &format!("{text}  old: {{image: old, scale: 0}}"));
    shop.run("deploy --profile data .", 0, &[]);
    shop.write("compose.yaml", text);
    assert!(!shop.run("deploy --prune .", 0, &["Deleting /shop/old"]).contains("/shop/db"));
    let before = shop.versions();
    assert_eq!((before.len(), directories()), (2, json!({"db": "pg16"})));

    // The state that a release without names leaves.
    let body =
        json!({"definitions": [{"id": "/shop", "apps": []}], "directories": {"/shop": {}}}).to_string();
    http(&shop.api, "POST", "/v1/definitions", &[("Content-Type", "application/json")], &body).unwrap();
    shop.run("deploy --profile data --dry-run --exit-code .", 0, &[]);
    assert_eq!(directories(), json!({"db": null}));
    shop.run("deploy --profile data .", 0, &[]);
    assert_eq!((shop.versions(), directories()), (before, json!({"db": "pg16"})));
}

#[test]
fn finds_the_data_of_a_project_that_is_still_stopping() {
    let Some(image) = TestImage::shared("v1") else { return };
    let Some(cluster) = a_cluster(free_port()) else { return };
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    let first = "volumes: {db: {name: pg16}}
services:
  db:
    image: $IMAGE
    entrypoint: [sh, -c, 'trap : TERM; echo >/a/rows; echo >/b/rows; while :; do sleep 1; done']
    volumes: ['db:/a', './data:/b']
    stop_grace_period: 3s
    healthcheck: {test: [CMD, cat, /b/rows], interval: 1s}
";
    shop.write("compose.yaml", first);
    shop.run("deploy .", 0, &[]);
    fs::create_dir(shop.dir.join("data")).unwrap();
    shop.write("data/local", "of this machine");
    let check = step("check", "cat /a/rows /b/rows", "'rows:/a', './data:/b'");
    shop.write(
        "compose.yaml",
        &format!("volumes: {{rows: {{name: pg16, external: true}}}}\nservices:\n{check}"),
    );
    shop.run("delete --yes --detach shop", 0, &[]);
    shop.run("deploy .", 0, &["the files in data are not sent", "/shop/check: finished"]);
    shop.run("delete --yes --purge shop", 0, &[]);
    shop.run("deploy .", 2, &["has no directory 'rows'"]);
}

#[test]
fn imports_directories_before_the_first_deployment() {
    let Some(image) = TestImage::shared("v1") else { return };
    let Some(cluster) = a_cluster(free_port()) else { return };
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], image.name());
    let script =
        "echo >old; echo >new; tar -czf old.tgz old; tar -cf new.tar new; head -c -4 old.tgz >cut.tgz";
    assert!(
        std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(&shop.dir)
            .status()
            .unwrap()
            .success()
    );
    shop.write("rows.bz2", "BZh91AY&SY");
    let check = step("check", "cat /a/new /b/old; test ! -e /a/old", "'db:/a', 'files:/b'");
    shop.write(
        "compose.yaml",
        &format!("volumes: {{db: {{external: true, name: pg}}, files: }}\nservices:\n{check}"),
    );
    shop.run("deploy .", 2, &["volumes import FILE --app /shop --directory db"]);
    eventually("the agent takes volumes", || {
        http(&shop.api, "POST", "/v1/volumes?app=shop&directory=db&dryRun=true", &[], "")
            .filter(|it| it.status == 200)
    });
    let import = |arguments: &str, code, part| {
        shop.run(&format!("volumes import --app shop {arguments}"), code, &[part])
    };
    let volumes = || cluster.ask("/v1/volumes").unwrap().json()["volumes"].as_array().unwrap().clone();
    import("cut.tgz --directory db", 1, "incomplete");
    import("rows.bz2 --directory db", 1, "bzip2 -dc rows.bz2 |");
    import("old.tgz --directory a/b", 1, "must be a name");
    import("old.tgz", 1, "--directory");
    assert!(volumes().is_empty());
    import("old.tgz --directory db", 0, "the next deployment of /shop uses it");
    import("new.tar --directory db", 1, "--replace");
    assert_eq!(volumes().len(), 1);
    let imported = import("old.tgz --directory files", 0, "imported 'files'");
    let id = imported.split(' ').skip_while(|word| *word != "volume").nth(1).unwrap();
    import(&format!("new.tar --directory db --replace {id}"), 0, "imported 'db'");
    shop.run("deploy .", 0, &["/shop starts with the data in volume", "/shop/check: finished"]);
}

#[test]
fn dev_runs_a_compose_file() {
    let Some(image) = TestImage::shared("v1") else { return };
    // It removes the containers and the proxy below its directory.
    let (cleanup, port) = (Cluster::start(1, 0, "docker"), free_port());
    let shop = Shop::new(cleanup.dir.path(), "", image.name());
    shop.write("compose.yaml", &(web(port) + "  seed: {image: $IMAGE, command: [echo, seeded]}\n"));
    let (state, resources) = (cleanup.data_dir("state"), format!("cpus:4;mem:2048;{}", task_ports()));
    let flags = [
        "--http",
        "127.0.0.1:0",
        "--cluster",
        "127.0.0.1:0",
        "--data-dir",
        &state,
        "--resources",
        &resources,
    ];
    let mut command = platformd(&[&["dev", "compose.yaml"], flags.as_slice()].concat());
    command.current_dir(&shop.dir);
    let mut dev = Process::spawn(command);
    dev.wait_for_text("/shop/seed: finished");
    dev.wait_for_text(&format!("/shop/web: port 8080 is published at localhost:{port} "));
    expect_answer(port, "v1");
    dev.signal(Signal::INT);
    assert!(dev.wait().success(), "{}", dev.text());
}

#[test]
fn gives_services_their_safeguards() {
    let cluster = Cluster::start_with(1, 0, "process", &[]);
    let shop = Shop::new(cluster.dir.path(), &cluster.http[0], "localhost/app");
    shop.write(
        "compose.yaml",
        "services:
  a: {image: $IMAGE, volumes: ['data:/data'], healthcheck: {test: 'true', start_period: 20s}}
  b: {image: localhost/other, volumes: ['data:/data'], healthcheck: {test: 'true'}, x-platformd: {overlap: true}}
  c: {image: $IMAGE, x-platformd: {completion: required}}
  d: {image: localhost/other, restart: 'on-failure:4', volumes: ['data:/data'], x-platformd: {completion: required}}
  e: {image: localhost/third, x-platformd: {completion: required, upgradeStrategy: {deadlineSeconds: 9, maxAttempts: 2}}}
volumes: {data: {}}
",
    );
    eventually("the level", || {
        get(&shop.api, "/v1/volumes?app=/shop").filter(|it| it.json()["directories"].is_object())
    });
    shop.run("deploy . --detach", 0, &[]);
    let mut apps = shop.apps().unwrap();
    let options = apps["apps"].as_array_mut().unwrap().iter_mut().map(|app| {
        app["upgradeStrategy"].as_object_mut().unwrap().retain(|name, _| !name.ends_with("Capacity"));
        app["upgradeStrategy"].take()
    });
    let expected = json!([
        {"keepImage": true, "waitForDataWork": true, "startPeriodSeconds": 20},
        {"healthyDeadlineSeconds": 300},
        {"keepImage": true, "waitForDataWork": true, "maxAttempts": 1},
        {"waitForDataWork": true, "maxAttempts": 5},
        {"deadlineSeconds": 9, "maxAttempts": 2},
    ]);
    assert_eq!(options.collect::<Value>(), expected);
}
