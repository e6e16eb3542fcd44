//! A migration that is deployed without instances has not succeeded, although its deployment has.

use super::outcomes::define_in_json;
use super::*;

const UNRESTORABLE: &str = "its migration /shop/migrate has not succeeded";
const WITHOUT_MIGRATION: &str = "/shop/web starts without its migration /shop/migrate";

impl Shop {
    async fn deploy_json(&mut self, tag: u32) {
        define_in_json(self, tag);
        self.change("deploy shop.json", &[]).await;
    }

    /// Only the migration has `instances`.
    fn define_pair(&self, migration: u32, instances: u32, web: u32) {
        let migration = json!({"id": "migrate", "cmd": format!("migrate {migration}"), "instances": instances,
            "container": {"docker": {"image": "migrate"}}, "completion": "required", "upgradeStrategy": {"maxAttempts": 1}});
        let web = json!({"id": "web", "cmd": format!("web {web}"), "dependencies": ["migrate"]});
        self.write("shop.json", &json!({"id": "/shop", "apps": [migration, web]}).to_string());
    }

    /// Each release has this number of instances of the migration, and changes both apps.
    async fn with_releases(instances: &[u32]) -> Self {
        let mut shop = Self::new();
        for (tag, instances) in (1..).zip(instances) {
            shop.define_pair(tag, *instances, tag);
            shop.change("deploy shop.json", &[]).await;
        }
        shop
    }

    fn migration(&self) -> (String, u32) {
        let spec = self.spec("migrate");
        (spec.cmd.unwrap(), spec.instances)
    }
}

/// Release 2 has changed the migration while the whole project was stopped.
async fn shop_deployed_stopped() -> Shop {
    let mut shop = Shop::new();
    shop.deploy_json(1).await;
    // Stopping a project leaves a finished migration as it is.
    for name in ["shop", "shop/migrate", "shop/seed"] {
        shop.change(&format!("stop {name}"), &[]).await;
    }
    shop.deploy_json(2).await;
    shop
}

#[tokio::test]
async fn release_that_was_deployed_stopped_is_restorable_once_its_migration_has_succeeded() {
    let mut shop = shop_deployed_stopped().await;
    shop.expect("start shop -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.expect("releases shop -o wide", &["current, migrate failed", UNRESTORABLE]).await;
    shop.expect("rollback shop --to 2", &[UNRESTORABLE, "exit 1"]).await;

    let mut shop = shop_deployed_stopped().await;
    shop.change("start shop", &[]).await;
    shop.deploy_json(3).await;
    shop.change("rollback shop", &["restores release 2"]).await;
    assert_eq!(shop.migration(), ("migrate 2".to_owned(), 1));
}

#[tokio::test]
async fn rollback_does_not_show_a_migration_as_finished_that_was_turned_off() {
    let mut shop = Shop::with_releases(&[1, 0, 1]).await;
    shop.change("rollback shop", &["restores release 2", "/shop/migrate gets its old definition"]).await;
    assert_eq!(shop.spec("web").cmd.as_deref(), Some("web 2"));
    assert_eq!(shop.migration(), ("migrate 2".to_owned(), 0));
    shop.expect("ps shop", &["stopped"]).await;
}

#[tokio::test]
async fn rollback_warns_of_a_service_that_has_run_without_its_migration() {
    for instances in [[1, 0, 1], [1, 0, 0], [1, 1, 0]] {
        let mut shop = Shop::with_releases(&instances).await;
        for flag in ["--dry-run", "-d"] {
            let text = shop.expect(&format!("rollback shop --to 2 {flag}"), &["exit 0"]).await;
            assert_eq!(text.contains(WITHOUT_MIGRATION), instances == [1, 0, 0], "{instances:?}: {text}");
        }
    }
}

#[tokio::test]
async fn rollback_turns_a_migration_off_again_unless_a_later_one_has_finished() {
    for (instances, command) in [(0, "rollback shop"), (1, "rollback shop"), (0, "rollback shop/migrate")] {
        let mut shop = Shop::with_releases(&[1, 0]).await;
        shop.define_pair(3, instances, 3);
        shop.expect("deploy shop.json -d", &["exit 0"]).await;
        (0..3).for_each(|_| shop.step());
        shop.change(command, &[]).await;
        assert_eq!(shop.migration(), ("migrate 2".to_owned(), 0), "{instances} {command}");
    }
}

#[tokio::test]
async fn start_names_the_migration_that_fails() {
    for name in ["shop", "shop/migrate"] {
        let mut shop = Shop::with_releases(&[1, 0]).await;
        let text = shop.follow(&format!("start {name}"), |shop| drop(shop.run_with(&[("migrate", 1)]))).await;
        assert!(text.contains("error: /shop/migrate was rolled back, because its run"), "{text}");
    }
}

#[tokio::test]
async fn cancel_stops_the_first_start_of_a_migration() {
    for rounds in [0, 3] {
        let mut shop = Shop::with_releases(&[1, 0]).await;
        shop.expect("start shop/migrate -d", &["exit 0"]).await;
        (0..rounds).for_each(|_| shop.step());
        let api = shop.api();
        let start = api.state().deployments.values().next().unwrap().id.clone();
        api.delete(&format!("/v2/deployments/{start}?accept=interruptsMigration")).await.expect_status(200);
        shop.cluster.state = (*api.state()).clone();
        shop.settle(None);
        assert_eq!(shop.migration(), ("migrate 2".to_owned(), 0), "{rounds}");
    }
}

#[tokio::test]
async fn migration_that_was_rolled_back_can_be_turned_off() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.define_pair(2, 1, 2);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.define_pair(2, 0, 2);
    shop.change("deploy shop.json", &[WITHOUT_MIGRATION]).await;
    shop.define_pair(2, 0, 3);
    shop.change("deploy shop.json", &[]).await;
    assert_eq!(shop.spec("web").cmd.as_deref(), Some("web 3"));
}

#[tokio::test]
async fn release_that_has_run_without_its_migration_stays_restorable_if_that_fails_later() {
    let mut shop = Shop::with_releases(&[1, 0]).await;
    shop.expect("start shop/migrate -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.define_pair(3, 0, 3);
    shop.change("deploy shop.json", &[]).await;
    shop.change("rollback shop", &["restores release 2"]).await;
    assert_eq!(shop.migration(), ("migrate 2".to_owned(), 0));
    assert_eq!(shop.spec("web").cmd.as_deref(), Some("web 2"));
}

#[tokio::test]
async fn stopped_service_starts_with_a_warning_if_an_earlier_request_has_turned_its_migration_off() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.change("stop shop", &[]).await;
    for web in [1, 2] {
        shop.define_pair(2, 0, web);
        shop.change("deploy shop.json", &[]).await;
    }
    shop.change("start shop/web", &[WITHOUT_MIGRATION]).await;
    assert_eq!(shop.started("web").len(), 1);
}

#[tokio::test]
async fn rollback_to_a_later_release_does_not_leave_an_earlier_migration_to_run() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.define_pair(2, 1, 2);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.define_pair(3, 0, 3);
    shop.change("deploy shop.json", &[]).await;
    shop.change("rollback shop --to 1", &[]).await;
    shop.change("rollback shop --to 3", &[WITHOUT_MIGRATION]).await;
    assert_eq!(shop.migration(), ("migrate 3".to_owned(), 0));

    shop.expect("update shop/web -e X=1 -d", &[WITHOUT_MIGRATION, "exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 0)]), [0]);
    shop.expect("wait shop", &["/shop/migrate", "exit 6"]).await;
}
