//! Tests that random commands preserve the invariants, and that replicas stay equal.

mod coverage;
mod data;

use proptest::prelude::*;

use super::*;
use crate::domain::{
    ConcurrencyPolicy, JobDefinition, JobId, Level, Quota, RestartPolicy, RunCause, RunId, Schedule,
};
use crate::scheduler::{SchedulingView, run_cycle};
use crate::state::codec::{decode, encode};
use crate::state::digest::digest;
use crate::state::invariants::broken_invariants;
use crate::state::{JobContent, PutJob, StartRun};

/// Random numbers that determine one command: its kind and three parameters.
type RandomBytes = (u8, u8, u8, u8);

const SEQUENCE_MAX: usize = 120;

const AGENTS: [&str; 3] = ["a1", "a2", "a3"];
const APPS: [&str; 2] = ["/web", "/team/db"];
const STATES: [TaskState; 11] = TaskState::ALL;

fn pick<T: Clone>(from: &[T], at: u8) -> Option<T> {
    from.get(usize::from(at).checked_rem(from.len())?).cloned()
}

fn job_id(at: u8) -> JobId {
    JobId::parse(if at.is_multiple_of(2) { "web" } else { "web.child" }).unwrap()
}

/// Creates, changes or deletes one of two jobs. The second one depends on the first.
fn put_job(state: &ClusterState, a: u8, b: u8, c: u8) -> Command {
    let job = job_id(a);
    let expected = state.jobs.get(&job).map(|row| row.changed_at);
    let schedule = Schedule {
        id: "s".into(),
        cron: "* * * * *".into(),
        timezone: "UTC".into(),
        starting_deadline: Duration::from_secs(u64::from(c) * 60),
        concurrency: ConcurrencyPolicy::ALL[usize::from(b % 3)],
        enabled: true,
    };
    let definition = JobDefinition {
        document: "{}".into(),
        spec: an_app("/x").spec(),
        restart: if b.is_multiple_of(2) {
            RestartPolicy::Never
        } else {
            RestartPolicy::OnFailure { deadline: None }
        },
        dependencies: if a.is_multiple_of(2) { Vec::new() } else { vec![job_id(0)] },
    };
    let schedules = if a.is_multiple_of(2) { vec![Arc::new(schedule)] } else { Vec::new() };
    let content = JobContent { definition: Arc::new(definition), schedules };
    Command::PutJob(Box::new(PutJob { job, expected, content: (!c.is_multiple_of(8)).then_some(content) }))
}

