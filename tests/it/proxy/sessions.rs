//! Sticky sessions.

use platformd::protocol::{ServiceRoutes, TrafficMode};
use platformd::testkit::has_programs;

use super::backend::Backend;
use super::front_door::{FrontDoor, certificate, exposed};
use super::harness::{free_port, routes};
use super::raw::exchange;

fn sticky(port: u16, backends: &[&Backend]) -> ServiceRoutes {
    let mut routes = exposed(routes(port, TrafficMode::Http, backends), &["a"]);
    routes.exposure.is_sticky = true;
    routes
}

/// The instance that answers, and the cookie that is set.
async fn visit(port: u16, cookie: &str) -> (String, Option<String>) {
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: x=1; {cookie}\r\nConnection: close\r\n\r\n");
    let response = exchange(port, &request).await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let set = head.lines().find(|line| line.to_lowercase().starts_with("set-cookie: "));
    (body.to_owned(), set.map(|line| line["set-cookie: ".len()..].split(';').next().unwrap().to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_client_with_its_instance_until_that_leaves_or_fails() {
    if !has_programs(&["curl"]) {
        return;
    }
    let (mut door, port) = (FrontDoor::start(&[]).await, free_port());
    let (a, b, c) = (Backend::http("a").await, Backend::http("b").await, Backend::http("c").await);
    door.agent.apply(vec![sticky(port, &[&a])]).await;
    let cookie = visit(door.http, &format!("platformd_{port}=nonsense")).await.1.unwrap();
    door.agent.apply(vec![sticky(port, &[&a, &b, &c])]).await;
    let mut other = FrontDoor::start(&[]).await;
    let mut same = sticky(port, &[&c, &b, &a]);
    same.exposure.is_withheld = true;
    other.agent.apply(vec![same]).await;
    for port in [door.http, port, other.http].repeat(5) {
        assert_eq!(visit(port, &cookie).await, ("a".to_owned(), None));
    }

    door.agent.apply(vec![sticky(port, &[&b])]).await;
    let (instance, cookie) = visit(door.http, &cookie).await;
    assert_eq!(instance, "b");
    door.agent.apply(vec![sticky(port, &[&b, &c])]).await;
    b.kill().await;
    let (instance, next) = visit(door.http, cookie.as_ref().unwrap()).await;
    assert!(instance == "c" && next.is_some() && next != cookie, "{instance} {next:?}");

    door.serve(&certificate("a", &["a"])).await;
    assert!(door.curl("https://a/", &["-i"]).await.contains("; Path=/; HttpOnly; Secure"));
}

#[tokio::test(flavor = "multi_thread")]
async fn gives_a_canary_its_share_of_new_sessions_and_none_after_a_rollback() {
    let (mut door, port) = (FrontDoor::start(&[]).await, free_port());
    let (old, canary) = (Backend::http("old").await, Backend::http("canary").await);
    let mut routes = sticky(port, &[&old, &canary]);
    (routes.endpoints[0].weight, routes.endpoints[1].weight) = (3, 1);
    door.agent.apply(vec![routes.clone()]).await;
    let mut cookies = Vec::new();
    for _ in 0..400 {
        let (instance, cookie) = visit(port, "").await;
        cookies.extend(cookie.filter(|_| instance == "canary"));
    }
    assert!((50..=150).contains(&cookies.len()), "{}", cookies.len());
    for cookie in &cookies[..20] {
        assert_eq!(visit(port, cookie).await.0, "canary");
    }
    routes.endpoints[1].weight = 0;
    door.agent.apply(vec![routes]).await;
    assert_eq!(visit(port, &cookies[0]).await.0, "old");
}
