//! Tests of the process driver and its shim.

mod starts;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use platformd::testkit::{has_root, test_not_run};
use rustix::fs::{CWD, Mode, mkfifoat};
use tokio_util::sync::CancellationToken;

use platformd::agent::driver::cgroup::Cgroups;
use platformd::agent::driver::combined::CombinedDriver;
use platformd::agent::driver::process::{ProcessDriver, ProcessSettings};
use platformd::agent::driver::{DriverError, OutputRange, OutputStream, TaskDriver, TaskHandle};
use platformd::domain::{AgentId, Process, Scalar, TaskId, TaskLaunch, Volume};

use super::suite::{self, TestRuntime, clean_up, driver_suite, eventually, start, wait_for_end, within};

struct Processes {
    dir: tempfile::TempDir,
    cgroups: Cgroups,
}

impl Processes {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), cgroups: Cgroups::detect() }
    }

    fn settings(&self) -> ProcessSettings {
        ProcessSettings {
            agent: AgentId::new("agent"),
            tasks: self.dir.path().join("tasks"),
            shim: PathBuf::from(env!("CARGO_BIN_EXE_platformd")),
            cgroups: self.cgroups.clone(),
            output_bytes_max: 10_000,
        }
    }

    fn task_dir(&self, handle: &TaskHandle) -> PathBuf {
        self.dir.path().join("tasks").join(handle.task.as_str())
    }
}

impl TestRuntime for Processes {
    fn driver(&self) -> Arc<dyn TaskDriver> {
        Arc::new(ProcessDriver::new(self.settings()).unwrap())
    }

    fn launch(&self, shell_command: &str) -> TaskLaunch {
        suite::a_launch(shell_command)
    }
}

fn runtime() -> std::future::Ready<Option<Processes>> {
    std::future::ready(Some(Processes::new()))
}

driver_suite!(runtime());
driver_suite!(runtime(); returns_output_while_task_runs_and_afterwards, runs_commands_beside_task);

fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// False for zombies.
fn is_running(pid: i32) -> bool {
    read(format!("/proc/{pid}/stat")).rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

/// Waits until the task has written `count` process ids to its output.
async fn pids_written(runtime: &Processes, handle: &TaskHandle, count: usize) -> Vec<i32> {
    let file = runtime.task_dir(handle).join("stdout");
    eventually("the task writes its process ids", || {
        let pids: Vec<i32> = read(&file).split_whitespace().filter_map(|pid| pid.parse().ok()).collect();
        (pids.len() == count).then_some(pids)
    })
    .await
}

fn shim_pid(runtime: &Processes, handle: &TaskHandle) -> i32 {
    let run: serde_json::Value = serde_json::from_str(&read(runtime.task_dir(handle).join("run"))).unwrap();
    i32::try_from(run["shim"]["pid"].as_i64().unwrap()).unwrap()
}

fn kill_9(pid: i32) {
    let pid = rustix::process::Pid::from_raw(pid).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}

#[tokio::test]
async fn passes_only_task_environment_to_process() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    let mut launch = runtime.launch("");
    launch.process = Process::Args(vec!["/usr/bin/env".to_owned()]);
    let handle = start(&driver, &launch).await;
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
    let sandbox = runtime.task_dir(&handle).canonicalize().unwrap().join("sandbox");
    let mut lines: Vec<String> =
        read(runtime.task_dir(&handle).join("stdout")).lines().map(str::to_owned).collect();
    lines.sort();
    assert_eq!(lines, ["GREETING=hello".to_owned(), format!("MESOS_SANDBOX={}", sandbox.display())]);
    clean_up(&driver, &handle).await;
    assert!(!runtime.task_dir(&handle).exists());
}

#[tokio::test]
async fn resets_signals_that_agent_ignores() {
    let runtime = Processes::new();
    let mut settings = runtime.settings();
    let script = format!("#!/bin/sh\ntrap '' HUP INT TERM\nexec '{}' \"$@\"\n", settings.shim.display());
    settings.shim = runtime.dir.path().join("nohup");
    // Written by another process: a script that this one has open for writing, also in a fork, cannot be run.
    let mut writer = std::process::Command::new("/bin/sh");
    writer.args(["-c", "printf %s \"$1\" > \"$0\" && chmod +x \"$0\""]).arg(&settings.shim).arg(script);
    assert!(writer.status().unwrap().success());
    let driver: Arc<dyn TaskDriver> = Arc::new(ProcessDriver::new(settings).unwrap());
    for signal in [1, 2, 15] {
        let handle = start(&driver, &runtime.launch(&format!("kill -{signal} $$; exit 0"))).await;
        assert_eq!(wait_for_end(&driver, &handle).await.exit.signal, Some(signal));
        clean_up(&driver, &handle).await;
    }
}

