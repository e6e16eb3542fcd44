//! The secrets, keys, logins and backup of a release still open.

use std::fs;

use super::GROUPS;
use super::cluster::RecordedCluster;
use crate::spawned::{eventually, get, platformd};

/// The master decrypts the secrets for new tasks, which print them.
pub fn check_secrets(cluster: &RecordedCluster) {
    for group in GROUPS {
        eventually(&format!("/{group}/site prints its secret"), || {
            let app = cluster.get(&format!("/v2/apps/{group}/site"))?;
            let task = app["app"]["tasks"][0]["id"].as_str()?;
            let output = get(&cluster.api, &format!("/v1/tasks/{task}/logs"))?;
            output.body.contains(&format!("password of {group}")).then_some(())
        });
    }
}

/// A login trusts the cluster's authority, whose key the master has to decrypt, and has a token for one group.
pub fn check_logins(cluster: &RecordedCluster) {
    let file = cluster.path("config/platformd/contexts.json");
    let recorded = fs::read_to_string(&file).unwrap();
    let address = regex::Regex::new(r"127\.0\.0\.1:\d+").unwrap();
    fs::write(&file, address.replace_all(&recorded, cluster.https.as_str()).as_bytes()).unwrap();
    for group in GROUPS {
        let mut ps = platformd(&["ps", "--context", group]);
        let output = ps.env("XDG_CONFIG_HOME", cluster.path("config")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let apps = String::from_utf8(output.stdout).unwrap();
        for listed in GROUPS {
            assert_eq!(apps.contains(&format!("/{listed}/web")), listed == group, "{apps}");
        }
    }
}

/// The backup is restored, and both the cluster secret and the recovery key open its secrets.
pub fn check_backup(cluster: &RecordedCluster) {
    let restore = ["restore", "--data-dir", "restored", "--cluster-secret-file", "cluster.secret"];
    let verify = ["verify", "--recovery-key-file", "recovery.key"];
    for arguments in [restore.as_slice(), verify.as_slice()] {
        let mut command = platformd(&["backup"]);
        let output =
            command.args(arguments).arg("cluster.backup").current_dir(cluster.path("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
