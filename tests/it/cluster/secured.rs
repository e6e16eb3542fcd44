//! Clusters with a cluster secret and API credentials.

mod hosts;
mod reload;
mod tokens;

use std::path::{Path, PathBuf};
use std::process::Output;

use base64::Engine as _;
use serde_json::json;

use super::harness::{Process, Response, eventually, http, kill_tasks_below, task_ports, wait_for_masters};
use crate::spawned::free_addresses;

const CREDENTIALS: &str = "# name:password\nann:pass-of-ann\nprometheus:pass-of-prometheus\n";

/// Three masters with a cluster secret.
struct SecuredCluster {
    dir: tempfile::TempDir,
    http: Vec<String>,
    cluster: Vec<String>,
    masters: Vec<Option<Process>>,
}

fn run(args: &[&str]) -> Output {
    crate::spawned::platformd(args).output().unwrap()
}

fn write_private(path: &Path, text: &[u8]) -> String {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut file = std::fs::OpenOptions::new().create_new(true).write(true).mode(0o600).open(path).unwrap();
    std::io::Write::write_all(&mut file, text).unwrap();
    path.to_string_lossy().into_owned()
}

impl SecuredCluster {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut http = free_addresses(6);
        let cluster = http.split_off(3);
        let mut secured = Self { dir, http, cluster, masters: Vec::new() };
        let secret = run(&["secret", "create"]);
        assert!(secret.status.success());
        let cluster_secret = write_private(&secured.path("cluster.secret"), &secret.stdout);
        let agents = run(&["secret", "agent", "--cluster-secret-file", &cluster_secret]);
        assert!(agents.status.success(), "{agents:?}");
        write_private(&secured.path("agent.secret"), &agents.stdout);
        write_private(&secured.path("credentials"), CREDENTIALS.as_bytes());
        secured.masters = (0..3).map(|n| Some(secured.master(n))).collect();
        wait_for_masters(&secured.http);
        secured
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn file(&self, name: &str) -> String {
        self.path(name).to_string_lossy().into_owned()
    }

    fn master(&self, n: usize) -> Process {
        self.process(
            "master",
            &format!("master{n}"),
            &[
                "--http",
                &self.http[n],
                "--cluster",
                &self.cluster[n],
                "--audit-log",
                &self.file(&format!("audit{n}.log")),
            ],
            Some("cluster.secret"),
        )
    }

    fn agent(&self, name: &str, http: &str, secret: Option<&str>) -> Process {
        let resources = format!("cpus:4;mem:2048;disk:1000;{}", task_ports());
        let mut args = vec!["--http", http, "--hostname", "localhost", "--runtime", "process"];
        args.extend(["--resources", &resources, "--allow", "exec"]);
        self.process("agent", name, &args, secret)
    }

    fn process(&self, role: &str, name: &str, args: &[&str], secret: Option<&str>) -> Process {
        let (dir, masters, credentials) = (self.file(name), self.cluster.join(","), self.file("credentials"));
        let secret = secret.map(|secret| self.file(secret));
        let mut all =
            vec![role, "--data-dir", &dir, "--masters", &masters, "--http-credentials", &credentials];
        all.extend(args);
        if let Some(secret) = &secret {
            all.extend(["--cluster-secret-file", secret]);
        }
        Process::start(&all.into_iter().map(str::to_owned).collect::<Vec<_>>())
    }

    fn ask_as_ann(&self, method: &str, path: &str, body: &str) -> Option<Response> {
        let authorization =
            format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("ann:pass-of-ann"));
        self.http.iter().find_map(|master| {
            let answer = http(master, method, path, &[("Authorization", &authorization)], body)?;
            assert_ne!(answer.status, 401, "the leader rejects credentials that a standby has accepted");
            (answer.status < 300).then_some(answer)
        })
    }

    fn agents(&self) -> usize {
        let listed = eventually("agents are listed", || self.ask_as_ann("GET", "/v1/agents", ""));
        listed.json()["agents"].as_array().unwrap().len()
    }
}

impl Drop for SecuredCluster {
    fn drop(&mut self) {
        self.masters.clear();
        kill_tasks_below(self.dir.path());
    }
}