#[tokio::test]
async fn protects_read_only_volumes() {
    if !has_root() {
        return;
    }
    let runtime = Processes::new();
    let driver = runtime.driver();
    let shared = runtime.dir.path().join("shared");
    std::fs::create_dir(&shared).unwrap();
    std::fs::write(shared.join("given"), "old").unwrap();
    let host_path = shared.display().to_string();
    let mut launch = runtime.launch(&format!("cat {host_path}/given; echo new > {host_path}/given"));
    launch.volumes =
        vec![Volume { container_path: host_path.clone(), host_path, read_only: true, ..Volume::default() }];
    let handle = start(&driver, &launch).await;
    assert_ne!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
    assert_eq!(read(runtime.task_dir(&handle).join("stdout")), "old");
    assert_eq!(read(shared.join("given")), "old");
    std::fs::write(shared.join("given"), "only the task is restricted").unwrap();
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn isolates_task_in_own_session_and_sandbox() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    // The task must not inherit this file.
    let _open_file =
        rustix::fs::open("/dev/zero", rustix::fs::OFlags::RDONLY, rustix::fs::Mode::empty()).unwrap();
    let handle =
        start(&driver, &runtime.launch("pwd; ls /proc/$$/fd; cut -d' ' -f1,5,6 /proc/$$/stat; exit 0")).await;
    wait_for_end(&driver, &handle).await;
    let pid = handle.pid.unwrap();
    let sandbox = runtime.task_dir(&handle).canonicalize().unwrap().join("sandbox");
    let wanted = format!("{}\n0\n1\n2\n{pid} {pid} {pid}\n", sandbox.display());
    assert_eq!(read(runtime.task_dir(&handle).join("stdout")), wanted);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn names_missing_command_in_error() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    let mut launch = runtime.launch("no-such-program-here --flag");
    let handle = start(&driver, &launch).await;
    let ended = wait_for_end(&driver, &handle).await;
    assert_eq!(ended.exit.code, Some(127));
    assert!(ended.message.contains("no-such-program-here"), "{}", ended.message);
    clean_up(&driver, &handle).await;

    launch = runtime.launch("");
    launch.process = Process::Args(vec!["/no/such/program".to_owned()]);
    for _ in 0..2 {
        let Err(DriverError::Refused(text)) = within(driver.start(&launch, CancellationToken::new())).await
        else {
            panic!("it started")
        };
        assert!(text.contains("'/no/such/program' (or its interpreter) does not exist"), "{text}");
    }
    let [left] = within(driver.list()).await.unwrap().try_into().unwrap();
    assert!(wait_for_end(&driver, &left).await.message.contains("does not exist"));
    within(driver.remove(&left)).await.unwrap();
}

#[tokio::test]
async fn names_unknown_user_in_error() {
    let runtime = Processes::new();
    let mut launch = runtime.launch("exit 0");
    launch.user = Some("nobody-of-this-name".to_owned());
    let Err(DriverError::Refused(text)) =
        within(runtime.driver().start(&launch, CancellationToken::new())).await
    else {
        panic!("it started")
    };
    assert!(text.contains("No such user 'nobody-of-this-name'"), "{text}");
}

