//! Images and engines as people have them: users, init processes, limits, parameters and sockets.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use platformd::testkit::has_programs;
use platformd::testkit::image::{self, TestImage, docker};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, Process, apply, eventually, get, http, put, task_ports};
use crate::docker_proxy::{CREATE, DockerProxy, Fault};

/// Fails once, and is not started again during the test.
fn an_app(image: &TestImage, cmd: &str) -> Value {
    json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "backoffSeconds": 3600, "portDefinitions": [],
        "container": {"type": "DOCKER", "docker": {"image": image.name()}}})
}

fn with_parameters(mut app: Value, parameters: &[(&str, &str)]) -> Value {
    let parameters = parameters.iter().map(|(key, value)| json!({"key": key, "value": value}));
    app["container"]["docker"]["parameters"] = parameters.collect();
    app
}

fn last_failure(api: &str, id: &str) -> String {
    eventually(&format!("a task of {id} fails"), || {
        Some(
            get(api, &format!("/v2/apps{id}"))?.json()["app"]["lastTaskFailure"]["message"]
                .as_str()?
                .to_owned(),
        )
    })
}

/// Creates an app, and returns the message with which its task ends.
fn run(api: &str, id: &str, app: &Value) -> String {
    apply(api, id, app);
    last_failure(api, id)
}

/// Adds a persistent volume, and an archive whose content only its owner can read.
fn with_files(mut app: Value, shared: &Path) -> Value {
    let private = shared.join("private");
    fs::create_dir_all(&private).unwrap();
    fs::write(private.join("file"), "fetched\n").unwrap();
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["--mode=go-rwx", "-cf", "a.tar", "private"])
            .current_dir(shared)
            .status()
            .unwrap()
            .success()
    );
    app["fetch"] = json!([{"uri": shared.join("a.tar")}]);
    app["container"]["volumes"] = json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]);
    app
}

const USE_FILES: &str =
    "set -e; cd $MESOS_SANDBOX; cat private/file; echo >new; echo >private/new; echo >data/new";

#[test]
fn user_of_image_can_use_sandbox_artifacts_volume_secrets_and_key_files() {
    let Some(numeric) = TestImage::with_instructions("user-1001", &["USER 1001"]) else { return };
    let named = TestImage::with_instructions("user-app", &["USER app"]).unwrap();
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    let secrets = PathBuf::from(cluster.data_dir("secrets"));
    fs::create_dir(&secrets).unwrap();
    fs::write(secrets.join("key"), "secret\n").unwrap();
    fs::set_permissions(secrets.join("key"), Permissions::from_mode(0o600)).unwrap();
    assert_eq!(http(api, "PUT", "/v1/kv/conf", &[], "value\n").unwrap().status, 200);
    // PostgreSQL does this, which only the owner can.
    let as_owner = if rustix::process::geteuid().is_root() { "chmod 700 data" } else { ":" };
    for (id, image) in [("/numeric", &numeric), ("/named", &named)] {
        let app = an_app(image, &format!("{USE_FILES}; cat key conf /etc/conf; {as_owner}; exit 42"));
        let mut app = with_files(app, Path::new(&cluster.data_dir("shared")));
        app["secrets"] = json!({"key": {"source": "key"}});
        app["container"]["volumes"].as_array_mut().unwrap().extend([
            json!({"containerPath": "key", "secret": "key"}),
            json!({"containerPath": "conf", "kv": "conf"}),
            json!({"containerPath": "/etc/conf", "kv": "conf"}),
        ]);
        assert_eq!(run(api, id, &app), "Container exited with status 42");
    }
    for instance in fs::read_dir(cluster.data_dir("agent0/volumes")).unwrap() {
        assert_eq!(
            instance.unwrap().metadata().unwrap().mode() & 0o777,
            0o700,
            "users of the host have no access"
        );
    }
}

/// `platformd dev` with its state in `dir`. `shell_command` runs first.
fn start_dev(dir: &Path, shell_command: &str, more: &[&str]) -> (Process, String) {
    let (state, resources) = (dir.join("state"), format!("cpus:4;mem:2048;disk:100;{}", task_ports()));
    let addresses = ["--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--proxy", "off", "--dns", "off"];
    let own =
        ["dev", "--runtime", "docker", "--data-dir", state.to_str().unwrap(), "--resources", &resources];
    let mut dev = Process::start_after(shell_command, &[&own, addresses.as_slice(), more].concat());
    let api = dev.word_after("API      http://");
    eventually("dev is ready", || get(&api, "/v2/apps").filter(|response| response.status == 200));
    (dev, api)
}

