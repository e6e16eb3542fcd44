//! Clients that keep connections of a master open without making progress.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const SLOW_READ_INTERVAL: Duration = Duration::from_millis(200);

/// Size of the part of a body that is sent.
const HALF_BODY_BYTES: usize = 1024 * 1024;

/// How many clients of each kind there are.
#[derive(Clone, Copy, Debug)]
pub struct SlowClientCounts {
    pub idle: usize,
    /// Clients that send only the first half of a request body.
    pub half_sent: usize,
    /// Clients that read the list of all apps, a few bytes at a time.
    pub slow_readers: usize,
}

/// The clients stay connected until this is dropped. The master may close some of the connections.
pub struct SlowClients {
    _waiting: Vec<TcpStream>,
    should_stop: Arc<AtomicBool>,
    reading: Option<JoinHandle<()>>,
}

impl SlowClients {
    pub fn connect(address: &str, counts: SlowClientCounts) -> std::io::Result<Self> {
        let connect = |_| TcpStream::connect(address);
        let mut waiting = (0..counts.idle).map(connect).collect::<Result<Vec<_>, _>>()?;
        let head = format!(
            "POST /v2/apps HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
            2 * HALF_BODY_BYTES
        );
        let half = [head.as_bytes(), &vec![b' '; HALF_BODY_BYTES]].concat();
        for mut stream in (0..counts.half_sent).map(connect).collect::<Result<Vec<_>, _>>()? {
            // Fails if the master rejects the body before it has arrived.
            let _ = stream.write_all(&half);
            waiting.push(stream);
        }
        let readers = (0..counts.slow_readers).map(connect).collect::<Result<Vec<_>, _>>()?;
        for mut stream in &readers {
            stream.write_all(b"GET /v2/apps HTTP/1.1\r\nhost: x\r\n\r\n")?;
            stream.set_nonblocking(true)?;
        }
        let should_stop = Arc::<AtomicBool>::default();
        let stop = Arc::clone(&should_stop);
        let reading = std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                for mut stream in &readers {
                    let _ = stream.read(&mut [0; 1024]);
                }
                std::thread::sleep(SLOW_READ_INTERVAL);
            }
        });
        Ok(Self { _waiting: waiting, should_stop, reading: Some(reading) })
    }
}

impl Drop for SlowClients {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        let _ = self.reading.take().map(JoinHandle::join);
    }
}
