//! Environment variables of a task, as Marathon sets them.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use platformd_core::domain::{Port, RunSpec, Scalar, TaskLaunch};
use platformd_core::protocol::Assignment;
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// Longest name (with prefix) and value of a `MARATHON_APP_LABEL_...` variable. Longer labels are left out.
const LABEL_BYTES_MAX: usize = 512;
const LABEL_PREFIX: &str = "MARATHON_APP_LABEL_";

/// Variables of the app definition override all others.
pub(super) fn environment(
    state: &ClusterState,
    row: &InstanceRow,
    task: &TaskRow,
    spec: &RunSpec,
) -> BTreeMap<String, String> {
    let mut env = BTreeMap::new();
    let mut set = |name: &str, value: String| env.insert(name.to_owned(), value);
    set("MESOS_TASK_ID", task.id.to_string());
    set("MARATHON_APP_ID", row.app.to_string());
    set("MARATHON_APP_VERSION", row.version.to_string());
    if let Some(image) = spec.docker_image() {
        set("MARATHON_APP_DOCKER_IMAGE", image.to_owned());
    }
    set("MARATHON_APP_RESOURCE_CPUS", decimal(spec.cpus));
    set("MARATHON_APP_RESOURCE_MEM", decimal(spec.mem));
    set("MARATHON_APP_RESOURCE_DISK", decimal(spec.disk));
    set("MARATHON_APP_RESOURCE_GPUS", (spec.gpus.thousandths() / 1000).to_string());
    let enforces_role = if state.enforces_role(row.app.as_str()) { "TRUE" } else { "FALSE" };
    set("MARATHON_APP_ENFORCE_GROUP_ROLE", enforces_role.to_owned());
    // Images made for Compose listen on the address in HOST and the port in PORT.
    if !spec.is_on_project_network() {
        set("HOST", task.hostname.clone());
        add_ports(&mut env, &ports(spec, &task.ports));
    }
    add_labels(&mut env, spec);
    let keys = spec.env_keys.iter();
    env.extend(keys.filter_map(|(name, source)| Some((name.clone(), source.value.clone()?))));
    env.extend(spec.env.clone());
    env
}

/// The base URLs of the masters' API. Listed once per log index, since thousands of sessions may launch tasks of one entry.
pub struct MasterUrls {
    list: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    latest: Mutex<Option<(u64, String)>>,
}

impl MasterUrls {
    pub fn new(list: impl Fn() -> Vec<String> + Send + Sync + 'static) -> Self {
        Self { list: Box::new(list), latest: Mutex::default() }
    }

    fn joined(&self, index: u64) -> String {
        let mut latest = self.latest.lock();
        latest.take_if(|(listed_at, _)| *listed_at != index);
        latest.get_or_insert_with(|| (index, (self.list)().join(","))).1.clone()
    }
}

/// Tells tasks where they run, unless their definitions set these variables.
pub(super) fn add_cluster_variables(
    state: &ClusterState,
    urls: Option<&MasterUrls>,
    assignments: &mut [Assignment],
) {
    let urls = std::cell::LazyCell::new(|| urls.map(|urls| urls.joined(state.index)));
    let add = |launch: &mut TaskLaunch| {
        let datacenter = ("PLATFORMD_DATACENTER", Some(state.datacenters.name().to_string()));
        for (name, value) in [datacenter, ("PLATFORMD_MASTER_URLS", Option::clone(&urls))] {
            if let Some(value) = value {
                launch.env.entry(name.to_owned()).or_insert(value);
            }
        }
    };
    for assignment in assignments {
        let Assignment::Run(launch) = assignment else { continue };
        if launch.containers.is_empty() {
            add(launch);
        }
        launch.containers.iter_mut().for_each(|container| add(&mut container.launch));
    }
}

/// Formats an amount with at least one decimal place: `0.1`, `128.0`.
pub(super) fn decimal(amount: Scalar) -> String {
    let text = amount.to_string();
    if text.contains('.') { text } else { format!("{text}.0") }
}

pub(super) fn add_labels(env: &mut BTreeMap<String, String>, spec: &RunSpec) {
    let short = |(key, value): &(&String, &String)| {
        key.len() < LABEL_BYTES_MAX - LABEL_PREFIX.len() && value.len() < LABEL_BYTES_MAX
    };
    let labels: Vec<(String, &String)> =
        spec.labels.iter().filter(short).map(|(key, value)| (label_name(key), value)).collect();
    let names: Vec<&str> = labels.iter().map(|(name, _)| name.as_str()).collect();
    env.insert("MARATHON_APP_LABELS".to_owned(), names.join(" "));
    env.extend(labels.iter().map(|(name, value)| (format!("{LABEL_PREFIX}{name}"), (*value).clone())));
}

