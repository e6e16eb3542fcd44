//! Long lines in `logs` and in log sinks, and what each sink needs from a request.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use platformd::testkit::image::TestImage;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};

use crate::cluster::harness::{Cluster, apply, eventually, get, http};
use crate::spawned::platformd;

/// Certificate for `localhost` and its key.
const CERTIFICATE: &str = "tests/it/localhost.pem";

/// Writes a line of 40,000 bytes in two steps, between which it writes to stderr, and then one of 100,000 bytes.
const LONG_LINES: &str = "echo first; printf %020000d 0; sleep 0.5; echo error >&2; sleep 0.5; printf '%020000d\\n' 0; \
                          printf '%0100000d\\n' 0; echo last; exec sleep 1000";
/// Lengths of the lines of stdout.
const LENGTHS: [usize; 4] = [5, 40_000, 100_000, 4];

/// The server answers 429 to a request with this line.
const REFUSED: &str = "one-stream-too-many";

/// The head in lower case, and the body, of each request that a server has received.
type Requests = Arc<Mutex<Vec<(String, String)>>>;

fn respond(stream: impl Read + Write, requests: &Requests) -> std::io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let head = head.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or_default()];
    reader.read_exact(&mut body)?;
    let body = String::from_utf8(body).unwrap();
    let status =
        if body.contains(REFUSED) { "429 Too Many Requests\r\nContent-Length: 0" } else { "204 No Content" };
    requests.lock().unwrap().push((head, body));
    write!(reader.get_mut(), "HTTP/1.1 {status}\r\n\r\n")?;
    reader.get_mut().flush()
}

/// An HTTP server that accepts all requests. Returns its address.
fn start_server(has_tls: bool) -> (String, Requests) {
    let certificate = CertificateDer::from_pem_file(CERTIFICATE).unwrap();
    let key = PrivateKeyDer::from_pem_file(CERTIFICATE).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config =
        Arc::new(config.unwrap().with_no_client_auth().with_single_cert(vec![certificate], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, requests) = (listener.local_addr().unwrap().to_string(), Requests::default());
    let received = Arc::clone(&requests);
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let tls = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
            // Fails if the client does not trust the certificate.
            let _ = match has_tls {
                true => respond(rustls::StreamOwned::new(tls, stream), &received),
                false => respond(stream, &received),
            };
        }
    });
    (address, requests)
}

fn with_sink(runtime: &'static str, url: &str) -> Cluster {
    let mut cluster = Cluster::start(1, 0, runtime);
    cluster.agent_flags = vec!["--log-sink".to_owned(), url.to_owned()];
    cluster.add_agent();
    cluster
}

fn app(cmd: &str) -> Value {
    json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "portDefinitions": [], "taskKillGracePeriodSeconds": 1})
}

/// Time and text of the lines of stdout, once the line `last` is among them.
fn loki_lines(requests: &Requests) -> Vec<(u64, String)> {
    eventually("the last line arrives", || {
        let mut lines = Vec::new();
        for (_, body) in requests.lock().unwrap().iter() {
            let body: Value = serde_json::from_str(body).unwrap();
            let streams = body["streams"].as_array()?.iter().filter(|it| it["stream"]["stream"] == "stdout");
            for value in streams.flat_map(|stream| stream["values"].as_array().unwrap()) {
                lines.push((value[0].as_str()?.parse().unwrap(), value[1].as_str()?.to_owned()));
            }
        }
        lines.iter().any(|(_, text)| text == "last").then_some(lines)
    })
}

