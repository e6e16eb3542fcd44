//! Starts and ends drains of agents, and reports their progress and what blocks them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Caller, ClusterService, ServiceError};
use platformd_core::domain::{
    AgentId, AgentInfo, AgentStatus, AppId, DataKind, Goal, HazardKind, Level, Strategy, TaskState,
    TaskStatus, Timestamp, UnreachableStrategy, Violation,
};
use platformd_core::planner::volume_moves::plan_drain_move;
use platformd_core::scheduler::{
    Explanation, IneligibleAgents, IneligibleReason, agent_status, explain, lost_volume_note,
    recovery_advice, staying_note,
};
use platformd_core::state::joins::JoinCommand;
use platformd_core::state::{
    AgentAvailability, AgentRow, ClusterState, Command, DrainRow, InstanceRow, PersistentVolume,
    RecoveryChange, Refusal, TaskRow,
};

/// Maximum number of apps per response that get a reason why they cannot move. Each reason requires a check of all
/// agents.
const EXPLAINED_APPS_MAX: usize = 20;

/// Minimum length of an id prefix that selects an agent. `platformd agents list` shows prefixes of this length.
pub(super) const ID_PREFIX_CHARS_MIN: usize = 8;

/// Maximum number of ids that an error lists after the first one.
const LISTED_IDS_MAX: usize = 10;

/// When to stop tasks that are still on a draining agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DrainDeadline {
    /// Keeps the current deadline if the agent is already draining; otherwise sets none.
    #[default]
    Unchanged,
    Never,
    /// This long from now.
    After(Duration),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainProgress {
    pub drain: DrainRow,
    /// Whether the deadline has passed, so that the remaining instances are being stopped.
    pub is_overdue: bool,
    /// Number of instances of each app that are still on the agent.
    pub apps: BTreeMap<AppId, usize>,
    pub blocked: Vec<BlockedRelocation>,
}

/// Instances of one app that cannot leave a draining agent now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedRelocation {
    pub app: AppId,
    pub instances: usize,
    pub reason: String,
}

impl BlockedRelocation {
    pub fn message(&self) -> String {
        let noun = if self.instances == 1 { "instance" } else { "instances" };
        format!("{} {noun} of {} cannot move: {}", self.instances, self.app, self.reason)
    }
}

