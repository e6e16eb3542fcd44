//! Which proxies get keys, challenges and the private ports of projects.

use platformd::dispatcher::Dispatcher;
use platformd::domain::{ClusterId, Level};
use platformd::env::ManualClock;
use platformd::protocol::{
    FromAgent, FromMaster, IngressReport, PROTOCOL_VERSION, Register, Routes, RoutesApplied,
};
use platformd::store::StateStore as _;
use platformd::store::in_memory::InMemoryStore;
use platformd::testkit::an_agent;
use platformd::transport::{Connection, Purpose, Security};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::*;

struct Leader {
    store: Arc<InMemoryStore>,
    dispatcher: Arc<Dispatcher>,
}

impl Leader {
    fn start() -> Self {
        let store = Arc::new(InMemoryStore::new(Arc::new(ManualClock::at(1_000))));
        let initialize = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
        store.record(vec![initialize, Command::RaiseLevel { level: Level::LATEST }]);
        let dispatcher = Dispatcher::new(store.clone(), Arc::new(Vec::new));
        dispatcher.start(CancellationToken::new());
        Self { store, dispatcher }
    }

    /// Returns the log index.
    fn record(&self, changes: Vec<CertificateChange>) -> u64 {
        self.store.record(vec![Command::ChangeCertificates { changes }]).index
    }

    async fn connect(&self, id: &str, ingress: IngressReport) -> Connection {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, dispatcher) =
            (listener.local_addr().unwrap().to_string(), Arc::clone(&self.dispatcher));
        tokio::spawn(async move {
            let (connection, _) = Security::off().accept(listener.accept().await.unwrap().0).await.unwrap();
            dispatcher.serve(connection, CancellationToken::new()).await;
        });
        let mut connection = Security::off().dial(&address, Purpose::Agent).await.unwrap();
        let register = Register {
            protocol: PROTOCOL_VERSION,
            cluster: None,
            seen: None,
            agent: an_agent(id).with_proxy().info(),
            machine: String::new(),
            identity_token: Default::default(),
            was_refused: false,
            held_ports: Default::default(),
            has_dns: false,
            tasks: Vec::new(),
        };
        connection.send(&FromAgent::Register(register)).await.unwrap();
        connection
            .send(&FromAgent::RoutesApplied(RoutesApplied { ingress, ..Default::default() }))
            .await
            .unwrap();
        connection
    }
}

fn listening(has_http: bool, has_https: bool) -> IngressReport {
    let address = "127.0.0.1:1".parse().unwrap();
    IngressReport {
        http: has_http.then_some(address),
        https: has_https.then_some(address),
        ..Default::default()
    }
}

/// The next routes that are not older than the log index `index`.
async fn routes(connection: &mut Connection, index: u64) -> Routes {
    loop {
        match connection.receive().await.unwrap().unwrap() {
            FromMaster::Routes(routes) if routes.fence.index >= index => return routes,
            _ => {}
        }
    }
}

fn names(routes: &Routes) -> Vec<(String, bool)> {
    routes.ingress.certificates.iter().map(|it| (it.names.join(","), it.redirects)).collect()
}

#[tokio::test]
async fn sends_keys_only_for_https_and_waits_only_for_proxies_with_http() {
    let leader = Leader::start();
    let row = OrderRow { challenge: Some(challenge()), ..OrderRow::default() };
    let index = leader.record(vec![issued("example.org", None, day(1)), order("example.org", row)]);
    let mut connections = Vec::new();
    for (id, ingress, expected) in [
        ("none", listening(false, false), (0, None)),
        ("http", listening(true, false), (0, Some(1))),
        ("https", listening(false, true), (1, None)),
    ] {
        let mut connection = leader.connect(id, ingress).await;
        let sent = routes(&mut connection, index).await.ingress;
        assert_eq!((sent.certificates.len(), sent.challenges.map(|all| all.len())), expected, "{id}");
        connections.push(connection);
    }
    let behind = leader.dispatcher.proxies().agents_without_challenge(&leader.store.snapshot(), index);
    assert_eq!(behind.iter().map(ToString::to_string).collect::<Vec<_>>(), ["http"]);

    let report = RoutesApplied { ingress: listening(false, true), ..Default::default() };
    let mut late = leader.connect("late", listening(false, false)).await;
    routes(&mut late, index).await;
    late.send(&FromAgent::RoutesApplied(report)).await.unwrap();
    while routes(&mut late, index).await.ingress.certificates.is_empty() {}
}

