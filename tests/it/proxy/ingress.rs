//! Host names, TLS and the client's address.

use platformd::protocol::{AcmeChallenge, HostCertificate, IngressChanges, TrafficMode};
use platformd::testkit::has_programs;
use platformd::transport::HttpsConnector;
use rustls::HandshakeKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::backend::Backend;
use super::front_door::{FREE_PORTS, FrontDoor, app, certificate, exposed};
use super::harness::{Proxy, free_port, routes, until};
use super::raw::{GET, exchange, read_head, read_rest, send};
use crate::spawned::DEADLINE;

fn challenge(token: &str) -> IngressChanges {
    let challenge = AcmeChallenge { token: token.to_owned(), key_authorization: format!("{token}.key") };
    IngressChanges { challenges: Some(vec![challenge]), ..IngressChanges::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_by_most_exact_host_then_longest_path() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut door = FrontDoor::start(&[]).await;
    assert_eq!(door.status("http://shop.test/", &[]).await, "503");
    let (web, api, any) =
        (Backend::http("web").await, Backend::http("api").await, Backend::http("any").await);
    let mut table = vec![
        app(&web, &["shop.test"]),
        app(&api, &["shop.test/api", "v.shop.test/v1"]),
        app(&any, &["*.shop.test"]),
    ];
    door.agent.apply(table.clone()).await;
    for (url, expected) in [
        ("shop.test/", "web"),
        ("SHOP.test.:81/api?a", "api"),
        ("shop.test/api/users", "api"),
        ("shop.test/apis", "web"),
        ("a.shop.test/api", "any"),
        ("v.shop.test/v1", "api"),
        ("v.shop.test/v2", "any"),
    ] {
        assert_eq!(door.curl(&format!("http://{url}"), &[]).await, expected, "{url}");
    }
    for host in ["a.b.shop.test", ".shop.test", "a/b.shop.test", "other.test", "[::1]"] {
        assert_eq!(door.status("http://x/", &["-H", &format!("Host: {host}")]).await, "404", "{host}");
    }

    // One name moves, one app is removed, and 10,000 names are added.
    let many: Vec<String> = (0..10_000).map(|number| format!("n{number}.test")).collect();
    let hosts: Vec<&str> = many.iter().map(String::as_str).chain(["shop.test"]).collect();
    table.pop();
    table = vec![exposed(table[0].clone(), &[]), exposed(table[1].clone(), &hosts)];
    door.agent.apply(table).await;
    assert_eq!(door.curl("http://shop.test/", &[]).await, "api");
    assert_eq!(door.curl("http://n9999.test/", &[]).await, "api");
    assert_eq!(door.status("http://v.shop.test/v1", &[]).await, "404");
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_only_its_group_and_the_host_names_of_withheld_ports() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&["--ingress-group=external"]).await, Backend::http("web").await);
    let mut table = vec![app(&web, &["ours.test"]), app(&web, &["theirs.test"]), app(&web, &["task.test"])];
    table[0].exposure.group = Some("external".to_owned());
    table[1].exposure.group = Some("internal".to_owned());
    door.agent.apply(table.clone()).await;
    table[2].exposure.is_withheld = true;
    assert_eq!(door.agent.apply(table.clone()).await.closed_ports, []);
    for (service, status, is_open) in
        [(&table[0], "200", true), (&table[1], "404", false), (&table[2], "200", false)]
    {
        let host = &service.exposure.hosts[0].host;
        assert_eq!(door.status(&format!("http://{host}/"), &[]).await, status, "{host}");
        assert_eq!(TcpStream::connect(("127.0.0.1", service.service_port)).await.is_ok(), is_open, "{host}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chooses_certificate_by_name_and_keeps_it_if_the_next_is_unusable() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    door.agent.apply(vec![app(&web, &["*.shop.test", "other.test"])]).await;
    let (exact, wildcard) =
        (certificate("exact", &["a.shop.test"]), certificate("wildcard", &["*.shop.test"]));
    door.serve(&exact).await;
    door.serve(&wildcard).await;
    assert_eq!(door.curl("https://b.shop.test/", &[]).await, "web");
    // 60: another certificate than the trusted one. 35: no handshake.
    assert_eq!(door.try_curl("https://a.shop.test/", &[]).await.status.code(), Some(60));
    assert_eq!(door.try_curl("https://other.test/", &[]).await.status.code(), Some(35));

    let report = door.serve(&HostCertificate { key: wildcard.key.clone(), ..exact }).await;
    assert!(report.ingress.problems[0].contains("certificate exact"), "{report:?}");
    assert_eq!(door.curl("https://a.shop.test/", &["--tls-max", "1.2"]).await, "web");
    door.serve(&certificate("exact", &["a.shop.test"])).await;
    assert_eq!(door.curl("https://a.shop.test/", &[]).await, "web");

    door.serve(&wildcard).await;
    let only = IngressChanges { certificate_ids: Some(vec!["wildcard".to_owned()]), ..Default::default() };
    assert!(door.agent.change(Vec::new(), only).await.ingress.problems.is_empty());
    assert_eq!(door.curl("https://a.shop.test/", &[]).await, "web");
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_sessions_and_upgrades_connections_over_tls() {
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    door.agent.apply(vec![app(&web, &["shop.test"])]).await;
    let certificate = certificate("shop", &["shop.test"]);
    door.serve(&certificate).await;
    let connector = HttpsConnector::trusting(&certificate.chain).unwrap();
    for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let mut stream = connector.connect("shop.test", send(door.https, "").await).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(kind));
        let request =
            "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        assert!(read_head(&mut stream).await.unwrap().starts_with("HTTP/1.1 101"));
        stream.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_challenges_before_it_redirects() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) =
        (FrontDoor::start(&["--trusted-proxies=127.0.0.2"]).await, Backend::http("web").await);
    let mut table = vec![app(&web, &["shop.test", "plain.test", "label.test"])];
    table[0].exposure.hosts[2].redirects = true;
    door.agent.apply(table).await;
    door.serve(&HostCertificate { redirects: true, ..certificate("shop", &["shop.test"]) }).await;
    door.agent.change(Vec::new(), challenge("t")).await;
    for host in ["shop.test", "unknown.test"] {
        assert_eq!(door.curl(&format!("http://{host}/.well-known/acme-challenge/t"), &[]).await, "t.key");
    }
    assert_eq!(door.curl("http://plain.test/.well-known/acme-challenge/own", &[]).await, "web");
    let claim = ["-H", "X-Forwarded-Proto: https"];
    for host in ["shop.test", "label.test"] {
        let expected = format!("308 https://{host}:{}/a?b=c", door.https);
        assert_eq!(door.status(&format!("http://{host}:8080/a?b=c"), &claim).await, expected);
    }
    assert_eq!(door.curl("http://shop.test/", &[claim, ["--interface", "127.0.0.2"]].concat()).await, "web");
    assert_eq!(door.curl("https://shop.test/", &[]).await, "web");
}

