//! Secrets after the cluster secret was added, rotated or lost.

use std::fs;
use std::path::Path;

use super::{Cluster, MARKED};
use crate::spawned::{apply, eventually, get};

#[test]
fn app_gets_its_secret_after_save_rotation_loss_of_masters_and_restore() {
    let (mut cluster, old) = Cluster::start_secured();
    cluster.wait_for("/v1/status", "lacksRecoveryKey");
    cluster.expect("status", 0, "until you create a key with 'platformd secret recovery-key'");
    let first_key = cluster.expect("secret recovery-key", 0, "not shown again");
    cluster.write_private("replaced.key", &first_key);
    cluster.expect("secret recovery-key", 1, "--replace");
    cluster.write_private("recovery.key", &cluster.expect("secret recovery-key --replace", 0, ""));
    assert_eq!(cluster.set("/shop/db", MARKED), "");
    apply(&cluster.api, "/shop/api", &cluster.app());
    cluster.take("out", MARKED);
    cluster.expect("wait /shop/api", 0, "");
    cluster.expect("backup save backup", 0, "Saved");
    assert!(!cluster.expect("status", 0, "").contains("recovery-key"));
    let saved = String::from_utf8_lossy(&fs::read(cluster.file("backup")).unwrap()).into_owned();
    assert!(!saved.contains("/shop/api") && !saved.contains("sleep"), "the definition is readable");
    cluster.expect("backup verify backup", 1, "is encrypted");
    cluster.expect("backup verify backup --cluster-secret-file master.secret", 0, "cluster secret opens");

    let new = cluster.new_secret();
    for lines in [&[&*old, &*new][..], &[&*new, &*old], &[&*new]] {
        cluster.reload(lines);
    }
    cluster.master.as_ref().unwrap().wait_for_text("seals=2");
    cluster.start_master();
    cluster.master.as_ref().unwrap().wait_for_text("seals=1");
    cluster.expect("secret list", 0, "encrypted");
    cluster.master = None;
    fs::remove_dir_all(cluster.file("master")).unwrap();

    cluster.expect("backup verify backup --cluster-secret-file master.secret", 1, "or --recovery-key-file");
    cluster.expect("backup verify backup --recovery-key-file recovery.key", 0, "recovery key opens");
    let restore = "backup restore backup --data-dir master";
    for (flags, code, part) in [
        ("--cluster-secret-file master.secret", 1, "no given key opens it"),
        ("--recovery-key-file recovery.key", 1, "pass --cluster-secret-file, too"),
        ("--cluster-secret-file master.secret --recovery-key-file replaced.key", 1, "no given key opens it"),
        ("--cluster-secret-file master.secret --recovery-key-file master.secret", 2, "not a recovery key"),
    ] {
        cluster.expect(&format!("{restore} {flags}"), code, part);
        assert!(!Path::new(&cluster.file("master")).exists());
    }
    let keys = "--cluster-secret-file master.secret --recovery-key-file recovery.key";
    cluster.expect(&format!("{restore} {keys}"), 0, "sealed for the given cluster secret");
    cluster.start_master();
    cluster.expect("brake release", 0, "");
    cluster.expect("restart /shop/api --detach", 0, "");
    cluster.take("out", MARKED);
}

#[test]
fn encrypts_once_there_is_a_cluster_secret_and_keeps_tasks_if_it_is_lost() {
    let mut cluster = Cluster::new();
    cluster.start_master();
    assert!(cluster.set("/shop/db", MARKED).contains("in the clear"));
    let first = cluster.new_secret();
    cluster.write_secrets(&[&first]);
    cluster.start_master();
    cluster.start_agent("process");
    cluster.wait_for("/v1/secrets", "\"encrypted\"");
    cluster.write_private("recovery.key", &cluster.expect("secret recovery-key", 0, ""));
    apply(&cluster.api, "/shop/api", &cluster.app());
    cluster.take("out", MARKED);
    cluster.expect("wait /shop/api", 0, "");
    let task =
        |cluster: &Cluster| get(&cluster.api, "/v2/apps/shop/api").unwrap().json()["app"]["tasks"].clone();
    let before = task(&cluster);

    cluster.master = None;
    let second = cluster.new_secret();
    cluster.reload(&[&second]);
    cluster.start_master();
    cluster.master.as_ref().unwrap().wait_for_text("failed to open the data key");
    cluster.wait_for("/v1/status", "platformd recover --recovery-key-file");
    cluster.expect("secret list", 0, "unreadable");
    assert_eq!(cluster.run(&["secret", "set", "/other"], b"x").0, 1);
    apply(&cluster.api, "/shop/new", &cluster.app());
    cluster.wait_for("/v2/apps/shop/new", "cannot get secret /shop/db: the cluster secret of this master");
    assert_eq!(task(&cluster), before);

    cluster.reload(&[&second, &first]);
    cluster.take("out", MARKED);
    eventually("nothing is locked", || {
        get(&cluster.api, "/v1/status").filter(|it| !it.body.contains("tasks that need"))
    });
    assert_eq!(task(&cluster), before);

    cluster.master = None;
    cluster.write_secrets(&[&cluster.new_secret()]);
    let recover = "recover --data-dir master --yes --cluster-secret-file master.secret";
    cluster.expect(recover, 1, "nothing was changed");
    cluster.expect(&format!("{recover} --recovery-key-file recovery.key"), 0, "Recovered");
    cluster.start_master();
    cluster.expect("secret list", 0, "encrypted");
}
