//! Redirects to another host name and to HTTPS, also behind a load balancer.

use platformd::protocol::{HostCertificate, TrafficMode};
use platformd::testkit::has_programs;
use tokio::io::AsyncWriteExt as _;

use super::backend::Backend;
use super::front_door::{FrontDoor, app, certificate, exposed};
use super::harness::free_port;
use super::raw::{RawInstance, raw_routes, read_rest, send};

async fn door_with_https(flags: &[&str]) -> FrontDoor {
    let mut door = FrontDoor::start(flags).await;
    door.agent.apply(Vec::new()).await;
    let names = ["shop.test", "www.shop.test", "plain.test"];
    door.serve(&HostCertificate { redirects: true, ..certificate("shop", &names) }).await;
    door
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_to_the_first_name_in_one_step_and_keeps_plain_http_where_asked() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (door_with_https(&[]).await, Backend::http("web").await);
    let mut table = vec![app(&web, &["shop.test", "www.shop.test"]), app(&web, &["plain.test", "old.test"])];
    table[0].exposure.hosts[1].target = Some("shop.test".to_owned());
    table[1].exposure.hosts[1].target = Some("plain.test".to_owned());
    table[1].exposure.keeps_plain_http = true;
    door.agent.apply(table).await;
    let (http, https) = (door.http, door.https);
    for (url, expected) in [
        ("https://www.shop.test/a%20b?c=d".to_owned(), "308 https://shop.test/a%20b?c=d".to_owned()),
        (format!("http://www.shop.test:{http}/a"), format!("308 https://shop.test:{https}/a")),
        // Port 80 was forwarded to the ingress, so 443 probably is, too.
        ("http://shop.test/a".to_owned(), "308 https://shop.test/a".to_owned()),
        (format!("http://old.test:{http}//evil.test"), format!("308 http://plain.test:{http}//evil.test")),
        ("http://plain.test/".to_owned(), "200".to_owned()),
    ] {
        assert_eq!(door.status(&url, &[]).await, expected, "{url}");
    }
    assert!(door.curl("http://shop.test/", &[]).await.contains("--trusted-proxies"));
}

#[tokio::test(flavor = "multi_thread")]
async fn learns_from_a_trusted_proxy_that_the_client_has_used_https() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) =
        (door_with_https(&["--trusted-proxies=127.0.0.1"]).await, Backend::http("web").await);
    door.agent.apply(vec![app(&web, &["shop.test"])]).await;
    for (header, expected) in [
        ("X-Forwarded-Proto: wss", "200"),
        ("Forwarded: for=192.0.2.7;Proto=\"https\"", "200"),
        ("X-Forwarded-Ssl: on", "200"),
        ("X-Forwarded-Proto: ws", "308 https://shop.test/"),
    ] {
        assert_eq!(door.status("http://shop.test:8080/", &["-H", header]).await, expected, "{header}");
        let stranger = door.status("http://shop.test/", &["-H", header, "--interface", "127.0.0.2"]).await;
        assert_eq!(stranger, "308 https://shop.test/", "{header}");
    }
    let version_2 = |flags: u8| {
        let start = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x14\xc0\0\x02\x08\x7f\0\0\x01\0\x01\x20\xfb\x20\0\x05";
        [start.as_slice(), &[flags, 0, 0, 0, 0]].concat()
    };
    for (header, expected) in [
        (version_2(1), r#"x-forwarded-proto: "https""#),
        (b"PROXY TCP4 192.0.2.7 127.0.0.1 1 443\r\n".to_vec(), r#"x-forwarded-proto: "https""#),
        (version_2(0), "HTTP/1.1 308"),
    ] {
        let mut stream = send(door.http, "").await;
        let request = b"GET /headers HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n";
        stream.write_all(&[header.as_slice(), request].concat()).await.unwrap();
        let response = read_rest(stream).await;
        assert!(response.contains(expected), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_load_balancers_that_name_no_host() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, web) = (FrontDoor::start(&[]).await, Backend::http("web").await);
    let ready = "://127.0.0.1/.well-known/platformd/ready";
    assert_eq!(door.status(&format!("http{ready}"), &[]).await, "503");
    door.agent.apply(vec![app(&web, &["shop.test"])]).await;
    door.serve(&certificate("shop", &["shop.test"])).await;
    assert_eq!(door.curl(&format!("http{ready}"), &[]).await, "ready\n");
    assert_eq!(door.curl(&format!("https{ready}"), &["--insecure"]).await, "ready\n");
    assert_eq!(door.curl("https://127.0.0.1/", &["--insecure", "-H", "Host: shop.test"]).await, "web");
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_one_content_length_to_clients_of_http2() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut door = door_with_https(&[]).await;
    for (status, headers, body) in [
        ("200", "Content-Length: 2\r\nContent-Length: 2\r\n", "ok"),
        ("200", "Content-Length: 2, 2\r\n", "ok"),
        ("204", "Content-Length: 2\r\n", ""),
    ] {
        let response = format!("HTTP/1.1 {status} X\r\n{headers}Connection: close\r\n\r\n{body}");
        let instance = RawInstance::responding(&response).await;
        let routes = raw_routes(free_port(), TrafficMode::Http, &[&instance]);
        door.agent.apply(vec![exposed(routes, &["shop.test"])]).await;
        let options = ["--http2", "-w", " %{http_version} %{http_code}"];
        assert_eq!(
            door.curl("https://shop.test/", &options).await,
            format!("{body} 2 {status}"),
            "{headers}"
        );
    }
}
