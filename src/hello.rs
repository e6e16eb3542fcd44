//! Example app that needs only this binary: an HTTP server that responds with one line.
//!
//! The line names app, version, task and port, read from the task's environment; `GREETING` replaces
//! "hello", and `RESPONSE_DELAY_MS` delays each response. `ERROR_PERCENT` of the requests get status 500, except those
//! for `/health`.
//! Apps start it with `exec /proc/$PPID/exe hello`: the parent of a process task is the shim,
//! which is this binary.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
const HEAD_BYTES_MAX: u64 = 16 * 1024;
const BODY_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of concurrent requests. More wait in the listener's queue.
const REQUESTS_MAX: usize = 16;

/// Listens on `port` of every interface until the process is killed.
pub fn serve(port: u16) -> io::Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", port))?;
    let variable = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let body = format!(
        "{} from {} version {} task {} on port {port}, process {}\n",
        variable("GREETING", "hello"),
        variable("MARATHON_APP_ID", "?"),
        variable("MARATHON_APP_VERSION", "?"),
        variable("MESOS_TASK_ID", "?"),
        std::process::id(),
    );
    let delay = Duration::from_millis(variable("RESPONSE_DELAY_MS", "0").parse().unwrap_or(0));
    let (percent, requests) = (variable("ERROR_PERCENT", "0").parse::<u8>().unwrap_or(0), AtomicU64::new(0));
    let should_fail = || requests.fetch_add(percent.into(), Ordering::Relaxed) % 100 < u64::from(percent);
    let respond_to_all = || {
        for stream in listener.incoming() {
            // Errors of a connection affect only its client.
            let _ = stream.and_then(|stream| respond(&stream, &body, delay, should_fail));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..REQUESTS_MAX {
            scope.spawn(respond_to_all);
        }
    });
    Ok(())
}

fn respond(
    stream: &TcpStream,
    body: &str,
    delay: Duration,
    should_fail: impl Fn() -> bool,
) -> io::Result<()> {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let mut head = BufReader::new(stream.take(HEAD_BYTES_MAX)).lines();
    let is_check = head.next().transpose()?.is_none_or(|line| line.split(' ').nth(1) == Some("/health"));
    let status = if !is_check && should_fail() { "500 Internal Server Error" } else { "200 OK" };
    for line in head {
        if line?.is_empty() {
            break;
        }
    }
    std::thread::sleep(delay);
    let mut writer = stream;
    write!(
        writer,
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )?;
    // Reads the request's body, since closing a connection with unread data can discard the response.
    stream.shutdown(Shutdown::Write)?;
    io::copy(&mut stream.take(BODY_BYTES_MAX), &mut io::sink())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responds_with_given_line() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        client.write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        respond(&server, "hello\n", Duration::ZERO, || false).unwrap();
        drop(server);
        let mut text = String::new();
        client.read_to_string(&mut text).unwrap();
        assert!(text.starts_with("HTTP/1.1 200 OK\r\n") && text.ends_with("\r\n\r\nhello\n"), "{text}");
    }
}
