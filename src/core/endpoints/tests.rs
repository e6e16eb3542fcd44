use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::domain::{AgentId, ClusterId, InstanceId, TaskState};
use crate::protocol::{EndpointStatus, Fence};
use crate::state::Command;
use crate::testkit::{TestCluster, an_agent, an_app};

fn id(app: &str) -> AppId {
    AppId::parse(app).unwrap()
}

/// Service ports with the instances behind them.
fn table(cluster: &TestCluster) -> Vec<(u16, Vec<InstanceId>)> {
    let table = RoutingTable::of(&cluster.state);
    let instances = |routes: &ServiceRoutes| {
        routes.endpoints.iter().map(|endpoint| endpoint.task.parts().unwrap().0).collect()
    };
    table.services().map(|routes| (routes.service_port, instances(routes))).collect()
}

/// Tasks with their states in the catalog.
fn listed(catalog: &Catalog) -> BTreeMap<TaskId, EndpointStatus> {
    catalog.endpoints().map(|endpoint| (endpoint.instance.task.clone(), endpoint.instance.status)).collect()
}

fn passing(catalog: &Catalog) -> BTreeSet<TaskId> {
    listed(catalog).into_iter().filter(|(_, status)| status.is_passing()).map(|(task, _)| task).collect()
}

/// Everything about the instances of `/web` and `/db`, and all services.
fn content(catalog: &Catalog) -> impl PartialEq + std::fmt::Debug {
    let apps = ["web", "db"].into_iter().flat_map(|name| catalog.apps_by_reversed_path(name));
    let instances: BTreeMap<_, _> =
        apps.flat_map(CatalogApp::instances).map(|(ports, it)| (&it.task, (ports, it))).collect();
    let services = catalog.services();
    let counts: Vec<usize> = services.keys().map(|name| catalog.service(name).count()).collect();
    (instances, services, counts)
}

fn fence(index: u64) -> Fence {
    Fence { cluster: ClusterId::new("c"), epoch: 1, term: 1, index }
}

/// `/web` with service port 10000.
fn web(count: u32) -> crate::testkit::AppBuilder {
    an_app("/web").instances(count).service_ports(&[10_000])
}

#[test]
fn reports_a_drain_of_an_instance_that_no_table_has_had() {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").with_proxy().register()]);
    cluster.put(&web(0));
    let before = cluster.state.clone();
    let instance = cluster.run_one("/web");
    let tasks = vec![cluster.row(&instance).task.clone().unwrap().id];
    cluster.record(vec![Command::StopTasks { tasks, reason: "test".into() }]);
    assert!(cluster.row(&instance).task.as_ref().unwrap().drain.is_some());
    assert!(RoutingTable::of(&before).update(&before, &cluster.state), "the drain waits for a later table");
}

#[test]
fn routes_to_ready_instances() {
    let mut cluster = TestCluster::with_agents(2);
    cluster.put(&web(0));
    assert_eq!(table(&cluster), [(10_000, vec![])]);
    let (first, second) = (cluster.run_one("/web"), cluster.run_one("/web"));
    let starting = cluster.stage_one("/web");
    assert_eq!(table(&cluster), [(10_000, vec![first.clone(), second.clone()])]);
    let table_of_state = RoutingTable::of(&cluster.state);
    let endpoint = &table_of_state.services().next().unwrap().endpoints[0];
    let task = cluster.row(&first).task.as_ref().unwrap();
    assert_eq!((&endpoint.host, endpoint.port, endpoint.weight), (&task.hostname, task.ports[0], 1));
    cluster.report_state(&starting, TaskState::Running);
    cluster.report_health(&first, false);
    assert_eq!(table(&cluster), [(10_000, vec![second, starting])]);
}

#[test]
fn keeps_instances_that_were_ready_if_no_others_are_left() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&web(0));
    let (first, second) = (cluster.run_one("/web"), cluster.run_one("/web"));
    cluster.stage_one("/web");
    cluster.mark_unreachable("a1");
    assert_eq!(table(&cluster), [(10_000, vec![first.clone(), second.clone()])]);
    cluster.register("a1");
    cluster.report_health(&first, false);
    assert_eq!(table(&cluster), [(10_000, vec![second.clone()])]);
    cluster.report_health(&second, false);
    assert_eq!(table(&cluster), [(10_000, vec![first, second])]);
}

