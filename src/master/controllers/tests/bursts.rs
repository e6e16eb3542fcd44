//! Scheduling while thousands of instances are created.

use super::*;

#[tokio::test(start_paused = true)]
async fn places_a_large_app_after_its_creation_pauses() {
    let mut cluster = Cluster::with_agents(300).await;
    cluster.deploy(&an_app("/web").cpus(0.01).mem(1.0).instances(2_000));
    let launched =
        |cluster: &Cluster| cluster.state().instances.values().filter(|row| row.task.is_some()).count();
    let mut applied = cluster.store.applied_index();
    let started_at = Instant::now();
    // A paused clock advances only while nothing else runs, not even blocking work.
    let all_launched = applied.wait_for(|_| launched(&cluster) == 2_000);
    tokio::time::timeout(10 * SECOND, all_launched).await.unwrap().unwrap();
    let waited = started_at.elapsed();
    assert!((2 * STEP..3 * STEP).contains(&waited), "{waited:?}");
    cluster.advance(STEP).await;
    assert_eq!(cluster.running("/web"), 2_000);
    cluster.stop().await;
}
