//! Rollbacks to a version that was replaced before its migration had succeeded.

use platformd::domain::SpecVersion;

use super::cancelled::shop_before_migration;
use super::lifecycle::{NEW_SERVICE, migrating_shop};
use super::*;

const REFUSAL: &str = "needs a version of its migration /shop/migrate that has not succeeded";

impl Shop {
    fn version(&self, service: &str) -> SpecVersion {
        self.cluster.state.apps.get(&id(service)).unwrap().version
    }

    async fn put_version(&mut self, path: &str, version: SpecVersion, status: u16) {
        let api = self.api();
        api.put(path, json!({"version": version.to_string()})).await.expect_status(status);
        self.cluster.state = (*api.state()).clone();
    }

    /// The images of the definitions.
    fn tags(&self) -> [String; 2] {
        ["migrate", "web"].map(|it| self.spec(it).image().unwrap().to_owned())
    }
}

/// The second release, whose version is returned, has failed in its migration and was rolled back.
async fn failed_shop(new_services: &str) -> (Shop, SpecVersion) {
    let mut shop = migrating_shop(new_services).await;
    let version = shop.version("web");
    assert_eq!(shop.run_with(&[("web:2", 1)]), [1]);
    assert_eq!(shop.tags(), ["web:1"; 2]);
    (shop, version)
}

#[tokio::test]
async fn refuses_the_version_of_a_release_whose_migration_has_failed() {
    let (mut shop, version) = failed_shop("").await;
    for to in [version.to_string(), "2".to_owned()] {
        shop.expect(&format!("rollback shop/web --to {to} -d"), &[REFUSAL, "exit 1"]).await;
    }
    shop.put_version("/v2/apps/shop/web", version, 422).await;

    // The next release may have dropped that migration.
    shop.release(3, "").await;
    shop.expect("rollback shop/web --to 2 -d", &[REFUSAL, "exit 1"]).await;
}

#[tokio::test]
async fn accepts_that_version_once_its_migration_has_succeeded() {
    for repair in ["deploy .", "rollback shop/migrate --to 2"] {
        let (mut shop, _) = failed_shop("").await;
        shop.change(repair, &[]).await;
        shop.begin(3).await;
        shop.settle(Some("migrate"));
        shop.change("rollback shop/web --to 1", &[]).await;
        shop.change("rollback shop/web --to 2", &[]).await;
        assert_eq!(shop.tags(), ["web:2"; 2], "{repair}");
    }
}

#[tokio::test]
async fn accepts_it_only_after_the_end_of_a_migration_that_has_outlived_its_release() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    shop.expect("rollback shop/web -d", &["exit 0"]).await;
    shop.expect("rollback shop/web --to 2 -d", &[REFUSAL, "exit 1"]).await;
    assert_eq!(shop.run_with(&[("web:2", 0)]), [1]);
    shop.change("rollback shop/web --to 2", &[]).await;
    assert_eq!(shop.tags(), ["web:2"; 2]);
}

#[tokio::test]
async fn refuses_the_current_version_while_it_waits() {
    let mut shop = migrating_shop(NEW_SERVICE).await;
    for service in ["web", "new"] {
        shop.expect(&format!("rollback shop/{service} --to 2 -d"), &[REFUSAL, "exit 1"]).await;
    }
}

#[tokio::test]
async fn does_not_choose_a_version_that_was_stopped_while_it_waited() {
    let mut shop = shop_before_migration().await;
    shop.cancel().await;
    shop.change("stop shop/web", &[]).await;
    shop.release(3, "").await;
    shop.change("rollback shop/web", &[]).await;
    assert_eq!(shop.spec("web").image(), Some("web:1"));
}

#[tokio::test]
async fn earlier_version_of_the_group_runs_the_migration_that_has_not_succeeded() {
    for (code, image) in [(0, "web:2"), (1, "web:1")] {
        let (mut shop, version) = failed_shop("").await;
        let web = shop.live("web").remove(0).task.unwrap().id;
        shop.put_version("/v2/groups/shop", version, 200).await;
        (0..10).for_each(|_| shop.step());
        assert_eq!(shop.live("web").into_iter().map(|row| row.task.unwrap().id).collect::<Vec<_>>(), [web]);

        let run = shop.live("migrate").remove(0);
        shop.end(&run, if code == 0 { TaskState::Finished } else { TaskState::Failed }, code);
        shop.settle(None);
        assert_eq!(shop.tags(), [image; 2]);
    }
}

#[tokio::test]
async fn version_of_a_migration_runs_only_if_it_has_not_succeeded() {
    let mut shop = shop_before_migration().await;
    let version = shop.version("migrate");
    shop.cancel().await;
    shop.change("rollback shop/migrate", &[]).await;
    let first = shop.version("migrate");
    for (version, runs) in [(version, [0, 1]), (first, [0, 0]), (version, [0, 0])] {
        shop.put_version("/v2/apps/shop/migrate", version, 200).await;
        shop.step();
        let live = shop.live("migrate").len();
        shop.settle(None);
        assert_eq!([shop.live("migrate").len(), live], runs);
    }
}

#[tokio::test]
async fn undoing_a_rollback_does_not_start_the_version_that_lacks_its_migration() {
    for command in ["rollback shop", "rollback shop/migrate"] {
        let mut shop = shop_before_migration().await;
        shop.expect(&format!("{command} -d"), &["exit 0"]).await;
        let api = shop.api();
        let deployment = &shop.cluster.state.deployments.values().next().unwrap().id;
        api.delete(&format!("/v2/deployments/{deployment}")).await.expect_status(200);
        shop.cluster.state = (*api.state()).clone();
        shop.settle(None);
        assert_eq!(shop.tags(), ["web:1"; 2], "{command}");
    }
}

#[tokio::test]
async fn project_goes_back_without_a_service_that_never_had_its_migration() {
    let new = NEW_SERVICE.replace("image: new", "image: 'new:$TAG'");
    let (mut shop, _) = failed_shop(&new).await;
    shop.add_services(WORKER);
    shop.release(1, "").await;
    shop.add_services(&new);
    shop.release(4, "").await;
    shop.change("rollback shop", &["/shop/new is not rolled back, since its version in release 3"]).await;
    assert_eq!((shop.tags(), shop.spec("new").image()), (["web:1"; 2].map(String::from), Some("new:4")));
}

#[tokio::test]
async fn project_does_not_keep_the_waiting_version_of_a_stopped_writer() {
    let mut shop = Shop::at(Level::LATEST);
    shop.add_services(&NEW_SERVICE.replace("image: new", "image: 'new:$TAG', volumes: ['data:/data']"));
    shop.release(1, "").await;
    shop.change("stop shop/new", &[]).await;
    shop.begin(2).await;
    (0..10).for_each(|_| shop.step());
    shop.change("rollback shop", &[]).await;
    assert_eq!(shop.spec("new").image(), Some("new:1"));
}
