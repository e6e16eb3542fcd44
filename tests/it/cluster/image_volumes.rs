//! Data in the `VOLUME` of an image, with a real engine.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;

use platformd::testkit::image::{TestImage, docker};
use platformd::testkit::{has_programs, has_root};
use serde_json::Value;

use super::harness::{Cluster, eventually, http};
use super::readiness::run;

/// A project whose service `db` logs its starts and stops in the `VOLUME` of its image.
struct Shop {
    cluster: Cluster,
    image: TestImage,
}

impl Shop {
    fn new(tag: &str, retention: &str) -> Option<Self> {
        let image = TestImage::with_instructions(tag, &["VOLUME /db/data"])?;
        let mut cluster = Cluster::start(1, 0, "docker");
        cluster.agent_flags = vec!["--volume-retention".to_owned(), retention.to_owned()];
        cluster.add_agent();
        Some(Self { cluster, image })
    }

    fn run(&self, line: &str) -> String {
        run(&self.cluster.http[0], line, 0)
    }

    fn deploy(&self, version: u32, mounts: &str) -> String {
        let text = format!(
            "name: shop
services:
  db:
    image: {}
    network_mode: host
    entrypoint: [sh, -c, 'trap \"sleep 0.5; echo stop >>/db/data/log; exit\" TERM; echo {version} >>/db/data/log; sleep 999 & wait']
    restart: always
    volumes: [{mounts}]
    x-platformd: {{overlap: true, backoffSeconds: 0, upgradeStrategy: {{minReadySeconds: 0}}}}
volumes: {{data: }}",
            self.image.name()
        );
        let file = self.cluster.data_dir("compose.yaml");
        fs::write(&file, text).unwrap();
        self.run(&format!("deploy {file}"))
    }

    /// Waits until the instances have these logs, in sorted order. Returns the task with the first.
    fn expect_logs(&self, expected: &[&str]) -> String {
        eventually(&format!("the logs are {expected:?}"), || {
            let tasks = self.cluster.running("/shop/db", expected.len() as u64);
            let logs = tasks.iter().map(|task| {
                let id = task["id"].as_str()?;
                let log = docker(&["exec", &format!("pd-{id}"), "cat", "/db/data/log"]).ok()?;
                Some((log.trim().replace('\n', " "), id.to_owned()))
            });
            let mut logs: Vec<_> = logs.collect::<Option<_>>()?;
            logs.sort();
            logs.iter().map(|(log, _)| log).eq(expected).then(|| logs.remove(0).1)
        })
    }

    fn records(&self) -> String {
        self.cluster.data_dir("agent0/image-volumes.json")
    }