#[test]
fn keeps_former_port_while_old_instances_serve_it() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&web(0));
    let old = cluster.run_one("/web");
    cluster.put(&an_app("/web").service_ports(&[10_001]));
    let new = cluster.run_one("/web");
    assert_eq!(table(&cluster), [(10_000, vec![old.clone()]), (10_001, vec![new.clone()])]);
    cluster.put(&an_app("/a").instances(0).service_ports(&[10_000]));
    assert_eq!(table(&cluster), [(10_000, vec![]), (10_001, vec![new])], "the port belongs to /a now");
    cluster.remove(&an_app("/a"));
    assert_eq!(table(&cluster)[0], (10_000, vec![old]));
}

#[test]
fn gives_contested_port_to_app_that_was_created_first() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&web(0));
    let web = cluster.run_one("/web");
    cluster.put(&an_app("/a").service_ports(&[10_000]));
    let a = cluster.run_one("/a");
    cluster.put(&an_app("/web").service_ports(&[10_000]).cmd("new"));
    assert_eq!(table(&cluster), [(10_000, vec![web])]);
    let conflict = PortConflict { group: None, service_port: 10_000, app: &id("/a"), used_by: &id("/web") };
    assert_eq!(
        RoutingTable::of(&cluster.state).conflicts().collect::<Vec<_>>(),
        std::slice::from_ref(&conflict)
    );
    assert_eq!(RoutingTable::of_app(&cluster.state, &id("/a")).conflicts().collect::<Vec<_>>(), [conflict]);
    cluster.remove(&an_app("/web"));
    assert_eq!(table(&cluster), [(10_000, vec![a])]);
}

#[test]
fn lists_changed_and_removed_ports() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&web(0));
    cluster.put(&an_app("/other").instances(0).service_ports(&[10_001]));
    let before = cluster.state.clone();
    let mut table = RoutingTable::of(&before);
    let old = table.clone();
    cluster.run_one("/web");
    assert!(table.update(&before, &cluster.state));
    let changes = table.changes_since(&old);
    assert_eq!(changes.services.iter().map(|routes| &routes.app).collect::<Vec<_>>(), [&id("/web")]);
    assert_eq!(changes.removed, [0u16; 0]);
    cluster.remove(&an_app("/other"));
    let removed = RoutingTable::of(&cluster.state).changes_since(&table);
    assert_eq!((removed.services.len(), removed.removed), (0, vec![10_001]));
}

/// Addresses and ports of the passing instances of a service.
fn addresses(catalog: &Catalog, service: &str) -> Vec<(Option<String>, u16)> {
    let passing = catalog.service(service).filter(|endpoint| endpoint.instance.status.is_passing());
    passing
        .map(|endpoint| (endpoint.instance.address.map(|address| address.to_string()), endpoint.port))
        .collect()
}

#[test]
fn lists_instances_by_service_from_start_to_stop() {
    let mut cluster = TestCluster::default();
    cluster.record(vec![an_agent("a1").hostname("10.0.0.1").register()]);
    cluster.put(&web(0));
    let status =
        |cluster: &TestCluster| listed(&Catalog::of(&cluster.state)).into_values().collect::<Vec<_>>();
    let instance = cluster.stage_one("/web");
    assert_eq!(status(&cluster), [], "not running");
    cluster.start_unready(&instance);
    assert_eq!(status(&cluster), [EndpointStatus::Critical]);
    cluster.report_health(&instance, true);
    assert_eq!(status(&cluster), [EndpointStatus::Passing]);
    let port = cluster.row(&instance).task.as_ref().unwrap().ports[0];
    assert_eq!(addresses(&Catalog::of(&cluster.state), "web"), [(Some("10.0.0.1".to_owned()), port)]);

    cluster.mark_unreachable("a1");
    assert_eq!(status(&cluster), [EndpointStatus::Unreachable], "a lost agent");
    cluster.record(vec![an_agent("a1").hostname("10.0.0.2").run(2).register()]);
    assert_eq!(addresses(&Catalog::of(&cluster.state), "web"), [(Some("10.0.0.2".to_owned()), port)]);
    let tasks = vec![cluster.row(&instance).task.as_ref().unwrap().id.clone()];
    cluster.record(vec![Command::StopTasks { tasks, reason: "test".into() }]);
    assert!(cluster.row(&instance).is_live());
    assert_eq!(status(&cluster), [EndpointStatus::Critical], "before the process gets a signal");
}

