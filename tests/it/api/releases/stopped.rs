//! A migration that is deployed without instances has not succeeded, although its deployment has.

use super::cancelled::REFUSAL;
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
    for name in ["shop", "shop/migrate"] {
        shop.change(&format!("stop {name}"), &[]).await;
    }
    shop.deploy_json(2).await;
    shop
}

#[tokio::test]
async fn current_release_is_not_restorable_after_its_migration_has_failed() {
    let mut shop = shop_deployed_stopped().await;
    shop.expect("start shop -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    for stop in ["stop shop/web", "stop shop/migrate"] {
        shop.expect("releases shop -o wide", &["current, migrate failed", UNRESTORABLE]).await;
        shop.expect("rollback shop --to 2", &[UNRESTORABLE, "exit 1"]).await;
        shop.change(stop, &[]).await;
    }
    shop.expect("releases shop -o wide", &["current, migrate failed", UNRESTORABLE]).await;

    shop.change("start shop", &[]).await;
    let text = shop.expect("releases shop -o wide", &["current"]).await;
    assert!(!text.contains("failed") && !text.contains(UNRESTORABLE), "{text}");
    shop.deploy_json(3).await;
    shop.change("rollback shop", &["restores release 2"]).await;
    assert_eq!(shop.migration(), ("migrate 2".to_owned(), 1));
}

#[tokio::test]
async fn current_release_is_not_restorable_while_a_service_waits_for_its_stopped_migration() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.change("stop shop", &[]).await;
    shop.define_pair(2, 0, 2);
    shop.change("deploy shop.json", &[]).await;
    shop.expect("rollback shop --to 2", &[UNRESTORABLE, "exit 1"]).await;
    shop.change("start shop", &[]).await;
    shop.expect("rollback shop --to 2 -d", &["nothing to change", "exit 0"]).await;
}

#[tokio::test]
async fn rollback_does_not_show_a_migration_as_finished_that_was_turned_off() {
    let mut shop = Shop::with_releases(&[1, 0, 1]).await;
    shop.change("rollback shop", &["restores release 2", "/shop/migrate is not rolled back"]).await;
    assert_eq!(shop.spec("web").cmd.as_deref(), Some("web 2"));
    assert_eq!(shop.migration(), ("migrate 3".to_owned(), 1));
    shop.define_pair(2, 1, 2);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 0)]), [1]);
}

#[tokio::test]
async fn rollback_warns_of_a_service_that_has_run_without_its_migration() {
    for instances in [[1, 0, 1], [1, 0, 0], [1, 1, 0]] {
        let mut shop = Shop::with_releases(&instances).await;
        for flag in ["--dry-run", "-d"] {
            let text = shop.expect(&format!("rollback shop --to 2 {flag}"), &["exit 0"]).await;
            assert_eq!(text.contains(WITHOUT_MIGRATION), instances[1] == 0, "{instances:?}: {text}");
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
async fn start_says_that_a_failed_migration_does_not_run_again() {
    const NOTE: &str = "/shop/migrate has failed, and does not run again";
    for name in ["shop", "shop/web", "shop/migrate"] {
        let mut shop = Shop::with_releases(&[1, 0]).await;
        shop.change("stop shop", &[]).await;
        let text = shop.expect("start shop -d", &["exit 0"]).await;
        assert!(!text.contains(NOTE), "{text}");
        assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
        shop.expect(&format!("start {name} -d"), &[NOTE, "exit 0"]).await;
        assert_eq!(shop.run_with(&[("migrate", 0)]), [0], "{name}");
    }
}

#[tokio::test]
async fn start_names_the_migration_that_fails() {
    for name in ["shop", "shop/migrate"] {
        let mut shop = Shop::with_releases(&[1, 0]).await;
        let text = shop.follow(&format!("start {name}"), |shop| drop(shop.run_with(&[("migrate", 1)]))).await;
        assert!(text.contains("error: the deployment of /shop/migrate has ended, because its run"), "{text}");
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
async fn migration_that_has_failed_since_is_no_longer_turned_off() {
    let mut shop = Shop::with_releases(&[1, 0]).await;
    shop.expect("start shop/migrate -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.change("stop shop/migrate", &[]).await;
    shop.define_pair(2, 0, 3);
    shop.expect("deploy shop.json -d", &[REFUSAL]).await;
    assert_eq!(shop.spec("web").cmd.as_deref(), Some("web 2"));

    shop.define_pair(3, 0, 3);
    shop.change("deploy shop.json", &[WITHOUT_MIGRATION]).await;
    assert_eq!(shop.started("web").len(), 1);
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
async fn warns_if_a_service_starts_while_its_migration_is_stopped_after_a_failed_release() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.define_pair(2, 1, 2);
    shop.expect("deploy shop.json -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.change("stop shop/migrate", &[]).await;
    shop.change("update shop/web -e TAG=2", &[WITHOUT_MIGRATION]).await;
}

#[tokio::test]
async fn refusal_says_how_to_do_without_a_migration_that_a_service_waits_for() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.change("stop shop", &[]).await;
    shop.define_pair(2, 0, 2);
    shop.change("deploy shop.json", &[]).await;
    let web = json!({"id": "web", "cmd": "web 2", "instances": 1, "dependencies": ["migrate"]});
    let migration = json!({"id": "migrate", "cmd": "migrate 3", "instances": 0, "completion": "required"});
    shop.write("shop.json", &json!({"id": "/shop", "apps": [migration, web]}).to_string());
    shop.expect("deploy shop.json -d", &[REFUSAL, "to do without the migration, delete it"]).await;
    shop.change("delete shop/migrate", &[]).await;
    shop.change("deploy shop.json", &[]).await;
    assert_eq!(shop.started("web").len(), 1);
}

#[tokio::test]
async fn deleting_a_migration_does_not_change_which_releases_are_restorable() {
    for (exit, end) in [(1, "exit 1"), (0, "exit 0")] {
        let mut shop = Shop::with_releases(&[1]).await;
        shop.define_pair(2, 0, 1);
        shop.change("deploy shop.json", &[]).await;
        shop.expect("start shop/migrate -d", &["exit 0"]).await;
        assert_eq!(shop.run_with(&[("migrate", exit)]), [1]);
        shop.change("delete shop/migrate", &[]).await;
        shop.change("rollback shop", &["restores release 1"]).await;
        let text = shop.expect("rollback shop --to 2 -d", &[end]).await;
        assert_eq!(text.contains("has not succeeded"), exit == 1, "{text}");
    }
}

#[tokio::test]
async fn stopped_service_waits_for_a_migration_that_an_earlier_request_has_deployed_stopped() {
    let mut shop = Shop::with_releases(&[1]).await;
    shop.change("stop shop", &[]).await;
    for web in [1, 2] {
        shop.define_pair(2, 0, web);
        shop.change("deploy shop.json", &[]).await;
    }
    shop.expect("start shop/web -d", &[REFUSAL, "exit 1"]).await;
    shop.change("start shop", &[]).await;
    assert_eq!(shop.started("web").len(), 1);
}

#[tokio::test]
async fn rollback_of_a_migration_skips_a_version_that_was_deployed_stopped_and_has_failed() {
    let mut shop = Shop::with_releases(&[1, 0]).await;
    shop.expect("start shop/migrate -d", &["exit 0"]).await;
    assert_eq!(shop.run_with(&[("migrate", 1)]), [1]);
    shop.define_pair(3, 1, 2);
    shop.change("deploy shop.json", &[]).await;
    shop.change("rollback shop/migrate", &[]).await;
    assert_eq!(shop.migration(), ("migrate 1".to_owned(), 1));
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
