//! Certificates and keys in the forms that OpenSSL, authorities and editors give them.

use platformd::domain::Level;
use platformd::env::Clock as _;
use platformd::state::Command;
use platformd::testkit::has_programs;

use super::Master;
use crate::spawned::{Process, eventually, free_addresses, platformd};

const NEW: &str =
    "openssl req -x509 -nodes -days 2 -subj /CN=a -addext subjectAltName=DNS:a.example,IP:127.0.0.1";

fn shell(master: &Master, script: &str) {
    let output = std::process::Command::new("sh")
        .args(["-ec", script])
        .current_dir(master.files.0.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// With the self-signed certificates `leaf.pem` and `other.pem`, and their keys.
async fn master() -> Master {
    let master = Master::start().await;
    master.api.record(Command::RaiseLevel { level: Level::LATEST });
    let ahead = platformd::env::SystemClock.now_millis() - master.api.clock.now_millis();
    master.api.clock.advance(std::time::Duration::from_millis(u64::try_from(ahead).unwrap() + 3_600_000));
    for name in ["leaf", "other"] {
        shell(
            &master,
            &format!(
                "umask 077; {NEW} -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout {name}.key -out {name}.pem"
            ),
        );
    }
    master
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_pem_however_it_was_pasted() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let master = master().await;
    for script in [
        "printf %s \"$(cat leaf.pem)\" | cat - other.pem leaf.key",
        "cat leaf.pem other.pem leaf.key | tr '\\n' ' '",
        "cat leaf.pem other.pem leaf.key | awk '{ printf \"%s\\\\n\", $0 }'",
        "sed 's/^/  /' leaf.pem other.pem leaf.key",
        "printf 'friendlyName: M\\374ller\\n'; cat leaf.pem other.pem leaf.key",
    ] {
        shell(&master, &format!("({script}) >both.pem"));
        master.run("cert add both.pem", "").await.expect(0, &["a.example"]);
        let stored = format!("{:?}", master.api.state().certificates.own.values().next().unwrap());
        assert_eq!(stored.matches("BEGIN CERTIFICATE").count(), 2, "{script}");
    }
    let both = ["leaf.pem", "leaf.key"]
        .map(|name| std::fs::read_to_string(master.files.0.path().join(name)).unwrap());
    master.run("cert add -", &both.concat()).await.expect(0, &["a.example"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_other_formats_and_damaged_blocks() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let master = master().await;
    for (script, key, part) in [
        ("openssl x509 -in leaf.pem -outform der", "leaf.key", "convert it to PEM"),
        (
            "openssl pkcs12 -export -passout pass: -in leaf.pem -inkey leaf.key",
            "leaf.key",
            "convert it to PEM",
        ),
        ("openssl req -new -key leaf.key -subj /CN=a", "leaf.key", "BEGIN CERTIFICATE"),
        ("openssl crl2pkcs7 -nocrl -certfile leaf.pem", "leaf.key", "BEGIN CERTIFICATE"),
        ("cat leaf.key", "leaf.pem", "BEGIN CERTIFICATE"),
        ("cat leaf.pem; sed 3d other.pem", "leaf.key", "damaged or incomplete"),
        ("cat leaf.pem; sed '1s/^-//' other.pem", "leaf.key", "damaged or incomplete"),
        ("base64 leaf.pem", "leaf.key", "BEGIN CERTIFICATE"),
        ("openssl x509 -in leaf.pem -trustout -addtrust serverAuth", "leaf.key", "BEGIN CERTIFICATE"),
        (
            "cat leaf.pem; openssl pkey -in leaf.key -aes128 -passout pass:word -out locked.key",
            "locked.key",
            "unencrypted",
        ),
        (
            &format!("{NEW} -newkey ec -pkeyopt ec_paramgen_curve:P-521 -keyout large.key"),
            "large.key",
            "P-256 or P-384",
        ),
    ] {
        shell(&master, &format!("({script}) >file"));
        let ended = master.run(&format!("cert add file --key {key}"), "").await;
        assert!(ended.0 != 0 && ended.1.contains(part), "{script}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trusts_a_self_signed_certificate_for_its_own_names_only() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let files = master().await;
    shell(&files, "sed -i 's/^/  /' leaf.key");
    let path = |name: &str| files.files.0.path().join(name).to_str().unwrap().to_owned();
    let [https, cluster] = free_addresses(2).try_into().unwrap();
    let listen = ["master", "--http", "off", "--https", &https, "--cluster", &cluster, "--dns", "off"];
    let _master = Process::start(
        &[
            &listen[..],
            &["--data-dir", &path("data"), "--tls-cert", &path("leaf.pem"), "--tls-key", &path("leaf.key")],
        ]
        .concat(),
    );
    let is_trusted = |address: &str, file: &str| {
        platformd(&["ps", "--url", &format!("https://{address}"), "--ca-file", &path(file)])
            .output()
            .unwrap()
            .status
            .success()
    };
    eventually("the master is trusted", || is_trusted(&https, "leaf.pem").then_some(()));
    assert!(
        !is_trusted(&https, "other.pem") && !is_trusted(&https.replace("127.0.0.1", "localhost"), "leaf.pem")
    );
}
