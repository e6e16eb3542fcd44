//! Nothing starts empty because its app was deleted or its agent removed, and no only copy expires.

use platformd::domain::{AgentId, Retention, VolumeAction};

use super::*;
use crate::volume_jobs::report;

fn db(instances: u32, directory: &str) -> String {
    let volume = json!({"containerPath": directory, "mode": "RW", "persistent": {"size": 10}});
    json!({"id": "/shop/db", "instances": instances,
        "container": {"type": "DOCKER", "docker": {"image": "db:1"}, "volumes": [volume]}})
    .to_string()
}

impl Shop {
    /// Returns the volumes of the database, which their agent has reported.
    async fn with_database(instances: u32) -> (Self, Vec<InstanceId>) {
        let mut shop = Self::new();
        shop.write("db.json", &db(instances, "data"));
        shop.change("deploy db.json", &[]).await;
        let volumes = shop.volumes();
        report(&mut shop.cluster, "a1", &Vec::from_iter(&volumes));
        (shop, volumes)
    }

    async fn with_project() -> (Self, Vec<InstanceId>) {
        let mut shop = Self::released().await;
        let volumes = shop.volumes();
        report(&mut shop.cluster, "a1", &Vec::from_iter(&volumes));
        (shop, volumes)
    }

    fn volumes(&self) -> Vec<InstanceId> {
        self.cluster.state.persistent_volumes(None).into_iter().map(|it| it.instance).collect()
    }

    /// Runs the cluster for a while, with an agent that renames volumes and has no retention. Returns the number of
    /// database instances.
    fn run_agent(&mut self) -> usize {
        for _ in 0..20 {
            self.cluster.advance_time(Duration::from_secs(2));
            let changes = platformd::planner::recoveries::ended_losses(&self.cluster.state);
            self.cluster.record(changes.into_iter().map(Command::from).collect());
            self.cluster.settle();
            let (state, agent) = (&self.cluster.state, AgentId::new("a1"));
            let left =
                state.volumes_on(&agent).filter_map(|row| match state.volume_action(&agent, &row.instance) {
                    VolumeAction::Keep => Some(row.instance.clone()),
                    VolumeAction::Rename(to) => Some(to),
                    VolumeAction::Release | VolumeAction::Purge => None,
                });
            let left: Vec<InstanceId> = left.collect();
            if state.agents.contains(&agent) {
                report(&mut self.cluster, "a1", &Vec::from_iter(&left));
            }
        }
        self.cluster.state.app_instances(&id("db")).filter(|row| row.is_live()).count()
    }

    /// Whether the database has exactly these volumes of a deleted one.
    fn has_taken_back(&self, earlier: &[InstanceId]) -> bool {
        let mut expected: Vec<_> =
            earlier.iter().map(|it| self.cluster.state.returning_id(&id("db"), it)).collect();
        expected.sort();
        self.cluster.counted_instances("/shop/db") == expected
    }
}

#[tokio::test]
async fn deleted_app_keeps_its_volumes_and_takes_them_back() {
    for (instances, is_stopped_first) in [(1, false), (3, false), (2, true)] {
        let (mut shop, volumes) = Shop::with_database(instances).await;
        shop.change("delete shop/db", &["deploying again takes it back"]).await;
        shop.run_agent();
        shop.expect("status", &["(1 MiB) has no backup, so it stays"]).await;
        if is_stopped_first {
            shop.write("stopped.json", &db(0, "data"));
            shop.change("deploy stopped.json", &[]).await;
        }
        shop.expect("deploy db.json -d", &["gets its earlier volume", "exit 0"]).await;
        assert_eq!(shop.run_agent(), volumes.len());
        assert!(shop.has_taken_back(&volumes) && shop.volumes().len() == volumes.len());
    }
}

#[tokio::test]
async fn app_that_is_deployed_during_its_deletion_waits_for_its_volume() {
    let (mut shop, volumes) = Shop::with_database(1).await;
    shop.expect("delete shop/db -d", &["exit 0"]).await;
    shop.cluster.plan();
    shop.expect("deploy db.json -d --force", &["exit 0"]).await;
    assert_eq!(shop.run_agent(), 1);
    assert!(shop.has_taken_back(&volumes));
}

