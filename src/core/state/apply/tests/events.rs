//! The events that commands emit, and their retention in the history.

use std::sync::Arc;

use super::*;
use crate::state::event::{AppEvent, AppEventKind};
use crate::state::history::{NOTABLE_EVENTS_MAX, ROUTINE_EVENTS_MAX};
use crate::state::{EventId, History, Origin};

fn app_events(applied: &Applied) -> Vec<AppEvent> {
    let event = |event: &Event| match event {
        Event::App(event) => Some(AppEvent::clone(event)),
        _ => None,
    };
    applied.events.iter().filter_map(event).collect()
}

fn state(state: TaskState) -> InstanceChange {
    InstanceChange::State { state, message: String::new(), out_of_memory: false, not_started: false }
}

#[test]
fn reports_kind_of_app_change_and_user() {
    let mut test_cluster = TestCluster::default();
    let origin = Some(Arc::new(Origin { user: Some("ann".into()), ..Origin::default() }));
    let mut change = |app: AppBuilder, is_removal: bool| {
        let id = DeploymentId::new(test_cluster.state.index.to_string());
        let state = &test_cluster.state;
        let mut command = if is_removal { app.remove(state, id) } else { app.put(state, id) };
        if let Command::StartDeployment(start) = &mut command {
            start.origin.clone_from(&origin);
        }
        let event = app_events(&test_cluster.record(vec![command])).remove(0);
        assert_eq!((event.app, event.user.as_deref()), (app_id("/web"), Some("ann")));
        event.change
    };
    assert_eq!(change(an_app("/web"), false), AppEventKind::Created);
    assert_eq!(change(an_app("/web").instances(3), false), AppEventKind::Scaled { from: 1, to: 3 });
    assert_eq!(change(an_app("/web").instances(3).cmd("new"), false), AppEventKind::Updated);
    assert_eq!(change(an_app("/web"), true), AppEventKind::Removed);
}

#[test]
fn reports_instance_lifecycle_in_order() {
    let mut test_cluster = TestCluster::with_agents(1);
    test_cluster.put(&an_app("/web").any_ports(1));
    let from = EventId::end_of(test_cluster.state.index);
    let id = test_cluster.run_one("/web");
    test_cluster.report_health(&id, true);
    test_cluster.fail_check_once(&id, "refused");
    decommission(&mut test_cluster, &id);
    test_cluster.report_state(&id, TaskState::Killing);
    test_cluster.report_state(&id, TaskState::Killed);
    let mut changes = Vec::new();
    for past in test_cluster.state.history.after(from) {
        let Event::Instance(event) = past.event else { continue };
        assert_eq!((&event.instance, event.app.as_str()), (&id, "/web"));
        let is_placed = event.change != InstanceChange::Created;
        let place = event.task.as_ref().map(|task| (task.agent.as_str(), task.ports.len()));
        assert_eq!(place, is_placed.then_some(("a1", 1)));
        changes.push(event.change.clone());
    }
    let expected = [
        InstanceChange::Created,
        InstanceChange::Launched,
        state(TaskState::Running),
        InstanceChange::Healthy,
        InstanceChange::CheckFailed { check: 0, cause: "refused".to_owned() },
        InstanceChange::Unhealthy { cause: "refused".to_owned() },
        InstanceChange::Stopping { reason: "test".to_owned() },
        state(TaskState::Killed),
        InstanceChange::Removed,
    ];
    assert_eq!(changes, expected);
}

#[test]
fn reports_unreachable_and_returned_instances() {
    let (mut test_cluster, _) = running(&an_app("/web"));
    let from = EventId::end_of(test_cluster.state.index);
    test_cluster.mark_unreachable("a1");
    test_cluster.record(vec![an_agent("a1").register()]);
    let history = &test_cluster.state.history;
    let events: Vec<String> = history.after(from).map(|past| format!("{:?}", past.event)).collect();
    let parts = ["change: Unreachable", "change: Unreachable", "change: Registered", "change: Reachable"];
    assert_eq!(events.len(), parts.len(), "{events:?}");
    for (event, part) in events.iter().zip(parts) {
        assert!(event.contains(part), "{event}");
    }
}

#[test]
fn limits_notable_and_routine_events_separately() {
    let (mut test_cluster, id) = running(&an_app("/web"));
    test_cluster.report_state(&id, TaskState::Failed);
    let (mut history, index) = (test_cluster.state.history.clone(), test_cluster.state.index);
    let failure = history.after(EventId::default()).last().unwrap();
    let (failure_id, failure) = (failure.id, failure.event.clone());
    assert!(failure.is_notable());
    let routine =
        history.after(EventId::default()).find(|past| !past.event.is_notable()).unwrap().event.clone();
    let count = |history: &History, notable: bool| {
        history.after(EventId::default()).filter(|past| past.event.is_notable() == notable).count()
    };
    for at in 1..=600 {
        history.add(index + at, Timestamp::default(), &vec![routine.clone(); 100]);
    }
    assert_eq!(count(&history, false), ROUTINE_EVENTS_MAX);
    assert!(history.after(EventId::default()).any(|past| past.id == failure_id));
    assert!(history.complete_after() > failure_id.index);
    assert!(history.complete_after() < index + 300);
    for at in 601..=800 {
        history.add(index + at, Timestamp::default(), &vec![failure.clone(); 100]);
    }
    assert_eq!(count(&history, true), NOTABLE_EVENTS_MAX);
    let ids: Vec<EventId> = history.after(EventId::default()).map(|past| past.id).collect();
    assert!(ids.is_sorted());
}

#[test]
fn snapshot_keeps_notable_events_and_reports_missing_ones() {
    let (mut test_cluster, id) = running(&an_app("/web"));
    test_cluster.report_state(&id, TaskState::Failed);
    let state = &test_cluster.state;
    let restored: ClusterState =
        crate::state::codec::decode("state", &crate::state::codec::encode(state)).unwrap();
    assert!(restored == *state);
    let notable = |state: &ClusterState| {
        let events = state.history.after(EventId::default()).filter(|past| past.event.is_notable());
        events.map(|past| (past.id, past.event.clone())).collect::<Vec<_>>()
    };
    assert_eq!(notable(&restored), notable(state));
    assert!(notable(state).len() > 3);
    assert_eq!((state.history.complete_after(), restored.history.complete_after()), (0, state.index));
}

#[test]
fn names_user_in_events_of_later_commands() {
    let (mut test_cluster, _) = running(&an_app("/web"));
    let drain = Command::DrainAgent { agent: AgentId::new("a1"), deadline: None };
    let applied = test_cluster.record(vec![Command::OnBehalfOf { user: "ann".into() }, drain]);
    let [Event::Agent(event)] = applied.events.as_slice() else { panic!("{applied:?}") };
    assert_eq!(event.user.as_deref(), Some("ann"));
}
