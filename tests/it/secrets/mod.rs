//! Secrets of the cluster with real masters and agents: where values go, and how they outlive cluster secrets.

mod compose_keys;
mod containers;
mod keyring;
mod logs;
mod recovery;
mod viewers;

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use base64::Engine as _;
use platformd::api::routes;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::spawned::{
    Process, apply, eventually, free_addresses, get, http, kill_tasks_below, platformd, task_ports,
};

/// Repeats with a period that is no multiple of 3, so that every alignment of Base64 contains the same part.
const MARKED: &str = "m4rk3d-m4rk3d-m4rk3d-m4rk3d-m4rk3d";

/// One master and one agent.
struct Cluster {
    dir: tempfile::TempDir,
    api: String,
    address: String,
    master: Option<Process>,
    agent: Option<Process>,
}

impl Cluster {
    fn new() -> Self {
        let [api, address] = free_addresses(2).try_into().unwrap();
        Self { dir: tempfile::tempdir().unwrap(), api, address, master: None, agent: None }
    }

    /// Returns the cluster secret, too.
    fn start_secured() -> (Self, String) {
        let mut cluster = Self::new();
        let secret = cluster.new_secret();
        cluster.write_secrets(&[&secret]);
        cluster.start_master();
        cluster.start_agent("process");
        (cluster, secret)
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn write_private(&self, name: &str, text: &str) {
        fs::write(self.file(name), text).unwrap();
        fs::set_permissions(self.file(name), fs::Permissions::from_mode(0o600)).unwrap();
    }

    fn new_secret(&self) -> String {
        self.expect("secret create", 0, "")
    }

    fn write_secrets(&self, lines: &[&str]) {
        self.write_private("master.secret", &lines.concat());
        self.write_private(
            "agent.secret",
            &self.expect("secret agent --cluster-secret-file master.secret", 0, ""),
        );
    }

    /// Changes the cluster secret of the running master and agent.
    fn reload(&self, lines: &[&str]) {
        self.write_secrets(lines);
        for process in self.master.iter().chain(&self.agent) {
            let reloads = || process.text().matches("cluster secret reloaded").count();
            let before = reloads();
            process.signal(Signal::HUP);
            eventually("the secret is reloaded", || (reloads() > before).then_some(()));
        }
    }

    fn start(&self, role: &str, flags: &[&str]) -> Process {
        let (dir, secret) = (self.file(role), self.file(&format!("{role}.secret")));
        let mut args = [&[role, "--data-dir", &dir, "--dns", "off"], flags].concat();
        if Path::new(&secret).exists() {
            args.extend(["--cluster-secret-file", &secret]);
        }
        Process::start_after("export PLATFORMD_LOG=trace", &args)
    }

    fn start_master(&mut self) {
        self.master = None;
        self.master = Some(self.start("master", &["--http", &self.api, "--cluster", &self.address]));
        eventually("the master leads", || get(&self.api, "/v1/secrets").filter(|it| it.status == 200));
    }

    fn start_agent(&mut self, runtime: &str) {
        let resources = format!("cpus:4;mem:2048;disk:1000;{}", task_ports());
        let network = ["--http", "127.0.0.1:0", "--masters", &self.address, "--hostname", "localhost"];
        let tasks = ["--runtime", runtime, "--proxy", "off", "--resources", &resources];
        self.agent = Some(self.start("agent", &[&network[..], &tasks].concat()));
    }

    /// Runs a command in the cluster's directory. Returns its exit code, standard output and standard error.
    fn run(&self, args: &[&str], input: &[u8]) -> (i32, String, String) {
        let mut command = platformd(args);
        command.env("PLATFORMD_URL", &self.api).current_dir(self.dir.path()).stdin(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let _may_have_ended = child.stdin.take().unwrap().write_all(input);
        let output = child.wait_with_output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_unmarked("the output of a command", format!("{out}{err}").as_bytes());
        (output.status.code().unwrap(), out, err)
    }

    /// Returns the standard output.
    #[track_caller]
    fn expect(&self, line: &str, code: i32, part: &str) -> String {
        let (actual, out, err) = self.run(&line.split(' ').collect::<Vec<_>>(), b"");
        assert!(actual == code && (out.contains(part) || err.contains(part)), "{line}: {actual}\n{out}{err}");
        out
    }

    /// Returns the warnings.
    #[track_caller]
    fn set(&self, name: &str, value: impl AsRef<[u8]>) -> String {
        let (code, out, err) = self.run(&["secret", "set", name], value.as_ref());
        assert_eq!(code, 0, "{out}{err}");
        err
    }

    /// An app that writes the value of `/shop/db` to the file `out`.
    fn app(&self) -> Value {
        json!({
            "cmd": format!("printf %s \"$DB\" > {}; exec sleep 1000", self.file("out")), "cpus": 0.1, "mem": 32,
            "secrets": {"db": {"source": "/shop/db"}}, "env": {"DB": {"secret": "db"}},
        })
    }

    /// Waits until a task has written this, and deletes the file.
    #[track_caller]
    fn take(&self, name: &str, expected: impl AsRef<[u8]>) {
        eventually("a task gets the value", || {
            fs::read(self.file(name)).ok().filter(|it| it == expected.as_ref())
        });
        fs::remove_file(self.file(name)).unwrap();
    }

    #[track_caller]
    fn wait_for(&self, path: &str, part: &str) {
        eventually(part, || get(&self.api, path).filter(|response| response.body.contains(part)));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (self.agent, self.master) = (None, None);
        kill_tasks_below(self.dir.path());
    }
}

#[track_caller]
fn assert_unmarked(place: &str, bytes: &[u8]) {
    let (part, text) = (&MARKED[..12], String::from_utf8_lossy(bytes));
    let numbers = format!("{:?}", part.as_bytes()).replace(['[', ']'], "");
    let base64 = base64::engine::general_purpose::STANDARD.encode(part);
    for form in [part, &base64, &numbers, &numbers.replace(' ', "")] {
        assert!(!text.contains(form), "{place} contains the value as {form}");
    }
}

/// Returns the number of files.
fn assert_unmarked_files(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| assert_unmarked_files(&entry.unwrap().path())).sum(),
        Err(_) => fs::read(path).map_or(0, |bytes| {
            assert_unmarked(&path.display().to_string(), &bytes);
            1
        }),
    }
}