#[tokio::test]
async fn app_waits_unless_it_can_use_all_its_earlier_volumes() {
    for (definition, reason) in
        [(db(1, "data"), "waits for a choice"), (db(2, "other"), "none of its directories")]
    {
        let (mut shop, volumes) = Shop::with_database(2).await;
        shop.change("delete shop/db", &[]).await;
        shop.write("db.json", &definition);
        shop.expect("deploy db.json --yes -d", &[reason]).await;
        assert_eq!((shop.run_agent(), shop.volumes()), (0, volumes));
        shop.expect("status", &[reason]).await;
        shop.expect("explain shop/db", &[reason]).await;
    }
}

#[tokio::test]
async fn app_waits_for_an_earlier_volume_whose_agent_is_lost() {
    let (mut shop, _) = Shop::with_database(1).await;
    shop.change("delete shop/db", &[]).await;
    shop.cluster.register("a2");
    shop.cluster.mark_unreachable("a1");
    shop.expect("deploy db.json -d", &["which is unreachable"]).await;
    assert_eq!(shop.run_agent(), 0);
    shop.expect("agents remove a1", &["exit 1"]).await;
    shop.expect("agents remove a1 --force", &["waits for its data"]).await;
    assert_eq!(shop.run_agent(), 0);
}

#[tokio::test]
async fn purged_or_discarded_volume_is_not_taken_back() {
    for is_discarded in [false, true] {
        for ((mut shop, volumes), file) in
            [(Shop::with_database(1).await, "db.json"), (Shop::with_project().await, ".")]
        {
            let agent = AgentId::new("a1");
            shop.change(if is_discarded { "delete shop" } else { "delete shop --purge" }, &[]).await;
            if is_discarded {
                assert_eq!(shop.cluster.state.retention(&agent, &volumes[0]), Some(Retention::Unlimited));
                shop.cluster.record(vec![Command::DiscardVolumes {
                    volumes: vec![(agent.clone(), volumes[0].clone())],
                }]);
                assert_eq!(shop.cluster.state.volume_action(&agent, &volumes[0]), VolumeAction::Release);
            }
            shop.change(&format!("deploy {file}"), &[]).await;
            assert_eq!(shop.run_agent(), 1);
            assert!(!shop.volumes().contains(&volumes[0]) && !shop.has_taken_back(&volumes));
        }
    }
}

#[tokio::test]
async fn purge_includes_the_volume_that_a_stopped_app_would_take_back() {
    let (mut shop, _) = Shop::with_database(1).await;
    shop.change("delete shop/db", &[]).await;
    shop.write("db.json", &db(0, "data"));
    shop.change("deploy db.json", &[]).await;
    shop.change("delete shop/db --purge", &["purging volume"]).await;
}

#[tokio::test]
async fn wiped_instance_takes_no_earlier_volume() {
    let (mut shop, volumes) = Shop::with_database(1).await;
    let wipe = Command::SetGoal {
        instances: volumes.clone(),
        goal: platformd::domain::Goal::Decommissioned,
        reason: "wiped".into(),
    };
    shop.cluster.record(vec![wipe]);
    assert_eq!(shop.run_agent(), 1);
    assert!(!shop.has_taken_back(&volumes) && shop.volumes().contains(&volumes[0]));
}

#[tokio::test]
async fn data_of_a_removed_agent_is_awaited_until_its_loss_is_accepted() {
    for ((mut shop, _), owner) in
        [(Shop::with_database(1).await, "/shop/db"), (Shop::with_project().await, "/shop")]
    {
        shop.cluster.record(vec![an_agent("a2").with_proxy().register()]);
        shop.cluster.mark_unreachable("a1");
        let advice = format!("'platformd volumes accept-loss {owner}' starts empty");
        for line in ["agents remove a1 --force", "status", "explain shop/db"] {
            shop.expect(line, &["waits for its data", &advice]).await;
            assert_eq!(shop.run_agent(), 0, "{owner}");
        }
        shop.expect(&format!("volumes accept-loss {owner}"), &["exit 0"]).await;
        assert_eq!(shop.run_agent(), 1, "{owner}");
    }
}

#[tokio::test]
async fn agent_with_data_is_not_removed_before_all_masters_can_wait_for_it() {
    let mut cluster = TestCluster::at_level(Level::V0_4);
    cluster.register("a1");
    cluster.deploy(&crate::volume_jobs::resident());
    cluster.settle();
    cluster.mark_unreachable("a1");
    let api = TestApi::with_state(cluster.state);
    let refusal = api.delete("/v1/agents/a1?force=true").await.text;
    assert!(refusal.contains("level 8"), "{refusal}");
    assert_eq!(api.state().agents.len(), 1);
}