#[test]
fn agent_without_root_shares_and_deletes_files_of_containers() {
    if !has_programs(&["setpriv"]) {
        return;
    }
    let Some(user) = TestImage::with_instructions("user-1004", &["USER 1004"]) else { return };
    let root = TestImage::shared("v1").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut first = "umask 077".to_owned();
    let binary = dir.path().join("platformd");
    if rustix::process::geteuid().is_root() {
        // The user may have no access to the binary's directory.
        std::os::unix::fs::chown(dir.path(), Some(65534), None).unwrap();
        let (binary, group) = (binary.display(), fs::metadata(image::socket()).unwrap().gid());
        first = format!(
            "ln \"$0\" {binary} || cp \"$0\" {binary}; {first}; \
             exec setpriv --reuid 65534 --regid 65534 --groups {group} {binary} \"$@\""
        );
    }
    let shared = dir.path().join("shared");
    let (dev, api) =
        start_dev(dir.path(), &first, &["--allow", &format!("host-volumes={}", shared.display())]);
    let cmd = format!("{USE_FILES}; mkdir -p own/a data/own/a; chmod 700 own data/own; exit 42");
    for (id, image) in [("/root", &*root), ("/user", &user)] {
        assert_eq!(
            run(&api, id, &with_files(an_app(image, &cmd), &shared)),
            "Container exited with status 42"
        );
        assert_eq!(http(&api, "DELETE", &format!("/v2/apps{id}?force=true"), &[], "").unwrap().status, 200);
    }
    let agent = dir.path().join("state/agents/1");
    for files in ["tasks", "volumes"] {
        eventually("the files are deleted", || {
            for volume in http(&api, "GET", "/v1/volumes", &[], "")?.json()["volumes"].as_array()? {
                let body = json!({"volumes": [volume["id"]]}).to_string();
                http(&api, "POST", "/v1/volumes/purge", &[("content-type", "application/json")], &body)?;
            }
            fs::read_dir(agent.join(files)).unwrap().next().is_none().then_some(())
        });
    }
    let mounts = docker(&["ps", "--all", "--no-trunc", "--format", "{{.Mounts}}"]).unwrap();
    assert!(!mounts.contains(dir.path().to_str().unwrap()), "{mounts}");
    dev.stop(Signal::TERM);
}

#[test]
fn uses_engine_of_docker_host_and_of_flag_for_dev() {
    let Some(image) = TestImage::shared("v1") else { return };
    for is_flag in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = DockerProxy::start(dir.path().join("engine.sock"));
        engine.inject(CREATE, Fault::NotReceived);
        let (socket, config) = (engine.path().to_str().unwrap(), dir.path().join("config.json"));
        fs::write(&config, r#"{"auths": {}}"#).unwrap();
        let (dev, api) = if is_flag {
            let flags = ["--docker-socket", socket, "--docker-config", config.to_str().unwrap()];
            start_dev(dir.path(), &format!("export DOCKER_HOST=unix://{socket}.missing"), &flags)
        } else {
            start_dev(dir.path(), &format!("export DOCKER_HOST=unix://{socket}"), &[])
        };
        assert_eq!(run(&api, "/app", &an_app(&image, "exit 42")), "Container exited with status 42");
        assert_eq!(engine.pending_faults(), [], "the request went to this socket");
        dev.stop(Signal::TERM);
    }
}

