//! `restart`, `depends_on`, `container_name` and `replicas`.

use platformd::domain::{DataVerdict, Exit, TaskStatus};
use platformd::state::InstanceRow;

use super::*;

const CHECK: &str = "healthcheck: {test: 'true', interval: 1s}";

impl Shop {
    pub(super) fn of(services: &str) -> Self {
        let shop = Self::new();
        shop.define(services);
        shop
    }

    pub(super) fn define(&self, services: &str) {
        self.write("compose.yaml", &format!("name: shop\nvolumes: {{data: {{}}}}\nservices:\n{services}\n"));
    }

    pub(super) async fn begin(&mut self, tag: u32) -> String {
        self.edit(tag, "");
        self.expect("deploy . -d", &["exit 0"]).await
    }

    pub(super) fn live(&self, service: &str) -> Vec<InstanceRow> {
        self.cluster.state.app_instances(&id(service)).filter(|row| row.is_live()).cloned().collect()
    }

    pub(super) fn end(&mut self, row: &InstanceRow, state: TaskState, code: i32) {
        let was_ready = row.task.as_ref().unwrap().ready_at.is_some();
        self.end_with(
            row,
            state,
            code,
            if was_ready { DataVerdict::Changed } else { DataVerdict::Unchanged },
        );
    }

    /// The verdict is reported only for a task that its agent has to watch.
    pub(super) fn end_with(&mut self, row: &InstanceRow, state: TaskState, code: i32, verdict: DataVerdict) {
        let data_verdict = self.cluster.state.data_trial(row).map(|_| verdict);
        let task = row.task.clone().unwrap();
        let exit = Some(Exit { code: Some(code), ..Exit::default() });
        let status =
            TaskStatus { exit, data_verdict, ..TaskStatus::new(state, self.cluster.state.now, "it exited") };
        self.cluster
            .record(vec![Command::RecordStatuses { agent: task.agent, statuses: vec![(task.id, status)] }]);
    }

    /// Lets two minutes pass, in which the tasks of each image exit with its code. Returns how many did.
    pub(super) fn run_with(&mut self, exits: &[(&str, i32)]) -> Vec<usize> {
        let mut counts = vec![0; exits.len()];
        for _ in 0..60 {
            self.step();
            let state = self.cluster.state.clone();
            for row in state.instances.values().filter(|row| row.is_live()) {
                let image = state.app_version_of(row).unwrap().spec.image();
                let Some(at) = exits.iter().position(|exit| Some(exit.0) == image) else { continue };
                self.end(
                    row,
                    if exits[at].1 == 0 { TaskState::Finished } else { TaskState::Failed },
                    exits[at].1,
                );
                counts[at] += 1;
            }
            self.cluster.apply_agent_updates();
        }
        assert!(self.cluster.state.deployments.is_empty(), "{:#?}", self.cluster.state.deployments);
        counts
    }

    pub(super) fn step(&mut self) {
        self.cluster.advance_time(Duration::from_secs(2));
        self.cluster.plan();
        self.cluster.place();
    }
}

#[tokio::test]
async fn runs_a_failed_command_as_often_as_restart_says_and_releases_the_rest() {
    for (restart, runs, volume) in [("no", 1, ""), ("no", 1, "'data:/data'"), ("on-failure:4", 5, "")] {
        let mut shop = Shop::of(&format!(
            "  seed: {{image: 'seed:$TAG', restart: '{restart}', volumes: [{volume}], {CHECK}}}
  web: {{image: 'web:$TAG', ports: ['80'], depends_on: [seed]}}"
        ));
        shop.begin(1).await;
        assert_eq!(shop.run_with(&[("seed:1", 0)]), [1]);
        for tag in [2, 2, 3] {
            shop.begin(tag).await;
            assert_eq!(shop.run_with(&[("seed:1", 0), (&format!("seed:{tag}"), 1)]), [0, runs]);
            assert_eq!(shop.spec("web").image().unwrap(), format!("web:{tag}"));
            shop.expect("ps shop/seed", &["The last run of /shop/seed has failed"]).await;
            shop.expect("releases shop", &["current, seed failed"]).await;
            shop.expect(
                "deploy . --dry-run",
                &["/shop/seed: would run again, since its last run has failed"],
            )
            .await;
        }
    }
}

