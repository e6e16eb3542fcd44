//! Certificates of host names on a real master: `platformd cert`, their own authority, and their keys in backups.

use platformd::env::{Clock as _, SystemClock};
use platformd::testkit::has_programs;
use platformd::transport::Authority;
use rustix::process::Signal;

use super::*;
use crate::spawned::{eventually, free_addresses};

#[test]
fn keeps_host_certificates_apart_from_the_api_and_encrypted_in_backups() {
    if !has_programs(&["curl"]) {
        return;
    }
    let home = Home::new();
    let [http, https] = &free_addresses(2)[..] else { unreachable!() };
    let start = |dir: &str, flags: &str| {
        let master = home.start(&format!(
            "master --data-dir {dir} --http {http} --https {https} --cluster 127.0.0.1:0 --dns off {flags}"
        ));
        master.wait_for_text("certificate authority loaded");
        master
    };
    let run = |line: &str| home.run(&format!("{line} --url http://{http}"));
    let list = || Some(run("cert list")).filter(|ended| ended.0 == 0).map(Ended::ok);
    let has_clear_key = || {
        run("backup save backup").ok();
        String::from_utf8_lossy(&std::fs::read(home.path("backup")).unwrap()).contains("PRIVATE KEY")
    };
    let master = start("first", "");
    run("ca --hosts").fails(1, "Give an app a host name");
    let hosts = r#""labels": {"PLATFORMD_0_HOST": "localhost,shop.example.com"}"#;
    home.write(
        "app.json",
        &format!(r#"{{"id": "/shop", "cmd": "true", "instances": 0, "ports": [0], {hosts}}}"#),
    );
    run("deploy app.json --detach").ok();
    eventually("certificates", || list().filter(|list| list.matches("do not trust").count() == 2));

    // A deployer has chosen a name of the master. Whoever trusts the authority of hosts does not trust the API, and the
    // other way round.
    home.write("hosts.pem", &run("ca --hosts").ok());
    assert_eq!(run("ca").ok(), home.read("first/ca.pem"));
    home.curl(&format!("-f --cacert first/ca.pem https://{https}/ping")).ok();
    home.curl(&format!("-f --cacert hosts.pem https://{https}/ping")).fails(60, "certificate");

    let now = std::time::Duration::from_millis(SystemClock.now_millis().try_into().unwrap());
    let own =
        Authority::create("test").unwrap().issue_pem(&["*.example.com".to_owned()], now, now / 100).unwrap();
    home.write("chain.pem", &own.chain);
    home.write("key.pem", &own.key);
    run("cert add chain.pem").fails(2, "pass its file with --key");
    run("cert add chain.pem --key chain.pem").fails(1, "no usable private key");
    run("cert add chain.pem --key missing.pem").fails(2, "missing.pem: cannot read");
    assert!(
        run("cert add chain.pem --key key.pem").ok().starts_with("added a certificate for *.example.com;")
    );
    let listed = list().unwrap();
    assert!(listed.contains("shop.example.com  own (*.example.com)"), "{listed}");
    let metrics = home.curl(&format!("http://{http}/metrics")).ok();
    assert!(metrics.contains("platformd_certificate_expiry_days{source=\"cluster\"} 89."), "{metrics}");
    assert!(has_clear_key());
    master.stop(Signal::TERM);

    let master = start("first", "--cluster-secret-file secret");
    eventually("the keys are encrypted", || list().filter(|_| !has_clear_key()));
    let before = run("cert list -o json").ok();
    master.stop(Signal::TERM);
    assert!(
        home.run("backup restore backup --data-dir second --cluster-secret-file secret")
            .ok()
            .contains("opens")
    );
    let _master = start("second", "--cluster-secret-file secret");
    eventually("a leader", list);
    assert_eq!((run("cert list -o json").ok(), run("ca --hosts").ok()), (before, home.read("hosts.pem")));
    assert_eq!(run("cert delete *.example.com").ok(), "deleted certificate *.example.com\n");
    run("cert delete *.example.com").fails(1, "No certificate was added");
}

#[test]
fn refuses_invalid_acme_settings() {
    let home = Home::new();
    let directory = "--acme-directory https://127.0.0.1:1/directory";
    for (flags, problem) in [
        (directory.to_owned(), "no effect without --acme-email"),
        (format!("{directory} --acme-email ops"), "expected one address"),
        (format!("{directory} --acme-email a@example.com,b@example.com"), "expected one address"),
        ("--acme-email a@example.com --acme-directory http://127.0.0.1:1".to_owned(), "starts with https://"),
        (
            format!("{directory} --acme-email a@example.com --acme-ca-file secret"),
            "--acme-ca-file secret: no certificate",
        ),
    ] {
        home.run(&format!("master --data-dir m --http 127.0.0.1:0 --cluster 127.0.0.1:0 --dns off {flags}"))
            .fails(2, problem);
    }
}
