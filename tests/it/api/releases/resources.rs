//! No figure or decision takes the placeholder of a service without resources for real.

use platformd::domain::{Exit, Load, Scalar, TaskStatus};
use platformd::planner::autoscale;

use super::*;

const SERVICES: &str = "name: shop
services:
  web: {image: 'a:1', restart: always}
  api: {image: 'a:1', restart: always, cpus: 0.5, mem_limit: 128m}
";

impl Shop {
    async fn without_reservations() -> Self {
        let mut shop = Self::new();
        shop.write("compose.yaml", SERVICES);
        shop.change("deploy .", &[]).await;
        shop
    }

    fn percent_at_a_tenth_of_a_core(&self, service: &str) -> Option<u32> {
        let (state, app) = (&self.cluster.state, id(service));
        let tasks = state.app_instances(&app).filter_map(|row| row.task.as_ref());
        let load = Load {
            cpus: tasks.map(|it| (it.id.clone(), Scalar::from_thousandths(100))).collect(),
            ..Load::default()
        };
        autoscale(state, &app, &load, &mut Default::default(), Duration::ZERO)?.0.cpu_percent
    }
}

#[tokio::test]
async fn new_cpu_target_counts_against_the_limit_or_one_core() {
    let mut shop = Shop::without_reservations().await;
    shop.expect("autoscale shop/web --max 4 --cpu 70", &["exit 0"]).await;
    // As 0.3.0 has stored it.
    let mut policy = shop.cluster.state.apps.get(&id("web")).unwrap().autoscaling.unwrap();
    policy.ignores_placeholder = false;
    shop.cluster.record(vec![Command::SetAutoscaling { app: id("web"), policy: Some(policy) }]);
    for (service, target, percent) in [("web", 70, 1000), ("web", 60, 10), ("web", 60, 10), ("api", 70, 20)] {
        shop.expect(&format!("autoscale shop/{service} --max 5 --cpu {target}"), &["exit 0"]).await;
        assert_eq!(shop.percent_at_a_tenth_of_a_core(service), Some(percent), "{service} {target}");
    }
}

#[tokio::test]
async fn kill_for_memory_needs_attention_until_the_limit_is_raised() {
    let mut shop = Shop::without_reservations().await;
    let task = shop.cluster.state.instances.get(&shop.started("api")[0]).unwrap().task.clone().unwrap();
    let exit = Some(Exit { out_of_memory: true, ..Exit::default() });
    let status = TaskStatus { exit, ..TaskStatus::new(TaskState::Failed, shop.cluster.now(), "killed") };
    shop.cluster
        .record(vec![Command::RecordStatuses { agent: task.agent, statuses: vec![(task.id, status)] }]);
    shop.settle(None);
    shop.expect("status shop/api", &["ran out of memory: killed"]).await;
    assert_eq!(shop.expect("status", &[]).await.matches("killed").count(), 1);
    shop.change("restart shop/api", &[]).await;
    shop.expect("status shop/api", &["ran out of memory: killed"]).await;
    shop.change("update shop/api --mem 512", &[]).await;
    assert!(!shop.expect("status shop/api", &["512 MiB"]).await.contains("ran out of memory"));
}

#[tokio::test]
async fn status_shows_limits_instead_of_placeholders() {
    let mut shop = Shop::without_reservations().await;
    shop.expect("status shop/api", &["none reserved\nLimits:       0.5 CPUs, 128 MiB for each instance"])
        .await;
    shop.expect("status shop/web", &["none reserved\nLimits:       none"]).await;
    shop.expect("status", &["CPUs:         0 of "]).await;
}

#[tokio::test]
async fn rebalance_spreads_replicas_that_reserve_nothing() {
    let mut shop = Shop::without_reservations().await;
    shop.cluster.record(vec![an_agent("a2").with_proxy().register()]);
    shop.change("scale shop/web 3", &[]).await;
    shop.expect("rebalance", &["Nothing to move"]).await;
    shop.cluster.record(vec![an_agent("a3").with_proxy().register()]);
    let plan = shop.expect("rebalance", &[" to a3"]).await;
    assert_eq!(plan.matches(" from ").count(), 1, "{plan}");
}
