//! The ports and certificates of a single master.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use platformd::domain::{FileContent, Timestamp};
use platformd::state::{AuthorityRow, Command, LogEntry, Sealed, codec};
use platformd::testkit::has_programs;
use platformd::transport::{AgentSecret, ClusterSecret, Purpose, Security, send_http};
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

use super::Home;
use crate::spawned::{DEADLINE, eventually, free_addresses, get, http};

/// Writes a self-signed certificate to `NAME.pem`, and its key to `NAME.key`.
fn write_certificate(home: &Home, name: &str, last_year: i32) {
    let (key, mut params) =
        (KeyPair::generate().unwrap(), CertificateParams::new(["127.0.0.1".to_owned()]).unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = date_time_ymd(last_year, 1, 1);
    home.write(&format!("{name}.pem"), &params.self_signed(&key).unwrap().pem());
    home.write(&format!("{name}.key"), &key.serialize_pem());
}

#[test]
fn reloads_certificate_files_and_keeps_the_old_pair_if_the_new_is_bad() {
    if !has_programs(&["curl"]) {
        return;
    }
    let home = Home::new();
    for (name, last_year) in [("old", 4000), ("new", 4000), ("expired", 2001)] {
        write_certificate(&home, name, last_year);
    }
    let install =
        |name: &str, part: &str| home.write(&format!("used.{part}"), &home.read(&format!("{name}.{part}")));
    let https = &free_addresses(1)[0];
    let line = format!(
        "master --data-dir m --http off --https {https} --cluster 127.0.0.1:0 --dns off --tls-cert used.pem --tls-key used.key"
    );
    home.run(&line).fails(2, "--tls-cert used.pem: ");
    install("old", "pem");
    install("new", "key");
    home.run(&line).fails(2, "does not belong to the first certificate");
    install("old", "key");
    let master = home.start(&line);
    let serves = |name: &str| home.curl(&format!("-f --cacert {name}.pem https://{https}/ping")).0 == 0;
    eventually("the first certificate", || serves("old").then_some(()));

    install("new", "pem");
    master.wait_for_text("does not belong to the first certificate");
    assert!(serves("old") && !serves("new"));
    install("new", "key");
    eventually("the second certificate", || serves("new").then_some(()));
    install("expired", "pem");
    install("expired", "key");
    master.wait_for_text("has expired");
    assert!(serves("new"));
    home.run(&format!("login https://{https} --ca-file old.pem")).fails(1, "unknown authority");
    home.run(&format!("login https://{https} --ca-file new.pem")).ok();
    // The context has a copy of the file.
    std::fs::remove_file(home.path("new.pem")).unwrap();
    home.run("members list").ok();
}

#[test]
fn rejects_incomplete_settings() {
    let home = Home::new();
    for (flags, error) in [
        ("--http off", "add --https"),
        ("--https 8443", "expected host:port"),
        ("--https 0.0.0.0:1", "--advertise-https"),
        ("--https 0.0.0.0:1 --advertise-https m1:1", "--https \"0.0.0.0:1\": other machines could"),
        ("--https 127.0.0.1:1 --tls-cert a", "without --tls-key"),
        ("--https 127.0.0.1:1 --tls-key a", "without --tls-cert"),
        ("--tls-cert a --tls-key b", "without --https"),
    ] {
        home.run(&format!("master --data-dir m {flags}")).fails(2, error);
    }
}

#[test]
fn serves_both_protocols_and_believes_only_masters_about_clients() {
    if !has_programs(&["curl"]) {
        return;
    }
    let home = Home::new();
    let addresses = free_addresses(3);
    let (plain, https, cluster) = (&addresses[0], &addresses[1], &addresses[2]);
    let master = home.start(&format!(
        "master --data-dir m --http {plain} --https {https} --cluster {cluster} --dns off --max-connections 16 \
         --cluster-secret-file secret --http-hosts *.paas.example"
    ));
    master.wait_for_text("certificate authority loaded");
    let port = https.rsplit_once(':').unwrap().1;
    let by_name = |name: &str| {
        home.curl(&format!(
            "-f --cacert m/ca.pem --resolve {name}:{port}:127.0.0.1 https://{name}:{port}/ping"
        ))
    };
    by_name("localhost").ok();
    by_name("a.paas.example").ok();
    by_name("other.example").fails(60, "other.example");
    home.curl(&format!("-f --tls-max 1.2 --cacert m/ca.pem https://{https}/ping")).ok();
    let misdirected = get(https, "/ping").unwrap();
    assert!(misdirected.status == 400 && misdirected.body.contains("expects HTTPS"), "{misdirected:?}");
    home.run(&format!("ps --url https://{plain} --ca-file m/ca.pem")).fails(1, "does not use TLS");
    home.run(&format!("ps --url {https}")).fails(1, "expects HTTPS");

    // Unfinished handshakes count as connections, and give way to others.
    let mut stalled: Vec<TcpStream> = (0..20).map(|_| TcpStream::connect(https).unwrap()).collect();
    stalled.iter_mut().for_each(|stream| drop(stream.write_all(&[22, 3, 1])));
    by_name("localhost").ok();
    stalled[0].set_read_timeout(Some(DEADLINE)).unwrap();
    let closed = stalled[0].read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(closed, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{closed:?}");

    let forged = [
        ("X-Marathon-Via", "1.1 m:1"),
        ("X-Forwarded-For", "192.0.2.6"),
        ("Sec-Platformd-Host-Checked", "?1"),
    ];
    let flag = r#"{"type":"bool","value":true}"#;
    let recorded = |name: &str| get(plain, &format!("/v1/flags/{name}")).unwrap().body;
    assert_eq!(http(plain, "PUT", "/v1/flags/a", &forged, flag).unwrap().status, 200);
    assert!(recorded("a").contains(r#""clientIp":"127.0.0.1""#), "{}", recorded("a"));
    let foreign = [&forged[..], &[("Origin", "http://other.example")]].concat();
    assert_eq!(http(plain, "PUT", "/v1/flags/a", &foreign, flag).unwrap().status, 403);
    let rebound = "-A Mozilla/5 -H Host:other.example -H Sec-Platformd-Host-Checked:?1 -H X-Marathon-Via:m";
    assert!(home.curl(&format!("{rebound} http://{plain}/v2/apps")).ok().contains("unknown name"));

    let forward = |security: Security| {
        let request = hyper::Request::put("/v1/flags/b").header("content-type", "application/json");
        let request = forged.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let stream = security.dial(cluster, Purpose::Api).await.ok()?.into_stream();
            let response = send_http(stream, request.body(flag.to_owned()).unwrap(), std::future::pending());
            Some(response.await.ok()?.status().as_u16())
        })
    };
    let secret = ClusterSecret::parse(&home.read("secret")).unwrap();
    let of_agents = AgentSecret::parse(&secret.agent_secret().unwrap()).unwrap();
    assert_eq!(forward(Security::off()), None);
    assert_eq!(forward(Security::for_agent(&of_agents).unwrap()), None);
    assert_eq!(forward(Security::for_master(&secret).unwrap()), Some(200));
    assert!(recorded("b").contains(r#""clientIp":"192.0.2.6""#), "{}", recorded("b"));
}

#[test]
fn reads_golden_entry_of_authority() {
    let key = Sealed::Encrypted { key: 7, bytes: FileContent::new(b"key") };
    let authority = Arc::new(AuthorityRow { certificate: "new".to_owned(), key });
    let commands = vec![Command::SetAuthority { expected: Some("old".to_owned()), authority }];
    let golden = include_bytes!("../golden/log/entry-authority.bin");
    let entry = LogEntry { at: Timestamp::from_millis(5), commands };
    assert_eq!(codec::decode::<LogEntry>("entry", golden).unwrap(), entry);
    assert_eq!(codec::encode(&entry), golden);
}
