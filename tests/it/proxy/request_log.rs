//! The ids of requests, and the files of their log.

use std::fs::File;

use platformd::domain::request_log::RequestLogging;
use platformd::protocol::TrafficMode;

use super::backend::Backend;
use super::harness::{Proxy, free_port, routes};
use super::raw::exchange;
use crate::spawned::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn gives_ids_and_rotates_and_never_waits_for_the_disk() {
    let (proxy, backend, port) = (Proxy::start(), Backend::http("a").await, free_port());
    let (mut agent, mut routes) = (proxy.connect_agent().await, routes(port, TrafficMode::Http, &[&backend]));
    routes.exposure.request_logging = RequestLogging::parse("all").unwrap();
    agent.apply(vec![routes]).await;
    let dir = proxy.socket.with_file_name("requests");
    std::fs::create_dir(&dir).unwrap();
    // A busy machine makes any request slow.
    let files = ["others", "problems"].map(|name| dir.join(name));
    for file in files.iter().flat_map(|file| [file.clone(), file.with_extension("1")]) {
        File::create(file).unwrap().set_len(32 << 20).unwrap();
    }
    let id = async |header: &str| {
        let text =
            exchange(port, &format!("GET /headers HTTP/1.0\r\nHost: ann:secret@a\r\n{header}\r\n")).await;
        text.split("x-request-id: \"").nth(1).unwrap().split('"').next().unwrap().to_owned()
    };
    let first = id("").await;
    let rotated =
        eventually("it rotates", || files.iter().find(|file| file.with_extension("deleted").exists()));
    let line =
        eventually("it logs", || std::fs::read_to_string(rotated).ok().filter(|it| it.contains(&first)));
    assert!(line.contains(" a GET /headers 200 ") && !line.contains("secret"), "{line}");

    // Opening a pipe without a reader blocks, like a disk that hangs.
    for file in &files {
        std::fs::remove_file(file).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(file).status().unwrap().success());
    }
    for _ in 0..20 {
        assert_ne!(id("").await, first);
    }
    assert_eq!(id("X-Request-Id: mine\r\n").await, "mine");
}