#[tokio::test]
async fn runs_task_and_checks_as_configured_user() {
    if !has_root() {
        return;
    }
    let runtime = Processes::new();
    // Other users must be able to traverse the directory.
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o711);
    std::fs::set_permissions(runtime.dir.path(), open).unwrap();
    let driver = runtime.driver();
    let mut launch = runtime.launch("id -un; id -gn; touch mine; sleep 600");
    launch.user = Some("nobody".to_owned());
    let handle = start(&driver, &launch).await;
    let stdout = runtime.task_dir(&handle).join("stdout");
    eventually("the task writes its user", || (read(&stdout) == "nobody\nnogroup\n").then_some(())).await;
    let check = "test \"$(id -un)\" = nobody && test -O mine && test \"$GREETING\" = hello";
    eventually("the file is there", || runtime.task_dir(&handle).join("sandbox/mine").exists().then_some(()))
        .await;
    assert_eq!(
        within(driver.run_check(&handle, platformd::domain::CheckCommand::Shell(check), suite::DEADLINE))
            .await
            .unwrap()
            .code,
        0
    );
    let forge = "echo forged > ../run || echo forged > ../stdout || cat ../launch";
    assert_ne!(
        within(driver.run_check(&handle, platformd::domain::CheckCommand::Shell(forge), suite::DEADLINE))
            .await
            .unwrap()
            .code,
        0
    );
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn returns_check_exit_code_and_enforces_timeout() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    assert_eq!(
        within(driver.run_check(&handle, platformd::domain::CheckCommand::Shell("exit 3"), suite::DEADLINE))
            .await
            .unwrap()
            .code,
        3
    );
    let slow = "sleep 600 & echo $! > pid; wait";
    // On a busy machine, a check may time out before it has started its child.
    let pid: i32 = within(async {
        loop {
            let late = driver
                .run_check(&handle, platformd::domain::CheckCommand::Shell(slow), Duration::from_millis(300))
                .await;
            let Err(DriverError::Failed(text)) = late else { panic!("{late:?}") };
            assert!(text.contains("300ms"), "{text}");
            if let Ok(pid) = read(runtime.task_dir(&handle).join("sandbox/pid")).trim().parse::<i32>() {
                break pid;
            }
        }
    })
    .await;
    eventually("the processes of the check are gone", || (!is_running(pid)).then_some(())).await;
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn kills_leftover_processes_when_task_ends() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    // A child in the task's process group, one in its own session, and one whose parents have exited.
    let line = "sleep 600 & echo $!; setsid sleep 601 & echo $!; \
                echo $(setsid sh -c 'echo $$; exec sleep 602 >/dev/null' &); sleep 0.3; exit 0";
    let handle = start(&driver, &runtime.launch(line)).await;
    let pids = pids_written(&runtime, &handle, 3).await;
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
    assert!(!pids.iter().any(|pid| is_running(*pid)), "{pids:?}");
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn kills_task_and_reports_when_shim_dies() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("sleep 600 & echo $!; wait")).await;
    let [child] = pids_written(&runtime, &handle, 1).await.try_into().unwrap();
    kill_9(shim_pid(&runtime, &handle));
    let ended = wait_for_end(&driver, &handle).await;
    assert_eq!((ended.exit.code, ended.exit.signal), (None, None));
    assert!(ended.message.contains("shim"), "{}", ended.message);
    for pid in [child, handle.pid.unwrap()] {
        eventually("all processes are gone", || (!is_running(pid)).then_some(())).await;
    }
    assert_eq!(wait_for_end(&runtime.driver(), &handle).await, ended, "the result is saved");
    assert_eq!(start(&driver, &runtime.launch("exit 0")).await.container, None);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn never_runs_task_twice() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    let launch = runtime.launch("echo ran; exit 1");
    let handle = start(&driver, &launch).await;
    wait_for_end(&driver, &handle).await;
    assert_eq!(start(&driver, &launch).await, handle, "also after its end");
    let other = runtime.driver();
    let launch = runtime.launch("echo ran; sleep 600");
    let (one, two) = tokio::join!(
        driver.start(&launch, CancellationToken::new()),
        other.start(&launch, CancellationToken::new())
    );
    let (one, two) = (one.unwrap().handle, two.unwrap().handle);
    assert_eq!(one, two, "concurrent starts");
    eventually("the task runs once", || {
        (read(runtime.task_dir(&one).join("stdout")) == "ran\n").then_some(())
    })
    .await;
    clean_up(&driver, &one).await;
}

#[tokio::test]
async fn rotates_task_output_without_running_agent() {
    let runtime = Processes::new();
    let line = "i=0; while [ $i -lt 5000 ]; do echo line $i; i=$((i+1)); done; echo over >&2; exit 0";
    let handle = start(&runtime.driver(), &runtime.launch(line)).await;
    let dir = runtime.task_dir(&handle);
    eventually("the task ends", || dir.join("exit").exists().then_some(())).await;
    let (newest, before) = (read(dir.join("stdout")), read(dir.join("stdout.1")));
    assert!(newest.ends_with("line 4999\n"), "{newest}");
    assert!(newest.len() <= 10_000 && !before.is_empty() && before.len() <= 10_000);
    assert_eq!(read(dir.join("stderr")), "over\n");
    clean_up(&runtime.driver(), &handle).await;
}

const BOTH_STREAMS: &str = "echo out; echo err >&2";

/// Expects the output of [`BOTH_STREAMS`].
async fn assert_both_streams(output: OutputStream) {
    let mut lines = within(output.try_concat()).await.unwrap();
    lines.sort_by_key(|line| line.is_stderr);
    assert_eq!(lines.iter().map(|line| &line.text).collect::<Vec<_>>(), ["out\n", "err\n"]);
}