#[tokio::test]
async fn runs_no_finished_command_again_in_an_automatic_rollback() {
    let mut shop = Shop::of(
        "  seed: {image: 'seed:$TAG', volumes: ['data:/data']}\n  web: {image: 'web:$TAG', ports: ['80']}",
    );
    shop.begin(1).await;
    shop.run_with(&[("seed:1", 0)]);
    shop.begin(2).await;
    assert_eq!(shop.run_with(&[("seed:1", 0), ("seed:2", 1)])[0], 0);
    assert_eq!(shop.spec("seed").image(), Some("seed:1"));
}

#[tokio::test]
async fn server_with_a_limit_survives_reboots_and_bad_releases_but_not_its_crashes() {
    let mut shop = Shop::of("  db: {image: 'db:$TAG', restart: 'on-failure:1', volumes: ['data:/data']}");
    shop.release(1, "").await;
    shop.begin(2).await;
    assert_eq!(shop.run_with(&[("db:2", 1)]), [2]);
    assert_eq!(shop.spec("db").image(), Some("db:1"));
    for (state, live) in
        [(TaskState::Lost, 1), (TaskState::Killed, 1), (TaskState::Failed, 1), (TaskState::Failed, 0)]
    {
        shop.end(&shop.live("db")[0], state, 255);
        shop.run_with(&[]);
        assert_eq!(shop.live("db").len(), live, "{state:?}");
    }
    shop.expect("status", &["/shop/db", "it exited"]).await;
    shop.release(1, "").await;
    assert_eq!(shop.live("db").len(), 1);
}

#[tokio::test]
async fn starts_nothing_that_needs_the_health_of_an_ended_service() {
    let mut shop = Shop::of(&format!(
        "  db: {{image: db, restart: 'no', {CHECK}}}
  plain: {{image: web, depends_on: [db]}}
  strict: {{image: web, depends_on: {{db: {{condition: service_healthy}}}}}}"
    ));
    shop.begin(1).await;
    assert_eq!(shop.run_with(&[("db", 0)]), [1]);
    assert_eq!(["plain", "strict"].map(|it| shop.started(it).len()), [1, 0]);
    shop.release(1, "").await;
    assert_eq!(["db", "strict"].map(|it| shop.live(it).len()), [1, 1]);
}

