//! `--frameworks N`: frameworks launch the instances as their tasks, in protobuf, and acknowledge each update.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::spawn;
use std::time::{Duration, Instant};

use platformd::mesos::scheduler::{Accept, Acknowledge, Call, CallType, Decline, Event, Subscribe};
use platformd::mesos::{
    CommandInfo, Encoding, Filters, FrameworkInfo, Id, Launch, Offer, Operation, OperationType, Resource,
    TaskInfo, TaskState, split_record,
};

use super::Flags;
use super::cluster::{Cluster, busy_us, cpu_us, http_request, memory_kib, wait_until};
use super::probe::Probe;
use super::simulated_agents::SimulatedAgentsProcess;

/// Of each framework. An ACCEPT is answered after its commit, so one connection would mostly wait.
const ACCEPTING_CONNECTIONS: usize = 32;

/// Returns the measured values by name.
pub fn round(flags: &Flags) -> BTreeMap<&'static str, f64> {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(dir.path(), flags.masters);
    let timeout = Duration::from_secs(flags.deadline);
    wait_until("a leader is elected", timeout, || cluster.leader().is_some());
    let mut agents = SimulatedAgentsProcess::start(&cluster.cluster, flags);
    wait_until("every agent registers", timeout, || agents.stats().registered == flags.agents as u64);
    let leader = cluster.leader().expect("a leader");
    let (http, pid) = (&cluster.http[leader], cluster.masters[leader].0.id());
    let each = flags.instances / flags.frameworks;
    let total = each * flags.frameworks;
    println!(
        "{} masters, {} agents, {} frameworks with {each} tasks each",
        flags.masters, flags.agents, flags.frameworks
    );

    let (probe, acknowledged) = (Probe::start(http.clone()), Arc::new(AtomicUsize::new(0)));
    let (started_at, cpu, busy) = (Instant::now(), cpu_us(pid), busy_us());
    for number in 0..flags.frameworks {
        let (http, flags, acknowledged) = (http.clone(), flags.clone(), Arc::clone(&acknowledged));
        spawn(move || run_framework(&http, &flags, number, each, &acknowledged));
    }
    wait_until("every TASK_RUNNING is acknowledged", timeout, || {
        acknowledged.load(Ordering::Relaxed) >= total
    });
    let (took, spent, busy) = (started_at.elapsed(), cpu_us(pid) - cpu, busy_us() - busy);
    let latencies = probe.stop();
    let figures = [
        ("tasks/s, offer to acknowledged TASK_RUNNING", total as f64 / took.as_secs_f64()),
        ("leader CPU, us/task", spent / total as f64),
        ("cores used by all processes", busy / took.as_micros() as f64),
        ("leader RSS at the end, MiB", memory_kib(pid, "VmRSS") / 1024.0),
        ("small write under load, p99 ms", latencies.write_p99),
    ];
    for (name, value) in figures {
        println!("  {name:<44} {value:>10.1}");
    }
    let listed = http_request(http, "GET", "/v1/frameworks", "").expect("frameworks").json();
    let active =
        listed["frameworks"].as_array().into_iter().flatten().filter_map(|it| it["activeTasks"].as_u64());
    let stats = agents.stats();
    assert_eq!((active.sum::<u64>(), stats.launched, stats.duplicates), (total as u64, total as u64, 0));
    assert_eq!(cluster.leader(), Some(leader), "the leader has changed");
    figures.into()
}

fn request(call: &Call, stream: &str) -> Vec<u8> {
    let (body, kind) = (Encoding::Protobuf.encode(call), Encoding::Protobuf.media_type());
    let stream = if stream.is_empty() { String::new() } else { format!("Mesos-Stream-Id: {stream}\r\n") };
    let length = body.len();
    let head = format!(
        "POST /api/v1/scheduler HTTP/1.1\r\nHost: x\r\nContent-Type: {kind}\r\nAccept: {kind}\r\n{stream}Content-Length: {length}\r\n\r\n"
    );
    [head.into_bytes(), body].concat()
}

fn connect(http: &str) -> BufReader<TcpStream> {
    let socket = TcpStream::connect(http).expect("a connection");
    socket.set_nodelay(true).expect("no delay");
    BufReader::new(socket)
}

/// Returns the id of the stream, if the response has one.
fn read_head(connection: &mut BufReader<TcpStream>) -> String {
    let mut head = String::with_capacity(512);
    while connection.read_line(&mut head).expect("a response") > "\r\n".len() {}
    assert!(head.starts_with("HTTP/1.1 20"), "{head}");
    head.lines().filter_map(|line| line.strip_prefix("mesos-stream-id: ")).collect()
}

