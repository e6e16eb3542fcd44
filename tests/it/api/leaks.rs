//! What must reach neither another scope nor a removed agent.

use platformd::domain::{AgentId, AppId, Level, Scope};
use platformd::state::event::{AppEvent, AppEventKind};
use platformd::state::{Command, DeploymentOutcome, Event};
use serde_json::json;

use super::leader::Leader;

#[tokio::test(start_paused = true)]
async fn event_of_a_rollback_names_no_app_of_another_scope() {
    for (other, is_named) in [("/shop/db", true), ("/bank/db", false)] {
        let leader = Leader::start(Level::LATEST).await;
        // The other app has never run, so the rollback leaves it out, and says why.
        let apps = |cpus: u32| {
            json!([{"id": "/shop/web", "cmd": "serve", "cpus": cpus, "upgradeStrategy": {"deadlineSeconds": 30}},
                {"id": other, "cmd": "serve", "cpus": 100 + cpus}])
        };
        for app in apps(1).as_array().unwrap() {
            leader.api.post("/v2/apps", app.clone()).await.expect_status(201);
        }
        leader.pass(10).await;
        leader.api.put("/v2/apps?force=true", apps(100)).await.expect_status(200);
        leader.pass(40).await;
        let (state, app) = (leader.api.state(), AppId::parse("/shop/web").unwrap());
        let failure = state.ended_deployments.values().find_map(|ended| match &ended.outcome {
            DeploymentOutcome::Failed { reason } => Some(reason.as_str().into()),
            _ => None,
        });
        let (version, change) = (state.apps.get(&app).unwrap().version, AppEventKind::Updated);
        let event = Event::App(AppEvent { app, change, version, user: None, origin: None, failure }.into());
        assert!(format!("{event:?}").contains(other), "{event:?}");
        let scoped = event.within(&Scope::parse("/shop").unwrap(), &state).unwrap();
        assert_eq!(format!("{scoped:?}").contains(other), is_named, "{scoped:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn clock_that_is_set_back_does_not_prolong_the_previous_peer_key() {
    // Logs of the earlier level are replayed as they were.
    for (level, expected_minutes) in [(Level::V0_3, 5), (Level::V0_4, 20)] {
        let leader = Leader::start(level).await;
        leader.api.agent("gone");
        leader.api.record(Command::RemoveAgent { agent: AgentId::new("gone") });
        leader.jump(20 * 60 + 10);
        leader.api.put("/v1/kv/time", json!(1)).await.expect_status(200);
        leader.jump(-15 * 60);
        leader.pass(3).await;
        let (_, removed_at) = leader.api.state().agent_removals.unwrap();
        assert_eq!(leader.now().since(removed_at).as_secs() / 60, expected_minutes);
    }
}