/// Returns a cluster, its unreachable agent, and that agent's task, which was replaced on another agent.
fn with_replaced_instance() -> (TestCluster, AgentId, BTreeSet<TaskId>) {
    let mut cluster = TestCluster::with_agents(2);
    cluster.deploy(&web(1).unreachable_after(Duration::ZERO, Duration::ZERO));
    cluster.settle();
    let lost = passing(&Catalog::of(&cluster.state));
    let agent = cluster.state.task(lost.first().unwrap()).unwrap().1.agent.clone();
    cluster.mark_unreachable(agent.as_str());
    cluster.advance_time(Duration::from_secs(3_600));
    cluster.settle();
    (cluster, agent, lost)
}

#[test]
fn instances_of_lost_agent_leave_catalog_when_replacements_run() {
    let (cluster, _, lost) = with_replaced_instance();
    let replaced = listed(&Catalog::of(&cluster.state));
    assert_eq!(replaced.len(), 1, "{replaced:?}");
    assert!(
        replaced.values().all(|status| status.is_passing())
            && lost.is_disjoint(&passing(&Catalog::of(&cluster.state)))
    );
}

#[test]
fn does_not_list_replaced_instances_when_agent_returns() {
    let (mut cluster, agent, _) = with_replaced_instance();
    let before = listed(&Catalog::of(&cluster.state));
    cluster.register(agent.as_str());
    assert_eq!(listed(&Catalog::of(&cluster.state)), before);
}

#[test]
fn raises_index_only_of_changed_services() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&web(0));
    cluster.put(&an_app("/db").instances(0).service_ports(&[10_001]));
    let (web, _db) = (cluster.run_one("/web"), cluster.run_one("/db"));
    let mut previous = cluster.state.clone();
    let mut catalog = Catalog::of(&previous);
    let before = catalog.clone();
    let mut update = |cluster: &TestCluster, catalog: &mut Catalog| {
        catalog.update(&previous, &cluster.state);
        previous = cluster.state.clone();
    };
    cluster.report_health(&web, false);
    update(&cluster, &mut catalog);
    assert_eq!(catalog.service_changed_at("web"), cluster.state.index);
    assert_eq!(catalog.service_changed_at("db"), before.service_changed_at("db"));
    assert_eq!(catalog.service_names_changed_at(), before.service_names_changed_at());
    cluster.report_state(&web, TaskState::Failed);
    update(&cluster, &mut catalog);
    assert_eq!((catalog.service("web").count(), catalog.service_changed_at("web")), (0, cluster.state.index));
    assert_eq!(catalog.service_names_changed_at(), cluster.state.index);
}

#[test]
fn updated_catalog_equals_rebuilt_one_in_every_phase_of_an_upgrade() {
    let mut cluster = TestCluster::with_agents(2);
    let (mut catalog, mut copy, mut previous) =
        (Catalog::default(), Catalog::default(), ClusterState::default());
    let mut has_seen_no_traffic = false;
    let mut check = |state: &ClusterState| {
        let (sent, rebuilt) = (catalog.clone(), Catalog::of(state));
        catalog.update(&previous, state);
        assert_eq!(content(&catalog), content(&rebuilt));
        copy.merge(catalog.changes_since(copy.is_known().then_some(&sent), fence(state.index)));
        assert_eq!(passing(&copy), passing(&catalog));
        has_seen_no_traffic |= listed(&catalog).values().any(|status| *status == EndpointStatus::NoTraffic);
        previous = state.clone();
    };
    for app in [web(3), web(3).cmd("new"), web(5).cmd("new"), web(2).label("blue", "tag"), an_app("/web")] {
        cluster.deploy(&app);
        cluster.settle_with(&mut check);
    }
    cluster.remove(&an_app("/web"));
    cluster.settle_with(&mut check);
    assert!(has_seen_no_traffic);
}