#[test]
fn requires_secrets_and_credentials_for_access() {
    let mut secured = SecuredCluster::start();
    let agent_http = free_addresses(1).remove(0);
    let agent = secured.agent("agent", &agent_http, Some("agent.secret"));
    eventually("the agent registers", || (secured.agents() == 1).then_some(()));

    // Apps run, also after a leader failure.
    let app = json!({"id": "/a", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16}).to_string();
    eventually("the app is created", || secured.ask_as_ann("PUT", "/v2/apps//a", &app));
    let runs = || secured.ask_as_ann("GET", "/v2/apps//a", "")?.json()["app"]["tasksRunning"].as_u64();
    eventually("it runs", || (runs() == Some(1)).then_some(()));
    let leader = secured.ask_as_ann("GET", "/v2/leader", "").unwrap().json();
    let leader = secured.http.iter().position(|http| *http == leader["leader"]).unwrap();
    secured.masters[leader].take().unwrap().kill();
    let other = json!({"id": "/b", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16}).to_string();
    eventually("the other two masters accept writes", || secured.ask_as_ann("PUT", "/v2/apps//b", &other));
    secured.masters[leader] = Some(secured.master(leader));

    // Only `/ping` works without credentials.
    for address in secured.http.iter().chain([&agent_http]) {
        let answer = eventually("it answers", || http(address, "GET", "/metrics", &[], ""));
        assert_eq!(answer.status, 401, "{address}");
        assert!(answer.header("WWW-Authenticate").unwrap().starts_with("Basic"), "{answer:?}");
        assert!(!answer.body.contains("platformd_"), "{answer:?}");
        let ping = eventually("it answers", || http(address, "GET", "/ping", &[], ""));
        assert_ne!(ping.status, 401);
    }
    let guess = [("Authorization", "Basic YW5uOmd1ZXNz")];
    let put = http(&secured.http[0], "PUT", "/v2/apps//c", &guess, &app.replace("/a", "/c"));
    assert_eq!(put.unwrap().status, 401);

    // The command line uses the first credentials of its file.
    let url = format!("http://{}", secured.http[0]);
    let asked = run(&["agents", "list", "--url", &url, "--http-credentials", &secured.file("credentials")]);
    let shown = String::from_utf8_lossy(&asked.stdout).into_owned();
    assert!(asked.status.success() && shown.contains("localhost"), "{asked:?}");
    assert_eq!(run(&["agents", "list", "--url", &url]).status.code(), Some(1));
    let credentials = ["--http-credentials", &secured.file("credentials")];
    let executed =
        run(&[&["exec", "--url", &url], credentials.as_slice(), &["a", "echo", "inside"]].concat());
    assert_eq!(String::from_utf8_lossy(&executed.stdout), "inside\n", "{executed:?}");
    let refused = run(&["exec", "--url", &url, "a", "echo", "inside"]);
    assert!(refused.stdout.is_empty() && refused.status.code() == Some(1), "{refused:?}");

    // Logs contain neither secrets nor passwords.
    let logs: Vec<String> = secured.masters.iter().flatten().chain([&agent]).map(Process::text).collect();
    for file in ["cluster.secret", "agent.secret"] {
        let secret = std::fs::read_to_string(secured.path(file)).unwrap();
        assert!(logs.iter().all(|text| !text.contains(secret.trim())), "{file} is in a log");
    }
    assert!(logs.iter().all(|text| !text.contains("pass-of")), "a password is in a log");
}

#[test]
fn reads_logs_from_agent_that_has_other_passwords() {
    let secured = SecuredCluster::start();
    let own_users = write_private(&secured.path("agent-credentials"), b"prometheus:other\n");
    let (dir, masters, secret) =
        (secured.file("agent"), secured.cluster.join(","), secured.file("agent.secret"));
    let resources = format!("cpus:4;mem:2048;disk:1000;{}", task_ports());
    let mut args = vec!["agent", "--data-dir", &dir, "--masters", &masters, "--http", "127.0.0.1:0"];
    args.extend(["--hostname", "localhost", "--runtime", "process", "--resources", &resources]);
    args.extend(["--cluster-secret-file", &secret, "--http-credentials", &own_users]);
    let _agent = Process::start(&args.into_iter().map(str::to_owned).collect::<Vec<_>>());
    let app = json!({"cmd": "echo hello; exec sleep 1000", "cpus": 0.1, "mem": 16}).to_string();
    eventually("the app is created", || secured.ask_as_ann("PUT", "/v2/apps/a", &app));
    eventually("a master shows its output", || {
        secured.ask_as_ann("GET", "/v1/apps/a/logs", "").filter(|logs| logs.body.contains("hello"))
    });
    let usage = eventually("usage is shown", || secured.ask_as_ann("GET", "/v1/usage", "")).json();
    assert_eq!((&usage["agents"][0]["name"], &usage["unavailable"]), (&json!("localhost"), &json!([])));
}

#[test]
fn rejects_nodes_with_wrong_or_missing_secret() {
    let secured = SecuredCluster::start();
    let wrong = run(&["secret", "create"]);
    let wrong = write_private(&secured.path("other.secret"), &wrong.stdout);
    let agents = run(&["secret", "agent", "--cluster-secret-file", &wrong]);
    write_private(&secured.path("other-agent.secret"), &agents.stdout);

    let good = secured.agent("good", "127.0.0.1:0", Some("agent.secret"));
    let wrong_secret = secured.agent("wrong-secret", "127.0.0.1:0", Some("other-agent.secret"));
    let no_secret = secured.agent("no-secret", "127.0.0.1:0", None);
    let expect_log = |process: &Process, part: &str| {
        eventually(part, || process.text().contains(part).then_some(()));
    };
    expect_log(&wrong_secret, "--cluster-secret-file");
    expect_log(&no_secret, "cluster secret");
    expect_log(&good, "registered");
    assert_eq!(secured.agents(), 1);
    let masters: Vec<&Process> = secured.masters.iter().flatten().collect();
    eventually("a master logs the rejected connection", || {
        masters.iter().any(|master| master.text().contains("refused a connection")).then_some(())
    });

    // Neither role accepts the secret file of the other.
    let mut agent = secured.agent("agent-with-cluster-secret", "127.0.0.1:0", Some("cluster.secret"));
    assert_eq!(agent.wait().code(), Some(2));
    agent.wait_for_text("platformd secret agent");
    let args = ["--http", "127.0.0.1:0", "--cluster", &secured.cluster[0]];
    let mut master = secured.process("master", "master-with-agent-secret", &args, Some("agent.secret"));
    assert_eq!(master.wait().code(), Some(2));
    master.wait_for_text("this is an agent secret");
}
