//! A host that stops answering, in network namespaces of the test.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::fd::AsFd as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use platformd::protocol::TrafficMode::{Http, Tcp};
use platformd::testkit::test_not_run;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::harness::{Agent, Proxy, until};
use super::raw::{GET, OK, RawInstance, exchange, raw_routes, read_rest, send, send_and_close};

const REMOTE: &str = "198.51.100.2";
const REMOTE_MAC: &str = "02:00:00:00:00:02";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
/// Longer than the proxy waits for a dead host.
const SILENCE: Duration = Duration::from_secs(16);
const UPLOAD_BYTES: usize = 32 << 20;

/// A network namespace. It exists while its process does, which ends with its input.
pub struct Host(pub Child);

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Host {
    /// `None` without the permission or the programs.
    pub fn create() -> Option<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && echo ready && exec cat"]);
        let mut host = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?);
        let line = BufReader::new(host.0.stdout.take()?).lines().next()?.ok()?;
        (line == "ready").then_some(host)
    }

    /// Runs `work` in a thread on this host. Its sockets and child processes are on this host, too.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/proc/{}/ns/net", self.0.id())).unwrap();
        let enter_and_work = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(enter_and_work).join().unwrap())
    }

    pub fn ip(&self, arguments: &str) {
        let status = self.run(|| Command::new("ip").args(arguments.split(' ')).status().unwrap());
        assert!(status.success(), "ip {arguments}");
    }

    fn listen(&self) -> TcpListener {
        let listener = self.run(|| std::net::TcpListener::bind((REMOTE, 0)).unwrap());
        listener.set_nonblocking(true).unwrap();
        TcpListener::from_std(listener).unwrap()
    }
}

#[test]
fn gives_up_on_dead_host_but_waits_for_slow_instance() {
    let (Some(local), Some(remote)) = (Host::create(), Host::create()) else {
        return test_not_run("cannot create network namespaces, which needs root and ip");
    };
    local.ip(&format!("link add near type veth peer name far address {REMOTE_MAC} netns {}", remote.0.id()));
    local.ip("address add 198.51.100.1/24 dev near");
    local.ip("link set near up");
    // Without this entry, a failed ARP request would tell the proxy that the host is gone.
    local.ip(&format!("neighbour add {REMOTE} lladdr {REMOTE_MAC} dev near"));
    remote.ip(&format!("address add {REMOTE}/24 dev far"));
    remote.ip("link set far up");
    local.run(|| tokio::runtime::Runtime::new().unwrap().block_on(lose_host(&remote)));
}

async fn never_respond(_head: String, _stream: TcpStream) {
    std::future::pending::<()>().await;
}

/// Reads nothing for a long time, so that the window of its connection stays closed.
async fn respond_late(head: String, mut stream: TcpStream) {
    tokio::time::sleep(SILENCE).await;
    if head.starts_with("PUT") {
        stream.read_exact(&mut vec![0; UPLOAD_BYTES]).await.unwrap();
    }
    send_and_close(stream, OK.to_owned()).await;
}

async fn upload(port: u16) -> String {
    let head =
        format!("PUT / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {UPLOAD_BYTES}\r\n\r\n");
    let mut stream = send(port, &head).await;
    stream.write_all(&vec![b'x'; UPLOAD_BYTES]).await.unwrap();
    read_rest(stream).await
}

async fn lose_host(remote: &Host) {
    let proxy = Proxy::start();
    let mut agent = proxy.connect_agent().await;
    let silent = RawInstance::on(remote.listen(), never_respond);
    let returning = RawInstance::on(remote.listen(), |_, stream| send_and_close(stream, OK.to_owned()));
    let (quick, slow) = (RawInstance::responding(OK).await, RawInstance::start(respond_late).await);
    let mut backup = raw_routes(1003, Http, &[&silent, &quick]);
    backup.endpoints[1].weight = 0;
    let table = vec![
        raw_routes(1001, Http, &[&silent]),
        raw_routes(1002, Tcp, &[&silent]),
        backup,
        raw_routes(1004, Http, &[&slow]),
        raw_routes(1005, Tcp, &[&slow]),
        raw_routes(1006, Http, &[&returning, &quick]),
        raw_routes(1007, Tcp, &[&returning, &quick]),
    ];
    agent.apply(table).await;

    let late = [1004, 1005].map(|port| [tokio::spawn(upload(port)), tokio::spawn(exchange(port, GET))]);
    let (waiting, repeated) = (send(1001, POST).await, send(1003, GET).await);
    let mut uploading = send(1001, &POST.replace("Length: 0", "Length: 9")).await;
    let (idle, mut writing) = (send(1002, GET).await, send(1002, GET).await);
    until("the requests arrive", async || silent.requests() == 5).await;

    remote.ip("address flush dev far");
    let died_at = Instant::now();
    // The kernel sends no keep-alive probes on connections with unacknowledged data.
    uploading.write_all(b"more").await.unwrap();
    writing.write_all(b"more").await.unwrap();
    let notices = async {
        for client in [waiting, uploading] {
            let response = read_rest(client).await;
            assert!(
                response.starts_with("HTTP/1.1 504") && response.contains("stopped responding"),
                "{response}"
            );
        }
        assert_eq!((read_rest(idle).await, read_rest(writing).await), (String::new(), String::new()));
        assert!(read_rest(repeated).await.starts_with("HTTP/1.1 200"));
        println!("noticed the dead host after {:?}", died_at.elapsed());
    };
    tokio::join!(notices, check_avoided(&mut agent, [1006, 1007]));

    remote.ip(&format!("address add {REMOTE}/24 dev far"));
    for port in [1006, 1007] {
        let before = returning.requests();
        until("the instance gets requests again", async || {
            exchange(port, GET).await.ends_with("ok") && returning.requests() > before
        })
        .await;
    }
    for response in late.into_iter().flatten() {
        let response = response.await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

/// Only one request per port has to find out that an instance does not accept connections.
async fn check_avoided(agent: &mut Agent, ports: [u16; 2]) {
    const REQUESTS: u64 = 30;
    for _ in 0..REQUESTS {
        for port in ports {
            assert!(exchange(port, GET).await.ends_with("ok"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for port in ports {
        let traffic = agent.traffic_after(port, REQUESTS).await;
        assert_eq!(traffic.retries, 1, "port {port}");
    }
}
