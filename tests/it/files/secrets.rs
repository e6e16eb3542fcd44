//! Files with the cluster secret, passwords and registry credentials.

use std::path::Path;

use platformd::api::Credentials;
use platformd::transport::Security;
use rustix::process::Signal;

use super::{Ended, Files, saved_forms};
use crate::spawned::{Process, eventually, free_addresses, http, platformd};

const SECRET: &str = "this-is-only-a-sample-and-not-a-secret-0000\n";
const COMMENT: &str = "# the secret that all masters of this cluster share\n";

/// What 0.1.0 derives from [`COMMENT`], and from [`SECRET`] after a byte order mark.
const COMMENT_KEY: &str = "platformd-agent-1:bFV4mk9ryjEjAk_G7yjE4pTwEtqSeXMFJvD3iGSe9nqubvvH3rbl3C3L5qaeTMq2jejU8_pqI3Ol46vA191m5g";
const MARKED_KEY: &str = "platformd-agent-1:XNPkyVlr7CLcNe7_kG_pV6GvJ78MXdw0594dng_T1ZOX81hADO_BR-xggBsoyNt97TLOKv9JFycJ5P12bLqfZw";

/// `demo:not-a-real-password`
const AUTHORIZATION: &str = "Basic ZGVtbzpub3QtYS1yZWFsLXBhc3N3b3Jk";

/// The agent secret, and the exit code with the notes and errors.
fn derive(content: impl AsRef<[u8]>) -> (String, Ended) {
    let files = Files::new();
    let output =
        platformd(&["secret", "agent", "--cluster-secret-file", &files.write("secret", content)]).output();
    let output = output.unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(!errors.contains("only-a-sample") && !errors.contains("all masters of"), "{errors}");
    (String::from_utf8(output.stdout).unwrap(), Ended(output.status.code().unwrap(), errors))
}

#[test]
fn derives_the_same_keys_as_before_and_names_suspicious_lines() {
    let (plain, ended) = derive(SECRET);
    assert_eq!(ended.expect(0, &[]), "");
    assert_eq!(derive(SECRET.replace('\n', " \r\n")).0, plain);
    let (keys, ended) = derive(format!("\n{COMMENT}{SECRET}"));
    ended.expect(0, &["line 2 looks like a comment, but is used as a secret"]);
    assert_eq!(keys, format!("{COMMENT_KEY}\n{plain}"));
    let (keys, ended) = derive(format!("\u{feff}{SECRET}"));
    ended.expect(0, &["line 1 starts with a byte order mark"]);
    assert_eq!(keys, format!("{MARKED_KEY}\n"));
    derive(format!("{SECRET}# old\n")).1.expect(2, &["line 2 looks like a comment"]);
    derive(b"\xff\xfea\0").1.expect(2, &["UTF-16"]);
    let files = Files::new();
    for (form, bytes) in saved_forms(&format!("{COMMENT}{plain}")) {
        assert!(Security::load_for_agent(Path::new(&files.write("agent", bytes))).is_ok(), "{form}");
    }
}

#[test]
fn reads_passwords_however_they_are_saved() {
    let files = Files::new();
    for (form, bytes) in saved_forms("  # users: 2\ndemo:not-a-real-password\nann:x\n") {
        let credentials = Credentials::load(Path::new(&files.write("credentials", bytes))).unwrap();
        assert_eq!((credentials.authorization(), credentials.warnings()), (AUTHORIZATION, &[][..]), "{form}");
    }
    let credentials = Credentials::parse("ann: hunter2\n\nbob:hunter2 # admin\n").unwrap();
    let [first, second] = credentials.warnings() else { panic!("{:?}", credentials.warnings()) };
    assert!(first.starts_with("line 1") && second.starts_with("line 3"), "{first} {second}");
    assert!(!format!("{first}{second}").contains("hunter2"));
}

#[test]
fn refuses_secret_of_only_comments_unless_the_master_has_run_before() {
    let (files, addresses) = (Files::new(), free_addresses(2));
    let data_dir = files.0.path().join("master");
    let credentials = files.write("credentials", "\u{feff}demo:not-a-real-password \n");
    let start = |secret: &str| {
        let secret = files.write("secret\x1b[2J", secret);
        let listen = ["master", "--http", &addresses[0], "--cluster", &addresses[1], "--dns", "off"];
        let paths = ["--data-dir", data_dir.to_str().unwrap(), "--cluster-secret-file", &secret];
        Process::start(&[&listen[..], &paths, &["--http-credentials", &credentials]].concat())
    };
    let mut new = start(COMMENT);
    assert_eq!(new.wait().code(), Some(2));
    new.wait_for_text("nothing but comments");
    let master = start(SECRET);
    // The second one ends with the blank.
    for authorization in [AUTHORIZATION, "Basic ZGVtbzpub3QtYS1yZWFsLXBhc3N3b3JkIA=="] {
        let get = || http(&addresses[0], "GET", "/v2/apps", &[("Authorization", authorization)], "");
        eventually("the password is accepted", || get().filter(|response| response.status == 200));
    }
    assert_eq!(master.stop(Signal::TERM), Some(0));
    let again = start(COMMENT);
    again.wait_for_text("line 1 looks like a comment");
    again.wait_for_text("master listening");
    assert!(again.text().contains("secret\\u001b[2J"), "the log is escaped: {}", again.text());
}

#[test]
fn reads_registry_credentials_however_they_are_saved() {
    let files = Files::new();
    let check = |bytes: &[u8]| {
        platformd::agent::driver::docker::check_config(Path::new(&files.write("config", bytes)))
    };
    for (form, bytes) in saved_forms("{\n\"auths\": {\"registry.invalid\": {}}\n}\n") {
        assert_eq!(check(&bytes), Ok(()), "{form}");
    }
    let error = check(b"{\n// s3cret\n}").unwrap_err();
    assert!(
        error.contains("line 2") && error.contains("no comments") && !error.contains("s3cret"),
        "{error}"
    );
}