impl ClusterService {
    /// Drains the agent that [`find_agent`] finds for `name`. A single instance with data in a `VOLUME` of its image stays,
    /// unless the drain `moves_volumes` or the caller accepts that it starts empty.
    ///
    /// # Errors
    /// `NotFound` for an unknown agent, `Violations` for an ambiguous host name, and any error from proposing
    /// the command.
    pub async fn drain_agent(
        &self,
        caller: &Caller,
        name: &str,
        deadline: DrainDeadline,
        moves_volumes: bool,
    ) -> Result<AgentId, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let agent = find_agent(&view, name)?;
        let now = Timestamp::from_millis(self.clock.now_millis()).max(view.now);
        let deadline = match deadline {
            DrainDeadline::Unchanged => view.drains.get(&agent).and_then(|drain| drain.deadline),
            DrainDeadline::Never => None,
            DrainDeadline::After(wait) => Some(now.plus(wait)),
        };
        let mut commands = vec![Command::DrainAgent { agent: agent.clone(), deadline }];
        let mut apps = view.image_volumes_on(&agent).iter().map(|volume| &volume.app);
        if (moves_volumes || caller.accepted.contains(&HazardKind::StartsEmpty))
            && apps.any(|app| view.image_data_on(app, &agent).is_some())
        {
            if view.level() < Level::V0_5 {
                return Err(ServiceError::NeedsLevel(Level::V0_5));
            }
            commands.push(Command::LeaveImageVolumes { agent: agent.clone() });
        }
        self.propose(caller, commands).await?;
        Ok(agent)
    }

    /// Ends the drain of an agent. The agent gets new tasks again, and instances that have not moved yet stay.
    ///
    /// # Errors
    /// As [`ClusterService::drain_agent`].
    pub async fn activate_agent(&self, caller: &Caller, name: &str) -> Result<AgentId, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let agent = find_agent(&view, name)?;
        self.propose(caller, vec![Command::ActivateAgent { agent: agent.clone() }]).await?;
        Ok(agent)
    }

    /// Removes an agent that is permanently gone. With `force`, its tasks count as lost and are replaced on other
    /// agents, and its persistent volumes are given up, so that their apps wait. Returns a sentence about each of those.
    /// An agent that closed its connection counts as stopped at once.
    /// An agent with a key of its own loses that key, and with `force` it is removed even while it is connected.
    ///
    /// # Errors
    /// As [`ClusterService::drain_agent`], and `Conflict` if the agent is connected, or has tasks or volumes without `force`.
    pub async fn remove_agent(
        &self,
        caller: &Caller,
        name: &str,
        force: bool,
        ineligible_agents: &IneligibleAgents,
    ) -> Result<Vec<String>, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let agent = find_agent(&view, name)?;
        let registered =
            view.agents.get(&agent).filter(|row| row.availability == AgentAvailability::Registered);
        let has_stopped = matches!(ineligible_agents.get(&agent), Some(IneligibleReason::Closed { .. }));
        let has_key = view.joins.public_key(&agent).is_some();
        let volumes = volumes_of_apps(&view, &agent);
        let data_advice = advise_on_data(&view, &volumes, Timestamp::from_millis(self.clock.now_millis()));
        let in_service_error = || {
            let advice = match has_key {
                true => {
                    "stop it. With --force (force=true), it is disconnected, its key is revoked, and its volumes are given up"
                }
                false => {
                    "stop it. If its machine is lost, wait until 'platformd agents list' shows it as unreachable"
                }
            };
            ServiceError::Conflict(format!("agent '{name}' is still in service; {data_advice}{advice}"))
        };
        if registered.is_some() && !has_stopped && !(has_key && force) {
            return Err(in_service_error());
        }
        let occupying: Vec<&InstanceRow> = view.instances_occupying(&agent).collect();
        let projects: Vec<&AppId> = view.projects_with_volume_on(&agent).collect();
        let count = (occupying.len() + projects.len()).max(volumes.len());
        if count > 0 && !force {
            return Err(ServiceError::Conflict(format!(
                "agent '{name}' has {count} tasks or persistent volumes; {data_advice}force its removal. With --force, they \
                 count as lost: other agents replace the tasks, and apps with volumes wait for 'platformd volumes recover' \
                 or 'accept-loss'. In the API, that is force=true"
            )));
        }
        let awaited = volumes.iter().filter(|it| waits_for_lost_data(&view, &it.app));
        let awaited: Vec<_> = awaited.map(|it| it.instance.clone()).collect();
        if !awaited.is_empty() && view.level() < Level::V0_5 {
            return Err(ServiceError::NeedsLevel(Level::V0_5));
        }
        let wait = (!awaited.is_empty()).then(|| RecoveryChange::AwaitLost(awaited).into());
        let wiped = occupying.iter().filter(|row| row.has_volumes).map(|row| row.id.clone()).collect();
        let reason = "its agent was removed".to_owned();
        let status = TaskStatus::new(TaskState::Gone, view.now, &reason);
        let live = occupying.iter().filter(|row| row.is_live()).filter_map(|row| row.task.as_ref());
        let statuses = live.map(|task| (task.id.clone(), status.clone())).collect();
        let lost = registered.map(|row| Command::MarkAgentUnreachable {
            agent: agent.clone(),
            run: row.info.incarnation.run,
            since: view.now,
        });
        let removal = [
            Command::SetGoal { instances: wiped, goal: Goal::Decommissioned, reason },
            Command::RecordStatuses { agent: agent.clone(), statuses },
        ];
        // If the agent returns, its volumes are unclaimed.
        let forget = Command::RecordVolumes { agent: agent.clone(), volumes: Vec::new() };
        let revoke = has_key.then(|| Command::Join(Box::new(JoinCommand::removal(&view, agent.clone()))));
        let given_up: Vec<_> = volumes.iter().map(|it| (it.agent.clone(), it.instance.clone())).collect();
        let loss = (!given_up.is_empty()).then(|| RecoveryChange::RecordLoss(given_up).into());
        let commands = lost
            .into_iter()
            .chain(loss)
            .chain(wait)
            .chain(removal)
            .chain(
                projects
                    .into_iter()
                    .map(|project| Command::SetProjectVolume { project: project.clone(), volume: None }),
            )
            .chain([forget])
            .chain(revoke)
            .chain([Command::RemoveAgent { agent: agent.clone() }]);
        let applied = self.propose(caller, commands.collect()).await?;
        match applied
            .refusals
            .iter()
            .any(|(_, refusal)| matches!(refusal, Refusal::AgentReturned(_) | Refusal::AgentInUse(..)))
        {
            true if has_key => Err(ServiceError::Conflict(format!(
                "the key of agent '{name}' is revoked, but the agent had just changed; remove it again once it is unreachable"
            ))),
            true => Err(in_service_error()),
            false => Ok(describe_losses(&self.store.snapshot(), &volumes)),
        }
    }
}

