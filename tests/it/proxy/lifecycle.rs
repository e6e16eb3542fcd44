//! Start and end of the process.

use platformd::protocol::{Routes, resolver_socket};
use platformd::transport::Connection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::harness::{Proxy, fence, until};
use crate::spawned::Process;

#[tokio::test(flavor = "multi_thread")]
async fn ends_when_its_socket_is_removed() {
    let mut proxy = Proxy::start();
    proxy.connect_agent().await;
    std::fs::remove_file(&proxy.socket).unwrap();
    assert!(proxy.process.wait().success());
}

/// A proxy without clients may end as soon as it has handed over. The test plays that proxy.
#[tokio::test(flavor = "multi_thread")]
async fn keeps_running_if_previous_proxy_ends_before_its_first_report() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("proxy.sock");
    let successors = UnixListener::bind(socket.with_extension("next")).unwrap();
    let _proxy = Process::start(&["proxy", "--socket", socket.to_str().unwrap(), "--listen", "127.0.0.1"]);
    let (mut stream, _) = successors.accept().await.unwrap();
    let end_of_listeners = [0];
    stream.write_all(&end_of_listeners).await.unwrap();
    let mut next = Connection::local(stream);
    next.send(&Routes {
        fence: fence(1),
        full: true,
        services: vec![],
        removed: vec![],
        ingress: Default::default(),
    })
    .await
    .unwrap();
    next.receive::<Routes>().await.unwrap().expect("the confirmation");
    drop(next);
    until("the new proxy listens", async || UnixStream::connect(&socket).await.is_ok()).await;
}

/// The next proxy binds its sockets one by one, the resolver's first. The test plays that proxy, and stops there.
#[tokio::test(flavor = "multi_thread")]
async fn leaves_the_sockets_to_the_proxy_that_has_taken_over() {
    let mut proxy = Proxy::start();
    proxy.connect_agent().await.apply(vec![]).await;
    let mut stream = UnixStream::connect(proxy.socket.with_extension("next")).await.unwrap();
    let _end_of_listeners = stream.read_u8().await.unwrap();
    let mut previous = Connection::local(stream);
    let table = previous.receive::<Routes>().await.unwrap().expect("the table");
    let resolver = resolver_socket(&proxy.socket);
    std::fs::remove_file(&resolver).unwrap();
    let _listener = UnixListener::bind(&resolver).unwrap();
    previous.send(&Routes { full: false, ..table }).await.unwrap();

    assert!(proxy.process.wait().success());
    UnixStream::connect(&resolver).await.expect("the socket of the next proxy");
    assert!(proxy.socket.exists());
}