#[tokio::test]
async fn plain_dependency_waits_for_the_start_and_a_migration_for_limited_time() {
    let mut shop = Shop::of(&format!(
        "  db: {{image: db, volumes: ['data:/data'], {CHECK}}}
  init: {{image: web, depends_on: [db]}}
  once: {{image: web, restart: 'no', depends_on: [db]}}
  migrate: {{image: web, depends_on: [db]}}
  web: {{image: web, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
  strict: {{image: web, depends_on: {{db: {{condition: service_healthy}}}}}}"
    ));
    let output = shop.begin(1).await;
    assert!(output.contains("compose.yaml:7: db: migrate ") && output.contains("up to 300 s"), "{output}");
    let after = |shop: &mut Shop, seconds| {
        (0..seconds / 2).for_each(|_| shop.step());
        ["init", "once", "migrate", "web", "strict"].map(|it| shop.started(it).len())
    };
    assert_eq!(after(&mut shop, 10), [0; 5]);
    shop.cluster.start_unready(&shop.live("db")[0].id);
    assert_eq!(after(&mut shop, 2), [1, 0, 0, 0, 0]);
    assert_eq!(after(&mut shop, 290), [1, 1, 0, 0, 0]);
    assert_eq!(after(&mut shop, 10), [1, 1, 1, 0, 0]);
    shop.end(&shop.live("migrate")[0], TaskState::Finished, 0);
    assert_eq!(after(&mut shop, 2), [1, 1, 1, 1, 0]);
    shop.settle(None);
    assert_eq!(after(&mut shop, 2), [1; 5]);
}

#[tokio::test]
async fn named_container_never_runs_twice() {
    let mut shop = Shop::of("  bot: {image: 'bot:$TAG', container_name: bot, restart: always}");
    shop.release(1, "").await;
    let watch = |shop: &mut Shop| {
        for _ in 0..400 {
            shop.step();
            assert!(shop.live("bot").len() <= 1);
            shop.cluster.apply_agent_updates();
        }
        shop.started("bot")
    };
    let first = shop.started("bot");
    shop.begin(2).await;
    let second = watch(&mut shop);
    assert_ne!(first, second);
    shop.cluster.record(["a2", "a3", "a4"].map(|name| an_agent(name).with_proxy().register()).into());
    shop.cluster.mark_unreachable("a1");
    assert_eq!(watch(&mut shop), second);
    shop.begin(3).await;
    assert_eq!(watch(&mut shop), second);
}

#[tokio::test]
async fn number_of_replicas_goes_with_its_key_and_a_scaled_one_stays() {
    let mut shop = Shop::of("  web: {image: web, scale: 2}");
    shop.release(1, "").await;
    shop.define("  web: {image: web}");
    shop.release(1, "").await;
    assert_eq!(shop.live("web").len(), 1);
    shop.change("scale shop/web 3", &[]).await;
    shop.release(1, "").await;
    assert_eq!(shop.live("web").len(), 3);
}

#[tokio::test]
async fn warns_at_the_line_of_each_key_without_effect() {
    let keys = [
        "annotations: {a: b}",
        "develop: {watch: [{path: ., action: rebuild}]}",
        "logging: {options: {max-size: 1g}}",
        "ports: ['8000-8005:80']",
        "depends_on: {db: {condition: service_started, restart: true}}",
        "deploy: {update_config: {delay: 10s}}",
    ];
    let plain = "  db: {image: db, restart: always}\n  web:\n    image: web\n    links: [db]";
    assert!(!Shop::of(plain).begin(1).await.contains("compose.yaml:"));
    let output = Shop::of(&format!("{plain}\n    {}", keys.join("\n    "))).begin(1).await;
    (8..14).for_each(|line| assert!(output.contains(&format!("compose.yaml:{line}: ")), "{line}: {output}"));
}

#[tokio::test]
async fn finished_service_starts_when_it_gets_restart_always() {
    let service = |restart| format!("  db: {{image: db, restart: '{restart}', {CHECK}}}");
    let mut shop = Shop::of(&service("no"));
    shop.begin(1).await;
    assert_eq!(shop.run_with(&[("db", 0)]), [1]);
    shop.define(&service("always"));
    shop.release(1, "").await;
    assert_eq!(shop.live("db").len(), 1);
}

#[tokio::test]
async fn advises_no_rollback_for_a_failing_command() {
    let mut shop = Shop::of("  seed: {image: 'seed:$TAG', restart: 'on-failure:4'}");
    shop.begin(1).await;
    shop.run_with(&[("seed:1", 0)]);
    shop.begin(2).await;
    (0..5).for_each(|_| shop.step());
    shop.end(&shop.live("seed")[0], TaskState::Failed, 1);
    let row = shop.cluster.state.apps.get(&id("seed")).unwrap();
    assert!(row.rollout.as_ref().unwrap().failures > 0);
    let change = json!({"app": row.id, "deployment": row.deployment, "version": row.version.to_string()});
    let progress =
        shop.api().post("/v1/progress", json!({"changes": [change]})).await.expect_status(200).json();
    assert!(!progress.to_string().contains("service_down"), "{progress}");
}

pub(super) async fn migrating_shop(new_services: &str) -> Shop {
    let mut shop = Shop::released().await;
    shop.add_services(new_services);
    shop.begin(2).await;
    for _ in 0..10 {
        shop.step();
    }
    let running = shop.live("migrate").remove(0);
    shop.cluster.report_state(&running.id, TaskState::Running);
    shop
}

pub(super) const NEW_SERVICE: &str = "  new: {image: new, restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}\n";

#[tokio::test]
async fn rollback_of_one_service_leaves_the_others_to_their_migration() {
    for (service, code, is_started) in [("migrate", 0, false), ("web", 1, false), ("web", 0, true)] {
        let mut shop = migrating_shop(NEW_SERVICE).await;
        let web = shop.live("web").remove(0).task.unwrap().id;
        let text = shop
            .expect(&format!("rollback shop/{service} -d"), &["/shop/new keeps its new definition"])
            .await;
        assert_eq!(
            text.contains("/shop/migrate is running, and would be stopped"),
            service == "migrate",
            "{text}"
        );
        shop.pass_with_stops_of(&["migrate"]);
        assert_eq!(shop.started("new"), []);
        assert_eq!(shop.run_with(&[("web:2", code)]), [usize::from(service == "web")]);
        assert_eq!(
            (shop.live("web").remove(0).task.unwrap().id, shop.live("new").len()),
            (web, is_started.into())
        );

        shop.release(2, "").await;
        assert_eq!((shop.spec("web").image(), shop.live("new").len()), (Some("web:2"), 1));
        shop.expect("wait shop/migrate", &["finished", "exit 0"]).await;
    }
}

#[tokio::test]
async fn deploy_warns_before_it_aborts_a_migration() {
    let mut shop = migrating_shop("").await;
    let (running, warning) =
        (shop.live("migrate").remove(0), "/shop/migrate is running, and would be stopped");
    assert!(!shop.expect("deploy . --dry-run", &["exit 0"]).await.contains(warning));
    shop.edit(3, "");
    shop.expect("deploy . --dry-run", &[warning]).await;
    let refusal = shop.expect("tty deploy . -d", &["is being changed by deployment", "exit 1"]).await;
    assert!(!refusal.contains(warning), "{refusal}");
    shop.expect("tty deploy . --force -d", &[warning, "[y/N]", "exit 1"]).await;
    shop.expect("deploy . --force -d", &[warning, "exit 0"]).await;
    (0..10).for_each(|_| shop.step());
    assert!(
        shop.live("migrate")
            .iter()
            .all(|row| row.id != running.id || row.task.as_ref().unwrap().is_stopping())
    );
}

#[tokio::test]
async fn rollback_of_one_service_runs_no_migration_that_had_not_begun() {
    let mut shop = Shop::released().await;
    let first_run = shop.started("migrate");
    shop.edit(2, "DB=2");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.change("rollback shop/db", &["/shop/migrate keeps its new definition"]).await;
    assert!(shop.started("migrate").iter().all(|run| first_run.contains(run)));
    shop.expect("wait shop/migrate", &["has not run", "exit 6"]).await;
}

#[tokio::test]
async fn rollback_of_one_service_names_those_whose_upgrade_it_cancels() {
    for (remedy, image) in [("rollback shop", "b:1"), ("rollback shop/b", "b:1"), ("deploy .", "b:2")] {
        let mut shop = Shop::of(&format!(
            "  a: {{image: 'a:$TAG', restart: always, {CHECK}}}
  b: {{image: 'b:$TAG', restart: always, depends_on: {{a: {{condition: service_healthy}}}}}}"
        ));
        shop.release(1, "").await;
        shop.begin(2).await;
        let warning =
            "/shop/b keeps its new definition, but its deployment is cancelled; 'platformd rollback /shop'";
        shop.change("rollback shop/a", &[warning]).await;
        for command in ["wait shop/b", "explain shop/b"] {
            shop.expect(command, &["cancelled", "'platformd rollback /shop/b'"]).await;
        }
        shop.expect("status shop", &["b: 1 desired; its upgrade was cancelled"]).await;
        let remark = "/shop/b does not run its current definition";
        for command in ["ps", "ps shop", "ps shop/b"] {
            shop.expect(command, &[remark]).await;
        }
        shop.expect(&format!("{remedy} -d"), &["exit 0"]).await;
        if image == "b:2" {
            shop.expect("wait shop/b --timeout 1s", &["the deployment continues"]).await;
        }
        shop.settle(None);
        assert!(!shop.cluster.state.is_outdated(&shop.live("b")[0]), "{remedy}");
        assert_eq!(shop.spec("b").image(), Some(image));
        assert!(!shop.expect("ps", &[]).await.contains(remark));
    }
}

#[tokio::test]
async fn aborted_migration_is_not_called_finished() {
    let mut shop = migrating_shop("").await;
    shop.change("rollback shop", &["would be stopped before it has finished"]).await;

    let commands = ["status", "status shop", "explain shop/migrate", "wait shop/migrate"];
    for (command, exit) in commands.into_iter().zip(["exit 0", "exit 0", "exit 0", "exit 6"]) {
        let text = shop.expect(command, &["failed or was aborted", exit]).await;
        assert!(!text.contains("/shop/migrate: finished") && !text.contains("Done"), "{text}");
    }
    shop.release(2, "").await;
    for command in commands {
        assert!(!shop.expect(command, &["exit 0"]).await.contains("aborted"), "{command}");
    }
}

#[tokio::test]
async fn instance_on_an_unreachable_agent_is_not_called_healthy() {
    let mut shop = Shop::of(&format!("  db: {{image: db, restart: always, {CHECK}}}"));
    shop.release(1, "").await;
    assert_eq!(shop.expect("ps shop", &[]).await.matches("1/1").count(), 2);
    shop.expect("ps shop/db", &["healthy"]).await;

    shop.cluster.mark_unreachable("a1");
    assert_eq!(shop.expect("ps shop", &[]).await.matches("0/1").count(), 2);
    assert!(!shop.expect("ps shop/db", &["unreachable"]).await.contains("healthy"));
    // As in Marathon, so that load balancers keep it.
    let task = shop.api().get("/v2/apps/shop/db").await.json()["app"]["tasks"][0].take();
    assert_eq!(task["state"], "TASK_UNREACHABLE");
    assert_eq!(task["healthCheckResults"][0]["alive"], true);
}