#[test]
fn marked_secret_reaches_tasks_and_nothing_else() {
    let (mut cluster, _) = Cluster::start_secured();
    let (api, binary) = (cluster.api.clone(), [MARKED.as_bytes(), &[0, 255, b'\n']].concat());
    assert!(cluster.set("/shop/db", MARKED).contains("platformd secret recovery-key"));
    cluster.set("shop/key", &binary);
    assert_eq!(cluster.run(&["secret", "set", "/shop/db", MARKED], b"").0, 2);
    cluster.expect("secret set /shop/db", 2, "standard input is empty");
    assert_eq!(cluster.run(&["secret", "set", "/shop/db"], &[b'x'; 70_000]).0, 2);

    let copy = |name: &str| format!("printf %s \"$DB\" > {}", cluster.file(name));
    let app = format!("{}; exec sleep 1000", copy("app"));
    let started =
        cluster.run(&["run", "--name", "/shop/api", "--secret", "DB=/shop/db", "-d", "--", &app], b"");
    assert_eq!(started.0, 0, "{started:?}");
    let pod = json!({
        "id": "/shop/pod", "secrets": {"key": {"source": "shop/key"}}, "volumes": [{"name": "key", "secret": "key"}],
        "containers": [{
            "name": "a", "resources": {"cpus": 0.1, "mem": 32}, "volumeMounts": [{"name": "key", "mountPath": "key"}],
            "exec": {"command": {"shell": format!("cat key > {}; exec sleep 1000", cluster.file("pod"))}},
        }],
    });
    assert_eq!(http(&api, "POST", "/v2/pods", &[], &pod.to_string()).unwrap().status, 201);
    let mut failing = cluster.app();
    failing["secrets"]["db"]["source"] = json!("shop/key");
    apply(&api, "/shop/failing", &failing);
    let job = cluster.run(&["job", "run", "shop.job", "--secret", "DB=shop/db", "--", &copy("job")], b"");
    assert_eq!(job.0, 0, "{job:?}");
    cluster.take("job", MARKED);
    cluster.take("app", MARKED);
    cluster.take("pod", &binary);
    cluster.wait_for("/v2/apps/shop/failing", "secret /shop/key cannot be an environment variable");

    let second = format!("{MARKED}\n");
    assert!(cluster.set("/shop/db", &second).contains("ends with a newline"));
    cluster.take("app", &second);
    cluster.expect("wait /shop/api", 0, "");
    cluster.expect("rollback /shop/api --detach", 0, "back to version");
    cluster.take("app", MARKED);
    cluster.expect("secret list", 0, "/shop/api (earlier value), job shop.job");
    cluster.expect("status /shop/api", 0, "instances keep an earlier value of secret /shop/db");
    cluster.expect("secret delete /shop/db", 1, "--force");
    cluster.expect("backup save backup", 0, "Saved");

    let task =
        get(&api, "/v2/apps/shop/api").unwrap().json()["app"]["tasks"][0]["id"].as_str().unwrap().to_owned();
    let ids = [
        ("{app}", "shop/api"),
        ("{pod}", "shop/pod"),
        ("{group}", "shop"),
        ("{job}", "shop.job"),
        ("{task}", &task),
    ];
    let reads = routes()
        .iter()
        .filter(|route| route.method == "GET" && !["/v2/events", "/v1/backup"].contains(&route.path));
    let paths =
        reads.map(|route| ids.iter().fold(route.path.to_owned(), |path, (name, id)| path.replace(name, id)));
    let more =
        ["/v1/definitions?app=/shop/api", "/v1/versions?app=/shop/api", "/v1/kv/?recurse"].map(str::to_owned);
    let mut found = 0;
    for path in paths.filter(|path| !path.contains('{')).chain(more) {
        let response = get(&api, &path).unwrap_or_else(|| panic!("no response from {path}"));
        assert_unmarked(&path, format!("{:?}{}", response.headers, response.body).as_bytes());
        found += usize::from(response.status == 200);
    }
    assert!(found > 40, "{found} routes responded");
    for process in cluster.master.iter_mut().chain(&mut cluster.agent) {
        process.signal(Signal::TERM);
        process.wait();
        assert_unmarked("a log", process.text().as_bytes());
    }
    // The directory then has a snapshot, and its earlier log.
    cluster.expect("recover --data-dir master --yes --cluster-secret-file master.secret", 0, "secret opens");
    assert!(assert_unmarked_files(cluster.file("master").as_ref()) > 2);
    assert_eq!(assert_unmarked_files(cluster.file("backup").as_ref()), 1);
    let backup = platformd::raft::backup::Backup::load(cluster.file("backup").as_ref()).unwrap();
    assert_eq!(backup.state.secret_values.len(), 3);
    assert_unmarked("the state in the backup", &platformd::state::codec::encode(&backup.state));
}

