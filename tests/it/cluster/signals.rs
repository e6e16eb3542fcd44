//! Signals reach the programs under the shell of `cmd` and under `platformd lock`, and no process is left behind.

use std::path::PathBuf;

use platformd::testkit::test_not_run;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, Process, apply, eventually, get, http};

/// `sh slow.sh NAME` writes its process id to `NAME.pid`, and needs a second after TERM to write `NAME.stopped`.
const SLOW: &str = r#"cd "$(dirname "$0")"
trap 'trap "" TERM; sleep 1; touch $1.stopped; exit' TERM
for signal in HUP QUIT USR1 USR2; do trap "touch $1.$signal" $signal; done
echo $$ > $1.new; mv $1.new $1.pid
while :; do sleep 0.1; done"#;

struct Scripts {
    cluster: Cluster,
    api: String,
}

impl Scripts {
    fn start(agents: usize) -> Self {
        let cluster = Cluster::start(1, agents, "process");
        std::fs::write(cluster.dir.path().join("slow.sh"), SLOW).unwrap();
        Self { api: cluster.http[0].clone(), cluster }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.dir.path().join(name)
    }

    fn slow(&self, name: &str) -> String {
        format!("sh {} {name}", self.file("slow.sh").display())
    }

    fn pid(&self, name: &str) -> i32 {
        let read = || std::fs::read_to_string(self.file(&format!("{name}.pid"))).ok()?.trim().parse().ok();
        eventually(&format!("{name} starts"), read)
    }

    fn wait_until_gone(&self, name: &str) {
        let stat = format!("/proc/{}/stat", self.pid(name));
        let is_gone = || std::fs::read_to_string(&stat).ok().is_none_or(|text| text.contains(") Z "));
        eventually(&format!("{name} ends"), || is_gone().then_some(()));
    }

    fn has_stopped(&self, name: &str) -> bool {
        self.file(&format!("{name}.stopped")).exists()
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http(&self.api, method, path, &[], &body).unwrap();
        assert!(response.status < 300, "{method} {path}: {}", response.body);
        serde_json::from_str(&response.body).unwrap_or_default()
    }

    fn deploy(&self, name: &str, cmd: &str, mut app: Value) {
        (app["cmd"], app["cpus"], app["mem"], app["portDefinitions"]) =
            (json!(cmd), json!(0.1), json!(32), json!([]));
        apply(&self.api, &format!("/{name}"), &app);
    }

    /// Returns when the script `name` runs.
    fn lock(&self, name: &str, line: &str) -> Process {
        let holder = Process::start(&["lock", "--url", &self.api, name, "--", "sh", "-c", line]);
        self.pid(name);
        holder
    }
}