/// Converts letters to upper case, and each sequence of other characters to one `_`.
fn label_name(key: &str) -> String {
    let mut name = String::with_capacity(key.len());
    for c in key.chars() {
        if c.is_ascii_alphanumeric() || c == '_' {
            name.push(c.to_ascii_uppercase());
        } else if !name.ends_with('\u{0}') {
            name.push('\u{0}');
        }
    }
    name.replace('\u{0}', "_")
}

struct TaskPort {
    /// Port in the app definition; 0 for a random one.
    declared: u16,
    name: Option<String>,
    /// Port that the task must listen on.
    assigned: u16,
    on_host: bool,
}

fn ports(spec: &RunSpec, host_ports: &[u16]) -> Vec<TaskPort> {
    let assign = |port: Port<'_>| {
        let on_host = port.host_port.is_some();
        let assigned = if on_host { port.bound(host_ports) } else { port.container_port }?;
        Some(TaskPort { declared: port.declared(), name: port.name.map(str::to_owned), assigned, on_host })
    };
    spec.ports().filter_map(assign).collect()
}

fn add_ports(env: &mut BTreeMap<String, String>, ports: &[TaskPort]) {
    for (at, port) in ports.iter().enumerate() {
        env.insert(format!("PORT{at}"), port.assigned.to_string());
        let declared = if port.declared == 0 { port.assigned } else { port.declared };
        env.insert(format!("PORT_{declared}"), port.assigned.to_string());
        if let Some(name) = &port.name {
            env.insert(format!("PORT_{}", name.to_uppercase()), port.assigned.to_string());
        }
    }
    let on_host = ports.iter().filter(|port| port.on_host);
    let inside = ports.iter().filter(|port| !port.on_host);
    let all: Vec<String> = on_host.chain(inside).map(|port| port.assigned.to_string()).collect();
    if let Some(first) = all.first() {
        env.insert("PORT".to_owned(), first.clone());
        env.insert("PORTS".to_owned(), all.join(","));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::{PortDefinition, PortProtocol};

    fn spec(definitions: &[(u16, Option<&str>)]) -> RunSpec {
        let definition = |(port, name): &(u16, Option<&str>)| PortDefinition {
            port: *port,
            transport: PortProtocol::Tcp,
            name: name.map(str::to_owned),
            ..PortDefinition::default()
        };
        RunSpec { port_definitions: definitions.iter().map(definition).collect(), ..RunSpec::default() }
    }

    #[track_caller]
    fn check(definitions: &[(u16, Option<&str>)], assigned: &[u16], expected: &[(&str, &str)]) {
        let mut env = BTreeMap::new();
        add_ports(&mut env, &ports(&spec(definitions), assigned));
        for (name, value) in expected {
            assert_eq!(env.get(*name).map(String::as_str), Some(*value), "{name}");
        }
        assert!(!env.contains_key("PORT_0"));
    }

    #[test]
    fn sets_all_port_environment_variables() {
        check(
            &[(0, None), (0, None)],
            &[1001, 1002],
            &[("PORT", "1001"), ("PORT0", "1001"), ("PORT1", "1002")],
        );
        check(&[(80, None), (8080, None)], &[1001, 1002], &[("PORT_80", "1001"), ("PORT_8080", "1002")]);
        check(
            &[(80, Some("http")), (8080, None), (443, Some("https"))],
            &[1001, 1002, 1003],
            &[
                ("PORT_HTTP", "1001"),
                ("PORT_HTTPS", "1003"),
                ("PORT_443", "1003"),
                ("PORTS", "1001,1002,1003"),
            ],
        );
    }

    #[test]
    fn sets_no_port_variables_without_ports() {
        let mut env = BTreeMap::new();
        add_ports(&mut env, &ports(&spec(&[]), &[]));
        assert!(env.is_empty());
    }

    #[test]
    fn converts_labels_to_environment_variable_names() {
        assert_eq!(label_name("a.b--c_d"), "A_B_C_D");
        assert_eq!(decimal(Scalar::from_thousandths(128_000)), "128.0");
        assert_eq!(decimal(Scalar::from_thousandths(100)), "0.1");
    }
}