/// A random command, which `apply` may accept or refuse.
fn command(state: &ClusterState, (kind, a, b, c): RandomBytes) -> Option<Command> {
    let agent = AgentId::new(pick(&AGENTS, a)?);
    let app = an_app(pick(&APPS, a)?).instances(u32::from(b % 4)).cmd(&format!("{}", c % 3)).any_ports(1);
    let app = if a % 2 == 1 { app.role("team") } else { app };
    let app = if a % 4 == 3 { app.volume(5.0) } else { app };
    let rows: Vec<&InstanceRow> = state.instances.values().map(|row| &**row).collect();
    let picked_ids: Vec<InstanceId> =
        [a, b].into_iter().filter_map(|at| Some(pick(&rows, at)?.id.clone())).collect();
    let tasks: Vec<TaskId> = rows.iter().filter_map(|row| Some(row.task.as_ref()?.id.clone())).collect();
    let deployments: Vec<DeploymentId> = state.deployments.iter().map(|(id, _)| id.clone()).collect();
    let id = deployment(&format!("d{}", state.index));
    Some(match kind % 36 {
        0 => {
            let agent = an_agent(pick(&AGENTS, a)?).cpus(1.0).ports(31_000, 31_010).run(u64::from(b % 4));
            let agent = match c % 3 {
                0 => agent.reserve("team", 0.5, 64.0, Some((31_000, 31_003))),
                1 => {
                    agent.reserve("team", f64::from(a % 8) / 8.0, 1_024.0, None).reserve("x", 0.1, 0.0, None)
                }
                _ => agent.with_proxy(),
            };
            agent.register()
        }
        1 if c % 3 == 0 => {
            let disk_pressure = (b % 2 == 0).then(|| "test".to_owned());
            Command::SetAgentConditions {
                agent,
                conditions: AgentConditions { disk_pressure, ..AgentConditions::default() },
            }
        }
        1 => Command::SetHeldPorts { agent, ports: PortRanges::of([31_000 + u16::from(b % 10)]) },
        2 => {
            let run = state.agents.get(&agent)?.info.incarnation.run;
            Command::MarkAgentUnreachable { agent, run: run + u64::from(b % 2), since: state.now }
        }
        3 | 4 => app.put(state, id),
        5 => app.remove(state, id),
        6 => Command::FinishStep { deployment: pick(&deployments, a)?, step: u32::from(b % 3) },
        7 => Command::CancelDeployment { deployment: pick(&deployments, a)? },
        8 | 9 => {
            let version = state.apps.get(&app.id()).map(|row| row.version).unwrap_or_default();
            let ids = (0..b % 4)
                .map(|at| InstanceId::new_id(&app.id(), uuid::Uuid::from_u128(u128::from(c / 8 + at))));
            Command::CreateInstances { app: app.id(), version, ids: ids.collect() }
        }
        10 if c % 4 == 0 => {
            let version = state.apps.get(&app.id())?.version;
            Command::SetInstances { app: app.id(), version, instances: u32::from(b % 4) }
        }
        10 => Command::SetGoal { instances: picked_ids, goal: Goal::Decommissioned, reason: String::new() },
        11 => Command::StopTasks { tasks: pick(&tasks, a).into_iter().collect(), reason: String::new() },
        12 | 13 => {
            let placements = run_cycle(&SchedulingView::of(state, Default::default()), state.now).placements;
            Command::LaunchTasks { placements, seen_at: state.index }
        }
        14 => {
            let port = 30_998 + u16::from(b % 16);
            let resources = Resources {
                cpus: Scalar::from_thousandths(u64::from(c) * 10),
                ports: PortRanges::of([port]),
                ..Resources::default()
            };
            let reserved_part = if c % 4 == 0 {
                [("team".to_owned(), resources.clone())].into()
            } else {
                crate::domain::Reserved::new()
            };
            let instance = pick(&picked_ids, 0)?;
            let attempt = u32::from(c % 3);
            Command::LaunchTasks {
                placements: vec![Placement {
                    instance,
                    attempt,
                    agent,
                    ports: vec![port],
                    resources,
                    reserved_part,
                }],
                seen_at: 0,
            }
        }
        15 | 16 => {
            let next = pick(&STATES, b)?;
            let ready = next == TaskState::Running && c % 4 != 1;
            let status = TaskStatus { ready, ..TaskStatus::new(next, state.now, "") };
            let owner = state.task(&pick(&tasks, a)?).map(|(_, task)| task.agent.clone())?;
            let agent = if c % 8 == 0 { agent } else { owner };
            Command::RecordStatuses { agent, statuses: vec![(pick(&tasks, a)?, status)] }
        }
        20 => Command::RelocateInstances {
            instances: picked_ids.into_iter().map(|id| (id, "test".to_owned())).collect(),
        },
        21 => Command::CancelRelocation { instances: picked_ids },
        22 => Command::DrainAgent { agent, deadline: (b % 2 == 0).then_some(state.now) },
        23 if c % 4 == 0 => Command::RemoveAgent { agent },
        23 if c % 4 == 1 => Command::LeaveImageVolumes { agent },
        23 => Command::ActivateAgent { agent },
        24 => Command::Decommission {
            app: app.id(),
            version: state.apps.get(&app.id()).map(|row| row.version),
            instances: picked_ids,
            keep_serving: (b % 4 != 0).then_some(u32::from(c % 3)),
            reason: String::new(),
        },
        25 => {
            let draining = rows.iter().filter_map(|row| row.task.as_ref());
            let tasks = draining.filter_map(|task| Some((task.id.clone(), task.drain.as_ref()?.index)));
            Command::StopDrained { tasks: tasks.take(usize::from(b % 3)).collect() }
        }
        26 => Command::ReturnToService { instances: picked_ids },
        27 => put_job(state, a, b, c),
        28 | 29 => {
            let job = job_id(a);
            let run = RunId::at(state.now, u128::from(b));
            let instance =
                InstanceId::new_id(&AppId::of_run(&job, &run), uuid::Uuid::from_u128(u128::from(c)));
            let due = Timestamp::from_millis(i64::from(b) * 60_000);
            let cause = match c % 3 {
                0 => RunCause::Request,
                1 => RunCause::Schedule { schedule: "s".into(), due },
                _ => RunCause::Dependencies,
            };
            Command::StartRun(Box::new(StartRun {
                job,
                run,
                instance,
                cause,
                request: None,
                pinned: vec![],
                like: None,
            }))
        }
        30 => {
            let runs: Vec<AppId> = state.runs.iter().map(|(owner, _)| owner.clone()).collect();
            Command::StopRun { run: pick(&runs, a)?, reason: String::new(), unless_started: b % 2 == 0 }
        }
        31 => {
            let row = state.instances.get(&pick(&picked_ids, 0)?)?;
            let replacement = InstanceId::new_id(&row.app, uuid::Uuid::from_u128(u128::from(c)));
            Command::ReplaceLostRunTask { instance: row.id.clone(), replacement }
        }
        32 if b % 2 == 0 => Command::PauseUpgrade { deployment: pick(&deployments, a)? },
        32 => Command::ResumeUpgrade { deployment: pick(&deployments, a)? },
        33 => {
            let row = state.instances.get(&pick(&picked_ids, 0)?)?;
            let replacement = InstanceId::new_id(&row.app, uuid::Uuid::from_u128(u128::from(c)));
            Command::ReplaceLost { instances: vec![(row.id.clone(), replacement)] }
        }
        34 => {
            let quota = Quota { cpus: Some(Scalar::from_thousandths(u64::from(b) * 4)), ..Quota::default() };
            Command::SetQuota {
                role: pick(&["*", "team", "web"], a)?.into(),
                quota: (c % 4 != 0).then(|| Box::new(quota)),
            }
        }
        35 => Command::RaiseLevel { level: Level::LATEST },
        17 => Command::MarkInactive { instances: picked_ids },
        18 => Command::Expunge { instances: picked_ids },
        _ if c % 2 == 0 => Command::RestoreInstances { instances: picked_ids },
        _ => Command::CollectGarbage { requests_before: state.now },
    })
}