#[test]
fn programs_under_shell_get_term_and_grace_period() {
    let scripts = Scripts::start(1);
    // `timeout` and `setsid` leave the process group of the shell.
    let apps = [("plain", ""), ("group", "timeout 600"), ("session", "setsid"), ("killed", "")];
    for (name, wrapper) in apps {
        let cmd = format!("{wrapper} {}; exit 1", scripts.slow(name));
        scripts.deploy(name, &cmd, json!({"taskKillGracePeriodSeconds": 600}));
    }
    let container = json!({"name": "main", "resources": {"cpus": 0.1, "mem": 32},
        "exec": {"command": {"shell": format!("{}; exit 1", scripts.slow("pod"))}},
        "lifecycle": {"killGracePeriodSeconds": 600}});
    scripts.send("POST", "/v2/pods", &json!({"id": "/pod", "containers": [container]}));
    let run = json!({"cmd": format!("{}; exit 1", scripts.slow("job")), "cpus": 0.1, "mem": 32, "disk": 0,
        "taskKillGracePeriodSeconds": 600});
    scripts.send("POST", "/v1/jobs", &json!({"id": "job", "run": run}));
    let run = scripts.send("POST", "/v1/jobs/job/runs", &Value::Null);
    let names = ["plain", "group", "session", "killed", "pod", "job"];
    for name in names {
        scripts.pid(name);
    }

    for name in ["plain", "group", "session"] {
        scripts.send("DELETE", &format!("/v2/apps/{name}?force=true"), &Value::Null);
    }
    scripts.send("DELETE", "/v2/apps/killed/tasks?scale=true&force=true", &Value::Null);
    scripts.send("DELETE", "/v2/pods/pod?force=true", &Value::Null);
    scripts.send(
        "POST",
        &format!("/v1/jobs/job/runs/{}/actions/stop", run["id"].as_str().unwrap()),
        &Value::Null,
    );
    names.iter().for_each(|name| scripts.wait_until_gone(name));
    assert_eq!(names.map(|name| (name, scripts.has_stopped(name))), names.map(|name| (name, true)));
    eventually("the tasks end with their last process", || {
        get(&scripts.api, "/v2/tasks")?.json()["tasks"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn restarted_agent_kills_program_under_shell_after_grace_period() {
    let mut scripts = Scripts::start(1);
    let dir = scripts.file("");
    let script = "trap 'sleep 1; touch deaf.stopped' TERM; echo $$ > deaf.pid; while :; do sleep 0.1; done";
    std::fs::write(scripts.file("deaf.sh"), script).unwrap();
    let cmd = format!("cd {}; setsid sh deaf.sh; exit 1", dir.display());
    scripts.deploy("deaf", &cmd, json!({"taskKillGracePeriodSeconds": 6}));
    scripts.pid("deaf");
    scripts.send("DELETE", "/v2/apps/deaf?force=true", &Value::Null);
    eventually("the program outlives its shell", || scripts.has_stopped("deaf").then_some(()));
    scripts.cluster.agents[0].as_mut().unwrap().kill();
    scripts.cluster.start_agent(0);
    scripts.wait_until_gone("deaf");
}

#[test]
fn changed_key_signals_program_under_shell() {
    let scripts = Scripts::start(1);
    scripts.send("PUT", "/v1/kv/conf", &json!(1));
    let app = json!({"env": {"CONF": {"kv": "conf"}},
        "upgradeStrategy": {"onKeyChange": "signal", "minReadySeconds": 0}});
    scripts.deploy("app", &format!("{} | cat", scripts.slow("app")), app);
    let pid = scripts.pid("app");
    let task = scripts.cluster.running("/app", 1)[0]["id"].clone();
    scripts.send("PUT", "/v1/kv/conf", &json!(2));
    eventually("the program gets HUP", || scripts.file("app.HUP").exists().then_some(()));
    assert_eq!((scripts.pid("app"), &scripts.cluster.running("/app", 1)[0]["id"]), (pid, &task));
}

#[test]
fn check_that_times_out_leaves_no_process() {
    let scripts = Scripts::start(1);
    let check =
        format!("test -e {} || timeout 600 {}", scripts.file("check.pid").display(), scripts.slow("check"));
    let checks = json!([{"protocol": "COMMAND", "command": {"value": format!("{check}; exit 0")},
        "intervalSeconds": 2, "timeoutSeconds": 1, "maxConsecutiveFailures": 0}]);
    scripts.deploy("app", "sleep 600", json!({"healthChecks": checks}));
    scripts.wait_until_gone("check");
}

#[test]
fn blames_memory_only_for_recent_kill() {
    if !platformd::agent::driver::cgroup::Cgroups::detect().limits_memory() {
        return test_not_run("needs a writable memory cgroup");
    }
    let scripts = Scripts::start(1);
    let note = "(earlier, the kernel killed 1 of its processes for lack of memory)";
    let cases = [
        (
            "now",
            "exit $?",
            "Killed by the kernel: used more memory than the app's 'mem' allows (32 MiB)".to_owned(),
        ),
        (
            "other",
            "echo no database >&2; exit 3",
            format!("Command exited with status 3: no database {note}"),
        ),
        (
            "later",
            "echo up >&2; sleep 10; kill -9 $$",
            format!("Command terminated with signal 9: up {note}"),
        ),
    ];
    for (name, end, _) in &cases {
        scripts.deploy(name, &format!("tail /dev/zero; {end}"), json!({"backoffSeconds": 300}));
    }
    for (name, _, expected) in cases.iter().rev() {
        let message = eventually("the task fails", || {
            let app = get(&scripts.api, &format!("/v2/apps/{name}"))?.json();
            Some(app["app"]["lastTaskFailure"]["message"].as_str()?.to_owned())
        });
        assert_eq!(&message, expected);
    }
}

#[test]
fn lock_is_held_until_programs_under_shell_have_stopped() {
    let scripts = Scripts::start(0);
    let holder = scripts.lock("term", &format!("{}; exit 1", scripts.slow("term")));
    assert_eq!(holder.stop(Signal::TERM), Some(1));
    assert!(scripts.has_stopped("term"));
}

#[test]
fn lost_lock_gives_programs_under_shell_time_to_stop() {
    let scripts = Scripts::start(0);
    let mut holder = scripts
        .lock("lost", &format!("{} & setsid {}; exit 1", scripts.slow("lost"), scripts.slow("session")));
    scripts.pid("session");
    scripts.send("DELETE", "/v1/kv/locks/lost", &Value::Null);
    assert_eq!(holder.wait().code(), Some(1));
    assert!(scripts.has_stopped("lost") && scripts.has_stopped("session"));
}

#[test]
fn lock_stops_processes_that_its_command_leaves() {
    let scripts = Scripts::start(0);
    let pid_file = scripts.file("left.pid");
    let line =
        format!("{} & until [ -e {} ]; do sleep 0.1; done; exit 7", scripts.slow("left"), pid_file.display());
    assert_eq!(scripts.lock("left", &line).wait().code(), Some(7));
    assert!(scripts.has_stopped("left"));
}

#[test]
fn lock_passes_quit_and_user_signals_to_its_command() {
    let scripts = Scripts::start(0);
    let holder = scripts.lock("user", &format!("exec {}", scripts.slow("user")));
    for (signal, name) in [(Signal::USR1, "USR1"), (Signal::USR2, "USR2"), (Signal::QUIT, "QUIT")] {
        holder.signal(signal);
        eventually(name, || scripts.file(&format!("user.{name}")).exists().then_some(()));
    }
    holder.stop(Signal::TERM);
}

#[test]
fn killed_lock_leaves_no_process() {
    let scripts = Scripts::start(0);
    let mut holder = scripts.lock("killed", &format!("trap : HUP; {}; exit 1", scripts.slow("killed")));
    // A signal is passed on only after the start is complete.
    holder.signal(Signal::HUP);
    eventually("the command gets HUP", || scripts.file("killed.HUP").exists().then_some(()));
    holder.kill();
    scripts.wait_until_gone("killed");
}