/// `RELAUNCH_AFTER_TIMEOUT` says that an app may start empty.
fn waits_for_lost_data(state: &ClusterState, owner: &AppId) -> bool {
    state.current(owner).is_none_or(|it| it.spec.unreachable_strategy() == UnreachableStrategy::Disabled)
}

fn describe_losses(state: &ClusterState, volumes: &[PersistentVolume]) -> Vec<String> {
    let lost = volumes.iter().filter_map(|it| state.recoveries.lost.get(&it.instance)).take(LISTED_IDS_MAX);
    lost.map(|row| format!("{} {}", row.owner, lost_volume_note(state, row, state.now))).collect()
}

/// The volumes on `agent` with which apps run, or would start.
fn volumes_of_apps(state: &ClusterState, agent: &AgentId) -> Vec<PersistentVolume> {
    let apps = state.instances_occupying(agent).filter(|row| row.has_volumes).map(|row| &row.app);
    let owners: BTreeSet<&AppId> = apps.chain(state.projects_with_volume_on(agent)).collect();
    let present = owners.into_iter().flat_map(|owner| state.current_volumes(owner));
    let known: BTreeSet<AppId> = state.volumes_on(agent).filter_map(|row| row.instance.parse_app()).collect();
    let returning =
        known.iter().filter_map(|app| Some(state.returning_volumes(app, &state.current(app)?.spec)));
    present.chain(returning.flatten()).filter(|it| it.agent == *agent).collect()
}

/// What saves the data on an agent that is to be removed. Unless it is empty, the next step follows it.
fn advise_on_data(state: &ClusterState, volumes: &[PersistentVolume], now: Timestamp) -> String {
    let advise = |volume: &PersistentVolume| {
        let (name, owner) = (volume.instance.short(), &volume.app);
        let advice = match state.absence(&volume.agent, &volume.instance) {
            None => Some(format!("'platformd volumes move {name} --to HOST' moves it")),
            Some(_) => recovery_advice(state, owner, &volume.instance, now),
        };
        format!("it has volume {name} of {owner}, and {}", advice.as_deref().unwrap_or("backups are off"))
    };
    let all: Vec<String> = volumes.iter().take(LISTED_IDS_MAX).map(advise).collect();
    if all.is_empty() {
        String::new()
    } else {
        format!("{}. Once the data is safe, or to give it up, ", all.join("; "))
    }
}

/// Finds an agent by id, by host name, or by the first [`ID_PREFIX_CHARS_MIN`] or more characters of its id, or else
/// by the name of its machine.
///
/// # Errors
/// `NotFound` if there is none, `Violations` if there are several.
pub fn find_agent(state: &ClusterState, name: &str) -> Result<AgentId, ServiceError> {
    if let Some(row) = state.agents.get(&AgentId::new(name)) {
        return Ok(row.info.id.clone());
    }
    let is_prefix = name.chars().count() >= ID_PREFIX_CHARS_MIN;
    let matching = |row: &AgentInfo| row.hostname == name || (is_prefix && row.id.as_str().starts_with(name));
    let is_by_machine = !state.agents.values().any(|row| matching(&row.info));
    let on_machine = |row: &AgentRow| is_by_machine && row.machine.as_ref().is_some_and(|it| it.name == name);
    let mut found =
        state.agents.values().filter(|row| matching(&row.info) || on_machine(row)).map(|row| &row.info.id);
    let Some(first) = found.next() else {
        return Err(ServiceError::NotFound(format!(
            "agent '{name}' not found; 'platformd agents list' shows ids and host names"
        )));
    };
    let others: Vec<&str> = found.take(LISTED_IDS_MAX).map(AgentId::as_str).collect();
    if others.is_empty() {
        return Ok(first.clone());
    }
    let problem =
        format!("several agents match '{name}'; use one of these ids: {first}, {}", others.join(", "));
    Err(ServiceError::Violations(vec![Violation::new("/", problem)]))
}