#[tokio::test]
async fn follower_gets_both_streams_of_short_task_on_slow_disk() {
    let runtime = Processes::new();
    let (driver, launch) = (runtime.driver(), runtime.launch(BOTH_STREAMS));
    let dir = runtime.task_dir(&TaskHandle::of_launch(&launch));
    std::fs::create_dir(&dir).unwrap();
    // The shim cannot open this pipe, and so cannot create `stderr`, until the thread has opened it.
    let (pipe, marks) = (runtime.dir.path().join("pipe"), dir.join("stderr.marks"));
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();
    std::os::unix::fs::symlink(&pipe, &marks).unwrap();
    let slow_disk = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(1));
        std::fs::File::options().read(true).write(true).open(pipe).unwrap()
    });
    let handle = start(&driver, &launch).await;
    eventually("the shim creates stdout", || dir.join("stdout").exists().then_some(())).await;
    std::fs::remove_file(marks).unwrap();
    let range = OutputRange { follow: true, ..OutputRange::default() };
    let output = within(driver.output(&handle, range)).await.unwrap();
    wait_for_end(&driver, &handle).await;
    clean_up(&driver, &handle).await;
    assert_both_streams(output).await;
    slow_disk.join().unwrap();
}

#[tokio::test]
async fn output_is_whole_or_missing_while_task_is_removed() {
    let runtime = Processes::new();
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch(BOTH_STREAMS)).await;
    wait_for_end(&driver, &handle).await;
    // These files lengthen the time in which only some of the others exist.
    for number in 0..3_000 {
        std::fs::write(runtime.task_dir(&handle).join(number.to_string()), "").unwrap();
    }
    assert_both_streams(driver.output(&handle, OutputRange::default()).await.unwrap()).await;
    let reading = async {
        loop {
            match driver.output(&handle, OutputRange::default()).await {
                Err(DriverError::Missing) => return,
                output => assert_both_streams(output.unwrap()).await,
            }
        }
    };
    tokio::join!(within(reading), clean_up(&driver, &handle));
}

#[tokio::test]
async fn reports_process_out_of_memory_kill() {
    let runtime = Processes::new();
    if !runtime.cgroups.limits_memory() {
        return test_not_run("needs a writable memory cgroup");
    }
    let driver = runtime.driver();
    let mut launch = runtime.launch("exec tail /dev/zero");
    launch.resources.mem = Scalar::from_thousandths(32_000);
    let handle = start(&driver, &launch).await;
    let ended = wait_for_end(&driver, &handle).await;
    assert!(ended.exit.out_of_memory, "{ended:?}");
    assert_eq!(ended.exit.signal, Some(9));
    assert!(ended.message.contains("memory"), "{}", ended.message);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn rejects_task_ids_with_path_traversal() {
    let runtime = Processes::new();
    for id in ["..", "a/b", "", ".hidden", "a\0b"] {
        let mut launch = runtime.launch("exit 0");
        launch.task = platformd::domain::TaskId::new(id);
        let refused = within(runtime.driver().start(&launch, CancellationToken::new())).await;
        assert!(matches!(refused, Err(DriverError::Refused(_))), "{id:?}: {refused:?}");
    }
}

/// An app in a crash loop, faster than the scheduler would start it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_output_of_crash_loop_within_budget() {
    const ATTEMPTS: usize = 1_000;
    const BUDGET: u64 = 1 << 20;
    let runtime = Processes::new();
    let output = runtime.dir.path().join("output");
    let driver = CombinedDriver::new(None, Some(runtime.driver())).keep_output_in(output.clone(), BUDGET);
    let driver: Arc<dyn TaskDriver> = Arc::new(driver);
    let crash = async |attempt: usize| {
        let mut launch = runtime.launch(&format!("echo attempt {attempt}; head -c 9000 /dev/zero; exit 1"));
        launch.task = TaskId::new(format!("crashes.instance-1._app.{attempt}"));
        let handle = start(&driver, &launch).await;
        assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(1));
        within(driver.remove(&handle)).await.unwrap();
        handle
    };
    let disk_usage = || {
        let files = std::fs::read_dir(&output).unwrap().flatten();
        files.filter_map(|file| Some(file.metadata().ok()?.blocks() * 512)).sum::<u64>()
    };
    let mut last = Vec::new();
    for attempt in (0..ATTEMPTS).step_by(5) {
        let attempts = (attempt..attempt + 5).map(&crash);
        last = futures_util::future::join_all(attempts).await;
        assert!(disk_usage() <= BUDGET, "{} bytes after attempt {attempt}", disk_usage());
    }
    for (handle, attempt) in last.iter().zip(ATTEMPTS - 5..) {
        let lines = suite::read_output(&driver, handle, OutputRange::default()).await;
        assert_eq!(lines[0].text, format!("attempt {attempt}\n"));
    }
}
