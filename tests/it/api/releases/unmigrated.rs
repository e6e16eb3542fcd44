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
    let (mut shop, _) = failed_shop("").await;
    shop.change("deploy .", &[]).await;
    shop.begin(3).await;
    shop.settle(Some("migrate"));
    shop.change("rollback shop/web --to 1", &[]).await;
    shop.change("rollback shop/web --to 2", &[]).await;
    assert_eq!(shop.tags(), ["web:2"; 2]);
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
async fn takes_no_migration_for_done_that_has_failed() {
    let (mut shop, version) = failed_shop("").await;
    for path in ["/v2/groups/shop", "/v2/apps/shop/migrate"] {
        shop.put_version(path, version, 422).await;
    }
    shop.expect("rollback shop/migrate --to 2 -d", &["a rollback would not run it", "exit 1"]).await;
    shop.begin(2).await;
    shop.settle(None);

    shop.release(3, "").await;
    shop.put_version("/v2/groups/shop", version, 200).await;
    (0..10).for_each(|_| shop.step());
    assert_eq!(shop.live("migrate"), []);
    shop.settle(None);
    assert_eq!(shop.tags(), ["web:2"; 2]);
}

#[tokio::test]
async fn remembers_a_migration_that_the_rollback_of_its_release_has_deleted() {
    let mut shop = Shop::of("  web: {image: 'web:$TAG', restart: always}");
    shop.release(1, "").await;
    shop.define(
        "  migrate: {image: 'migrate:2'}
  web: {image: 'web:$TAG', restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}",
    );
    shop.begin(2).await;
    let version = shop.version("web");
    shop.change("rollback shop", &[]).await;
    assert!(!shop.has("migrate"));
    shop.expect("rollback shop/web --to 2 -d", &[REFUSAL, "exit 1"]).await;
    shop.put_version("/v2/groups/shop", version, 422).await;
}

#[tokio::test]
async fn undoing_an_undo_does_not_repeat_the_run_that_it_has_stopped() {
    let mut shop = migrating_shop("").await;
    let (api, deployment) = (shop.api(), shop.cluster.state.deployments.values().next().unwrap().id.clone());
    api.delete(&format!("/v2/deployments/{deployment}?accept=interruptsMigration")).await.expect_status(200);
    shop.cluster.state = (*api.state()).clone();
    shop.step();
    assert!(shop.is_stopping("migrate"));
    shop.undo().await;
    assert_eq!(
        (shop.tags(), shop.cluster.state.order.runs_of(&id("migrate")).len()),
        (["web:1"; 2].map(String::from), 2)
    );
}

#[tokio::test]
async fn undoing_the_next_release_does_not_restore_a_failed_migration() {
    let mut shop = migrating_shop("").await;
    shop.cancel().await;
    shop.run_with(&[("web:2", 1)]);
    shop.edit(3, "DB=3");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.undo().await;
    assert_eq!(shop.tags(), ["web:1"; 2]);
}

#[tokio::test]
async fn undoing_a_rollback_does_not_start_the_version_that_lacks_its_migration() {
    let mut shop = shop_before_migration().await;
    shop.expect("rollback shop -d", &["exit 0"]).await;
    shop.undo().await;
    assert_eq!(shop.tags(), ["web:1"; 2]);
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
    let mut shop = Shop::new();
    shop.add_services(&NEW_SERVICE.replace("image: new", "image: 'new:$TAG', volumes: ['data:/data']"));
    shop.release(1, "").await;
    shop.change("stop shop/new", &[]).await;
    shop.begin(2).await;
    (0..10).for_each(|_| shop.step());
    shop.change("rollback shop", &[]).await;
    assert_eq!(shop.spec("new").image(), Some("new:1"));
}

#[tokio::test]
async fn project_does_not_restore_a_migration_that_a_cancel_has_skipped() {
    let mut shop = shop_before_migration().await;
    shop.cancel().await;
    shop.write("worker.yaml", &format!("name: shop\nservices:\n{WORKER}"));
    shop.change("deploy worker.yaml", &["Release 3"]).await;
    shop.release(4, "DB=2").await;
    shop.change("rollback shop", &["/shop/migrate is not rolled back", "/shop/web is not rolled back"]).await;
    assert_eq!(shop.tags(), ["web:4"; 2]);
}

#[tokio::test]
async fn start_after_a_rollback_does_not_run_the_earlier_version_of_a_stopped_migration() {
    for has_failed in [true, false] {
        let mut shop = migrating_shop("").await;
        shop.cancel().await;
        shop.run_with(&[("web:2", i32::from(has_failed))]);
        if !has_failed {
            shop.change("stop shop/migrate", &[]).await;
        }
        shop.change("stop shop", &[]).await;
        shop.change("rollback shop --to 1", &["but does not run"]).await;
        shop.change("start shop", &[]).await;
        assert_eq!(shop.started("migrate"), [], "{has_failed}");
        assert_eq!((shop.tags(), shop.live("web").len()), (["web:1"; 2].map(String::from), 1));
    }
}

#[tokio::test]
async fn stopped_service_goes_back_to_a_version_that_has_worked_after_its_migration_was_repaired() {
    let mut shop = Shop::new();
    let services = |migration: u32| {
        format!(
            "  migrate: {{image: 'migrate:{migration}'}}
  web: {{image: 'web:$TAG', restart: always, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
        )
    };
    shop.define(&services(1));
    shop.begin(1).await;
    shop.run_with(&[("migrate:1", 1)]);
    shop.define(&services(2));
    shop.release(1, "").await;
    shop.release(2, "").await;
    for command in ["stop shop", "rollback shop", "start shop"] {
        shop.change(command, &[]).await;
    }
    assert_eq!((shop.spec("web").image(), shop.live("web").len()), (Some("web:1"), 1));
}

#[tokio::test]
async fn deleted_service_does_not_return_without_its_migration() {
    let (mut shop, _) = failed_shop(NEW_SERVICE).await;
    let version = shop.version("web");
    shop.change("rollback shop", &[]).await;
    shop.put_version("/v2/groups/shop", version, 422).await;

    let mut shop = migrating_shop(NEW_SERVICE).await;
    shop.expect("rollback shop -d", &["exit 0"]).await;
    shop.undo().await;
    assert!(!shop.has("new"));
}

#[tokio::test]
async fn stopped_migration_does_not_get_a_version_that_has_not_succeeded() {
    let (mut shop, _) = failed_shop("").await;
    shop.change("stop shop/migrate", &[]).await;
    shop.expect("rollback shop/migrate --to 2 -d", &["a rollback would not run it", "exit 1"]).await;
}
