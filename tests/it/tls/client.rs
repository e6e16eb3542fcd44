//! What the command line sends to which server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex};

use super::{Ended, Home};
use crate::spawned::free_addresses;

const FILE: &str = "platformd/contexts.json";

/// Every request that is expected gets this body.
const BODY: &str = r#"{"name":"ci","role":"deployer","scope":"/shop","kind":"token","expiresAt":null,
    "credentialsRequired":true,"agents":[],"apps":[],"tasks":[{"id":"a"}],"cancelled":0}"#;

/// A server that records the heads of requests.
struct Recorder {
    url: String,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    /// `status` maps a head to a status, or to `None`, which closes the connection without a response.
    fn start(status: fn(&str) -> Option<u16>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let recorder =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), heads: Arc::default() };
        let heads = Arc::clone(&recorder.heads);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten().map(BufReader::new) {
                let lines = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let head = lines.collect::<Vec<_>>().join("\n");
                let length = header(&head, "content-length").map_or(0, |length| length.parse().unwrap());
                stream.read_exact(&mut vec![0; length]).unwrap();
                let status = status(&head);
                heads.lock().unwrap().push(head);
                if let Some(status) = status {
                    let _ = write!(
                        stream.get_mut(),
                        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{BODY}",
                        BODY.len()
                    );
                }
            }
        });
        recorder
    }

    /// The value of a header in each request that starts with `start`. Forgets all requests.
    fn take(&self, start: &str, name: &str) -> Vec<String> {
        let heads = std::mem::take(&mut *self.heads.lock().unwrap());
        let heads = heads.iter().filter(|head| head.starts_with(start));
        heads.map(|head| header(head, name).unwrap_or("none").to_owned()).collect()
    }

    #[track_caller]
    fn expect_authorization(&self, expected: &str) {
        let found = self.take("", "authorization");
        assert!(!found.is_empty() && found.iter().all(|it| it == expected), "{found:?}");
    }
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[test]
fn stored_token_goes_only_to_its_own_addresses() {
    let home = Home::new();
    let [prod, test, other] = [(); 3].map(|()| Recorder::start(|_| Some(200)));
    for (name, server) in [("test", &test), ("prod", &prod)] {
        let login = home
            .run_with_input(&format!("login {} --context {name}", server.url), &format!("pdt_{name}\r\n"));
        assert!(login.ok().starts_with("logged in as ci (deployer of /shop)"));
        server.expect_authorization(&format!("Bearer pdt_{name}"));
    }
    assert_eq!(std::fs::metadata(home.path(FILE)).unwrap().permissions().mode() & 0o777, 0o600);
    let listed = home.run("context").ok() + &home.run("context list -o json").ok();
    assert!(listed.contains("* prod") && listed.contains("  test") && !listed.contains("pdt_"), "{listed}");
    let with = |name: &str, value: &str, line: &str| {
        Ended::from(home.command(line).env(name, value).output().unwrap())
    };

    assert_eq!(home.run("agents").2, "");
    prod.expect_authorization("Bearer pdt_prod");
    assert!(home.run("rebalance --stop --context test").2.contains("using context test"));
    test.expect_authorization("Bearer pdt_test");
    with("PLATFORMD_URL", &test.url, "agents").ok();
    test.expect_authorization("Bearer pdt_test");
    for flags in
        [other.url.clone(), format!("{},{}", other.url, prod.url), format!("{} --context prod", other.url)]
    {
        assert_eq!(home.run(&format!("rebalance --stop --url {flags}")).2, "");
        other.expect_authorization("none");
    }
    with("PLATFORMD_TOKEN", "pdt_own", "agents").ok();
    prod.expect_authorization("Bearer pdt_own");
    with("PLATFORMD_TOKEN", "pdt_own", &format!("import --dry-run --from {}", other.url));
    other.expect_authorization("none");
    with("PLATFORMD_TOKEN", "two\nlines", "agents").fails(2, "PLATFORMD_TOKEN is not a token");

    let dev =
        home.start("dev --http 127.0.0.1:0 --cluster 127.0.0.1:0 --runtime process --proxy off --dns off");
    dev.wait_for_text("commands without --url go to context prod");
    home.run("agents --context nope").fails(2, "there is no context \"nope\"");
    home.run("context use nope").fails(2, "there is no context");
    home.run("context use test").ok();
    home.run("logout").ok();
    assert!(!home.read(FILE).contains("pdt_test") && home.read(FILE).contains("pdt_prod"));
    home.run("logout").fails(2, "no current context");

    // A damaged file is neither quoted nor overwritten.
    let damaged = r#"{"contexts": {"a": "pdt_prod"}}"#;
    home.write(FILE, damaged);
    let login = home.run_with_input(&format!("login {}", prod.url), "pdt_new");
    assert!(!login.2.contains("pdt_"), "{login:?}");
    login.fails(2, "line 1 is invalid");
    assert_eq!(home.read(FILE), damaged);
    home.run(&format!("agents --url {}", other.url)).ok();
}

