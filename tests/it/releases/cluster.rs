//! Runs this binary on a copy of the data directories that a release wrote.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::recording;
use crate::spawned::{Process, eventually, free_addresses, get, kill_tasks_below};

/// Host name, resources and attributes. `record.py` has the same for `node-a` and `node-c`. No task listens on the ports.
const AGENTS: [(&str, &str, &str); 3] = [
    (
        "node-a",
        "cpus:4;cpus(snapshot):0.5;cpus(log):0.5;mem:2048;disk:1000;ports:[30100-30199]",
        "rack:r1;disk:ssd",
    ),
    ("node-c", "cpus:4;mem:2048;disk:1000;ports:[30300-30399]", "rack:r3"),
    ("node-d", "cpus:1;mem:512;disk:1000;ports:[30400-30499]", "rack:r9"),
];

pub struct RecordedCluster {
    /// HTTP address of the master.
    pub api: String,
    /// HTTPS address of the master, if it has a cluster secret.
    pub https: String,
    cluster: String,
    processes: BTreeMap<&'static str, Process>,
    dir: tempfile::TempDir,
}

impl RecordedCluster {
    /// Starts the master, and waits until it leads.
    pub fn open(release: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xJf"]).arg(recording(release, "data.tar.xz")).current_dir(dir.path());
        assert!(tar.status().unwrap().success(), "{tar:?}");
        let [api, https, cluster] = <[String; 3]>::try_from(free_addresses(3)).unwrap();
        let mut this =
            Self { api: api.clone(), https, cluster: cluster.clone(), processes: BTreeMap::new(), dir };
        let timeouts = ["--agent-timeout", "3600s", "--agent-restart-grace", "3600s"];
        this.spawn("master", "master", &[["--http", &api, "--cluster", &cluster], timeouts].concat());
        eventually("the master leads", || {
            let output = this.processes["master"].text();
            assert!(!output.lines().any(|line| line.starts_with("error: ")), "{output}");
            this.get("/v2/apps")
        });
        this
    }

    fn spawn(&mut self, name: &'static str, role: &str, flags: &[&str]) {
        let (data_dir, key) = (self.path(name), self.path(&format!("{name}/agent.key")));
        let shared = self.path(if role == "master" { "cluster.secret" } else { "agent.secret" });
        let secret = if key.exists() { key } else { shared };
        let mut arguments = vec![role, "--data-dir", data_dir.to_str().unwrap(), "--dns", "off"];
        arguments.extend_from_slice(flags);
        if self.has_cluster_secret() {
            arguments.extend(["--cluster-secret-file", secret.to_str().unwrap()]);
            if role == "master" {
                arguments.extend(["--https", self.https.as_str()]);
            }
        }
        let process = Process::start(&arguments);
        self.processes.insert(name, process);
    }

    /// A file of the recording, in the copy that this cluster uses.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Recordings from 0.2.0 on have one, and also logins and a backup.
    pub fn has_cluster_secret(&self) -> bool {
        self.path("cluster.secret").exists()
    }

    /// Waits until the agent can get tasks. Returns its HTTP address.
    pub fn start_agent(&mut self, name: &'static str) -> String {
        let (_, resources, attributes) = AGENTS.into_iter().find(|(known, ..)| *known == name).unwrap();
        let (http, masters) = (free_addresses(1).remove(0), self.cluster.clone());
        let flags = [
            ["--http", &http, "--masters", &masters],
            ["--runtime", "process", "--proxy", "off"],
            ["--resources", resources, "--attributes", attributes],
        ];
        self.spawn(name, "agent", &[flags.concat(), vec!["--hostname", name]].concat());
        eventually(&format!("{name} is ready"), || {
            let offers = self.get("/v1/offers")?;
            offers["offers"].as_array()?.iter().any(|offer| offer["hostname"] == name).then_some(())
        });
        http
    }

    /// `None` unless the master answers 200.
    pub fn get(&self, path: &str) -> Option<Value> {
        get(&self.api, path).filter(|answer| answer.status == 200).map(|answer| answer.json())
    }

    pub fn output(&self, name: &str) -> String {
        self.processes[name].text()
    }
}

impl Drop for RecordedCluster {
    fn drop(&mut self) {
        self.processes.clear();
        kill_tasks_below(self.dir.path());
    }
}
