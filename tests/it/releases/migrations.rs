//! The releases, migrations and recoveries of a release go on where they were. Needs node-a, which has their volumes.

use super::GROUPS;
use super::cluster::RecordedCluster;
use crate::spawned::eventually;

/// `groups` have the projects of `store_migrations` in `record.py`.
pub fn check(cluster: &RecordedCluster, groups: &[&str]) {
    for group in groups {
        // The return of the agent repeats neither a finished migration nor a failed one.
        let (failed, recovered) = (format!("/{group}/failed"), format!("/{group}/recovered"));
        assert_eq!(status(cluster, &failed).unwrap(), "failed");
        assert_eq!(status(cluster, &recovered).unwrap(), "finished");
        assert_eq!((runs(cluster, &failed), runs(cluster, &recovered)), (0, 0));

        let held = format!("/{group}/held");
        assert_eq!((status(cluster, &held).unwrap().as_str(), runs(cluster, &held)), ("pending", 0));
        cluster.run(&["start", &format!("{held}/db")]);
        eventually(&format!("the migration of {held} runs on the recovered volume"), || {
            (runs(cluster, &held) == 1 && status(cluster, &held)? == "finished").then_some(())
        });
        cluster.run(&["wait", &held]);
    }
    for group in GROUPS {
        // The release that was rolled back still has its files.
        let project = cluster.get(&format!("/v1/projects/{group}%2Fshop")).unwrap();
        let release = project["releases"][1]["number"].to_string();
        let preview = cluster.run(&["rollback", &format!("{group}/shop"), "--to", &release, "--dry-run"]);
        let preview = String::from_utf8(preview).unwrap();
        assert!(preview.contains(&format!("/{group}/shop/web: would be changed")), "{preview}");
    }
}

/// That of the project's migration.
fn status(cluster: &RecordedCluster, project: &str) -> Option<String> {
    let list = cluster.get(&format!("/v1/apps?app={project}/migrate"))?;
    list["apps"][0]["status"].as_str().map(str::to_owned)
}

/// How often node-a has started the project's migration in this test.
fn runs(cluster: &RecordedCluster, project: &str) -> usize {
    let is_start =
        |line: &&str| line.contains("task started") && line.contains(&format!("{project}/migrate"));
    cluster.output("node-a").lines().filter(is_start).count()
}
