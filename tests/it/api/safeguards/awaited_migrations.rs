//! Instances that start outside of their app's upgrade, while its new version lacks a migration.

use super::*;

impl Shop {
    async fn cancel(&self) {
        let deployment = self.0.state().deployments.values().next().unwrap().id.clone();
        self.0.delete(&format!("/v2/deployments/{deployment}?force=true")).await.expect_status(202);
    }

    /// Those of its live instances.
    fn images(&self, name: &str) -> Vec<String> {
        let (state, app) = (self.0.state(), id(name));
        let live = state.app_instances(&app).filter(|row| row.is_live());
        live.map(|row| state.app_version_of(row).unwrap().spec.image().unwrap().to_owned()).collect()
    }
}

fn release(tag: &str, web: Value) -> [Value; 2] {
    [with(migrate(tag), "dependencies", json!([])), web]
}

#[tokio::test]
async fn additional_and_replaced_instances_get_the_earlier_version_after_a_cancel() {
    let shop = Shop::running(&release("1", dependent("web", "1"))).await;
    shop.deploy(&release("2", with(dependent("web", "2"), "instances", json!(2)))).await;
    shop.start("migrate");
    shop.cancel().await;
    shop.run(&["migrate"]);
    assert_eq!(shop.images("web"), ["web:1"; 2]);

    shop.report("migrate", TaskState::Failed, Vec::new());
    shop.0.delete("/v2/apps/shop/web/tasks?wipe=true").await.expect_status(200);
    shop.run(&[]);
    assert_eq!(shop.images("web"), ["web:1"; 2]);

    shop.deploy(&release("2", dependent("web", "2"))).await;
    shop.run(&[]);
    assert_eq!(shop.images("web"), ["web:2"; 2]);
}

fn resident(tag: &str) -> Value {
    let mut web = dependent("web", tag);
    web["container"]["volumes"] = json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]);
    with(web, "upgradeStrategy", json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0}))
}

#[tokio::test]
async fn instance_with_a_volume_restarts_in_its_version_until_the_migration_has_succeeded() {
    for has_crashed_before in [true, false] {
        let shop = Shop::running(&release("1", resident("1"))).await;
        if has_crashed_before {
            shop.report("web", TaskState::Failed, Vec::new());
        }
        shop.deploy(&release("2", resident("2"))).await;
        shop.start("migrate");
        if !has_crashed_before {
            shop.report("web", TaskState::Failed, Vec::new());
            shop.run(&["migrate"]);
        }
        assert_eq!(shop.images("web"), ["web:1"]);

        shop.report("web", TaskState::Failed, Vec::new());
        shop.run(&[]);
        assert_eq!(
            (shop.images("web"), shop.status("web").await),
            (vec!["web:2".to_owned()], json!("running"))
        );
    }
}

#[tokio::test]
async fn stopped_instance_with_a_volume_waits_for_the_migration_after_a_cancel() {
    let shop = Shop::running(&release("1", resident("1"))).await;
    shop.0.patch("/v2/apps/shop/web", json!({"instances": 0})).await.expect_status(200);
    shop.run(&[]);
    shop.deploy(&release("2", with(resident("2"), "instances", json!(1)))).await;
    shop.start("migrate");
    shop.cancel().await;
    shop.run(&["migrate"]);
    assert_eq!(shop.task("web"), None);

    shop.run(&[]);
    assert_eq!(shop.images("web"), ["web:2"]);
}

#[tokio::test]
async fn deleting_the_migration_ends_the_wait() {
    let shop = Shop::new();
    shop.deploy(&release("1", dependent("web", "1"))).await;
    shop.start("migrate");
    shop.cancel().await;
    shop.run(&["migrate"]);
    assert_eq!(shop.task("web"), None);

    shop.0.delete("/v2/apps/shop/migrate").await.expect_status(200);
    shop.run(&[]);
    assert_eq!(shop.images("web"), ["web:1"]);
}
