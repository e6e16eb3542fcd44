//! A writer goes back by itself only if its new image has changed no file.

use platformd::domain::{DataVerdict, Exit};

use super::*;

impl Shop {
    fn report_verdict(&self, state: TaskState, data_verdict: Option<DataVerdict>) {
        let task = self.task("db").unwrap();
        let exit = state.is_terminal().then(|| Exit { code: Some(1), ..Exit::default() });
        let status = TaskStatus { data_verdict, exit, ..TaskStatus::new(state, self.now(), "not ready") };
        self.0.record(Command::RecordStatuses { agent: task.agent, statuses: vec![(task.id, status)] });
    }

    fn image_of_db(&self) -> String {
        self.0.state().current(&id("db")).unwrap().spec.image().unwrap().to_owned()
    }
}

#[tokio::test]
async fn writer_that_crashes_goes_back_only_if_no_task_has_changed_a_file() {
    let (unchanged, changed) = (Some(DataVerdict::Unchanged), Some(DataVerdict::Changed));
    for (first, image) in [(unchanged, "db:1"), (changed, "db:2"), (None, "db:2")] {
        let shop = upgrading(db).await;
        shop.report_verdict(TaskState::Failed, first);
        while shop.failures().is_empty() {
            shop.run(&["db"]);
            if shop.failures().is_empty() {
                shop.report_verdict(TaskState::Failed, unchanged);
            }
        }
        assert_eq!(shop.image_of_db(), image, "{first:?}");
        assert_eq!(shop.failures().contains("'platformd rollback /shop/db'"), image == "db:2");
    }
}

#[tokio::test]
async fn writer_that_is_late_waits_for_its_agent_and_runs_on_if_it_has_changed_a_file() {
    for (state, verdict, image) in [
        (TaskState::Failed, DataVerdict::Withdrawn, "db:1"),
        (TaskState::Running, DataVerdict::Changed, "db:2"),
    ] {
        let shop = upgrading(db).await;
        let task = shop.task("db").unwrap().id;
        shop.report("db", TaskState::Running, unhealthy());
        shop.wait(300, &["db"]);
        assert!(shop.failures().is_empty() && !shop.task("db").unwrap().is_stopping());

        shop.report_verdict(state, Some(verdict));
        shop.run(&["db"]);
        expect_part(shop.failures(), "its new instance on a1.local");
        assert_eq!(
            (shop.image_of_db().as_str(), shop.task("db").unwrap().id == task),
            (image, image == "db:2")
        );
    }
}

#[tokio::test]
async fn failed_return_to_the_earlier_image_is_not_called_undone() {
    let shop = upgrading(db).await;
    let first = shop.0.state().apps.get(&id("db")).unwrap().last_good.unwrap().to_string();
    shop.report_verdict(TaskState::Running, Some(DataVerdict::Changed));
    shop.run(&["db"]);
    shop.0.post("/v1/apps/shop/db/rollback", json!({"version": first})).await.expect_status(200);
    let asked = shop.0.state().apps.get(&id("db")).unwrap().version;
    shop.end_pull("db", Ok(ImageDigests::new()));
    while !shop.0.state().deployments.is_empty() {
        shop.fail("db");
    }
    assert_eq!(shop.0.state().apps.get(&id("db")).unwrap().version, asked);
    expect_part(shop.failures(), "has worked in this version");
}

#[tokio::test]
async fn later_failure_returns_to_the_image_that_has_changed_the_data() {
    let shop = upgrading(db).await;
    shop.report_verdict(TaskState::Running, Some(DataVerdict::Changed));
    shop.run(&["db"]);
    shop.deploy(&[db("3")]).await;
    shop.end_pull("db", Ok(ImageDigests::new()));
    shop.start("db");
    shop.report_verdict(TaskState::Failed, Some(DataVerdict::Withdrawn));
    shop.run(&["db"]);
    assert_eq!(shop.image_of_db(), "db:2");
}

#[tokio::test]
async fn writer_goes_back_after_any_failure_with_the_same_image_or_a_stated_rollback() {
    let with_variable = |tag: &str| with(db("1"), "env", json!({"MODE": tag}));
    let stated = |tag: &str| with(db(tag), "upgradeStrategy", json!({"autoRollback": true}));
    for define in [&with_variable as &dyn Fn(&str) -> Value, &stated] {
        let shop = Shop::running(&[define("1")]).await;
        let before = shop.0.state().current(&id("db")).unwrap().spec.clone();
        shop.deploy(&[define("2")]).await;
        shop.end_pull("db", Ok(ImageDigests::new()));
        while shop.failures().is_empty() {
            shop.fail("db");
        }
        assert_eq!(shop.0.state().current(&id("db")).unwrap().spec, before);
    }
}
