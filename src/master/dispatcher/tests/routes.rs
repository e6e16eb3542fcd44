use super::*;
use platformd_core::protocol::{Routes, RoutesApplied};
use platformd_core::testkit::an_app;

async fn routes(connection: &mut Connection) -> Routes {
    loop {
        if let FromMaster::Routes(routes) = receive(connection).await {
            return routes;
        }
    }
}

/// Tasks by service port.
fn endpoints(routes: &Routes) -> Vec<(u16, Vec<TaskId>)> {
    let tasks = |service: &platformd_core::protocol::ServiceRoutes| {
        service.endpoints.iter().map(|endpoint| endpoint.task.clone()).collect()
    };
    routes.services.iter().map(|service| (service.service_port, tasks(service))).collect()
}

#[tokio::test]
async fn sends_routes_to_reporting_proxies_and_collects_acknowledgements() {
    let rig = rig().await;
    let mut connection = rig.connect(AgentInfo { has_proxy: true, ..info("boot", 1) }, Vec::new()).await;
    welcomed(&mut connection).await;
    let app = an_app("/web").service_ports(&[10_000]);
    rig.store.record(vec![app.put(&rig.store.snapshot(), DeploymentId::new("d"))]);
    let version = rig.store.snapshot().apps.get(&app.id()).unwrap().version;
    let placement = Placement {
        instance: instance(1),
        attempt: 1,
        agent: AgentId::new("a1"),
        ports: vec![31_000],
        resources: Resources::default(),
        reserved_part: Default::default(),
    };
    let ready =
        TaskStatus { ready: true, ..TaskStatus::new(TaskState::Running, Timestamp::from_millis(9), "") };
    let applied = rig.store.record(vec![
        Command::CreateInstances { app: app.id(), version, ids: vec![instance(1)] },
        Command::LaunchTasks { placements: vec![placement], seen_at: 0 },
        Command::RecordStatuses { agent: AgentId::new("a1"), statuses: vec![(task(1), ready)] },
    ]);
    assert_eq!(applied.refusals, []);

    connection.send(&FromAgent::RoutesApplied(RoutesApplied::default())).await.unwrap();
    let mut table = routes(&mut connection).await;
    assert!(table.full);
    while endpoints(&table) != [(10_000, vec![task(1)])] {
        table = routes(&mut connection).await; // The first table may be older than the last change.
    }
    rig.store.record(vec![Command::StopTasks { tasks: vec![task(1)], reason: "test".into() }]);
    let drained_at = rig.store.snapshot().index;
    let change = routes(&mut connection).await;
    assert_eq!((change.full, endpoints(&change)), (false, vec![(10_000, vec![])]));
    assert!(change.fence.index >= drained_at);

    let (proxies, view) = (rig.dispatcher.proxies(), rig.store.snapshot());
    assert_eq!(proxies.applied_index(&view), 0, "the proxy has no table yet");
    let mut changes = proxies.changes();
    for busy in [vec![task(1)], vec![]] {
        let report = RoutesApplied {
            fence: Some(change.fence.clone()),
            busy: busy.clone(),
            closed_ports: vec![],
            ingress: Default::default(),
        };
        connection.send(&FromAgent::RoutesApplied(report)).await.unwrap();
        timeout(DEADLINE, changes.changed()).await.unwrap().unwrap();
        assert_eq!(
            (proxies.applied_index(&view), proxies.is_busy(&task(1))),
            (change.fence.index, !busy.is_empty())
        );
    }
    let unreachable = Command::MarkAgentUnreachable { agent: AgentId::new("a1"), run: 1, since: view.now };
    rig.store.record(vec![unreachable]);
    assert_eq!(proxies.applied_index(&rig.store.snapshot()), u64::MAX, "not waited for");
}
