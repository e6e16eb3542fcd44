//! Passwords and allowed addresses, on every way to an instance.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use platformd::domain::{FileContent, Passwords, Protection};
use platformd::protocol::{AcmeChallenge, IngressChanges, ServiceRoutes, SharedPort, TrafficMode};
use platformd::testkit::has_programs;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, UdpSocket};
use tokio::task::JoinSet;

use super::backend::Backend;
use super::front_door::{FrontDoor, app, certificate};
use super::harness::{Proxy, free_port, routes, until};
use super::raw::{GET, exchange, read_rest};
use super::udp::{ask, instance, udp_routes};

const ANN: [&str; 2] = ["-u", "ann:right"];

fn with_file(file: Option<&str>) -> Protection {
    let file = file.map(|file| FileContent::new(file.as_bytes()));
    Protection { passwords: Some(Passwords { secret: None, file }), ..Protection::default() }
}

fn with_password(password: &str, cost: u32) -> Protection {
    with_file(Some(&format!("ann:{}", bcrypt::hash(password, cost).unwrap())))
}

fn allowing(list: &str) -> Protection {
    Protection { allow_from: Some(list.to_owned()), ..Protection::default() }
}

fn protected(mut routes: ServiceRoutes, protection: Protection) -> ServiceRoutes {
    routes.exposure.protection = Some(Box::new(protection));
    routes
}

async fn status_of(port: u16, target: &str, headers: &str) -> String {
    let request = format!("GET {target} HTTP/1.1\r\nHost: a\r\n{headers}Connection: close\r\n\r\n");
    exchange(port, &request).await.split(' ').nth(1).unwrap_or_default().to_owned()
}

async fn exchange_from(address: &str, port: u16, text: &str) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{address}:0").parse().unwrap()).unwrap();
    let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
    let _ = stream.write_all(text.as_bytes()).await;
    if text.is_empty() {
        let _ = stream.shutdown().await;
    }
    read_rest(stream).await
}

