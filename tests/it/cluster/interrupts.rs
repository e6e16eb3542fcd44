//! Ctrl-C while a command waits for the response to its change.

use std::io::copy;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::spawn;

use rustix::process::Signal;

use super::harness::{Cluster, Process, eventually, get};
use super::readiness::run;

/// Returns the command, the listener at its `--url`, and its first connection, which has had no response.
fn interrupt(args: &[&str]) -> (Process, TcpListener, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let command = Process::start(&[args, &["--url", &url]].concat());
    let (connection, _) = eventually("the command connects", || listener.accept().ok());
    command.signal(Signal::INT);
    (command, listener, connection)
}

fn relay(client: TcpStream, api: &str) {
    let master = TcpStream::connect(api).unwrap();
    for (mut from, mut to) in [(client.try_clone().unwrap(), master.try_clone().unwrap()), (master, client)] {
        spawn(move || {
            let _ = copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        });
    }
}

#[test]
fn says_that_an_unanswered_change_may_have_started() {
    for (args, expected) in [
        (["agents", "drain", "one", "--wait"].as_slice(), "interrupted; the drain may have started"),
        (&["job", "run", "nightly"], "interrupted; the run may have started"),
    ] {
        let (mut command, _listener, _connection) = interrupt(args);
        assert_eq!(command.wait().code(), Some(1), "{}", command.text());
        command.wait_for_text(expected);
    }
}

#[test]
fn stops_a_run_that_was_starting() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[cluster.leader()];
    run(api, "job schedule nightly @yearly -- sleep 1000", 0);
    let (mut command, listener, first) = interrupt(&["job", "run", "nightly"]);
    relay(first, api);
    eventually("the command stops the run", || {
        if let Ok((next, _)) = listener.accept() {
            relay(next, api);
        }
        command.text().contains("was stopped").then_some(())
    });
    assert_eq!(command.wait().code(), Some(1));
    eventually("no run is active", || {
        get(api, "/v1/jobs/nightly/runs")?.json().as_array()?.is_empty().then_some(())
    });
}
