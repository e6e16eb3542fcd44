//! Log entries about frameworks, and the state that they give.

use platformd::domain::framework::{ExecutorDefinition, FrameworkInfo, TaskDefinition};
use platformd::domain::{ExecutorUpdate, FileContent, FrameworkId};
use platformd::state::frameworks::{FrameworkCommand, LaunchFrameworkTasks, NewTask, RemovalCause};
use platformd::state::{ClusterState, apply};

use super::*;

fn commands() -> Vec<Command> {
    let (id, owner) = (FrameworkId::new("f"), AppId::of_framework(None, "Spark job", 1));
    let (encoded, at) = (FileContent::new(b"protobuf"), Timestamp::from_millis(1_000));
    let info = Arc::new(FrameworkInfo {
        name: "Spark job".to_owned(),
        user: "nobody".to_owned(),
        roles: ["a".to_owned()].into(),
        failover_timeout: Duration::from_secs(7),
        checkpoint: true,
        abilities: Default::default(),
        principal: Some("ann".to_owned()),
        hostname: None,
        webui_url: None,
        encoded: encoded.clone(),
    });
    let (spec, last) = (RunSpec { role: "a".to_owned(), ..RunSpec::default() }, SpecVersion::default());
    let version =
        AppVersion { app: owner.clone(), spec, last_scaling: last, last_config_change: last, keys_index: 0 };
    let resources = Resources { cpus: Scalar::from_thousandths(100), ..Resources::default() };
    let definition = Arc::new(TaskDefinition {
        id: "0".to_owned(),
        name: "first".to_owned(),
        executor_id: Some("e".to_owned()),
        resources: resources.clone(),
        ports: Vec::new(),
        version: Arc::new(version.clone()),
        completion_time_max: Some(Duration::from_secs(9)),
        encoded: encoded.clone(),
    });
    let of_executor = ExecutorDefinition {
        id: "e".to_owned(),
        resources,
        ports: Vec::new(),
        version,
        encoded: encoded.clone(),
    };
    let [executor, task] = [1, 2].map(|number| InstanceId::new_id(&owner, uuid::Uuid::from_u128(number)));
    let agent = an_agent("agent-1");
    let launch = LaunchFrameworkTasks {
        framework: id.clone(),
        owner: owner.clone(),
        agent: agent.id.clone(),
        incarnation: agent.incarnation.clone(),
        tasks: vec![NewTask {
            instance: task.clone(),
            definition,
            executor: Some((executor.clone(), Arc::new(of_executor))),
        }],
    };
    let executor_update = Some(Box::new(ExecutorUpdate { number: 1, status: encoded }));
    let statuses = vec![(
        TaskId::of(&task, 1),
        TaskStatus { executor_update, ..TaskStatus::new(TaskState::Finished, at, "") },
    )];
    let (roles, other) = (info.roles.clone(), FrameworkId::new("other"));
    let of_frameworks = [
        FrameworkCommand::Subscribe {
            id: id.clone(),
            info,
            suppressed: Default::default(),
            access: Default::default(),
        },
        FrameworkCommand::Suppress { id: id.clone(), roles, is_suppressed: true },
        FrameworkCommand::Launch(launch),
        FrameworkCommand::Kill { owner, task: "0".to_owned(), grace: Some(Duration::from_secs(1)) },
        FrameworkCommand::Shutdown { executor },
        FrameworkCommand::Acknowledge { task: task.clone(), number: 0 },
        FrameworkCommand::GiveUp { task: task.clone() },
        FrameworkCommand::Expire { task },
        FrameworkCommand::Disconnect { id, since: at },
        FrameworkCommand::Remove { id: other.clone(), cause: RemovalCause::Timeout },
        FrameworkCommand::Forget { id: other },
    ];
    let report = Command::RecordStatuses { agent: agent.id.clone(), statuses };
    let register = Command::RegisterAgent {
        info: Box::new(agent),
        held_ports: PortRanges::default(),
        identity_token: None,
    };
    [register]
        .into_iter()
        .chain(of_frameworks.map(|command| Command::Framework(Box::new(command))))
        .chain([report])
        .collect()
}