/// Expects the output of [`LONG_LINES`] from the app or pod `/long`, in the sink and in `logs`.
fn check_long_lines(runtime: &'static str, path: &str, definition: &Value) {
    let (address, requests) = start_server(false);
    let cluster = with_sink(runtime, &format!("loki://{address}"));
    let api = &cluster.http[0];
    let created = http(api, "PUT", path, &[], &definition.to_string()).unwrap();
    assert!(matches!(created.status, 200 | 201), "{}", created.body);
    let sent: Vec<usize> = loki_lines(&requests).iter().map(|(_, text)| text.len()).collect();
    assert_eq!(sent, LENGTHS);

    let lengths = |name: &str, tail: &str| {
        let output = platformd(&["logs", "--url", api, "--tail", tail, name]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().filter(|line| *line != "error").map(str::len).collect::<Vec<_>>()
    };
    eventually("the master knows the task", || (!lengths("long", "1").is_empty()).then_some(()));
    let check = |name: &str| {
        assert_eq!(lengths(name, "2"), LENGTHS[2..]);
        assert_eq!(lengths(name, "4"), LENGTHS[1..]);
        assert_eq!(lengths(name, "99"), LENGTHS);
    };
    check("long");
    if path.starts_with("/v2/apps") {
        let task = get(api, path).unwrap().json()["app"]["tasks"][0]["id"].as_str().unwrap().to_owned();
        assert_eq!(http(api, "DELETE", &format!("{path}?force=true"), &[], "").unwrap().status, 200);
        let kept = std::path::Path::new(&cluster.data_dir("agent0")).join("output").join(&task);
        eventually("the output is kept", || kept.metadata().ok().filter(|file| file.len() > 140_000));
        eventually("the kept output is shown", || (lengths(&task, "2") == LENGTHS[2..]).then_some(()));
    }
}

#[test]
fn long_line_of_process_is_one_line() {
    check_long_lines("process", "/v2/apps/long", &app(LONG_LINES));
}

#[test]
fn long_line_of_container_is_one_line() {
    let Some(image) = TestImage::shared("v1") else { return };
    let mut app = app(LONG_LINES);
    app["container"] = json!({"type": "DOCKER", "docker": {"image": image.name()}});
    check_long_lines("docker", "/v2/apps/long", &app);
}

#[test]
fn long_line_of_pod_is_one_line() {
    let Some(image) = TestImage::shared("v1") else { return };
    let container = |name: &str, cmd: &str| {
        json!({"name": name, "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": cmd}},
            "image": {"kind": "DOCKER", "id": image.name()}})
    };
    let containers = [container("quiet", "exec sleep 1000"), container("long", LONG_LINES)];
    check_long_lines("docker", "/v2/pods/long", &json!({"id": "/long", "containers": containers}));
}

#[test]
fn cuts_line_above_the_limit_only_in_sinks() {
    let (address, requests) = start_server(false);
    let cluster = with_sink("process", &format!("loki://{address}"));
    apply(&cluster.http[0], "/long", &app("printf '%0200000d\\n' 0; echo last; exec sleep 1000"));
    let sent: Vec<usize> = loki_lines(&requests).iter().map(|(_, text)| text.len()).collect();
    assert_eq!(sent, [131_072, 200_000 - 131_072, 4]);
    cluster.running("/long", 1);
    let text = get(&cluster.http[0], "/v1/apps/long/logs").unwrap().body;
    assert_eq!(text.lines().map(str::len).collect::<Vec<_>>(), [200_000, 4]);
}

#[test]
fn stream_that_loki_refuses_does_not_hold_up_the_others() {
    let (address, requests) = start_server(false);
    let cluster = with_sink("process", &format!("loki://{address}?instance=metadata"));
    apply(&cluster.http[0], "/refused", &app(&format!("echo {REFUSED}; exec sleep 1000")));
    let first = eventually("the line is sent", || requests.lock().unwrap().first().cloned());
    let stream = &serde_json::from_str::<Value>(&first.1).unwrap()["streams"][0];
    assert!(
        stream["stream"]["instance"].is_null() && stream["values"][0][2]["instance"].is_string(),
        "{stream}"
    );
    apply(&cluster.http[0], "/other", &app("echo last; exec sleep 1000"));
    loki_lines(&requests);
}

