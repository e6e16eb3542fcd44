//! Computes the deprecated metrics about critical agents, which need a simulation.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::controllers::AgentEligibility;
use crate::env;
use crate::service::ClusterService;
use crate::telemetry::{Source, deprecated};
use crate::what_if::ResilienceReport;

/// The pause after a simulation as a multiple of its duration, so that simulations use less than 5% of one core.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Progress {
    /// The latest report and the time that it took.
    latest: Option<(Arc<ResilienceReport>, Duration)>,
    is_running: bool,
    pause_until: Option<Instant>,
}

/// On the leader, a scrape returns the latest result and starts the next simulation if one is due. A simulation ends by
/// itself within seconds.
pub(in crate::daemon) fn source(service: Arc<ClusterService>, eligibility: AgentEligibility) -> Source {
    let shared = Arc::new(Mutex::new(Progress::default()));
    Box::new(move |samples| {
        let mut progress = shared.lock();
        if !service.store().leadership().borrow().is_leader {
            progress.latest = None;
            return;
        }
        if let Some((report, took)) = &progress.latest {
            let count = |agents: usize| u64::try_from(agents).unwrap_or(u64::MAX);
            let critical = count(report.critical.len());
            samples.set_count(
                &deprecated::AGENTS_DISPENSABLE,
                &[],
                count(report.checked).saturating_sub(critical),
            );
            samples.set_count(&deprecated::AGENTS_INDISPENSABLE, &[], critical);
            samples.set(&deprecated::RESILIENCE_DURATION, &[], took.as_secs_f64());
        }
        let started = Instant::now();
        if progress.is_running || progress.pause_until.is_some_and(|until| started < until) {
            return;
        }
        progress.is_running = true;
        let (service, shared) = (Arc::clone(&service), Arc::clone(&shared));
        let view = service.store().snapshot();
        let ineligible_agents = eligibility.ineligible_agents(&view);
        env::spawn(async move {
            let report = service.resilience(view, ineligible_agents).await;
            let took = started.elapsed();
            let mut progress = shared.lock();
            progress.is_running = false;
            progress.pause_until = Some(Instant::now() + took.saturating_mul(PAUSE_FACTOR).max(PAUSE_MIN));
            // Fails only while other simulations run. The earlier result stays until the next attempt.
            if let Ok(report) = report {
                progress.latest = Some((report, took));
            }
        });
    })
}
