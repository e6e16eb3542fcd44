//! `init`, `join` and `doctor`. Each machine is a directory for `--root`, with ports of its own on loopback.

mod agents;
mod doctor;
mod files;
mod leave;
mod log;
mod masters;
mod removed;
mod repeat;
mod settings;
mod webhooks;
mod without_quorum;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::spawned::{Process, eventually, free_addresses, get, kill_tasks_below, platformd};

const SETTINGS: &str = "etc/platformd.toml";
const CLUSTER_SECRET: &str = "etc/platformd/cluster.secret";
const AGENT_KEY: &str = "var/lib/platformd/agent/agent.key";
const MASTER_DIR: &str = "var/lib/platformd/master";

struct Machine {
    root: TempDir,
    https: String,
    http: String,
    cluster: String,
    agent: String,
}

#[derive(Debug)]
struct Ended {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Ended {
    #[track_caller]
    fn expect_success(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.stdout
    }

    #[track_caller]
    fn expect_error(self, code: i32, part: &str) {
        assert!(self.code == code && self.stderr.contains(part), "expected {code} and {part:?}: {self:?}");
    }
}

impl Machine {
    fn new() -> Self {
        let [https, http, cluster, agent] = free_addresses(4).try_into().unwrap();
        Self { root: TempDir::new().unwrap(), https, http, cluster, agent }
    }

    /// A machine after `init` with its running master, and the join token that `init` has printed.
    fn first() -> (Self, Process, String) {
        let machine = Self::new();
        let output = machine.set_up(&["init"]).expect_success();
        let token =
            output.split_whitespace().find(|word| word.starts_with("pdj_")).expect(&output).to_owned();
        let master = machine.start_master();
        (machine, master, token)
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.root.path().join(relative)
    }

    fn read(&self, relative: &str) -> String {
        fs::read_to_string(self.path(relative)).unwrap()
    }

    fn key(&self) -> Value {
        serde_json::from_str(&self.read(AGENT_KEY)).unwrap()
    }

    fn agent_id(&self) -> String {
        self.key()["agent"].as_str().unwrap().to_owned()
    }

    /// Runs a command with the login that `init` has stored.
    fn run(&self, args: &[&str]) -> Ended {
        let output = platformd(args).env("XDG_CONFIG_HOME", self.path("config")).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ended {
            code: output.status.code().unwrap(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }

    /// Runs `init` or `join`.
    fn set_up(&self, args: &[&str]) -> Ended {
        let mut args = args.to_vec();
        args.extend(["--root", self.root.path().to_str().unwrap()]);
        if !args.contains(&"--address") {
            args.extend(["--address", "127.0.0.1"]);
        }
        let flags = ["--https-port", "--http-port", "--cluster-port", "--agent-port"];
        for (flag, address) in flags.into_iter().zip([&self.https, &self.http, &self.cluster, &self.agent]) {
            args.extend([flag, address.rsplit(':').next().unwrap()]);
        }
        self.run(&args)
    }

    fn start(&self, args: &[&str]) -> Process {
        Process::start(
            &[&["--config", self.path(SETTINGS).to_str().unwrap()], args, &["--dns", "off"]].concat(),
        )
    }

    fn start_master(&self) -> Process {
        let master = self.start(&["master"]);
        wait_for_ready(&self.http, 200);
        master
    }

    fn spawn_agent(&self, flags: &[&str]) -> Process {
        self.start(&[&["agent", "--runtime", "process", "--proxy", "off", "--allow", "exec"], flags].concat())
    }

    fn start_agent(&self) -> Process {
        let agent = self.spawn_agent(&[]);
        wait_for_ready(&self.agent, 200);
        agent
    }

    /// Lets a new machine join as a master, and starts that.
    fn add_master(&self, flags: &[&str]) -> (Self, Process) {
        let machine = Self::new();
        machine.set_up(&["join", &self.create_token(&["master"]), "--master"]).expect_success();
        let master = machine.start(&[&["master"], flags].concat());
        wait_for_ready(&machine.http, 200);
        (machine, master)
    }

    fn wait_for_voters(&self, count: usize) {
        let voters = || self.list("members").iter().filter(|it| it["isVoter"] == true).count();
        eventually(&format!("{count} masters vote"), || (voters() == count).then_some(()));
    }

    /// Runs a command with the password that this master has.
    fn as_admin(&self, args: &[&str]) -> Ended {
        let (url, credentials) = (format!("http://{}", self.http), self.path("etc/platformd/credentials"));
        self.run(&[args, &["--url", &url, "--http-credentials", credentials.to_str().unwrap()]].concat())
    }

    fn deploy(&self, app: &Value) {
        fs::write(self.path("app.json"), app.to_string()).unwrap();
        self.run(&["deploy", self.path("app.json").to_str().unwrap()]).expect_success();
    }

    #[track_caller]
    fn wait_for_status(&self, part: &str, is_listed: bool) {
        eventually(&format!("status has {part:?}: {is_listed}"), || {
            let status = self.run(&["status"]).stdout;
            (status.contains("Agents") && status.contains(part) == is_listed).then_some(())
        });
    }

    fn create_token(&self, flags: &[&str]) -> String {
        self.run(&[&["token", "create", "--join"], flags].concat()).expect_success().trim().to_owned()
    }

    /// The rows of `agents list` or `members list`.
    fn list(&self, what: &str) -> Vec<Value> {
        let listed = serde_json::from_str::<Value>(&self.run(&[what, "list", "-o", "json"]).stdout);
        listed.ok().and_then(|body| body[what].as_array().cloned()).unwrap_or_default()
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn collect(dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
            for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    collect(&path, files);
                } else {
                    files.insert(path.clone(), fs::read(path).unwrap());
                }
            }
        }
        let mut files = BTreeMap::new();
        collect(self.root.path(), &mut files);
        files
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        kill_tasks_below(self.root.path());
    }
}

#[track_caller]
fn wait_for_ready(address: &str, status: u16) {
    eventually(&format!("/ready of {address} has status {status}"), || {
        get(address, "/ready").filter(|response| response.status == status)
    });
}
