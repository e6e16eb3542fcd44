//! Each request has exactly one result, whatever its client and its instance do.

use std::collections::BTreeMap;
use std::time::Duration;

use platformd::protocol::{ServiceRoutes, TrafficMode};
use platformd::testkit::has_programs;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::front_door::{FrontDoor, exposed};
use super::harness::{Agent, Proxy, free_port, routes};
use super::raw::RawInstance;
use crate::spawned::DEADLINE;

const RESPONSES: [&str; 4] = [
    "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody",
    "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
    "HTTP/1.1 500 Error\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody",
    "HTTP/1.1 999 Odd\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
];

#[derive(Clone, Copy, Debug)]
struct Case {
    method: &'static str,
    response: usize,
    /// After this delay, the instance sends so many bytes of the response. Then it hangs, or closes.
    delay_millis: u64,
    sent: usize,
    hangs: bool,
    /// The client leaves so long after the instance has its request, unless the response ends first.
    patience_millis: u64,
}

fn case() -> impl Strategy<Value = Case> {
    let method = prop_oneof![Just("GET"), Just("POST"), Just("HEAD")];
    let sent = prop_oneof![0..90usize, Just(usize::MAX)];
    let patience = prop_oneof![0..60u64, Just(1_200)];
    (method, 0..RESPONSES.len(), 0..60u64, sent, any::<bool>(), patience).prop_map(
        |(method, response, delay_millis, sent, hangs, patience_millis)| Case {
            method,
            response,
            delay_millis,
            sent,
            hangs,
            patience_millis,
        },
    )
}

/// Sends all requests at once to a new service port, and returns their results.
async fn results(agent: &mut Agent, cases: &[Case]) -> BTreeMap<String, u64> {
    let (arrived, known) = (watch::Sender::new(vec![false; cases.len()]), cases.to_vec());
    let notify = arrived.clone();
    let instance = RawInstance::start(move |head, mut stream| {
        let at: usize = head.split(' ').nth(1).unwrap()[1..].parse().unwrap();
        notify.send_modify(|arrived| arrived[at] = true);
        let case = known[at];
        async move {
            sleep(Duration::from_millis(case.delay_millis)).await;
            let response = RESPONSES[case.response].as_bytes();
            let _ = stream.write_all(&response[..case.sent.min(response.len())]).await;
            if case.hangs {
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        }
    })
    .await;
    let port = free_port();
    let endpoints = vec![instance.endpoint.clone()];
    agent.apply(vec![ServiceRoutes { endpoints, ..routes(port, TrafficMode::Http, &[]) }]).await;
    let ask = async |(at, case): (usize, &Case)| {
        let mut client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let request = format!("{} /{at} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", case.method);
        client.write_all(request.as_bytes()).await.unwrap();
        timeout(DEADLINE, arrived.subscribe().wait_for(|arrived| arrived[at])).await.unwrap().unwrap();
        let _ =
            timeout(Duration::from_millis(case.patience_millis), client.read_to_end(&mut Vec::new())).await;
    };
    futures_util::future::join_all(cases.iter().enumerate().map(ask)).await;
    let ended = async {
        loop {
            let traffic = agent.traffic_after(port, cases.len() as u64).await;
            if traffic.open == 0 {
                return traffic.results.into_iter().collect();
            }
        }
    };
    timeout(DEADLINE, ended).await.expect("each request has a result")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn results_add_up_to_the_requests(cases in prop::collection::vec(case(), 100..200)) {
        let results = tokio::runtime::Runtime::new().unwrap().block_on(async {
            let proxy = Proxy::start();
            results(&mut proxy.connect_agent().await, &cases).await
        });
        println!("{} requests: {results:?}", cases.len());
        prop_assert_eq!(results.values().sum::<u64>(), cases.len() as u64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_what_the_client_got() {
    let proxy = Proxy::start();
    let mut agent = proxy.connect_agent().await;
    let good = Case {
        method: "POST",
        response: 0,
        delay_millis: 0,
        sent: usize::MAX,
        hangs: false,
        patience_millis: 60_000,
    };
    let in_body = RESPONSES[0].len() - 2;
    let cases = [
        good,
        Case { response: 2, ..good },
        Case { sent: 0, ..good },
        Case { sent: in_body, ..good },
        Case { sent: 0, hangs: true, patience_millis: 1_100, ..good },
        Case { sent: in_body, hangs: true, patience_millis: 5_000, ..good },
    ];
    let expected = ["2xx", "5xx", "failed", "broken", "abandoned", "cancelled"].map(|it| (it.to_owned(), 1));
    assert_eq!(results(&mut agent, &cases).await, expected.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_over_a_route_that_has_had_no_instance_yet() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut door = FrontDoor::start(&[]).await;
    let backend = super::backend::Backend::http("old").await;
    let mut old =
        exposed(routes(free_port(), TrafficMode::Http, &[&backend]), &["moved.test", "dropped.test"]);
    old.exposure.former_hosts = std::mem::take(&mut old.exposure.hosts);
    old.exposure.hosts = exposed(old.clone(), &["shop.test"]).exposure.hosts;
    let mut new =
        exposed(routes(free_port(), TrafficMode::Http, &[]), &["moved.test", "shop.test/api", "new.test"]);
    for is_awaited in [true, false] {
        new.exposure.is_awaited = is_awaited;
        door.agent.apply(vec![old.clone(), new.clone()]).await;
        for url in ["http://moved.test/", "http://shop.test/api"] {
            assert_eq!(door.curl(url, &[]).await == "old", is_awaited, "{url}");
        }
        assert!(door.curl("http://new.test/", &[]).await.contains("no healthy instance"));
        assert!(door.curl("http://dropped.test/", &[]).await.contains("no app has this host"));
    }
}