/// Progress of the drain of agent `only`, or of all drains.
pub fn drain_progress(
    state: &ClusterState,
    only: Option<&AgentId>,
    ineligible_agents: &IneligibleAgents,
    now: Timestamp,
    strategy: Strategy,
) -> BTreeMap<AgentId, DrainProgress> {
    // The reason why an app cannot move is the same for every draining agent.
    let mut reasons: BTreeMap<AppId, Option<String>> = BTreeMap::new();
    let mut reason_for = |app: &AppId| {
        if reasons.len() >= EXPLAINED_APPS_MAX && !reasons.contains_key(app) {
            return None;
        }
        let find = || relocation_obstacle(state, app, ineligible_agents, now, strategy);
        reasons.entry(app.clone()).or_insert_with(find).clone()
    };
    let drains = state.drains.iter().filter(|(agent, _)| only.is_none_or(|only| only == *agent));
    drains
        .map(|(agent, drain)| {
            let status = state
                .agents
                .get(agent)
                .map_or(AgentStatus::Ready, |row| agent_status(row, ineligible_agents));
            let is_connected = status == AgentStatus::Ready;
            let (mut apps, mut blocked) = (BTreeMap::new(), BTreeMap::new());
            for row in state.instances_to_drain(agent) {
                *apps.entry(row.app.clone()).or_default() += 1;
                let waits_for_move = state.volume_moves.drains.contains(agent)
                    && state
                        .app_version_of(row)
                        .and_then(|it| it.spec.data_kind())
                        .is_some_and(DataKind::is_volume);
                if !is_connected || (awaits_replacement(row) && !waits_for_move) {
                    *blocked.entry(&row.app).or_default() += 1;
                }
            }
            let blocked = blocked.into_iter().filter_map(|(app, instances)| {
                let reason = if is_connected {
                    reason_for(app)?
                } else {
                    format!("the agent is {status}, so its tasks cannot be stopped")
                };
                Some(BlockedRelocation { app: app.clone(), instances, reason })
            });
            let mut blocked: Vec<BlockedRelocation> = blocked.collect();
            for (at, volume) in state.volumes_to_drain(agent).into_iter().enumerate() {
                let instances = state.instances_of_volume(&volume.instance, &volume.app);
                let live = instances.iter().filter(|row| row.is_live()).count();
                // The data counts as an instance while its tasks are stopped.
                if live == 0 {
                    *apps.entry(volume.app.clone()).or_default() += 1;
                }
                let is_explained = at < EXPLAINED_APPS_MAX && !state.is_moving(&volume.instance);
                let reason = is_explained.then(|| plan_drain_move(state, &volume).err()).flatten();
                blocked.extend(reason.map(|reason| BlockedRelocation {
                    app: volume.app,
                    instances: live.max(1),
                    reason,
                }));
            }
            let progress = DrainProgress {
                drain: **drain,
                is_overdue: drain.deadline.is_some_and(|deadline| deadline <= now),
                blocked,
                apps,
            };
            (agent.clone(), progress)
        })
        .collect()
}

/// Whether an instance waits for its replacement. If not, it is being stopped.
fn awaits_replacement(row: &InstanceRow) -> bool {
    row.goal == Goal::Running && row.task.as_ref().is_some_and(|task| !task.is_stopping())
}

/// Why an app's instances cannot be replaced on other agents, or `None` while replacements make progress.
fn relocation_obstacle(
    state: &ClusterState,
    app: &AppId,
    ineligible_agents: &IneligibleAgents,
    now: Timestamp,
    strategy: Strategy,
) -> Option<String> {
    if let Some(note) = staying_note(state, app) {
        return Some(note);
    }
    if state.current(app).is_some_and(|app_version| app_version.spec.stays_with_data()) {
        return Some(
            "persistent volumes stay on the agent; a deadline for the drain stops such instances, and --move-volumes moves them".to_owned(),
        );
    }
    let explanation = || explain(state, app, ineligible_agents, now, strategy);
    if state.current(app).is_some_and(|app_version| app_version.spec.is_on_every_agent()) {
        return None; // Its instance is not moved; it stops once the other apps have left.
    }
    if let Some(deployment) = state.app_deployments(app).next() {
        let id = &deployment.id;
        return Some(match rollout_obstacle(&explanation()?, now) {
            Some(why) => format!(
                "deployment {id} has to finish first, but {why}; to cancel it, send DELETE /v2/deployments/{id}"
            ),
            None => format!("deployment {id} has to finish first"),
        });
    }
    if !state.app_instances(app).any(InstanceRow::is_pending) {
        let mut others = state.app_instances(app).filter(|row| row.is_counted() && !row.is_relocating());
        let is_unhealthy = |row: &InstanceRow| row.task.as_ref().and_then(TaskRow::is_healthy) == Some(false);
        return others.any(is_unhealthy).then(|| "other instances of the app are unhealthy".to_owned());
    }
    launch_obstacle(&explanation()?, now)
}

