//! Secret files that change while tasks run, and credentials for registries.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use platformd::testkit::image::{TestImage, has_docker, remove_containers_of};
use platformd::testkit::part_not_run;
use serde_json::json;

use super::Cluster;
use crate::spawned::{apply, eventually, get};

/// Stops the agent and removes its containers when dropped.
pub(super) struct WithContainers(pub(super) Cluster, pub(super) String);

impl WithContainers {
    fn start() -> Self {
        let mut cluster = Cluster::new();
        cluster.start_master();
        cluster.start_agent("auto");
        let id = eventually("the agent registers", || {
            get(&cluster.api, "/v1/agents")?.json()["agents"][0]["id"].as_str().map(str::to_owned)
        });
        Self(cluster, id)
    }
}

impl Drop for WithContainers {
    fn drop(&mut self) {
        self.0.agent = None;
        remove_containers_of(&self.1);
    }
}

#[test]
fn rewrites_secret_files_of_process_and_container_before_sighup() {
    let Some(image) = TestImage::shared("v1") else { return };
    let running = WithContainers::start();
    let cluster = &running.0;
    cluster.set("/key", "the longer first value");
    let script = "cd $MESOS_SANDBOX; trap 'echo \"then $(cat key).\"' HUP; echo \"first $(cat key).\"; while :; do sleep 0.1; done";
    for (id, docker) in [("/process", json!(null)), ("/container", json!({"image": image.name()}))] {
        let app = json!({
            "cmd": script, "cpus": 0.1, "mem": 32, "upgradeStrategy": {"onKeyChange": "signal"},
            "secrets": {"key": {"source": "key"}},
            "container": {"type": "MESOS", "docker": docker, "volumes": [{"containerPath": "key", "secret": "key"}]},
        });
        apply(&cluster.api, id, &app);
    }
    let logs = ["/v1/apps/process/logs", "/v1/apps/container/logs"];
    logs.iter().for_each(|path| cluster.wait_for(path, "first the longer first value."));
    cluster.set("/key", "second");
    logs.iter().for_each(|path| cluster.wait_for(path, "then second."));
}

#[test]
fn pulls_with_credentials_from_secret() {
    if !has_docker() {
        return;
    }
    let registry = TcpListener::bind("127.0.0.1:0").unwrap();
    registry.set_nonblocking(true).unwrap();
    let (running, address) = (WithContainers::start(), registry.local_addr().unwrap().to_string());
    // `demo:not-a-real-password`
    let auth = "ZGVtbzpub3QtYS1yZWFsLXBhc3N3b3Jk";
    running.0.set("/pull", json!({"auths": {&address: {"auth": auth}}}).to_string());
    let docker = json!({"image": format!("{address}/private:1"), "pullConfig": {"secret": "pull"}});
    let app = json!({
        "cpus": 0.1, "mem": 32, "secrets": {"pull": {"source": "pull"}}, "container": {"type": "MESOS", "docker": docker},
    });
    apply(&running.0.api, "/private", &app);
    eventually("the registry gets the credentials", || {
        let (mut stream, _) = registry.accept().ok()?;
        stream.set_read_timeout(Some(std::time::Duration::from_secs(5))).unwrap();
        let mut request = [0; 8192];
        let length = stream.read(&mut request).ok()?;
        let challenge = "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"test\"\r\n\
                         Docker-Distribution-Api-Version: registry/2.0\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        stream.write_all(challenge.as_bytes()).ok()?;
        String::from_utf8_lossy(&request[..length]).contains(&format!("Basic {auth}")).then_some(())
    });
}

#[test]
fn file_with_a_mode_belongs_to_the_user_of_the_task() {
    let Some(image) = TestImage::with_program("stat", "/usr/bin/stat".as_ref()) else { return };
    let running = WithContainers::start();
    let cluster = &running.0;
    cluster.set("/key", "first");
    let script = "cd $MESOS_SANDBOX; show() { echo \"$(stat -Lc '%a %u' key) $(cat key).\"; }; trap show HUP; show; while :; do sleep 0.1; done";
    let own = format!("600 {}", rustix::process::geteuid().as_raw());
    let apps = [
        ("/process", json!(null), json!(null), own.as_str()),
        ("/container", json!({"image": image.name()}), json!("app"), "600 1002"),
    ];
    let apps = if rustix::process::geteuid().is_root() {
        &apps[..]
    } else {
        part_not_run("container", "only root can give a file away");
        &apps[..1]
    };
    for (id, docker, user, _) in apps {
        let volume = json!({"containerPath": "key", "secret": "key", "fileMode": "0600"});
        let app = json!({
            "cmd": script, "cpus": 0.1, "mem": 32, "user": user, "upgradeStrategy": {"onKeyChange": "signal"},
            "secrets": {"key": {"source": "key"}}, "container": {"type": "MESOS", "docker": docker, "volumes": [volume]},
        });
        apply(&cluster.api, id, &app);
    }
    for value in ["first", "second"] {
        cluster.set("/key", value);
        for (id, _, _, expected) in apps {
            cluster.wait_for(&format!("/v1/apps{id}/logs"), &format!("{expected} {value}."));
        }
    }
}