#[test]
fn wrong_credentials_read_differently_from_none() {
    let (home, server) = (Home::new(), Recorder::start(|_| Some(401)));
    let line = format!("agents --url {}", server.url);
    home.run(&line).fails(1, "requires a user and password, or a token");
    home.run(&format!("{line} --http-credentials credentials"))
        .fails(1, "refused the user in --http-credentials");
    Ended::from(home.command(&line).env("PLATFORMD_TOKEN", "x").output().unwrap())
        .fails(1, "refused PLATFORMD_TOKEN");
    home.run(&format!("agents --url https://127.0.0.1:1,{}", server.url)).fails(2, "mixes HTTPS and HTTP");
}

#[test]
fn repeats_on_next_master_only_what_is_safe() {
    let home = Home::new();
    let (down, good) = (&free_addresses(1)[0], Recorder::start(|_| Some(200)));
    let leaderless = Recorder::start(|_| Some(503));
    let failing = Recorder::start(|head| head.starts_with("GET /ready").then_some(200));
    let run = |line: &str, first: &str| home.run(&format!("{line} --url {down},{first},{}", good.url));
    run("agents", &failing.url).ok();
    run("agents", &leaderless.url).ok();
    run("rebalance --stop", &leaderless.url).ok();
    assert_eq!((leaderless.take("DELETE", "host").len(), good.take("DELETE", "host").len()), (0, 1));
    run("rebalance --stop", &failing.url).fails(1, "may or may not have happened");
    assert_eq!((failing.take("DELETE", "host").len(), good.take("DELETE", "host").len()), (1, 0));

    // Only the change fails, so that the command has not moved on to the next master before it.
    let failing = Recorder::start(|head| head.starts_with("GET").then_some(200));
    run("restart web.instance-00000000-0000-0000-0000-000000000001._app.1 --detach", &failing.url).ok();
    let keys = failing.take("POST", "idempotency-key");
    assert!(keys.len() == 1 && keys != ["none"], "{keys:?}");
    assert_eq!(good.take("POST", "idempotency-key"), keys);
}

#[tokio::test]
async fn accepts_only_the_masters_of_a_pinned_cluster_at_any_address() {
    use platformd::transport::{Authority, HttpsAcceptor, HttpsConnector};
    use std::time::Duration;

    let [own, other, company] =
        ["platformd a", "platformd b", "Company"].map(|it| Authority::create(it).unwrap());
    let both = own.certificate.clone() + &other.certificate;
    for (trusted, issuer, name, is_accepted) in [
        (&own.certificate, &own, "127.0.0.1", true),
        (&own.certificate, &own, "app.example", false),
        (&own.certificate, &other, "127.0.0.1", false),
        (&both, &other, "127.0.0.1", false),
        (&company.certificate, &company, "127.0.0.1", false),
    ] {
        let (acceptor, connector) = (HttpsAcceptor::default(), HttpsConnector::trusting(trusted).unwrap());
        acceptor
            .set_certificate(&issuer.issue(&[name.to_owned()], Duration::ZERO, Duration::MAX).unwrap())
            .unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let server = listener.accept().await.unwrap().0;
        let (connected, _) =
            tokio::join!(connector.connect("public.example", client), acceptor.accept(server));
        assert_eq!(connected.is_ok(), is_accepted, "{name}");
    }
}
