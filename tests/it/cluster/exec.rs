//! `platformd exec` through every master, with pipes and with a terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Output, Stdio};
use std::sync::mpsc;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use serde_json::json;

use super::harness::{Cluster, DEADLINE, apply};
use crate::spawned::platformd;

/// Runs `platformd exec` with this input.
fn exec(api: &str, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = platformd(&[&["exec", "--url", api], arguments].concat());
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // Fails if the command does not read it.
        scope.spawn(move || drop(stdin.write_all(input)));
        child.wait_with_output().unwrap()
    })
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

fn start_app(cluster: &Cluster, id: &str) {
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "env": {"COLOR": "blue"}});
    apply(&cluster.http[0], id, &app);
    cluster.running(id, 1);
}

#[test]
fn runs_command_in_task_through_every_master() {
    let cluster = Cluster::start(3, 1, "process");
    start_app(&cluster, "/web");
    for api in &cluster.http {
        let ended = exec(api, &["web", "sh", "-c", "echo $COLOR; echo why >&2; exit 3"], b"");
        assert_eq!((text(&ended.stdout), text(&ended.stderr)), ("blue\n", "why\n"));
        assert_eq!(ended.status.code(), Some(3));
    }
    // More than all buffers between client and task can hold.
    let input = vec![b'x'; 3 << 20];
    let copied = exec(&cluster.http[1], &["-i", "web", "--", "cat"], &input);
    assert!(copied.status.success() && copied.stdout == input, "{} bytes", copied.stdout.len());
    let partly_read = exec(&cluster.http[2], &["-i", "web", "head", "-c", "3"], &input);
    assert_eq!((text(&partly_read.stdout), partly_read.status.code()), ("xxx", Some(0)));
    let without_input = exec(&cluster.http[0], &["web", "cat"], b"ignored");
    assert_eq!((text(&without_input.stdout), without_input.status.code()), ("", Some(0)));
}

#[test]
fn refuses_command_unless_agent_allows_it() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.allow = "";
    cluster.add_agent();
    start_app(&cluster, "/web");
    let refused = exec(&cluster.http[0], &["web", "true"], b"");
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("start the agent with --allow exec"), "{refused:?}");
}

#[test]
fn passes_terminal_and_its_size_to_command() {
    let cluster = Cluster::start(1, 1, "process");
    start_app(&cluster, "/web");
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
    let resize = |columns| {
        let size = Winsize { ws_row: 33, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&terminal, size).unwrap();
    };
    resize(111);
    let open = || File::options().read(true).write(true).open(&name).unwrap();
    let mut command = platformd(&["exec", "--url", &cluster.http[0], "-it", "web", "sh"]);
    let mut child = command.stdin(open()).stdout(open()).stderr(open()).spawn().unwrap();
    drop(command);

    let mut screen = File::from(terminal.try_clone().unwrap());
    let (sender, output) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = [0; 1024];
        while let Ok(size @ 1..) = screen.read(&mut bytes)
            && sender.send(String::from_utf8_lossy(&bytes[..size]).into_owned()).is_ok()
        {}
    });
    let mut shown = String::new();
    let mut wait_for = |part: &str| {
        while !shown.contains(part) {
            let more = output.recv_timeout(DEADLINE);
            shown += &more.unwrap_or_else(|_| panic!("{part:?} is missing in {shown:?}"));
        }
    };
    let mut keyboard = File::from(terminal.try_clone().unwrap());
    keyboard.write_all(b"stty size; tty\r").unwrap();
    wait_for("33 111");
    wait_for("/dev/pts/");
    resize(99);
    rustix::process::kill_process(rustix::process::Pid::from_child(&child), rustix::process::Signal::WINCH)
        .unwrap();
    // The size arrives soon after the signal. Ctrl-C ends only the command in the task.
    keyboard
        .write_all(
            b"until stty size | grep 99; do sleep 0.1; done; sh -c 'echo wait$((1+1)); exec sleep 1000'\r",
        )
        .unwrap();
    wait_for("33 99");
    wait_for("wait2");
    keyboard.write_all(b"\x03").unwrap();
    wait_for("^C");
    keyboard.write_all(b"echo still $COLOR; exit 5\r").unwrap();
    wait_for("still blue");
    assert_eq!(child.wait().unwrap().code(), Some(5));
}