/// The events of the next chunk. `None` at the end of the stream.
fn read_events(stream: &mut BufReader<TcpStream>, unread: &mut Vec<u8>) -> Option<Vec<Event>> {
    let mut line = String::new();
    stream.read_line(&mut line).ok()?;
    let length = usize::from_str_radix(line.trim(), 16).ok().filter(|length| *length > 0)?;
    let mut chunk = vec![0; length + "\r\n".len()];
    stream.read_exact(&mut chunk).ok()?;
    unread.extend(&chunk[..length]);
    let (mut events, mut rest) = (Vec::new(), unread.as_slice());
    while let Some((record, after)) = split_record(rest) {
        events.push(Encoding::Protobuf.decode(record).expect("an event"));
        rest = after;
    }
    *unread = rest.to_vec();
    Some(events)
}

fn run_framework(http: &str, flags: &Flags, number: usize, mut left: usize, acknowledged: &AtomicUsize) {
    let id = Id::new(format!("fleet-{number}"));
    let call = |kind| Call { framework_id: Some(id.clone()), r#type: Some(kind), ..Call::default() };
    let framework_info =
        FrameworkInfo { id: Some(id.clone()), name: id.value.clone(), ..FrameworkInfo::default() };
    let subscribe = Call {
        subscribe: Some(Box::new(Subscribe { framework_info, ..Subscribe::default() })),
        ..call(CallType::Subscribe)
    };
    let mut stream = connect(http);
    stream.get_mut().write_all(&request(&subscribe, "")).expect("SUBSCRIBE");
    let stream_id = read_head(&mut stream);
    let (calls, mut acknowledging) = (start_callers(http), connect(http));
    let send = |call: Call| calls.send(request(&call, &stream_id)).expect("callers");
    let filters = Some(Filters { refuse_seconds: 3_600.0 });
    let (mut unread, mut next_id) = (Vec::new(), 0);
    while let Some(events) = read_events(&mut stream, &mut unread) {
        let (mut acknowledgements, mut running, mut declined) = (Vec::new(), 0, Vec::new());
        for event in events {
            for offer in event.offers.into_iter().flat_map(|event| event.offers) {
                let count = left.min(flags.instances.div_ceil(flags.agents));
                if count == 0 {
                    declined.push(offer.id);
                    continue;
                }
                let operations = vec![launch(&offer, next_id..next_id + count, flags.cpus)];
                let accept = Accept { offer_ids: vec![offer.id], operations, filters: filters.clone() };
                send(Call { accept: Some(accept), ..call(CallType::Accept) });
                (left, next_id) = (left - count, next_id + count);
                if left == 0 {
                    send(call(CallType::Suppress));
                }
            }
            let Some(status) = event.update.map(|update| update.status) else { continue };
            let Some((uuid, agent_id)) = status.uuid.zip(status.agent_id) else {
                panic!("{:?}", status.message)
            };
            running += usize::from(status.state == TaskState::Running);
            let acknowledge = Some(Acknowledge { agent_id, task_id: status.task_id, uuid });
            acknowledgements.push(request(&Call { acknowledge, ..call(CallType::Acknowledge) }, &stream_id));
        }
        if !declined.is_empty() {
            send(Call {
                decline: Some(Decline { offer_ids: declined, filters: filters.clone() }),
                ..call(CallType::Decline)
            });
        }
        acknowledging.get_mut().write_all(&acknowledgements.concat()).expect("ACKNOWLEDGE");
        for _ in &acknowledgements {
            read_head(&mut acknowledging);
        }
        acknowledged.fetch_add(running, Ordering::Relaxed);
    }
}

fn start_callers(http: &str) -> mpsc::Sender<Vec<u8>> {
    let (sender, receiver) = mpsc::channel::<Vec<u8>>();
    let receiver = Arc::new(Mutex::new(receiver));
    for _ in 0..ACCEPTING_CONNECTIONS {
        let (receiver, mut connection) = (Arc::clone(&receiver), connect(http));
        let next = move || receiver.lock().expect("a lock").recv().ok();
        spawn(move || {
            for request in std::iter::from_fn(next) {
                connection.get_mut().write_all(&request).expect("a call");
                read_head(&mut connection);
            }
        });
    }
    sender
}

fn launch(offer: &Offer, ids: std::ops::Range<usize>, cpus: f64) -> Operation {
    let task = |id: usize| TaskInfo {
        name: "sleep".to_owned(),
        task_id: Id::new(id),
        agent_id: offer.agent_id.clone(),
        resources: vec![Resource::scalar("cpus", cpus), Resource::scalar("mem", 1.0)],
        command: Some(CommandInfo { value: Some("sleep 1000000".to_owned()), ..CommandInfo::default() }),
        ..TaskInfo::default()
    };
    let launch = Some(Launch { task_infos: ids.map(task).collect() });
    Operation { r#type: Some(OperationType::Launch), launch, ..Operation::default() }
}
