//! Kills tasks on request.

use std::collections::BTreeMap;

use super::volumes::discard_replaced;
use super::{ClusterService, Edit, ServiceError, StartedDeployment, WriteOptions, authorize_task};
use platformd_core::domain::{AccessRole, AgentId, AppId, Goal, InstanceId, TaskId};
use platformd_core::requests::{Change, Request};
use platformd_core::state::{ClusterState, Command, RecoveryChange};

/// What happens to the instances of killed tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillMode {
    /// They are launched again.
    Relaunch,
    /// New instances replace them, with empty persistent volumes. The old volumes are purged if the caller is an
    /// admin, and otherwise expire.
    Wipe,
    /// They are removed, and their apps scale down.
    Scale,
}

impl ClusterService {
    /// Kills tasks. Ignores unknown ids. [`KillMode::Scale`] starts a deployment.
    ///
    /// # Errors
    /// For [`KillMode::Scale`] every error of [`ClusterService::edit_apps`]; otherwise any error from proposing the command.
    pub async fn kill_tasks(
        &self,
        tasks: Vec<TaskId>,
        kill: KillMode,
        options: WriteOptions,
    ) -> Result<Option<StartedDeployment>, ServiceError> {
        let state = self.store.snapshot();
        let mut tasks: Vec<TaskId> = tasks.into_iter().filter(|task| state.task(task).is_some()).collect();
        tasks.sort();
        tasks.dedup();
        options.caller.note_objects(&tasks);
        tasks.iter().try_for_each(|task| authorize_task(&options.caller.access, &state, task))?;
        match kill {
            KillMode::Relaunch => {
                let reason = "killed by request".to_owned();
                self.propose(&options.caller, vec![Command::StopTasks { tasks, reason }]).await?;
                Ok(None)
            }
            KillMode::Wipe => {
                let instances: Vec<_> = instances_by_app(&state, &tasks).into_values().flatten().collect();
                let volumes = volumes_of(&state, &instances);
                let (purge, discard) = match options.caller.access.role {
                    _ if volumes.is_empty() => (None, None),
                    AccessRole::Admin => (Some(Command::PurgeVolumes { volumes, stop_tasks: true }), None),
                    _ => (None, discard_replaced(&state, volumes)),
                };
                let loss = loss_command(&state, &instances);
                let reason = "killed and wiped by request".to_owned();
                let stop = Command::SetGoal { instances, goal: Goal::Decommissioned, reason };
                let commands = loss.into_iter().chain(purge).chain([stop]).chain(discard);
                // Who wipes has given the data up.
                self.propose_unguarded(&options.caller, commands.collect()).await?;
                Ok(None)
            }
            KillMode::Scale => {
                let instances_to_kill = instances_by_app(&state, &tasks);
                let scale_down = |ids: &Vec<_>| Edit::ScaleDown(u32::try_from(ids.len()).unwrap_or(u32::MAX));
                let edits =
                    instances_to_kill.iter().map(|(app, ids)| (app.clone(), scale_down(ids))).collect();
                let request = Request { instances_to_kill, ..options.into_request(Change::Apps(edits)) };
                self.changes.record(request).await.map(Some)
            }
        }
    }
}

/// Wiping a volume that is there deletes it on purpose. Wiping one that is not there only ends the wait for it.
fn loss_command(state: &ClusterState, instances: &[InstanceId]) -> Option<Command> {
    let volumes = instances.iter().filter_map(|id| state.attached_volume(&id.parse_app()?, id));
    let absent = volumes.filter(|it| state.absence(&it.agent, &it.instance).is_some());
    let absent: Vec<_> = absent.map(|it| (it.agent, it.instance)).collect();
    (!absent.is_empty()).then(|| RecoveryChange::RecordLoss(absent).into())
}

fn volumes_of(state: &ClusterState, instances: &[InstanceId]) -> Vec<(AgentId, InstanceId)> {
    let rows = instances.iter().filter_map(|id| state.instances.get(id)).filter(|row| state.is_resident(row));
    rows.filter_map(|row| Some((row.task.as_ref()?.agent.clone(), row.id.clone()))).collect()
}

fn instances_by_app(state: &ClusterState, tasks: &[TaskId]) -> BTreeMap<AppId, Vec<InstanceId>> {
    let mut by_app: BTreeMap<AppId, Vec<InstanceId>> = BTreeMap::new();
    for (row, _) in tasks.iter().filter_map(|id| state.task(id)) {
        if row.occupying_task().is_some() && row.goal == Goal::Running {
            by_app.entry(row.app.clone()).or_default().push(row.id.clone());
        }
    }
    by_app
}