/// One replica decodes every entry, and restarts from a snapshot after entry `restart`.
fn check_replicas(
    mut state: ClusterState,
    draw: fn(&ClusterState, RandomBytes) -> Option<Command>,
    bytes: Vec<RandomBytes>,
    restart: usize,
    step: i64,
) -> Result<(), TestCaseError> {
    let (mut replica, start) = (state.clone(), state.now.as_millis());
    for (at, bytes) in bytes.into_iter().enumerate() {
        let Some(command) = draw(&state, bytes) else { continue };
        let index = state.index + 1;
        // The clock of a new leader may be behind.
        let clock = start + i64::try_from(at).unwrap() * step - i64::from(bytes.3) * 10;
        let entry = LogEntry { at: Timestamp::from_millis(clock), commands: vec![command] };
        let before = state.clone();
        let applied = apply(&mut state, index, &entry);
        if matches!(entry.commands[0], Command::LaunchTasks { .. }) {
            for limit in state.quotas.iter().flat_map(|(role, _)| state.role_limits(role)) {
                let earlier = before.role_usage(limit.role).amount(limit.kind);
                prop_assert!(limit.used <= limit.limit.max(earlier), "{:?}", limit);
            }
        }
        prop_assert_eq!(broken_invariants(&state), Vec::<String>::new(), "after {:?}", entry);
        for agent in state.agents.values() {
            prop_assert!(agent.info.totals.contains(&agent.used), "{:?}", agent);
        }
        let read: LogEntry = decode("entry", &encode(&entry)).unwrap();
        prop_assert_eq!(apply(&mut replica, index, &read), applied);
        if at == restart {
            replica = decode("snapshot", &encode(&replica)).unwrap();
        }
        prop_assert_eq!(digest(&replica), digest(&state));
    }
    prop_assert_eq!(replica, state);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replicas_stay_consistent_under_random_commands(
        bytes in proptest::collection::vec(any::<RandomBytes>(), 1..SEQUENCE_MAX), restart in 0..SEQUENCE_MAX, step in 0i64..3_000,
    ) {
        check_replicas(ClusterState::default(), command, bytes, restart, step)?;
    }

    #[test]
    fn replicas_with_data_stay_consistent_under_random_commands(
        bytes in proptest::collection::vec(any::<RandomBytes>(), 1..SEQUENCE_MAX), restart in 0..SEQUENCE_MAX, step in 0i64..3_000,
    ) {
        check_replicas(data::cluster_with_data(), data::command, bytes, restart, step)?;
    }
}