#[test]
fn runs_image_as_process_1_or_names_the_setting() {
    let Some(image) = TestImage::with_instructions("own-init", &[r#"ENTRYPOINT ["/init", "-c"]"#]) else {
        return;
    };
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    let script =
        "test $$ = 1 && exit 42; echo 's6-overlay-suexec: fatal: can only run as pid 1' >&2; exit 100";
    let mut app = an_app(&image, script);
    let message = run(api, "/cmd", &app);
    assert!(
        message.contains("status 100") && message.contains(r#"{"key": "init", "value": "false"}"#),
        "{message}"
    );
    // The agent does not have `--allow parameters`.
    let changed = with_parameters(app.clone(), &[("init", "false")]);
    assert_eq!(run(api, "/changed", &changed), "Container exited with status 42");
    app["args"] = json!([app["cmd"].take()]);
    assert_eq!(run(api, "/entrypoint", &app), "Container exited with status 42");
}

#[test]
fn reports_own_exit_of_container_whose_child_ran_out_of_memory() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let api = &cluster.http[0];
    let message =
        run(api, "/app", &an_app(&image, "/probe alloc 256; sleep 1; echo no database >&2; exit 3"));
    assert!(message.starts_with("Container exited with status 3: no database"), "{message}");
    let message = run(api, "/killed", &an_app(&image, "/probe alloc 256"));
    assert!(message.starts_with("Killed by the kernel"), "{message}");

    let job = json!({"id": "job", "run": {"cmd": "/probe alloc 256; sleep 1", "cpus": 0.1, "mem": 32, "disk": 0,
        "docker": {"image": image.name()}}});
    assert_eq!(http(api, "POST", "/v1/jobs", &[], &job.to_string()).unwrap().status, 201);
    assert_eq!(http(api, "POST", "/v1/jobs/job/runs", &[], "").unwrap().status, 201);
    let counts = eventually("the run ends", || {
        let history = get(api, "/v1/jobs/job?embed=history")?.json()["history"].take();
        Some((history["successCount"].as_u64()?, history["failureCount"].as_u64()?))
            .filter(|counts| *counts != (0, 0))
    });
    assert_eq!(counts, (1, 0));
}

#[test]
fn starts_container_whose_cpu_limit_exceeds_the_cpus_of_the_host() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let mut app = an_app(&image, "exit 42");
    app["resourceLimits"] = json!({"cpus": 4000});
    assert_eq!(run(&cluster.http[0], "/app", &app), "Container exited with status 42");
}

#[test]
fn passes_common_parameters_to_engine() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::start(1, 0, "docker");
    cluster.allow = "parameters";
    cluster.add_agent();
    let parameters = [
        ("device", "/dev/zero:/dev/given:r"),
        ("mount", "type=tmpfs,target=/scratch,tmpfs-size=1m"),
        ("memory-reservation", "16m"),
        ("cpu-quota", "50000"),
        ("oom-score-adj", "700"),
    ];
    let cmd = "test -c /dev/given && test -d /scratch && cat /proc/self/oom_score_adj >&2; exit 42";
    let mut app = with_parameters(an_app(&image, cmd), &parameters);
    app["resourceLimits"] = json!({"cpus": 1});
    assert_eq!(run(&cluster.http[0], "/app", &app), "Container exited with status 42: 700");
}

#[test]
fn rejects_unusable_parameters_of_apps_groups_and_jobs() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    cluster.leader();
    for (key, value, advice) in [("restart", "always", "cap-add"), ("shm-size", "large", "512m")] {
        let docker = json!({"image": "never-pulled", "parameters": [{"key": key, "value": value}]});
        let app = json!({"id": "/shop/app", "container": {"type": "DOCKER", "docker": docker}});
        let job = json!({"id": "job", "run": {"cpus": 0.1, "mem": 32, "disk": 0, "docker": docker}});
        let responses = [
            put(api, "/shop/app", &app),
            http(api, "POST", "/v2/groups", &[], &json!({"id": "/shop", "apps": [app]}).to_string()),
            http(api, "POST", "/v1/jobs", &[], &job.to_string()),
        ];
        for response in responses.map(Option::unwrap) {
            let is_clear =
                ["/docker/parameters(0)", key, advice].iter().all(|part| response.body.contains(part));
            assert!(response.status == 422 && is_clear, "{} {}", response.status, response.body);
        }
    }
}

#[test]
fn service_has_the_weight_of_a_plain_container_and_learns_its_limit() {
    let Some(image) = TestImage::shared("v1") else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let run_service = |id: &str, command: &str| {
        let mut app = an_app(&image, command);
        (app["cpus"], app["mem"], app["resourceLimits"]) = (json!(0.01), json!(0), json!({"mem": 48}));
        app["labels"] = json!({"compose.service": "web"});
        run(&cluster.http[0], id, &app)
    };
    let script =
        "cd /sys/fs/cgroup; read w <cpu/cpu.shares || read w <cpu.weight; echo weight $w >&2; exit 1";
    let message = run_service("/weight", script);
    assert!(message.ends_with("weight 1024") || message.ends_with("weight 100"), "{message}");
    let message = run_service("/killed", "/probe alloc 256");
    assert!(message.contains("limit of 48 MiB") && message.contains("'mem_limit'"), "{message}");
}
