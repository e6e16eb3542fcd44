//! A standby forwards requests to the leader, over real sockets.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::Request;
use http_body_util::BodyExt;
use platformd::api::{AllowedHosts, LEADER_WAIT, Listeners, serve_all};
use platformd::store::{Leadership, Master};
use platformd::testkit::stop_listening;
use platformd::transport::{Io, Purpose, Security};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::clock::without_time_passing;
use super::test_api::{Response, TestApi, master};
use crate::spawned::free_addresses;

/// An API that listens on its own ports until it is dropped.
pub struct Served {
    pub api: TestApi,
    pub address: String,
    master: Master,
    stop: CancellationToken,
}

impl Drop for Served {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn served(node: u64, leadership: impl FnOnce(&Master) -> Leadership) -> Served {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (http, cluster) = (bind().await, bind().await);
    let address = http.local_addr().unwrap().to_string();
    let master = Master { cluster: cluster.local_addr().unwrap().to_string(), ..master(node, &address) };
    let api = TestApi::with(master.clone(), leadership(&master));
    let (stop, (to_api, forwarded)) = (CancellationToken::new(), mpsc::channel(16));
    platformd::env::spawn(stop.clone().run_until_cancelled_owned(async move {
        while let Ok((stream, peer)) = cluster.accept().await {
            if let Ok((connection, Purpose::Api)) = Security::off().accept(stream).await {
                drop(to_api.send((connection.into_stream(), peer)).await);
            }
        }
    }));
    let listeners = Listeners { http: Some(http), forwarded: Some(forwarded), ..Listeners::default() };
    platformd::env::spawn(serve_all(listeners, api.router.clone(), AllowedHosts::Any, 256, stop.clone()));
    Served { api, address, master, stop }
}

pub async fn leader() -> Served {
    served(1, |own| Leadership { term: 1, is_leader: true, leader: Some(own.clone()) }).await
}

async fn standby_of(leader: &Master) -> Served {
    served(2, |_| Leadership {
        term: 1,
        is_leader: false,
        leader: Some(Master { node: 1, ..leader.clone() }),
    })
    .await
}

async fn standby_alone() -> Served {
    served(2, |_| Leadership { term: 1, is_leader: false, leader: None }).await
}

impl Served {
    fn as_node(&self, node: u64) -> Master {
        Master { node, ..self.master.clone() }
    }
}

/// A master that has only its cluster port.
fn master_at(node: u64, cluster: &str) -> Master {
    Master { cluster: cluster.to_owned(), ..master(node, cluster) }
}

pub async fn ask(address: &str, request: Request<Body>) -> Response {
    exchange(Box::new(TcpStream::connect(address).await.unwrap()), request).await
}

/// Sends a GET request as another master forwards it.
async fn forward_get(to: &Served, uri: &str) -> Response {
    let connection = Security::off().dial(&to.master.cluster, Purpose::Api).await.unwrap();
    let mut request = get(uri);
    request.headers_mut().insert("x-marathon-via", "1.1 x".parse().unwrap());
    exchange(connection.into_stream(), request).await
}

async fn exchange(stream: Box<dyn Io>, request: Request<Body>) -> Response {
    let io = hyper_util::rt::TokioIo::new(stream);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    platformd::env::spawn(connection);
    let (parts, body) = sender.send_request(request).await.unwrap().into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
    Response { status: parts.status, headers: parts.headers, text }
}

fn get(uri: &str) -> Request<Body> {
    Request::get(uri).header("host", "paas").body(Body::empty()).unwrap()
}

fn post(uri: &str, body: &Value) -> Request<Body> {
    let request = Request::post(uri).header("host", "paas").header("content-type", "application/json");
    request.body(Body::from(body.to_string())).unwrap()
}

/// A cluster port on which a test acts as the leader.
async fn leader_socket() -> (TcpListener, Master) {
    // Leased, so that no other test answers on it once it is closed.
    let address = free_addresses(1).remove(0);
    (TcpListener::bind(&address).await.unwrap(), master_at(1, &address))
}

async fn accept(listener: &TcpListener) -> Box<dyn Io> {
    let (stream, _) = listener.accept().await.unwrap();
    Security::off().accept(stream).await.unwrap().0.into_stream()
}

#[tokio::test]
async fn client_of_standby_cannot_choose_its_recorded_address() {
    let leader = leader().await;
    let standby = standby_of(&leader.master).await;
    let mut request = post("/v1/flags/a", &json!({"type": "bool", "value": true}));
    *request.method_mut() = "PUT".parse().unwrap();
    request.headers_mut().insert("x-forwarded-for", "6.6.6.6".parse().unwrap());
    ask(&standby.address, request).await.expect_status(200);
    let history = ask(&standby.address, get("/v1/flags/a")).await.text;
    assert!(history.contains(r#""clientIp":"127.0.0.1""#), "{history}");
}

#[tokio::test]
async fn standby_forwards_requests_to_leader() {
    let leader = leader().await;
    let standby = standby_of(&leader.master).await;
    let created = ask(&standby.address, post("/v2/apps?force=true", &json!({"id": "/a", "cmd": "x"}))).await;
    let created = created.expect_status(201);
    assert_eq!(created.header("x-marathon-via"), format!("1.1 {}", standby.address));
    assert_eq!(created.header("x-marathon-leader"), format!("http://{}", leader.address));
    assert_eq!(created.header("location"), "http://paas/a");
    assert_eq!(leader.api.state().apps.len(), 1);
    assert!(standby.api.state().apps.is_empty());
    ask(&standby.address, get("/v2/apps//a")).await.expect_status(200);
    ask(&standby.address, get("/v2/apps/b")).await.expect_status(404);
    let response = ask(&standby.address, get("/v2/leader")).await;
    response.expect(200, json!({"leader": leader.address}));
}

#[tokio::test]
async fn standby_answers_local_endpoints_itself() {
    let standby = standby_alone().await;
    for (uri, status) in
        [("/ping", 200), ("/metrics", 200), ("/ui/", 200), ("/", 302), ("/v2/apps?stale=true", 200)]
    {
        let answer = ask(&standby.address, get(uri)).await.expect_status(status);
        assert_eq!(answer.header("x-marathon-via"), "", "{uri}");
    }
}

#[tokio::test]
async fn forwards_client_address_but_not_connection_headers() {
    let (listener, fake) = leader_socket().await;
    let standby = standby_of(&fake).await;
    let fake_leader = platformd::env::spawn(async move {
        let mut stream = accept(&listener).await;
        let mut head = vec![0; 4096];
        let read = stream.read(&mut head).await.unwrap();
        let answer = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nkeep-alive: timeout=5\r\nx-mine: 1\r\n\r\nok";
        stream.write_all(answer.as_bytes()).await.unwrap();
        String::from_utf8(head[..read].to_vec()).unwrap().to_ascii_lowercase()
    });
    let request =
        Request::get("/v2/info?x=%2F").header("host", "paas").header("connection", "close, x-secret");
    let request = request.header("x-secret", "1").header("x-forwarded-for", "10.0.0.1").header("te", "gzip");
    let answer = ask(&standby.address, request.body(Body::empty()).unwrap()).await.expect_status(200);
    assert_eq!((answer.text.as_str(), answer.header("x-mine"), answer.header("keep-alive")), ("ok", "1", ""));
    let head = fake_leader.await.unwrap();
    assert!(head.starts_with("get /v2/info?x=%2f http/1.1\r\n"), "{head}");
    assert!(head.contains("host: paas\r\n"), "{head}");
    assert!(head.contains("x-forwarded-for: 10.0.0.1, 127.0.0.1\r\n"), "{head}");
    assert!(head.contains(&format!("x-marathon-via: 1.1 {}\r\n", standby.address)), "{head}");
    for dropped in ["x-secret", "te:", "connection:"] {
        assert!(!head.contains(dropped), "{dropped} in {head}");
    }
}

#[tokio::test]
async fn streams_request_bodies_through_standby() {
    let leader = leader().await;
    let standby = standby_of(&leader.master).await;
    let mut text = json!({"id": "/a", "cmd": "x"}).to_string().into_bytes();
    text.resize(3 * 1024 * 1024, b' ');
    let chunks: Vec<_> =
        text.chunks(100_000).map(|chunk| Ok::<_, std::io::Error>(Bytes::copy_from_slice(chunk))).collect();
    let body = Body::from_stream(futures_util::stream::iter(chunks));
    let request = Request::post("/v2/apps").header("host", "paas").header("content-type", "application/json");
    ask(&standby.address, request.body(body).unwrap()).await.expect_status(201);
    let large = Body::from(vec![b' '; 10 * 1024 * 1024]);
    let request = Request::post("/v2/apps").header("host", "paas").header("content-type", "application/json");
    ask(&standby.address, request.body(large).unwrap()).await.expect_status(413);
}

#[tokio::test]
async fn returns_400_for_incomplete_body() {
    let leader = leader().await;
    let standby = standby_of(&leader.master).await;
    let head = "POST /v2/apps HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n";
    for rest in ["content-length: 100\r\n\r\n{", "transfer-encoding: chunked\r\n\r\n1\r\n{\r\nnonsense\r\n"] {
        for address in [&leader.address, &standby.address] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(format!("{head}{rest}").as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 400"), "{rest:?}: {answer}");
            assert!(answer.contains("The request body ended early."), "{answer}");
        }
    }
}

#[tokio::test]
async fn detects_proxying_loop() {
    let first = standby_alone().await;
    let second = standby_of(&first.master).await;
    let points_back = Leadership { term: 1, is_leader: false, leader: Some(second.as_node(3)) };
    first.api.store.leadership.send_replace(points_back);
    let answer = ask(&second.address, get("/v2/apps")).await;
    let answer = answer.expect(502, json!({"message": "Detected proxying loop."}));
    assert_eq!(answer.header("x-marathon-via"), format!("1.1 {}, 1.1 {}", first.address, second.address));
}

#[tokio::test]
async fn returns_502_when_leader_refuses_connection() {
    let (listener, fake) = leader_socket().await;
    stop_listening(listener);
    let standby = standby_of(&fake).await;
    let answer = ask(&standby.address, get("/v2/apps")).await;
    answer.expect(502, json!({"message": "Connection to leader refused."}));
}

#[tokio::test]
async fn returns_502_without_retrying_write_when_leader_dies() {
    let (listener, fake) = leader_socket().await;
    let standby = standby_of(&fake).await;
    let fake_leader = platformd::env::spawn(async move {
        let mut stream = accept(&listener).await;
        let mut head = vec![0; 4096];
        assert!(stream.read(&mut head).await.unwrap() > 0);
        drop(stream);
        // There must be no second connection.
        tokio::time::timeout(Duration::from_millis(300), listener.accept()).await.is_err()
    });
    let asking = ask(&standby.address, post("/v2/apps", &json!({"id": "/a"})));
    let answer = without_time_passing(asking).await.expect_status(502);
    assert!(answer.text.contains("may or may not have happened"), "{}", answer.text);
    assert!(fake_leader.await.unwrap());
}

/// A leader that accepts one request, sends `response` and fails. The task returns whether there was no
/// second connection.
async fn failing_leader(response: &'static str) -> (Master, JoinHandle<bool>) {
    let (listener, fake) = leader_socket().await;
    let fake_leader = platformd::env::spawn(async move {
        let mut stream = accept(&listener).await;
        let mut head = vec![0; 4096];
        assert!(stream.read(&mut head).await.unwrap() > 0);
        stream.write_all(response.as_bytes()).await.unwrap();
        drop(stream);
        tokio::time::timeout(Duration::from_millis(300), listener.accept()).await.is_err()
    });
    (fake, fake_leader)
}

#[tokio::test]
async fn retries_interrupted_read_on_next_leader() {
    let next = leader().await;
    for method in ["GET", "HEAD"] {
        let (fake, fake_leader) = failing_leader("").await;
        let standby = standby_of(&fake).await;
        let pending = platformd::env::spawn({
            let standby = standby.address.clone();
            let request = Request::builder().method(method).uri("/v2/apps").header("host", "paas");
            async move { ask(&standby, request.body(Body::empty()).unwrap()).await }
        });
        assert!(fake_leader.await.unwrap(), "no second request to the failed leader");
        assert!(!pending.is_finished(), "the request waits for the next leader");
        let elected = Leadership { term: 2, is_leader: false, leader: Some(next.as_node(3)) };
        standby.api.store.leadership.send_replace(elected);
        pending.await.unwrap().expect_status(200);
    }
}

#[tokio::test]
async fn answers_interrupted_read_after_becoming_leader() {
    let (fake, fake_leader) = failing_leader("").await;
    let standby = standby_of(&fake).await;
    let own = Some(standby.as_node(2));
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    fake_leader.await.unwrap();
    standby.api.store.leadership.send_replace(Leadership { term: 2, is_leader: true, leader: own });
    assert_eq!(pending.await.unwrap().expect_status(200).header("x-marathon-via"), "");
}

#[tokio::test]
async fn retries_interrupted_read_on_reelected_leader() {
    let (fake, fake_leader) = failing_leader("").await;
    let again = leader().await;
    let standby = standby_of(&fake).await;
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    fake_leader.await.unwrap();
    // The same node in a new term, on another port.
    let elected = Leadership { term: 2, is_leader: false, leader: Some(again.as_node(1)) };
    standby.api.store.leadership.send_replace(elected);
    pending.await.unwrap().expect_status(200);
}

#[tokio::test]
async fn retries_read_rejected_by_former_leader() {
    let (next, former) = (leader().await, leader().await);
    *former.api.store.is_deposed.lock().unwrap() = true;
    let standby = standby_of(&former.master).await;
    // Both a standby that forwards a request and a former leader that receives it from a client retry it.
    for receiver in [&standby, &former] {
        let refused = forward_get(&former, "/v2/apps").await.expect_status(503);
        assert_eq!(refused.header("x-platformd-former-leader"), "true");
        let address = receiver.address.clone();
        let pending = platformd::env::spawn(async move { ask(&address, get("/v2/apps")).await });
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(!pending.is_finished(), "the request waits for the next leader");
        let elected = Leadership { term: 2, is_leader: false, leader: Some(next.as_node(3)) };
        receiver.api.store.leadership.send_replace(elected);
        let answer = pending.await.unwrap().expect_status(200);
        assert_eq!(answer.header("x-marathon-via"), format!("1.1 {}", receiver.address));
    }
}

/// The response to a request that the standby must hold for [`LEADER_WAIT`] from now on, and not for twice as long.
async fn after_leader_wait(pending: JoinHandle<Response>) -> Response {
    without_time_passing(async {
        let began = Instant::now();
        // Steps, because the standby starts its timer only when it has noticed what happened to the leader.
        while !pending.is_finished() && began.elapsed() < 2 * LEADER_WAIT {
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        let answer = pending.await.unwrap();
        assert!(began.elapsed() >= LEADER_WAIT, "{:?}", began.elapsed());
        answer
    })
    .await
}

#[tokio::test]
async fn times_out_interrupted_read_without_new_leader() {
    let (listener, fake) = leader_socket().await;
    let standby = standby_of(&fake).await;
    let pending = platformd::env::spawn(async move { ask(&standby.address, get("/v2/apps")).await });
    let mut stream = accept(&listener).await;
    assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
    stream.shutdown().await.unwrap();
    let answer = after_leader_wait(pending).await.expect_status(502);
    assert!(answer.text.contains("no new leader was elected"), "{}", answer.text);
}

#[tokio::test]
async fn suggests_retry_when_forwarded_read_fails() {
    let (fake, _fake_leader) = failing_leader("").await;
    let standby = standby_of(&fake).await;
    // Only the master that received the request from the client repeats it.
    let answer = forward_get(&standby, "/v2/apps").await.expect_status(502);
    assert_eq!(answer.json()["message"], "The leader failed while it handled the request. Try again.");
}

#[tokio::test]
async fn does_not_retry_partially_answered_read() {
    let next = leader().await;
    let (fake, fake_leader) = failing_leader("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{").await;
    let standby = standby_of(&fake).await;
    let mut stream = TcpStream::connect(&standby.address).await.unwrap();
    stream.write_all(b"GET /v2/apps HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    assert!(fake_leader.await.unwrap());
    let elected = Leadership { term: 2, is_leader: false, leader: Some(next.as_node(3)) };
    standby.api.store.leadership.send_replace(elected);
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    let answer = String::from_utf8(answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("\r\n\r\n{"), "{answer}");
}

#[tokio::test]
async fn retries_undelivered_requests_on_next_leader() {
    let (listener, fake) = leader_socket().await;
    stop_listening(listener);
    let next = leader().await;
    let standby = standby_of(&fake).await;
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, post("/v2/apps", &json!({"id": "/a", "cmd": "x"}))).await }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!pending.is_finished());
    let elected = Leadership { term: 2, is_leader: false, leader: Some(next.as_node(3)) };
    standby.api.store.leadership.send_replace(elected);
    pending.await.unwrap().expect_status(201);
    assert_eq!(next.api.state().apps.len(), 1);
}

#[tokio::test]
async fn abandons_silent_leader_when_another_is_elected() {
    let (listener, fake) = leader_socket().await;
    let standby = standby_of(&fake).await;
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    let _silent = accept(&listener).await;
    let other = Leadership { term: 2, is_leader: false, leader: Some(master_at(3, "127.0.0.1:1")) };
    standby.api.store.leadership.send_replace(other);
    // Otherwise it would wait 45 s for the response.
    let answer = tokio::time::timeout(Duration::from_secs(20), pending).await.unwrap().unwrap();
    answer.expect_status(502);
}

#[tokio::test]
async fn abandons_silent_leader_when_no_leader_remains() {
    let (listener, fake) = leader_socket().await;
    let standby = standby_of(&fake).await;
    for request in [get("/v2/apps"), post("/v2/apps", &json!({"id": "/a", "cmd": "x"}))] {
        let pending = platformd::env::spawn({
            let standby = standby.address.clone();
            async move { ask(&standby, request).await }
        });
        let _silent = accept(&listener).await;
        let no_leader = Leadership { term: 1, is_leader: false, leader: None };
        let before = standby.api.store.leadership.send_replace(no_leader);
        let answer = after_leader_wait(pending).await.expect_status(502);
        assert!(answer.text.contains("stopped responding"), "{}", answer.text);
        standby.api.store.leadership.send_replace(before);
    }
}

#[tokio::test]
async fn completes_request_when_leader_reappears() {
    let (listener, fake) = leader_socket().await;
    let standby = standby_of(&fake).await;
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    let mut slow = accept(&listener).await;
    let no_leader = Leadership { term: 1, is_leader: false, leader: None };
    let before = standby.api.store.leadership.send_replace(no_leader);
    tokio::time::sleep(LEADER_WAIT / 4).await;
    standby.api.store.leadership.send_replace(before);
    tokio::time::sleep(LEADER_WAIT).await;
    slow.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
    pending.await.unwrap().expect_status(200);
}

/// A listener whose queue is full, so that connections to it hang.
async fn full_listener() -> (TcpListener, Vec<TcpStream>, Master) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut held = Vec::new();
    while let Ok(Ok(stream)) =
        tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(&address)).await
    {
        held.push(stream);
    }
    (listener, held, master_at(1, &address))
}

