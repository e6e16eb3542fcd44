//! Receivers of notifications that refuse a message.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use super::*;

#[test]
fn shows_why_a_receiver_refuses_without_its_url() {
    let (first, master, _) = Machine::first();
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hooks/s3cr3tpart/end?key=a%3At0kent0ken", receiver.local_addr().unwrap());
    first.run(&["notify", "add", &url, "--name", "chat"]).expect_success();
    let response = std::sync::Arc::new(std::sync::Mutex::new(String::new()));
    let current = std::sync::Arc::clone(&response);
    std::thread::spawn(move || {
        for mut stream in receiver.incoming().flatten() {
            let _ = stream.read(&mut [0]);
            let _ = stream.write_all(current.lock().unwrap().as_bytes());
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    for (head, body, expected) in [
        ("400 Bad Request", "unknown\r\nfield", "400 Bad Request: unknown field\n"),
        ("404 Not Found", r"no \/hooks\/s3cr3tpart\/end a:t0kent0ken", r"no \/hooks\/***\/*** a:***"),
        ("502 Bad Gateway", "<html>", "502 Bad Gateway\n"),
        ("429 Too Many Requests\r\nRetry-After: 60", "", "a pause of 60 s"),
        ("503 Service Unavailable\r\nRetry-After: Fri, 01 Jan 2100 00:00:00 GMT", "", "a pause of 3600 s"),
    ] {
        *response.lock().unwrap() =
            format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let ended = first.run(&["notify", "test"]);
        assert!(ended.code == 1 && ended.stdout.contains(expected), "{ended:?}");
    }
    assert!(!master.text().contains("s3cr3t") && !master.text().contains("t0ken"));
}