/// Why pending instances are not launched.
fn launch_obstacle(explanation: &Explanation, now: Timestamp) -> Option<String> {
    if let Some(until) = explanation.backing_off_until.filter(|until| *until > now) {
        return Some(format!("new instances are delayed until {until} after failures"));
    }
    explanation.why_no_agent_fits()
}

/// Why a deployment makes no progress with an app.
fn rollout_obstacle(explanation: &Explanation, now: Timestamp) -> Option<String> {
    let instances = &explanation.instances;
    if instances.pending + instances.replacements > 0
        && let Some(obstacle) = launch_obstacle(explanation, now)
    {
        return Some(obstacle);
    }
    (instances.unhealthy > 0).then(|| match instances.unhealthy {
        1 => "1 instance does not pass its health checks".to_owned(),
        count => format!("{count} instances do not pass their health checks"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::scheduler::draining_agents;
    use platformd_core::testkit::{TestCluster, an_agent, an_app};

    fn blocked(cluster: &TestCluster) -> Vec<String> {
        let state = &cluster.state;
        let found = drain_progress(state, None, &draining_agents(state), cluster.now(), Strategy::Spread);
        found.values().flat_map(|progress| &progress.blocked).map(BlockedRelocation::message).collect()
    }

    #[test]
    fn reports_why_instances_stay_on_draining_agent() {
        let mut cluster = TestCluster::with_agents(1);
        cluster.deploy(&an_app("/web").instances(2));
        cluster.settle();
        cluster.record(vec![Command::DrainAgent { agent: AgentId::new("a1"), deadline: None }]);
        assert_eq!(blocked(&cluster), Vec::<String>::new(), "the planner has not acted yet");
        cluster.settle();
        let found = blocked(&cluster);
        assert!(
            found.len() == 1 && found[0].starts_with("2 instances of /web cannot move: no agent fits: "),
            "{found:?}"
        );
        cluster.mark_unreachable("a1");
        assert!(blocked(&cluster)[0].contains("the agent is unreachable"));
        cluster.register("a1");
        let id = cluster.deploy(&an_app("/web").instances(2).cmd("new"));
        cluster.settle();
        let found = blocked(&cluster);
        let expected = format!(
            "2 instances of /web cannot move: deployment {id} has to finish first, but no agent fits: "
        );
        assert!(found[0].starts_with(&expected), "{found:?}");
        assert!(
            found[0].ends_with(&format!("; to cancel it, send DELETE /v2/deployments/{id}")),
            "{found:?}"
        );
    }

    #[test]
    fn finds_agent_by_id_or_unique_host_name() {
        let cluster = TestCluster::with_agents(2);
        let row = cluster.state.agents.values().next().unwrap();
        assert_eq!(find_agent(&cluster.state, "a1"), Ok(AgentId::new("a1")));
        assert_eq!(find_agent(&cluster.state, &row.info.hostname), Ok(AgentId::new("a1")));
        assert!(matches!(find_agent(&cluster.state, "nowhere"), Err(ServiceError::NotFound(_))));
    }

    #[test]
    fn finds_agent_by_start_of_id_and_lists_ids_if_ambiguous() {
        let mut cluster = TestCluster::default();
        let ids = ["6f89bc76-aa", "6f89bc76-bb", "1d7380e9-cc"];
        cluster.record(ids.iter().map(|id| an_agent(id).hostname("localhost").register()).collect());
        let find = |name: &str| find_agent(&cluster.state, name);
        assert_eq!(find("1d7380e9"), Ok(AgentId::new(ids[2])));
        assert!(matches!(find("1d7380e"), Err(ServiceError::NotFound(_))), "too short");
        for (name, expected) in [("localhost", &ids[..]), ("6f89bc76", &ids[..2])] {
            let Err(ServiceError::Violations(problems)) = find(name) else { panic!("{name} is ambiguous") };
            assert!(expected.iter().all(|id| problems[0].message.contains(id)), "{problems:?}");
        }
    }
}