#[tokio::test]
async fn switches_from_unreachable_leader_to_next_one() {
    let (_listener, _held, fake) = full_listener().await;
    let leader = leader().await;
    let standby = standby_of(&fake).await;
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!pending.is_finished());
    let next = Leadership { term: 2, is_leader: false, leader: Some(leader.as_node(3)) };
    standby.api.store.leadership.send_replace(next);
    pending.await.unwrap().expect_status(200);
}

#[tokio::test]
async fn standby_waits_for_leader() {
    let leader = leader().await;
    let standby = standby_alone().await;
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!pending.is_finished());
    let found = Leadership { term: 2, is_leader: false, leader: Some(leader.as_node(1)) };
    standby.api.store.leadership.send_replace(found);
    pending.await.unwrap().expect_status(200);
}

#[tokio::test]
async fn answers_waiting_request_after_becoming_leader() {
    let standby = standby_alone().await;
    let own = Some(standby.as_node(2));
    let elected = Leadership { term: 2, is_leader: false, leader: own.clone() };
    standby.api.store.leadership.send_replace(elected);
    let pending = platformd::env::spawn({
        let standby = standby.address.clone();
        async move { ask(&standby, get("/v2/apps")).await }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!pending.is_finished());
    standby.api.store.leadership.send_replace(Leadership { term: 2, is_leader: true, leader: own });
    let answer = pending.await.unwrap().expect_status(200);
    assert_eq!(answer.header("x-marathon-via"), "");
}

#[tokio::test(start_paused = true)]
async fn returns_502_when_no_leader_appears() {
    let leadership = Leadership { term: 1, is_leader: false, leader: None };
    let api = TestApi::with(master(2, "127.0.0.1:8080"), leadership);
    let began = tokio::time::Instant::now();
    let answer = api.get("/v2/apps").await;
    answer.expect(502, json!({"message": "Could not determine the current leader"}));
    assert!(began.elapsed() >= LEADER_WAIT && began.elapsed() < 2 * LEADER_WAIT);
}

#[tokio::test]
async fn returns_503_when_leader_lacks_quorum() {
    let local_master = master(2, "127.0.0.1:8080");
    let api = TestApi::with(
        local_master.clone(),
        Leadership { term: 1, is_leader: false, leader: Some(local_master) },
    );
    let answer = api.get("/v2/apps").await.expect_status(503);
    assert!(answer.text.contains("majority of masters"), "{}", answer.text);
}

#[tokio::test]
async fn is_not_ready_without_leader_or_quorum() {
    let local_master = master(2, "127.0.0.1:8080");
    for leader in [None, Some(local_master.clone())] {
        let api = TestApi::with(local_master.clone(), Leadership { term: 1, is_leader: false, leader });
        let answer = api.get("/ready").await.expect_status(503);
        assert!(answer.text.contains("stale=true"), "{}", answer.text);
    }
}