#[tokio::test]
async fn sends_all_in_parts_then_changes_and_prefers_own_certificates() {
    let leader = Leader::start();
    let mut all: Vec<_> = (0..10_000).map(|n| issued(&format!("{n}.example.org"), None, day(1))).collect();
    all.push(issued("shop.example.com", Some(DIRECTORY), day(1)));
    leader.record(all);
    let mut proxy = leader.connect("a", listening(true, true)).await;
    let mut count = 0;
    let ids = loop {
        let part = routes(&mut proxy, 0).await.ingress;
        assert!(part.certificates.len() <= 250);
        count += part.certificates.len();
        if let Some(ids) = part.certificate_ids {
            break ids;
        }
    };
    assert_eq!((count, ids.len()), (10_001, 10_001));

    let sent = routes(&mut proxy, leader.record(vec![own(&["*.example.com", "example.com"], day(1))])).await;
    assert_eq!(names(&sent), [("*.example.com,example.com".to_owned(), true)]);
    assert_eq!(sent.ingress.removed_certificates, ["shop.example.com"]);

    let sent = routes(&mut proxy, leader.record(vec![own(&["example.com"], day(2))])).await;
    assert_eq!(names(&sent), [("*.example.com".to_owned(), true), ("example.com".to_owned(), true)]);

    let delete = CertificateChange::SetOwn { name: "*.example.com".to_owned(), row: None };
    let sent = routes(&mut proxy, leader.record(vec![delete, issued("7.example.org", None, day(2))])).await;
    assert_eq!(names(&sent), [("7.example.org".to_owned(), false), ("shop.example.com".to_owned(), true)]);
    assert_eq!(sent.ingress.removed_certificates, ["own:*.example.com"]);
}

#[tokio::test]
async fn sends_peer_key_and_private_ports_of_projects() {
    use platformd::domain::{DeploymentId, Network};
    let leader = Leader::start();
    let app =
        platformd::testkit::an_app("/shop/db").bridged("db:1", &[0, 0]).label("PLATFORMD_0_PRIVATE", "true");
    let app = app.with(|spec| {
        spec.networks = vec![Network::Project { aliases: Vec::new(), membership: Default::default() }];
        let mappings = &mut spec.container.as_mut().unwrap().port_mappings;
        (mappings[0].service_port, mappings[1].service_port) = (10_000, 10_001);
    });
    let index = leader.store.record(vec![app.put(&leader.store.snapshot(), DeploymentId::new("d"))]).index;
    let mut connection = leader.connect("a", IngressReport::default()).await;
    let Routes { services, ingress, .. } = routes(&mut connection, index).await;
    let ports: Vec<u16> = services.iter().map(|it| it.service_port).collect();
    assert_eq!((ports, ingress.projects.apps.len()), (vec![10_000, 10_001], 1));
    assert!(ingress.projects.peer_keys.is_some());
}

#[tokio::test]
async fn sends_protected_ports_and_redirects() {
    use platformd::domain::DeploymentId;
    let leader = Leader::start();
    let app =
        platformd::testkit::an_app("/web").service_ports(&[10_000]).label("PLATFORMD_0_HOST", "a.example");
    let app = app.label("PLATFORMD_0_BASIC_AUTH", "missing").label("PLATFORMD_0_REDIRECT_FROM", "b.example");
    let index = leader.store.record(vec![app.put(&leader.store.snapshot(), DeploymentId::new("d"))]).index;
    let mut connection = leader.connect("a", listening(true, false)).await;
    let exposure = routes(&mut connection, index).await.services.remove(0).exposure;
    let file = exposure.protection.map(|it| it.passwords.unwrap().file);
    assert_eq!((exposure.hosts.len(), file), (2, Some(None)));
}