    fn engine_volumes(&self) -> Vec<String> {
        let records: Vec<Value> =
            serde_json::from_slice(&fs::read(self.records()).unwrap_or_default()).unwrap_or_default();
        records.iter().map(|it| it["volume"]["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Where the `VOLUME` lies if the project's volume is mounted at `/db`.
    fn nested_dir(&self) -> PathBuf {
        let mut volumes = fs::read_dir(self.cluster.data_dir("agent0/volumes")).unwrap();
        volumes.next().unwrap().unwrap().path().join("data/data")
    }

    fn wait_for_status(&self, part: &str) {
        eventually(part, || self.cluster.ask("/v1/status").filter(|it| it.body.contains(part)));
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.cluster.agents[0] = None;
        for name in self.engine_volumes() {
            let users = docker(&["ps", "--all", "--quiet", "--filter", &format!("volume={name}")]);
            users.unwrap_or_default().lines().for_each(|id| drop(docker(&["rm", "--force", id])));
            let _best_effort = docker(&["volume", "rm", &name]);
        }
    }
}

#[test]
fn passes_the_data_on_to_one_task_at_a_time() {
    let Some(shop) = Shop::new("passed-on", "1h") else { return };
    assert!(shop.deploy(1, "").contains("its image keeps data in /db/data"));
    docker(&["kill", &format!("pd-{}", shop.expect_logs(&["1"]))]).unwrap();
    shop.expect_logs(&["1 1"]);
    shop.deploy(2, "");
    let task = shop.expect_logs(&["1 1 stop 2"]);
    let killed =
        http(&shop.cluster.http[0], "DELETE", &format!("/v2/apps/shop/db/tasks/{task}?wipe=true"), &[], "");
    assert_eq!(killed.unwrap().status, 200);
    shop.expect_logs(&["1 1 stop 2 stop 2"]);
    shop.run("scale /shop/db 2");
    shop.expect_logs(&["1 1 stop 2 stop 2", "2"]);
    shop.run("restart /shop/db");
    shop.expect_logs(&["1 1 stop 2 stop 2 stop 2", "2 stop 2"]);
    assert_eq!(shop.engine_volumes().len(), 2);
    shop.run("scale /shop/db 1");
    shop.wait_for_status("runs without the data that an earlier instance had in /db/data");
}

#[test]
fn lists_the_data_as_not_backed_up() {
    let Some(shop) = has_programs(&["restic"]).then(|| Shop::new("unprotected", "1h")).flatten() else {
        return;
    };
    shop.deploy(1, "");
    let store = shop.cluster.data_dir("store");
    fs::create_dir(&store).unwrap();
    shop.run(&format!("volumes backup-to {store}"));
    shop.wait_for_status("/db/data, a VOLUME of its image, is in no backup");
}

#[test]
fn migration_and_empty_volume_raise_no_alarm() {
    let Some(shop) = has_programs(&["restic"]).then(|| Shop::new("migration", "1h")).flatten() else {
        return;
    };
    let service = format!("image: '{}', network_mode: host", shop.image.name());
    let file = shop.cluster.data_dir("compose.yaml");
    let text = format!(
        "name: shop
services:
  migrate: {{{service}, entrypoint: [sh, -c, 'echo 1 >/db/data/log']}}
  idle: {{{service}, entrypoint: [sleep, '999']}}
  db: {{{service}, entrypoint: [sh, -c, 'echo 1 >/db/data/log; exec sleep 999'], depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
    );
    fs::write(&file, text).unwrap();
    shop.run(&format!("deploy {file}"));
    let store = shop.cluster.data_dir("store");
    fs::create_dir(&store).unwrap();
    shop.run(&format!("volumes backup-to {store}"));
    shop.wait_for_status("/shop/db");
    shop.wait_for_status("a VOLUME of its image");
    let status = eventually("the status", || shop.cluster.ask("/v1/status")).body;
    assert!(!status.contains("/shop/migrate"), "{status}");
    assert!(!has_root() || !status.contains("/shop/idle"), "{status}");
}

#[test]
fn keeps_the_data_of_a_stopped_or_deleted_app_while_it_has_files() {
    let Some(mut shop) = Shop::new("expired", "0s") else { return };
    shop.deploy(1, "");
    shop.expect_logs(&["1"]);
    shop.run("stop /shop/db");
    eventually("the task is removed", || {
        fs::read_to_string(shop.records()).ok().filter(|it| it.contains("Unused"))
    });
    // The agent reports the volume when it registers.
    shop.cluster.agents[0] = None;
    shop.cluster.start_agent(0);
    shop.run("scale /shop/db 1");
    shop.expect_logs(&["1 stop 1"]);
    let name = shop.engine_volumes().remove(0);
    shop.run("delete /shop/db");
    shop.wait_for_status("keeps the VOLUME of a deleted app");
    shop.deploy(2, "");
    shop.expect_logs(&["1 stop 1 stop 2"]);
    shop.run("delete /shop/db");
    if has_root() {
        let directory = docker(&["volume", "inspect", "--format", "{{.Mountpoint}}", &name]).unwrap();
        fs::remove_file(PathBuf::from(directory.trim()).join("log")).unwrap();
        eventually("the volume expires", || docker(&["volume", "inspect", &name]).err());
    }
}

#[test]
fn reports_a_volume_that_has_vanished() {
    let Some(shop) = Shop::new("vanished", "1h") else { return };
    shop.deploy(1, "");
    shop.expect_logs(&["1"]);
    shop.run("stop /shop/db");
    eventually("the files are noticed", || {
        fs::read_to_string(shop.records()).ok().filter(|it| it.contains("Unused") && !it.contains("Empty"))
    });
    let name = shop.engine_volumes().remove(0);
    assert!(name.starts_with("pd-shop_db-"), "{name}");
    docker(&["volume", "rm", &name]).unwrap();
    shop.wait_for_status("has lost its data in /db/data");
    let scale = |query: &str| {
        let (path, json) = (format!("/v2/apps/shop/db{query}"), [("Content-Type", "application/json")]);
        http(&shop.cluster.http[0], "PUT", &path, &json, r#"{"instances": 1}"#).unwrap().status
    };
    assert_eq!([scale(""), scale("?accept=startsEmpty")], [422, 200]);
    shop.expect_logs(&["1"]);
    shop.wait_for_status("has lost its data in /db/data");
    shop.run("restart /shop/db");
    eventually("the report ends", || {
        shop.cluster.ask("/v1/status").filter(|it| !it.body.contains("has lost"))
    });
}

#[test]
fn takes_the_data_of_an_unrecorded_container_into_the_mount_above_it() {
    let Some(mut shop) = has_root().then(|| Shop::new("taken-over", "1h")).flatten() else { return };
    shop.deploy(1, "");
    let container = format!("pd-{}", shop.expect_logs(&["1"]));
    docker(&["exec", &container, "chmod", "777", "/db/data"]).unwrap();
    docker(&["exec", "--user", "app", &container, "mkdir", "-m", "700", "/db/data/own"]).unwrap();
    // An agent of 0.3.0 has no such file.
    shop.cluster.agents[0] = None;
    fs::remove_file(shop.records()).unwrap();
    docker(&["kill", &container]).unwrap();
    shop.cluster.start_agent(0);
    shop.expect_logs(&["1 1"]);

    assert!(!shop.deploy(2, "'data:/db'").contains("its image keeps data"));
    shop.expect_logs(&["1 1 stop 2"]);
    let dir = shop.nested_dir();
    assert_eq!(fs::read_to_string(dir.join("log")).unwrap(), "1\n1\nstop\n2\n");
    let own = dir.join("own").metadata().unwrap();
    assert_eq!((own.uid(), own.mode() & 0o777), (1002, 0o700));

    shop.run("stop /shop/db");
    let outside = PathBuf::from(shop.cluster.data_dir("outside"));
    fs::rename(&dir, &outside).unwrap();
    symlink(&outside, &dir).unwrap();
    shop.run("scale --detach /shop/db 1");
    shop.wait_for_status("not a directory; mount a volume at /db/data");
}