#[tokio::test(flavor = "multi_thread")]
async fn asks_for_password_under_every_name_and_on_the_service_port() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    let open = app(&web, &["a", "*.shop.test"]);
    let port = open.service_port;
    door.agent.apply(vec![protected(open.clone(), with_password("right", 4))]).await;
    door.serve(&certificate("shop", &["b.shop.test"])).await;
    let upgrade = ["-H", "Connection: upgrade", "-H", "Upgrade: websocket"];
    let wrong: [&[&str]; 7] = [
        &[],
        &["-u", "ann:wrong"],
        &["-u", "ann:"],
        &["-u", "bob:right"],
        &["-H", "Authorization: Basic !"],
        &["-X", "OPTIONS"],
        &upgrade,
    ];
    for url in ["http://a/", "https://b.shop.test/x", "http://a/.well-known/acme-challenge/unknown"] {
        for options in wrong {
            assert_eq!(door.status(url, options).await, "401", "{url} {options:?}");
        }
    }
    assert!(exchange(port, GET).await.to_lowercase().contains("www-authenticate: basic realm="));
    let challenge = AcmeChallenge { token: "t".to_owned(), key_authorization: "t.key".to_owned() };
    let changes = IngressChanges { challenges: Some(vec![challenge]), ..IngressChanges::default() };
    door.agent.change(Vec::new(), changes).await;
    assert_eq!(door.curl("http://a/.well-known/acme-challenge/t", &[]).await, "t.key");
    assert_eq!(web.requests(), 0);

    let claims = ["-H", "X-Forwarded-User: root", "-H", "X_Forwarded_User: root"];
    let headers = door.curl("https://b.shop.test/headers", &[&ANN[..], &claims].concat()).await;
    assert!(headers.contains(r#"x-forwarded-user: "ann""#), "{headers}");
    assert!(!headers.contains("root") && !headers.contains("authorization"), "{headers}");
    // The second request on the connection has no password.
    let first = "GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Basic YW5uOnJpZ2h0\r\n\r\n";
    let both = exchange(port, &format!("{first}{GET}")).await;
    assert!(both.starts_with("HTTP/1.1 200") && both.contains("HTTP/1.1 401"), "{both}");
    assert_eq!(door.status("http://a/", &["-u", "ann:wrong"]).await, "401");

    door.agent.apply(vec![protected(open, with_password("next", 4))]).await;
    assert_eq!(door.status("http://a/", &ANN).await, "401");
    let _previous = door.proxy.replace().await;
    assert_eq!(door.status("http://a/", &[]).await, "401");
    assert_eq!(door.curl("http://a/", &["-u", "ann:next"]).await, "web");
}

#[tokio::test(flavor = "multi_thread")]
async fn admits_nobody_if_the_protection_is_unusable() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    let open = app(&web, &["a"]);
    for (protection, expected) in [
        (with_file(None), "503"),
        (with_file(Some("")), "503"),
        (with_file(Some("ann:right")), "503"),
        (allowing(""), "403"),
        (allowing("127.0.0.1,nonsense"), "403"),
    ] {
        door.agent.apply(vec![protected(open.clone(), protection)]).await;
        assert_eq!(door.status("http://a/", &ANN).await, expected);
        assert_eq!(status_of(open.service_port, "/", "").await, expected);
    }
    let tunnel = ServiceRoutes { mode: TrafficMode::Tcp, ..app(&web, &[]) };
    door.agent.apply(vec![protected(tunnel.clone(), with_password("right", 4))]).await;
    assert_eq!(exchange_from("127.0.0.1", tunnel.service_port, GET).await, "");
    assert_eq!(web.requests(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn protects_paths_in_every_spelling() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    let paths = Protection { paths: vec!["/admin".to_owned()], ..with_password("right", 4) };
    let by_paths = vec![protected(app(&web, &["a"]), paths)];
    let by_route = vec![protected(app(&web, &["a/admin"]), with_password("right", 4)), app(&web, &["a"])];
    for table in [by_paths, by_route] {
        door.agent.apply(table.clone()).await;
        let before = web.requests();
        for target in [
            "/admin",
            "/admin/users?a",
            "/ADMIN/",
            "//admin",
            "/./admin",
            "/x/../admin",
            "/x/%2e%2E/admin",
            "/%61dmin",
            "/%2561dmin",
            "/%2Fadmin",
            "/admin;x=1/",
            "/x/..;/admin",
            "/%5Cadmin",
            "http://a/admin",
        ] {
            for port in [door.http, table[0].service_port] {
                assert_eq!(status_of(port, target, "").await, "401", "{target}");
            }
        }
        assert_eq!(web.requests(), before);
        assert_eq!(door.curl("http://a/shop/admin?/admin", &[]).await, "web");
        assert_eq!(door.curl("http://a/admin", &ANN).await, "web");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn allows_addresses_that_only_trusted_proxies_may_name() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut door = FrontDoor::start(&["--trusted-proxies=127.0.0.2"]).await;
    let (web, db) = (Backend::http("web").await, Backend::tcp("db").await);
    let table = [app(&web, &["a"]), routes(free_port(), TrafficMode::Tcp, &[&db])];
    let table = table.map(|routes| protected(routes, allowing("127.0.0.3,192.0.2.0/24")));
    door.agent.apply(table.to_vec()).await;
    for (from, claim, expected) in [
        ("127.0.0.3", "198.51.100.1", "200"),
        ("127.0.0.1", "192.0.2.7", "403"),
        ("127.0.0.2", "192.0.2.7", "200"),
        ("127.0.0.2", "192.0.2.7:4000, 127.0.0.2", "200"),
        ("127.0.0.2", "192.0.2.7, 198.51.100.1", "403"),
        ("127.0.0.2", "192.0.2.7, unknown", "403"),
        ("127.0.0.2", "", "403"),
    ] {
        let options = ["--interface", from, "-H", &format!("X-Forwarded-For: {claim}")];
        assert_eq!(door.status("http://a/", &options).await, expected, "{from} {claim}");
    }
    let claim = "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.7\r\nConnection: close\r\n\r\n";
    for (client, expected) in [("192.0.2.8", "web"), ("198.51.100.1", "198.51.100.1 are not allowed")] {
        let text = format!("PROXY TCP4 {client} 127.0.0.1 1 80\r\n{claim}");
        let response = exchange_from("127.0.0.2", door.http, &text).await;
        assert!(response.contains(expected), "{response}");
    }
    assert!(exchange_from("127.0.0.2", table[0].service_port, claim).await.starts_with("HTTP/1.1 403"));
    assert!(exchange_from("127.0.0.3", table[0].service_port, GET).await.ends_with("web"));
    assert_eq!(exchange_from("127.0.0.1", table[1].service_port, "").await, "");
    assert_eq!(exchange_from("127.0.0.3", table[1].service_port, "").await, "db");
}

#[tokio::test(flavor = "multi_thread")]
async fn protects_datagrams_calls_and_the_default_route() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web, tls) =
        (FrontDoor::start(&[]).await, Backend::http("web").await, Backend::tcp("no handshake").await);
    let mut default = routes(door.https, TrafficMode::Tcp, &[&tls]);
    default.exposure.shared = Some(SharedPort::Https);
    let calls = ServiceRoutes { mode: TrafficMode::Grpc, ..app(&web, &["a"]) };
    let table = [udp_routes(free_port(), &[&instance("u").await]), default, calls];
    door.agent.apply(table.clone().map(|routes| protected(routes, allowing("127.0.0.3"))).to_vec()).await;

    door.serve(&certificate("a", &["a"])).await;

    let mut sockets = Vec::new();
    for address in ["127.0.0.1:0", "127.0.0.3:0"] {
        sockets.push(UdpSocket::bind(address).await.unwrap());
        sockets.last().unwrap().connect(("127.0.0.1", table[0].service_port)).await.unwrap();
    }
    for _ in 0..20 {
        sockets[0].send(b"refused").await.unwrap();
        assert_eq!(ask(&sockets[1], "1").await, "u1");
    }
    assert!(sockets[0].try_recv(&mut [0; 16]).is_err());

    for (client, connections) in [("127.0.0.1", 0), ("127.0.0.3", 1)] {
        door.try_curl("https://unknown.test/", &["--interface", client]).await;
        assert_eq!(tls.requests(), connections);
    }
    let call = ["--http2-prior-knowledge", "-i", "-H", "Content-Type: application/grpc"];
    assert!(door.curl("http://a/", &call).await.contains("not allowed"));
    assert_eq!(status_of(table[2].service_port, "/", "").await, "403");
    assert_eq!(web.requests(), 0);
}

/// `PLATFORMD_PREVIOUS_BINARY` shows this with the proxy of an earlier release, as after a downgrade.
#[tokio::test(flavor = "multi_thread")]
async fn hides_protected_instances_from_programs_that_know_no_protection() {
    let web = Backend::http("web").await;
    let routes = protected(app(&web, &["a"]), allowing("192.0.2.7"));
    let encoded = serde_json::to_value(&routes).unwrap();
    assert_eq!(encoded["endpoints"], serde_json::json!([]));
    assert_eq!(serde_json::from_value::<ServiceRoutes>(encoded).unwrap(), routes);

    let proxy = Proxy::start_previous();
    let mut agent = proxy.connect_agent().await;
    agent.apply(vec![routes.clone()]).await;
    assert!(["403", "503"].contains(&status_of(routes.service_port, "/", "").await.as_str()));
    assert_eq!(web.requests(), 0);
}

/// Counts instead of timing: if others waited for bcrypt, as many wrong passwords as requests would be answered.
#[tokio::test(flavor = "multi_thread")]
async fn serves_others_during_a_flood_of_wrong_passwords() {
    const FLOODERS: usize = 64;
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    let flooded = protected(app(&web, &["flooded"]), with_password("right", 10));
    let other = protected(app(&web, &["other"]), with_password("right", 4));
    door.agent.apply(vec![flooded, other, app(&web, &["a"])]).await;
    assert_eq!(door.curl("http://flooded/", &ANN).await, "web");

    let (refused, port, mut flood) = (Arc::<AtomicUsize>::default(), door.http, JoinSet::new());
    let with = |host: &str, credentials: &str| {
        format!(
            "GET / HTTP/1.1\r\nHost: {host}\r\nAuthorization: Basic {credentials}\r\nConnection: close\r\n\r\n"
        )
    };
    for _ in 0..FLOODERS {
        let (refused, wrong) = (Arc::clone(&refused), with("flooded", "YW5uOndyb25n"));
        flood.spawn(async move {
            while !exchange(port, &wrong).await.is_empty() {
                refused.fetch_add(1, Ordering::SeqCst);
            }
        });
    }
    until("the flood is being checked", async || refused.load(Ordering::SeqCst) >= 2).await;
    let before = refused.load(Ordering::SeqCst);
    for _ in 0..100 {
        for request in [GET.to_owned(), with("flooded", "YW5uOnJpZ2h0"), with("other", "YW5uOnJpZ2h0")] {
            assert!(exchange(port, &request).await.ends_with("web"), "{request}");
        }
    }
    let meanwhile = refused.load(Ordering::SeqCst) - before;
    println!("300 requests were served while {meanwhile} wrong passwords of {FLOODERS} clients were checked");
    assert!(meanwhile < FLOODERS, "{meanwhile}");
}