#[test]
fn loki_gets_distinct_times_for_equal_lines() {
    let (address, requests) = start_server(false);
    let cluster = with_sink("process", &format!("loki://{address}"));
    apply(&cluster.http[0], "/same", &app("printf 'a\\na\\na\\na\\na\\nlast\\n'; exec sleep 1000"));
    let times: Vec<u64> = loki_lines(&requests).into_iter().map(|(at, _)| at).collect();
    assert!(times.is_sorted() && BTreeSet::from_iter(&times).len() == 6, "{times:?}");
}

#[test]
fn loki_gets_tenant_and_decoded_password_over_tls() {
    let (address, requests) = start_server(true);
    let url = format!("loki+tls://ann:a%40b@{address}/team-1?ca-file={CERTIFICATE}");
    let cluster = with_sink("process", &url);
    apply(&cluster.http[0], "/web", &app("echo last; exec sleep 1000"));
    loki_lines(&requests);
    let (head, _) = requests.lock().unwrap().remove(0);
    // `ann:a@b` in base64.
    let authorization = "authorization: Basic YW5uOmFAYg==\r\n".to_ascii_lowercase();
    for part in ["post /loki/api/v1/push ", "x-scope-orgid: team-1\r\n", &authorization] {
        assert!(head.contains(part), "{head}");
    }
}

#[test]
fn elasticsearch_gets_host_name_and_for_ecs_no_agent() {
    for (option, agent) in [("", json!("localhost")), ("?schema=ecs", Value::Null)] {
        let (address, requests) = start_server(false);
        let cluster = with_sink("process", &format!("elasticsearch://{address}/apps{option}"));
        apply(&cluster.http[0], "/web", &app("echo last; exec sleep 1000"));
        let (head, body) = eventually("the line arrives", || requests.lock().unwrap().pop());
        let document: Value = serde_json::from_str(body.lines().nth(1).unwrap()).unwrap();
        assert_eq!((&document["host"]["name"], &document["agent"]), (&json!("localhost"), &agent));
        assert!(head.starts_with("post /apps/_bulk?filter_path="), "{head}");
    }
}

#[test]
fn logstash_gets_one_document_per_line() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let cluster = with_sink("process", &format!("logstash://{}", listener.local_addr().unwrap()));
    apply(&cluster.http[0], "/web", &app("echo first; echo last; exec sleep 1000"));
    let mut text = String::new();
    eventually("both lines arrive", || {
        text += &std::io::read_to_string(listener.accept().ok()?.0).unwrap();
        text.contains("last").then_some(())
    });
    let documents = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let fields: Vec<Value> =
        documents.map(|it| json!([it["app"], it["host"]["name"], it["message"]])).collect();
    assert_eq!(fields, [json!(["/web", "localhost", "first"]), json!(["/web", "localhost", "last"])]);
}

#[test]
fn sends_nothing_to_server_with_unknown_certificate() {
    let (address, requests) = start_server(true);
    let cluster = with_sink("process", &format!("elasticsearch+tls://{address}/apps"));
    apply(&cluster.http[0], "/web", &app("echo last; exec sleep 1000"));
    cluster.agents[0].as_ref().unwrap().wait_for_text("TLS handshake failed");
    assert_eq!(*requests.lock().unwrap(), []);
}

#[test]
fn rejects_unusable_ca_file() {
    let dir = tempfile::tempdir().unwrap();
    for (url, expected) in [
        ("loki://127.0.0.1:1?ca-file=tests/it/localhost.pem", "ca-file needs TLS"),
        ("loki+tls://127.0.0.1:1?ca-file=Cargo.toml", "cannot read a certificate"),
    ] {
        let flags = ["--log-sink", url, "--data-dir", dir.path().to_str().unwrap()];
        let output = platformd(&[&["agent"], flags.as_slice()].concat()).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && text.contains(expected), "{text}");
    }
}
