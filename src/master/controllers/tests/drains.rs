use super::*;
use crate::dispatcher::Proxies;
use platformd_core::domain::{ClusterId, TaskId};
use platformd_core::protocol::{Fence, RoutesApplied};

/// An instance that drains, on an agent with a proxy.
async fn draining() -> (Cluster, TaskId) {
    draining_with_dns_ttl(Duration::ZERO).await
}

async fn draining_with_dns_ttl(ttl: Duration) -> (Cluster, TaskId) {
    let mut cluster = Cluster::with_dns_ttl(1, ttl).await;
    cluster.store.record(vec![an_agent("a1").with_proxy().register()]);
    let app = an_app("/web").service_ports(&[10_000]);
    cluster.deploy(&app);
    cluster.advance(SECOND).await;
    let (_, task) = cluster.tasks("/web").remove(0);
    cluster.deploy(&app.instances(0));
    cluster.advance_without_agent_updates(SECOND).await;
    (cluster, task.id)
}

fn is_stopped(cluster: &Cluster, task: &TaskId) -> bool {
    cluster.state().task(task).unwrap().1.stop.is_some()
}

fn report(cluster: &Cluster, proxies: &Proxies, index: u64, busy: &[TaskId]) {
    let cluster_id = cluster.state().cluster.clone().unwrap_or(ClusterId::new("none"));
    let fence = Fence { cluster: cluster_id, epoch: cluster.state().epoch, term: 1, index };
    let report = RoutesApplied {
        fence: Some(fence),
        busy: busy.to_vec(),
        closed_ports: vec![],
        ingress: Default::default(),
    };
    proxies.record(&AgentId::new("a1"), report, &cluster.state());
}

#[tokio::test(start_paused = true)]
async fn stops_instance_when_proxies_have_finished_its_requests() {
    let (mut cluster, task) = draining().await;
    let drained_at = cluster.state().task(&task).unwrap().1.drain.as_ref().unwrap().index;
    cluster.advance_without_agent_updates(60 * SECOND).await;
    assert!(!is_stopped(&cluster, &task), "no report of the proxy");
    let proxies = Arc::clone(&cluster.proxies);
    report(&cluster, &proxies, drained_at - 1, &[]);
    cluster.advance_without_agent_updates(SECOND).await;
    assert!(!is_stopped(&cluster, &task), "an older table");
    report(&cluster, &proxies, drained_at, &[]);
    cluster.advance_without_agent_updates(STEP).await;
    assert!(is_stopped(&cluster, &task));
    cluster.advance(SECOND).await;
    assert!(cluster.state().instances.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn instance_serves_while_clients_may_remember_its_address() {
    let (mut cluster, task) = draining_with_dns_ttl(5 * SECOND).await;
    let proxies = Arc::clone(&cluster.proxies);
    report(&cluster, &proxies, cluster.state().index, &[]);
    cluster.advance_without_agent_updates(3 * SECOND).await;
    assert!(!is_stopped(&cluster, &task));
    cluster.advance_without_agent_updates(2 * SECOND).await;
    assert!(is_stopped(&cluster, &task));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stops_busy_instance_after_timeout() {
    let (mut cluster, task) = draining().await;
    let proxies = Arc::clone(&cluster.proxies);
    report(&cluster, &proxies, cluster.state().index, std::slice::from_ref(&task));
    cluster.advance_without_agent_updates(8 * SECOND).await;
    assert!(!is_stopped(&cluster, &task));
    cluster.advance_without_agent_updates(2 * SECOND).await;
    assert!(is_stopped(&cluster, &task));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stops_instance_when_only_proxy_becomes_unreachable() {
    let (mut cluster, task) = draining().await;
    cluster.silence("a1");
    cluster.advance_without_agent_updates(5 * SECOND).await;
    assert!(!is_stopped(&cluster, &task));
    cluster.advance_without_agent_updates(7 * SECOND).await;
    assert!(!cluster.is_registered("a1") && is_stopped(&cluster, &task));
    cluster.stop().await;
}