#[tokio::test(flavor = "multi_thread")]
async fn speaks_http2_to_clients_and_http1_to_instances() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web, api) =
        (FrontDoor::start(&[]).await, Backend::http("web").await, Backend::http("api").await);
    door.agent.apply(vec![app(&web, &["shop.test"]), app(&api, &["api.test"])]).await;
    door.serve(&certificate("shop", &["shop.test"])).await;
    let options = ["--http2", "-w", "%{http_version}", "-H", "Cookie: a=1", "-H", "Cookie: b=2"];
    let headers = door.curl("https://shop.test/headers", &options).await;
    for line in [r#"cookie: "a=1; b=2""#, r#"host: "shop.test""#, r#"x-forwarded-proto: "https""#, "2"] {
        assert!(headers.lines().any(|it| it == line), "{line} in {headers}");
    }
    assert!(!headers.contains("transfer-encoding"), "{headers}");
    // A connection that was opened for another name.
    assert_eq!(door.curl("https://shop.test/", &["--http2", "-H", "Host: api.test"]).await, "api");
    assert_eq!(door.status("https://shop.test/", &["--http2", "--head", "-H", "Host: no.test"]).await, "404");

    let (file, body) = (door.proxy.socket.with_extension("body"), "0123456789".repeat(300_000));
    std::fs::write(&file, &body).unwrap();
    for version in ["--http2", "--http1.1"] {
        let options = [version, "--data-binary", &format!("@{}", file.display())];
        assert!(door.curl("https://shop.test/echo", &options).await == body, "{version}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn believes_only_trusted_proxies() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) =
        (FrontDoor::start(&["--trusted-proxies=127.0.0.1/32,10.0.0.0/8"]).await, Backend::http("web").await);
    door.agent.apply(vec![app(&web, &["a", "shop.test"])]).await;
    door.serve(&certificate("shop", &["shop.test"])).await;
    let claims = [
        "X-Forwarded-For: 6.6.6.6",
        "X_Forwarded_For: 6.6.6.6",
        "Forwarded: for=6.6.6.6",
        "X-Real-IP: 6.6.6.6",
    ];
    let claims: Vec<&str> = claims.iter().flat_map(|claim| ["-H", claim]).collect();
    let stranger = [claims.as_slice(), &["--interface", "127.0.0.2"]].concat();
    let headers = door.curl("http://a/headers", &stranger).await;
    assert!(!headers.contains("6.6.6.6") && headers.contains(r#"for: "127.0.0.2""#), "{headers}");
    assert!(door.curl("http://a/headers", &claims).await.contains(r#"for: "6.6.6.6, 127.0.0.1""#));
    assert_eq!(door.curl("https://shop.test/", &["--haproxy-protocol"]).await, "web");
    assert_eq!(door.status("http://a/", &["--haproxy-protocol", "--interface", "127.0.0.2"]).await, "400");

    let version_2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x08\x7f\0\0\x01\0\x01\0\x50";
    for (header, client) in [
        (b"PROXY TCP4 192.0.2.7 127.0.0.1 1 80\r\n".as_slice(), "192.0.2.7"),
        (b"PROXY TCP6 2001:db8::1 ::1 1 80\r\n", "2001:db8::1"),
        (b"PROXY TCP4 10.1.1.1 127.0.0.1 1 80\r\n", "6.6.6.6, 10.1.1.1"),
        (b"PROXY UNKNOWN\r\n", "127.0.0.1"),
        (version_2, "192.0.2.8"),
    ] {
        let mut stream = send(door.http, "").await;
        stream.set_nodelay(true).unwrap();
        for part in header.chunks(5) {
            stream.write_all(part).await.unwrap();
        }
        let request =
            "GET /headers HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 6.6.6.6\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let response = read_rest(stream).await;
        assert!(response.contains(&format!("x-forwarded-for: \"{client}\"")), "{client} in {response}");
    }
    assert_eq!(exchange(door.http, &format!("PROXY TCP4 nonsense\r\n{GET}")).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_instance_busy_while_its_websocket_is_open() {
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    door.agent.apply(vec![app(&web, &["a"])]).await;
    let mut socket =
        send(door.http, "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
            .await;
    assert!(read_head(&mut socket).await.unwrap().starts_with("HTTP/1.1 101"));
    assert_eq!(door.agent.apply(Vec::new()).await.busy.len(), 1);
    socket.write_u8(7).await.unwrap();
    assert_eq!(socket.read_u8().await.unwrap(), 7);
    drop(socket);
    door.agent.report_with(|report| report.busy.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_port_that_is_in_use_and_opens_it_later() {
    let port = free_port();
    let other = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    let proxy = Proxy::start_with(&[&format!("--ingress-http=127.0.0.1:{port}")]);
    let mut agent = proxy.connect_agent().await;
    let expected = format!("--ingress-http 127.0.0.1:{port}: port is already in use");
    assert!(
        agent.ingress.http.is_none() && agent.ingress.problems[0].starts_with(&expected),
        "{:?}",
        agent.ingress
    );
    drop(other);
    let report = agent.report_with(|report| report.ingress.http.is_some()).await;
    assert!(report.ingress.problems.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn closes_idle_connections_of_the_app_that_has_too_many() {
    // 600 descriptors leave the ingress 50 connections.
    let mut door = FrontDoor::of(Proxy::start_after("ulimit -n 600", &FREE_PORTS)).await;
    let (flooded, calm) = (Backend::http("flooded").await, Backend::http("calm").await);
    let table = vec![app(&flooded, &["flooded"]), app(&calm, &["a"])];
    door.agent.apply(table.clone()).await;
    let mut oldest = send(door.http, "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    read_head(&mut oldest).await.unwrap();
    let mut held = Vec::new();
    for _ in 0..100 {
        let mut idle = send(door.http, "HEAD / HTTP/1.1\r\nHost: flooded\r\n\r\n").await;
        timeout(DEADLINE, read_head(&mut idle)).await.unwrap().unwrap();
        held.push(idle);
    }
    assert_eq!(read_rest(held.remove(0)).await, "");
    for _ in 0..100 {
        held.push(send(door.https, "").await);
    }
    assert_eq!(read_rest(held.remove(99)).await, "");
    assert!(exchange(table[1].service_port, GET).await.ends_with("calm"));
    // A new connection may be closed while the proxy still accepts the silent ones.
    until("another app is served", async || exchange(door.http, GET).await.ends_with("calm")).await;
    oldest.write_all(GET.as_bytes()).await.unwrap();
    assert!(read_rest(oldest).await.ends_with("calm"));
}

#[tokio::test(flavor = "multi_thread")]
async fn hands_over_ports_certificates_and_challenges() {
    if !has_programs(&["curl"]) {
        return;
    }
    // Leased, so that no other test gets the one that is closed below.
    let [http, https] = ["http", "https"].map(|it| format!("--ingress-{it}=127.0.0.1:{}", free_port()));
    let mut door = FrontDoor::of(Proxy::start_with(&[&http, &https])).await;
    let web = Backend::http("web").await;
    door.agent.apply(vec![exposed(routes(free_port(), TrafficMode::Http, &[&web]), &["shop.test"])]).await;
    door.serve(&certificate("shop", &["shop.test"])).await;
    door.agent.change(Vec::new(), challenge("t")).await;
    let mut open = send(door.http, "GET /wait HTTP/1.1\r\nHost: shop.test\r\n\r\n").await;
    until("the request arrives", async || web.requests() == 1).await;

    // A proxy that may choose any ports keeps those of the previous one.
    door.proxy.flags = FREE_PORTS.map(str::to_owned).into();
    let mut previous = door.proxy.replace().await;
    assert_eq!(door.curl("https://shop.test/", &[]).await, "web");
    assert_eq!(door.curl("http://any.test/.well-known/acme-challenge/t", &[]).await, "t.key");
    web.release();
    assert!(read_head(&mut open).await.unwrap().to_lowercase().contains("connection: close"));
    assert_eq!(read_rest(open).await, "web");
    assert!(previous.wait().success());

    // The plain port now serves HTTPS, and the other one is closed.
    door.proxy.flags = vec![format!("--ingress-https=127.0.0.1:{}", door.http)];
    let mut previous = door.proxy.replace().await;
    let closed = std::mem::replace(&mut door.https, door.http);
    assert!(previous.wait().success());
    assert_eq!(door.curl("https://shop.test/", &[]).await, "web");
    let refused = timeout(DEADLINE, TcpStream::connect(("127.0.0.1", closed))).await.unwrap();
    assert!(refused.is_err());
}
