//! Runs this binary on a copy of the data directories that a release wrote.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::Value;

use super::unpack;
use crate::spawned::{Process, eventually, free_addresses, get, kill_tasks_below, platformd};

/// Has the containers and volumes of the projects, in recordings from 0.3.0 on. It is too small for the other apps.
pub const PROJECT_AGENT: &str = "node-p";

/// Host name, resources and attributes. `record.py` has the same, except for `node-d`. No task listens on the ports.
const AGENTS: [(&str, &str, &str); 5] = [
    (
        "node-a",
        "cpus:4;cpus(snapshot):0.5;cpus(log):0.5;mem:2048;disk:1000;ports:[30100-30199]",
        "rack:r1;disk:ssd",
    ),
    ("node-b", "cpus:1;mem:512;disk:1000;ports:[30200-30299]", "rack:r2"),
    ("node-c", "cpus:4;mem:2048;disk:1000;ports:[30300-30399]", "rack:r3"),
    ("node-d", "cpus:1;mem:512;disk:1000;ports:[30400-30499]", "rack:r9"),
    (PROJECT_AGENT, "cpus:0.09;mem:512;disk:1000;ports:[30500-30599]", "rack:r4"),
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
        let dir = unpack(release, "data.tar.xz");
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
        let mut command = platformd(&arguments);
        // The paths in the recorded settings lead into the working directory.
        command.current_dir(self.dir.path());
        self.processes.insert(name, Process::spawn(command));
    }

    /// Runs a command of the client in the copy of the recording. Returns its standard output, and panics if it fails.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> Vec<u8> {
        let mut command = platformd(arguments);
        let output = command.env("PLATFORMD_URL", &self.api).current_dir(self.dir.path()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.stdout
    }

    /// A file of the recording, in the copy that this cluster uses.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Recordings from 0.2.0 on have one, and also logins and a backup.
    pub fn has_cluster_secret(&self) -> bool {
        self.path("cluster.secret").exists()
    }

    /// Returns its HTTP address.
    pub fn spawn_agent(&mut self, name: &'static str) -> String {
        let (_, resources, attributes) = AGENTS.into_iter().find(|(known, ..)| *known == name).unwrap();
        let (http, masters) = (free_addresses(1).remove(0), self.cluster.clone());
        let flags = [
            ["--http", &http, "--masters", &masters],
            ["--runtime", "process", "--proxy", "off"],
            ["--resources", resources, "--attributes", attributes],
        ];
        self.spawn(name, "agent", &[flags.concat(), vec!["--hostname", name]].concat());
        http
    }

    /// Waits until the agent can get tasks. Returns its HTTP address.
    pub fn start_agent(&mut self, name: &'static str) -> String {
        let http = self.spawn_agent(name);
        eventually(&format!("{name} is ready"), || {
            let offers = self.get("/v1/offers")?;
            offers["offers"].as_array()?.iter().any(|offer| offer["hostname"] == name).then_some(())
        });
        http
    }

    pub fn stop(&mut self, name: &str) {
        let process = self.processes.remove(name).unwrap();
        process.wait_for_term_handler();
        assert_eq!(process.stop(Signal::TERM), Some(0));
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
