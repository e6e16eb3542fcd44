//! `platformd leave`.

use std::io::{Read as _, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use platformd::domain::Digest;
use platformd::testkit::image::{TestImage, remove_containers_of};
use serde_json::json;

use super::*;

/// With the login that `init` has stored on `first`.
fn leave(machine: &Machine, first: &Machine, flags: &[&str]) -> Ended {
    let logins = machine.path("config/platformd/contexts.json");
    if !logins.exists() {
        fs::create_dir_all(logins.parent().unwrap()).unwrap();
        fs::copy(first.path("config/platformd/contexts.json"), logins).unwrap();
    }
    machine.run(&[&["leave", "--root", machine.root.path().to_str().unwrap()], flags].concat())
}

fn files_of_platformd(machine: &Machine) -> Vec<String> {
    let relative = |path: PathBuf| path.strip_prefix(machine.root.path()).unwrap().display().to_string();
    machine
        .files()
        .into_keys()
        .map(relative)
        .filter(|path| path.starts_with("etc") || path.starts_with("var"))
        .collect()
}

#[test]
fn moves_instances_and_keeps_volumes() {
    let (first, _master, token) = Machine::first();
    let machine = Machine::new();
    machine.set_up(&["join", &token]).expect_success();
    let mut agent = machine.start_agent();
    first.deploy(&json!({"id": "/nap", "cmd": "exec sleep 600", "cpus": 0.1, "mem": 16}));
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    first.deploy(&json!({"id": "/db", "cmd": "echo $$ >data/pid; exec sleep 600", "cpus": 0.1, "mem": 16,
        "container": {"type": "MESOS", "volumes": [volume]}}));
    let _first_agent = first.start_agent();

    machine
        .run(&[
            "leave",
            "--root",
            machine.root.path().to_str().unwrap(),
            "--url",
            &format!("http://{}", first.http),
        ])
        .expect_error(1, "platformd login");
    leave(&machine, &first, &[]).expect_error(1, "of /db on");
    assert!(first.list("agents").iter().all(|agent| agent["drain"].is_null()));

    let output = leave(&machine, &first, &["--force"]).expect_success();
    assert!(output.contains("Persistent volumes"), "{output}");
    assert!(agent.wait().success());
    let [file] = files_of_platformd(&machine).try_into().unwrap();
    assert!(file.contains("/volumes/"), "{file}");
    let task = machine.read(&file).trim().parse().unwrap();
    assert!(platformd::env::process_identity::ProcessIdentity::find(task).is_none_or(|it| !it.exists()));
    assert_eq!(
        first.list("agents").iter().map(|it| it["id"].clone()).collect::<Vec<_>>(),
        [first.agent_id()]
    );
    first.run(&["wait", "nap"]).expect_success();

    machine.set_up(&["join", &token]).expect_success();
    let _agent = machine.start_agent();
    eventually("the volume is listed", || first.run(&["volumes"]).stdout.contains("unclaimed").then_some(()));
}

#[test]
fn keeps_the_quorum_and_the_state_of_the_last_master() {
    let (first, mut first_master, _) = Machine::first();
    leave(&first, &first, &[]).expect_error(1, "the only master");
    let ((second, mut second_master), (third, third_master)) = (first.add_master(&[]), first.add_master(&[]));
    first.wait_for_voters(3);
    drop(third_master);
    leave(&first, &first, &[]).expect_error(1, "no majority");
    let _third_master = third.start_master();

    // The leader leaves.
    assert!(leave(&first, &first, &[]).stderr.contains("two masters are left"));
    assert!(first_master.wait().success());
    assert!(
        files_of_platformd(&first).iter().all(|file| file.contains("/backups/")),
        "{:?}",
        files_of_platformd(&first)
    );
    leave(&second, &first, &[]).expect_success();
    assert!(second_master.wait().success());
    third.as_admin(&["kv", "put", "written", "alone"]).expect_success();
    // A master lists those that have reported in the last 15 s.
    eventually("the cluster has forgotten both", || {
        (!third.as_admin(&["status"]).expect_success().contains("attention")).then_some(())
    });

    let output = leave(&third, &first, &["--local"]).expect_success();
    assert!(output.contains("The master's state") && third.path(CLUSTER_SECRET).exists(), "{output}");
    assert!(third.path(MASTER_DIR).join("identity.json").exists() && !third.path(SETTINGS).exists());
}

#[test]
fn refuses_to_give_up_the_volume_of_a_project() {
    let Some(image) = TestImage::shared("v1") else { return };
    let (first, _master, token) = Machine::first();
    let machine = Machine::new();
    machine.set_up(&["join", &token]).expect_success();
    let agent = machine.start(&["agent", "--runtime", "docker", "--proxy", "off"]);
    let id = machine.agent_id();
    let volume = json!({"containerPath": "/data", "mode": "RW", "project": "data"});
    first.deploy(&json!({"id": "/shop/db", "cmd": "exec sleep 600", "cpus": 0.1, "mem": 16, "portDefinitions": [],
        "taskKillGracePeriodSeconds": 1, "container": {"docker": {"image": image.name()}, "volumes": [volume]}}));
    let running = leave(&machine, &first, &[]);
    first.run(&["stop", "shop"]).expect_success();
    let stopped = leave(&machine, &first, &[]);
    drop(agent);
    remove_containers_of(&id);
    running.expect_error(1, "of /shop on");
    stopped.expect_error(1, "platformd volumes move");
    assert!(first.list("agents")[0]["drain"].is_null());
}

/// Returns the whole response.
fn send_as_admin(master: &Machine, request: &str, body: &[u8]) -> String {
    let login = BASE64_STANDARD.encode(master.read("etc/platformd/credentials").lines().last().unwrap());
    let head = format!(
        "{request} HTTP/1.1\r\nHost: {}\r\nAuthorization: Basic {login}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        master.http,
        body.len()
    );
    let (mut stream, mut response) = (std::net::TcpStream::connect(&master.http).unwrap(), String::new());
    stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn push_image(master: &Machine) -> Digest {
    let digest = Digest::of(b"layer");
    let mut layer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    layer.write_all(b"layer").unwrap();
    let layer = layer.finish().unwrap();
    let config = json!({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": [digest]}});
    let image = json!({"app": "/web", "config": config.to_string()}).to_string();
    eventually("the image is stored", || {
        send_as_admin(master, &format!("PUT /v1/images/layers/{digest}"), &layer);
        send_as_admin(master, "POST /v1/images", image.as_bytes())
            .contains("\"isStored\":true")
            .then_some(digest)
    })
}

#[test]
fn waits_until_another_master_has_each_stored_image() {
    let (first, _master, _) = Machine::first();
    let layer = format!("{}.gz", push_image(&first).hex());
    let removal = json!({"ids": [first.list("members")[0]["id"]]}).to_string();
    let images = |machine: &Machine| machine.path(MASTER_DIR).join("images");
    // The layer is out of reach until a file in place of their directory keeps the new masters from copying it.
    fs::rename(images(&first).join(&layer), first.path("layer")).unwrap();
    let ((second, _second_master), (third, third_master)) = (first.add_master(&[]), first.add_master(&[]));
    first.wait_for_voters(3);
    drop(third_master);
    first.run(&["members", "remove", &third.cluster]).expect_success();
    eventually("the second master cannot write", || {
        let _may_not_exist = fs::remove_dir_all(images(&second));
        fs::write(images(&second), "").ok()
    });
    fs::rename(first.path("layer"), images(&first).join(&layer)).unwrap();

    let mut command = platformd(&["leave", "--root", first.root.path().to_str().unwrap()]);
    command.env("XDG_CONFIG_HOME", first.path("config"));
    let mut leaving = Process::spawn(command);
    leaving.wait_for_text("copy stored images: 1 left");
    let refusal = send_as_admin(&second, "POST /v1/members/remove", removal.as_bytes());
    assert!(refusal.starts_with("HTTP/1.1 409") && refusal.contains("cluster.invalid/web"), "{refusal}");
    fs::remove_file(images(&second)).unwrap();
    assert!(leaving.wait().success());
    assert!(images(&second).join(&layer).exists());
}

#[test]
fn names_a_way_out_of_what_an_earlier_cluster_or_a_failed_join_has_left() {
    let ((first, _master, token), machine) = (Machine::first(), Machine::new());
    machine.set_up(&["init", "--no-agent"]).expect_success();
    leave(&machine, &first, &["--local"]).expect_success();
    machine.set_up(&["join", &token]).expect_error(3, "master is left from another installation");

    let (used, machine) = (first.create_token(&["master"]), Machine::new());
    Machine::new().set_up(&["join", &used, "--master"]).expect_success();
    machine.set_up(&["join", &used, "--master"]).expect_error(1, "one master only");
    leave(&machine, &first, &[]).expect_error(1, "has not finished");
    leave(&machine, &first, &["--local"]).expect_success();
    assert_eq!(files_of_platformd(&machine), [""; 0]);
}

#[test]
fn names_the_images_that_stay_in_the_engine() {
    let machine = Machine::new();
    machine.set_up(&["init"]).expect_success();
    let socket = machine.path("engine.sock");
    let table = format!("[agent]\ndocker-socket = {socket:?}\n");
    fs::write(machine.path(SETTINGS), machine.read(SETTINGS).replace("[agent]\n", &table)).unwrap();
    let engine = std::os::unix::net::UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        for mut stream in engine.incoming().flatten() {
            let mut request = [0; 1024];
            if stream.read(&mut request).is_ok() && request.starts_with(b"GET /images/json") {
                let images = json!([{"RepoTags": null}, {"RepoTags": ["cluster.invalid/shop/web:1"]}]);
                let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{images}");
            }
        }
    });
    assert!(leave(&machine, &machine, &["--local"]).expect_success().contains("Images of your apps"));
}
