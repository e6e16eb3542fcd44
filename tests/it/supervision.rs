//! A master notices the panic of a controller, so that its process can exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use platformd::daemon::master::{self, MasterConfig};
use platformd::env::net::TcpListener;
use platformd::env::{Clock, SystemClock};
use platformd::raft::RaftSettings;
use tokio::time::{sleep, timeout};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Controllers read the clock in each pass.
#[derive(Default)]
struct FaultyClock(AtomicBool);

impl Clock for FaultyClock {
    fn now_millis(&self) -> i64 {
        assert!(!self.0.load(Ordering::Relaxed), "a deliberate panic");
        SystemClock.now_millis()
    }
}

struct AlwaysReady;

impl platformd::api::Readiness for AlwaysReady {
    fn not_ready_reason(&self) -> Option<String> {
        None
    }
}

#[tokio::test]
async fn master_reports_the_panic_of_a_background_task() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = cluster.local_addr().unwrap().to_string();
    let config = MasterConfig {
        raft: RaftSettings::new(dir.path().join("data"), vec![address.clone()], address.clone(), address),
        http: None,
        mesos_http: None,
        https: None,
        cluster,
        strategy: Default::default(),
        service_ports: platformd::service::SERVICE_PORTS,
        app_hosts: Default::default(),
        datacenter: None,
        dns_ttl: Duration::ZERO,
        liveness: Default::default(),
        frameworks: Default::default(),
        raft_runtime: None,
        credentials: None,
        audit_log: None,
        own_settings: Default::default(),
        has_own_certificate: false,
        max_connections: 64,
        default_user: None,
        is_insecure: false,
        ready: Arc::new(AlwaysReady),
    };
    let clock = Arc::new(FaultyClock::default());
    let running = master::start(config, clock.clone()).await.unwrap();
    let initialized = async {
        while running.store.snapshot().cluster.is_none() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(WAIT_MAX, initialized).await.unwrap();
    assert_eq!(running.supervisor.wait_for_panic().now_or_never(), None);

    clock.0.store(true, Ordering::Relaxed);
    let task = timeout(WAIT_MAX, running.supervisor.wait_for_panic()).await.unwrap();
    // The loop for offers reads the clock, too.
    assert!(["controllers", "frameworks"].contains(&task), "{task}");
}
