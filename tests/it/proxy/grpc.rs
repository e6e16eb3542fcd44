//! Mode gRPC, with a client and instances that speak HTTP/2.

use std::convert::Infallible;

use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, TE};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use platformd::protocol::{Endpoint, ServiceRoutes, TrafficMode};
use platformd::testkit::has_programs;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::front_door::{FrontDoor, exposed};
use super::harness::{endpoint, free_port, routes, until};

type Body = http_body_util::combinators::BoxBody<Bytes, Infallible>;

/// Sends back each part of a request, and then its name in a trailer.
async fn instance(name: &'static str) -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let respond = move |request: Request<Incoming>| async move {
        assert_eq!(request.headers()[TE], "trailers");
        assert_eq!(request.uri().host(), Some("rpc.test"));
        let trailers = HeaderMap::from_iter([("instance".parse().unwrap(), name.parse().unwrap())]);
        let body = request.into_body().with_trailers(std::future::ready(Some(Ok(trailers))));
        Ok::<_, Infallible>(Response::new(body))
    };
    tokio::spawn(async move {
        loop {
            let io = TokioIo::new(listener.accept().await.unwrap().0);
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(io, service_fn(respond)));
        }
    });
    endpoint(name, port)
}

fn table(port: u16, endpoints: &[&Endpoint]) -> Vec<ServiceRoutes> {
    let endpoints = endpoints.iter().copied().cloned().collect();
    vec![exposed(ServiceRoutes { endpoints, ..routes(port, TrafficMode::Grpc, &[]) }, &["rpc.test"])]
}

async fn connect(port: u16) -> SendRequest<Body> {
    let io = TokioIo::new(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    let (sender, connection) = handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn call(client: &mut SendRequest<Body>, body: Body) -> Response<Incoming> {
    let request = Request::post("http://rpc.test/Echo/Say").header(CONTENT_TYPE, "application/grpc");
    client.send_request(request.body(body).unwrap()).await.unwrap()
}

async fn instance_of(response: Response<Incoming>) -> String {
    let body = response.into_body().collect().await.unwrap();
    body.trailers().unwrap()["instance"].to_str().unwrap().to_owned()
}

/// A call that is open until the sender is dropped.
async fn open_stream(client: &mut SendRequest<Body>) -> (mpsc::Sender<Bytes>, Response<Incoming>) {
    let (sender, mut receiver) = mpsc::channel(1);
    let frames =
        futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx).map(|it| it.map(Frame::data).map(Ok)));
    (sender, call(client, StreamBody::new(frames).boxed()).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn balances_the_calls_of_one_connection() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, port) = (FrontDoor::start(&[]).await, free_port());
    let (a, b, gone) = (instance("a").await, instance("b").await, endpoint("gone", free_port()));
    door.agent.apply(table(port, &[&a, &b, &gone])).await;
    for port in [port, door.http] {
        let (mut client, mut seen) = (connect(port).await, std::collections::BTreeSet::new());
        for _ in 0..12 {
            seen.insert(instance_of(call(&mut client, Empty::new().boxed()).await).await);
        }
        assert_eq!(Vec::from_iter(seen), ["a", "b"]);
    }
    assert_eq!(door.curl("http://rpc.test/", &["-d", "from HTTP/1.1"]).await, "from HTTP/1.1");

    door.agent.apply(table(port, &[])).await;
    let response = call(&mut connect(port).await, Empty::new().boxed()).await;
    assert_eq!(response.headers()["grpc-status"], "14");
    assert!(response.headers()["grpc-message"].to_str().unwrap().contains("no healthy instance"));
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_for_open_calls_when_instance_and_proxy_are_replaced() {
    let (mut door, port) = (FrontDoor::start(&[]).await, free_port());
    let (old, new) = (instance("old").await, instance("new").await);
    door.agent.apply(table(port, &[&old])).await;
    let mut client = connect(door.http).await;
    let (sender, mut stream) = open_stream(&mut client).await;
    let cancelled = open_stream(&mut client).await;
    assert_eq!(door.agent.apply(table(port, &[&new])).await.busy, std::slice::from_ref(&old.task));
    assert_eq!(instance_of(call(&mut client, Empty::new().boxed()).await).await, "new");
    drop(cancelled);

    let mut previous = door.proxy.replace().await;
    let mut agent = door.proxy.connect_agent().await;
    assert_eq!(agent.apply(table(port, &[&new])).await.busy, [old.task]);
    until("the client is told to reconnect", async || {
        let request = Request::post("http://rpc.test/").body(Empty::new().boxed()).unwrap();
        client.clone().send_request(request).await.is_err()
    })
    .await;
    sender.send("still open".into()).await.unwrap();
    assert_eq!(stream.body_mut().frame().await.unwrap().unwrap().into_data().unwrap(), "still open");
    drop(sender);
    assert_eq!(instance_of(stream).await, "old");
    agent.report_with(|report| report.busy.is_empty()).await;
    assert!(previous.wait().success());
}
