//! What a session does with each message of its agent.

use super::Session;
use super::event::ClosedBy;
use crate::dispatcher::assignments::waiting_instances;
use crate::dispatcher::images;
use crate::dispatcher::reports::PendingReport;
use crate::dispatcher::routes::SentRoutes;
use platformd_base::env::{Clock as _, SystemClock};
use platformd_core::domain::image_volume::ImageVolumeContent;
use platformd_core::domain::{Level, MachineReport, Timestamp, agent_limits};
use platformd_core::protocol::{FromAgent, FromMaster, ImageReport};

/// The text comes from a registry, and enters the log.
const PULL_ERROR_CHARS_MAX: usize = 2_000;

impl Session {
    pub(super) async fn on_message(&mut self, message: FromAgent) -> Result<(), ClosedBy> {
        if !self.is_suspended
            && let Some(changes) = self.measurements.take_changes()
        {
            self.send(&FromMaster::Measure(changes)).await?;
        }
        // A wait also ends if the other task returns to service, which changes no assignment.
        if matches!(message, FromAgent::Heartbeat { .. })
            && waiting_instances(&self.sent_assignments).next().is_some()
        {
            self.send_changes().await?;
        }
        match message {
            FromAgent::Register(_) => Err(ClosedBy::Master), // Allowed only as the first message.
            FromAgent::Heartbeat { quiet, .. } if quiet || self.is_suspended => Ok(()),
            FromAgent::Heartbeat { seq, .. } => {
                let fence = self.fence(&self.store.snapshot())?;
                self.send(&FromMaster::HeartbeatAck { fence, seq }).await
            }
            FromAgent::Status { updates } => {
                self.pending.push_back(PendingReport::Statuses(updates));
                Ok(())
            }
            FromAgent::Measured(report) => {
                self.measurements.record(&self.agent, report, &self.store.snapshot());
                Ok(())
            }
            FromAgent::HeldPorts { ports } => {
                self.reject_invalid(agent_limits::held_ports_error(&ports))?;
                self.pending.push_back(PendingReport::HeldPorts(ports));
                Ok(())
            }
            FromAgent::Evidence { task, evidence } => {
                let is_valid = evidence.is_within_limits();
                self.pending.extend(is_valid.then_some(PendingReport::Evidence(task, evidence)));
                Ok(())
            }
            FromAgent::Conditions { conditions } => {
                self.reject_invalid(agent_limits::conditions_error(&conditions))?;
                self.pending.push_back(PendingReport::Conditions(conditions));
                Ok(())
            }
            FromAgent::Machine(report) => self.on_machine_report(report).await,
            FromAgent::ExecutorMessage { executor, data } => {
                if self.store.snapshot().task(&executor).is_some_and(|(_, task)| task.agent == self.agent) {
                    self.sessions.from_executors.push(executor, data);
                }
                Ok(())
            }
            FromAgent::Catalog(copy) => {
                // The copy takes effect with the next log entry, which also wakes blocking queries.
                let is_used = self.sent_catalog.offer(copy, &self.store.snapshot());
                self.pending.extend(is_used.then(|| PendingReport::Statuses(Vec::new())));
                Ok(())
            }
            FromAgent::OrphanedTasks { .. } if self.is_suspended => Ok(()), // The agent reports them again.
            FromAgent::OrphanedTasks { tasks } => {
                let view = self.store.snapshot();
                let assignments = self.unneeded_tasks(&view).stop_orphaned(&tasks);
                self.assign(&view, assignments, false).await
            }
            FromAgent::Volumes { volumes } => {
                self.volumes.set_report(volumes);
                self.reconcile_volumes(&self.store.snapshot()).await
            }
            FromAgent::Images(ImageReport::Digests { task, digests }) => {
                self.pending.push_back(PendingReport::Digests(task, digests));
                Ok(())
            }
            FromAgent::Images(ImageReport::Pulled(mut result)) => {
                result.outcome = result.outcome.map_err(|error| format!("{error:.PULL_ERROR_CHARS_MAX$}"));
                self.pending.push_back(PendingReport::Pulled(result));
                Ok(())
            }
            FromAgent::Images(ImageReport::Pulls(pulls)) => {
                let now = Timestamp::from_millis(SystemClock.now_millis());
                let apps = self.pulls.record(&self.agent, pulls, &self.store.snapshot(), now);
                self.pending.extend(apps.into_iter().map(PendingReport::SlowPull));
                Ok(())
            }
            FromAgent::Images(ImageReport::Unused(_)) if self.is_suspended || self.is_outdated => Ok(()),
            FromAgent::Images(ImageReport::Unused(unused)) => {
                let view = self.store.snapshot();
                let (fence, images) = (self.fence(&view)?, images::unneeded(&view, unused));
                self.send(&FromMaster::RemoveImages { fence, images }).await
            }
            FromAgent::RoutesApplied(report) => {
                let is_first = self.sent_routes.is_none();
                let sent = self.sent_routes.get_or_insert_with(|| {
                    let published = self.published_routes.clone();
                    SentRoutes::new(published, report.fence.is_some(), self.keyring.clone())
                });
                let needs_more = sent.certificates.on_report(&report.ingress);
                self.proxies.record(&self.agent, report, &self.store.snapshot());
                if is_first || needs_more { self.send_routes().await } else { Ok(()) }
            }
        }
    }

    async fn on_machine_report(&mut self, mut report: MachineReport) -> Result<(), ClosedBy> {
        if !report.is_within_limits() {
            return Ok(());
        }
        let view = self.store.snapshot();
        if view.level() < Level::V0_5 {
            report.image_volumes.iter_mut().for_each(|it| it.content = ImageVolumeContent::default());
        }
        let statuses: Vec<_> =
            report.image_volumes.iter().map(|it| (it.name.clone(), view.image_volume_status(it))).collect();
        self.pending.push_back(PendingReport::Machine(report.into()));
        if statuses.is_empty() || self.is_suspended || self.is_outdated {
            return Ok(());
        }
        let fence = self.fence(&view)?;
        self.send(&FromMaster::ImageVolumes { fence, statuses }).await
    }

    fn reject_invalid(&self, validation_error: Option<String>) -> Result<(), ClosedBy> {
        let Some(error) = validation_error else { return Ok(()) };
        tracing::warn!(agent = %self.agent, error, "disconnected agent that sent an invalid message");
        Err(ClosedBy::Master)
    }
}