#[test]
fn reads_log_entry_and_state_with_frameworks() {
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_000), commands: commands() };
    let read: LogEntry =
        codec::decode("log entry", &read_or_write("entry-frameworks.bin", &codec::encode(&entry))).unwrap();
    assert_eq!(read, entry);
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, 1, &entry).refusals, []);
    assert_eq!((state.frameworks.tasks.len(), state.frameworks.executors.len()), (1, 1));
    let read: ClusterState =
        codec::decode("state", &read_or_write("state-frameworks.bin", &codec::encode(&state))).unwrap();
    assert_eq!(read.frameworks, state.frameworks);
}

/// The file has only the fields that differ from their default, so a changed default would change stored tasks.
#[test]
fn reads_omitted_fields_of_tasks_as_they_were_stored() {
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_000), commands: commands() };
    let (sparse, complete) = (
        read_or_write("entry-frameworks-sparse.bin", &codec::encode(&entry)),
        read_or_write("entry-frameworks.bin", &[]),
    );
    assert!(codec::encode(&entry).len() + 800 < complete.len(), "{} bytes", codec::encode(&entry).len());
    let [sparse, complete] =
        [sparse, complete].map(|bytes| codec::decode::<LogEntry>("log entry", &bytes).unwrap());
    assert_eq!(sparse, complete);
}

/// The launch of [`commands`], with copies of its task under other ids. `change` gets each with its position.
fn launch_of_copies(count: u8, change: impl Fn(u8, &mut NewTask)) -> Command {
    let Command::Framework(command) = commands().swap_remove(3) else { panic!("not of a framework") };
    let FrameworkCommand::Launch(mut launch) = *command else { panic!("not a launch") };
    let copy = |at: u8| {
        let mut task = launch.tasks[0].clone();
        let instance =
            |first| InstanceId::new_id(&launch.owner, uuid::Uuid::from_u128(first + u128::from(at)));
        (task.executor.as_mut().unwrap().0, task.instance) = (instance(0x100), instance(0x200));
        let definition = Arc::make_mut(&mut task.definition);
        (definition.id, definition.name) = (format!("id-{at}"), format!("name-{at}"));
        definition.encoded = FileContent::new(&[at]);
        change(at, &mut task);
        task
    };
    launch.tasks = (0..count).map(copy).collect();
    Command::Framework(Box::new(FrameworkCommand::Launch(launch)))
}

#[test]
fn stores_what_the_tasks_of_a_launch_have_in_common_once() {
    let [one, ten] = [1, 10].map(|count| codec::encode(&launch_of_copies(count, |_, _| ())).len());
    assert!((ten - one) / 9 < 220, "{one} bytes for one task, {ten} for ten");

    let task = InstanceId::new_id(&AppId::of_framework(None, "Spark job", 1), uuid::Uuid::from_u128(0x200));
    let commands = vec![
        launch_of_copies(4, |at, task| drop(task.executor.take_if(|_| at >= 2))),
        Command::Framework(Box::new(FrameworkCommand::AcknowledgeAll(vec![(task, 1)]))),
    ];
    let entry = LogEntry { at: Timestamp::from_millis(1_767_225_600_000), commands };
    let stored = read_or_write("entry-frameworks-alike.bin", &codec::encode(&entry));
    assert_eq!(codec::decode::<LogEntry>("log entry", &stored).unwrap(), entry);
}

#[test]
fn stores_every_difference_between_the_tasks_of_a_launch() {
    let changes: [fn(&mut NewTask); 7] = [
        |task| Arc::make_mut(&mut task.definition).executor_id = None,
        |task| Arc::make_mut(&mut task.definition).resources.mem = Scalar::from_thousandths(1),
        |task| Arc::make_mut(&mut task.definition).ports.push(31_000),
        |task| Arc::make_mut(&mut Arc::make_mut(&mut task.definition).version).spec.tty = true,
        |task| Arc::make_mut(&mut task.definition).completion_time_max = None,
        |task| Arc::make_mut(&mut task.executor.as_mut().unwrap().1).encoded = FileContent::new(b"other"),
        |task| task.executor = None,
    ];
    for change in changes {
        let launch = launch_of_copies(5, |at, task| {
            if let 2 | 3 = at {
                change(task);
            }
        });
        assert_eq!(codec::decode::<Command>("command", &codec::encode(&launch)).unwrap(), launch);
    }
}