#[test]
fn generates_a_secret_only_once() {
    let (cluster, _) = Cluster::start_secured();
    cluster.expect("secret set /db --generate", 0, "/db: created");
    cluster.expect("secret set /db --generate", 0, "/db: unchanged");
    let command =
        format!("printf %s \"$DB\" > {0}.new; mv {0}.new {0}; exec sleep 1000", cluster.file("value"));
    assert_eq!(
        cluster.run(&["run", "--name", "/shop/db", "--secret", "DB=/db", "-d", "--", &command], b"").0,
        0
    );
    let value = eventually("the task has the value", || fs::read_to_string(cluster.file("value")).ok());
    assert!(value.len() == 32 && value.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{value}");
}

#[test]
fn sets_secrets_together_and_names_their_apps() {
    let (cluster, _) = Cluster::start_secured();
    cluster.set("/shop/db", "one");
    apply(&cluster.api, "/shop/api", &cluster.app());
    cluster.take("out", "one");
    cluster.write_private("value", "two");
    let flags = ["secret", "set", "--from-file", "/shop/db=value", "--from-file", "/shop/user=-", "-d"];
    let (code, out, _) = cluster.run(&flags, b"ann");
    assert_eq!(
        (code, out.as_str()),
        (0, "/shop/db: changed; the apps that use it are upgraded: /shop/api\n/shop/user: created\n")
    );
    cluster.take("out", "two");
    cluster.expect(&format!("secret set --from-file /shop/db={MARKED}"), 2, "cannot read the file");
}

#[test]
fn backup_passes_through_pipes() {
    let (cluster, _) = Cluster::start_secured();
    cluster.set("/shop/db", "one");
    let (_, key, advice) = cluster.run(&["secret", "recovery-key"], b"");
    let saved = platformd(&["backup", "save", "-", "--url", &cluster.api])
        .current_dir(cluster.dir.path())
        .output()
        .unwrap();
    assert!(saved.status.success() && !Path::new(&cluster.file("-")).exists());
    let piped = |args: &[&str]| {
        cluster.run(&[args, &["-", "--cluster-secret-file", "master.secret"]].concat(), &saved.stdout)
    };
    assert!(piped(&["backup", "verify"]).1.contains("The backup is intact"));
    assert_eq!(piped(&["backup", "restore", "--data-dir", "restored"]).0, 0);
    fs::write(cluster.file("backup"), &saved.stdout).unwrap();
    let with_note =
        cluster.run(&["backup", "verify", "backup", "--recovery-key-file", "-"], (key + &advice).as_bytes());
    assert_eq!(with_note.0, 0, "{with_note:?}");
    for (pack, file, advice) in [
        ("gzip -k backup", "backup.gz", "'gunzip'"),
        ("tar -cf backup.tar backup", "backup.tar", "'tar -xf'"),
    ] {
        assert!(
            std::process::Command::new("sh")
                .args(["-c", pack])
                .current_dir(cluster.dir.path())
                .status()
                .unwrap()
                .success()
        );
        assert!(cluster.run(&["backup", "verify", file], b"").2.contains(advice), "{file}");
    }
}
