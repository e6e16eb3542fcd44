//! Checks the promises of `docs/reference/compatibility.md` against what each release wrote and answered.
//!
//! `golden/releases/record.py` records a release. Recordings never change.

mod access;
mod cluster;
mod data;
mod interfaces;
mod projects;

use std::path::{Path, PathBuf};

/// What `record.py` has stored for the first group is in the snapshot, and for the second in the log.
const GROUPS: [&str; 2] = ["snapshot", "log"];

fn recording(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden/releases").join(release).join(file)
}

macro_rules! releases {
    ($($module:ident = $release:literal $(with $projects:ident)?,)*) => {
        const RELEASES: &[&str] = &[$($release),*];
        $(mod $module {
            #[test]
            fn opens_data_and_keeps_api() {
                if !platformd::testkit::has_programs(&["xz"]) {
                    return;
                }
                super::check_data_and_api($release);
            }

            #[test]
            fn keeps_commands_settings_and_metrics() {
                super::interfaces::check_without_cluster($release);
            }

            $(#[test]
            fn opens_projects_images_and_settings() {
                if !platformd::testkit::has_programs(&["xz"]) {
                    return;
                }
                super::$projects::check_projects($release);
            }

            #[test]
            fn restores_backups_of_volumes() {
                if !platformd::testkit::has_programs(&["xz"]) {
                    return;
                }
                super::$projects::check_volume_backups($release);
            })?
        })*
    };
}

releases! {
    fcb3dba = "fcb3dba",
    a0f98b4 = "a0f98b4",
    b97b1a4 = "b97b1a4",
    v0_3_0 = "123edd4" with projects,
}

/// One test, because tasks of the recorded cluster have fixed ids, which name their cgroups. No two recordings share an id.
fn check_data_and_api(release: &str) {
    let mut cluster = cluster::RecordedCluster::open(release);
    data::check_answers(&cluster, release);
    let agent = data::check_agent_returns(&mut cluster);
    if cluster.has_cluster_secret() {
        access::check_secrets(&cluster, &agent);
        access::check_logins(&cluster);
        access::check_backup(&cluster);
    }
    // An empty agent, to which tasks could move.
    cluster.start_agent("node-c");
    interfaces::check_responses(&cluster, release, &agent);
    data::check_upgrade_continues(&mut cluster);
    interfaces::check_routes(&cluster, release, &agent);
}

#[test]
fn checks_every_recorded_release() {
    let entries = std::fs::read_dir(recording("", "")).unwrap().map(|entry| entry.unwrap().path());
    for path in entries.filter(|path| path.join("interfaces.txt").exists()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(RELEASES.contains(&name), "add {name} to releases! in tests/it/releases/mod.rs");
    }
}