#[test]
fn computes_only_the_instance_that_changed() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&web(0));
    let instances = [cluster.run_one("/web"), cluster.run_one("/web"), cluster.run_one("/web")];
    let (before, old) = (cluster.state.clone(), Catalog::of(&cluster.state));
    cluster.report_health(&instances[1], false);
    let mut new = old.clone();
    new.update(&before, &cluster.state);
    let pairs = old.endpoints().zip(new.endpoints());
    assert_eq!(pairs.filter(|(old, new)| std::ptr::eq(old.instance, new.instance)).count(), 2);
}

#[test]
fn app_without_services_does_not_wake_watchers_of_services() {
    let mut cluster = TestCluster::with_agents(1);
    cluster.put(&an_app("/worker").instances(0).any_ports(0));
    let (before, mut catalog) = (cluster.state.clone(), Catalog::of(&cluster.state));
    cluster.run_one("/worker");
    catalog.update(&before, &cluster.state);
    assert_eq!(catalog.changed_at(), cluster.state.index, "agents get the instance");
    assert_eq!(catalog.services_or_nodes_changed_at(), before.index);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After random changes, an updated table equals a rebuilt one, and contains no task that was asked to stop.
    /// The catalog and its copy on agents list the same passing instances after every change.
    #[test]
    fn incremental_update_equals_rebuilt_table(steps in proptest::collection::vec((0u8..9, any::<u8>()), 1..40)) {
        let mut cluster = TestCluster::default();
        ["a1", "a2"].into_iter().for_each(|agent| cluster.register(agent));
        let mut table = RoutingTable::default();
        let (mut catalog, mut copy) = (Catalog::default(), Catalog::default());
        let mut previous = ClusterState::default();
        for (what, number) in steps {
            let app = ["/web", "/db"][usize::from(number % 2)];
            let agent = ["a1", "a2"][usize::from(number / 2 % 2)];
            let ids: Vec<InstanceId> = cluster.state.instances.iter().map(|(id, _)| id.clone()).collect();
            let picked = ids.get(usize::from(number) % ids.len().max(1)).cloned();
            let is_live = |id: &InstanceId| cluster.row(id).is_live();
            match (what, picked.filter(is_live)) {
                (0, _) if number > 200 => cluster.put(&an_app(app).instances(0).any_ports(1).label(agent, "tag")),
                (0, _) => cluster.put(&an_app(app).instances(0).service_ports(&[10_000 + u16::from(number / 4 % 3)])),
                (1, _) if cluster.state.apps.contains(&id(app)) => {
                    cluster.create(app, 1);
                    cluster.advance_time(Duration::from_secs(3_600)); // Ends the backoff.
                    cluster.place();
                }
                (2, Some(picked)) => {
                    cluster.report_state(&picked, TaskState::Running);
                }
                (3, Some(picked)) => cluster.report_health(&picked, number > 99),
                (4, Some(picked)) => {
                    cluster.report_state(&picked, TaskState::Failed);
                }
                (5, Some(picked)) => {
                    let tasks = vec![cluster.row(&picked).task.as_ref().unwrap().id.clone()];
                    cluster.record(vec![Command::StopTasks { tasks, reason: "test".into() }]);
                }
                (6, _) => cluster.mark_unreachable(agent),
                (7, _) => cluster.register(agent),
                (8, _) if cluster.state.apps.contains(&id(app)) => {
                    cluster.remove(&an_app(app));
                }
                _ => {}
            }
            table.update(&previous, &cluster.state);
            let sent = catalog.clone();
            catalog.update(&previous, &cluster.state);
            let rebuilt = Catalog::of(&cluster.state);
            prop_assert_eq!(content(&catalog), content(&rebuilt));
            copy.merge(catalog.changes_since(copy.is_known().then_some(&sent), fence(cluster.state.index)));
            prop_assert_eq!(passing(&copy), passing(&catalog));
            let ready = cluster.state.instances.values().filter(|row| row.is_ready());
            prop_assert_eq!(passing(&catalog), ready.map(|row| row.task.as_ref().unwrap().id.clone()).collect());
            previous = cluster.state.clone();
            let new = RoutingTable::of(&cluster.state);
            prop_assert!(table.services().eq(new.services()), "{table:?} {new:?}");
            for endpoint in table.services().flat_map(|routes| &routes.endpoints) {
                let (row, task) = cluster.state.task(&endpoint.task).unwrap();
                prop_assert!(task.is_live() && task.stop.is_none(), "{row:?}");
            }
        }
    }
}
