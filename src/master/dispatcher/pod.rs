//! The containers of a pod, as its agent launches them.

use std::collections::BTreeMap;

use super::launch::launch;
use super::task_env::{add_labels, decimal};
use platformd_core::domain::{
    LaunchVolume, PodContainer, PortRanges, Resources, RunSpec, TaskLaunch, Volume, VolumeSource,
};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// Each container gets its part of the host ports of the task.
pub(super) fn containers(
    state: &ClusterState,
    row: &InstanceRow,
    task: &TaskRow,
    pod: &RunSpec,
) -> Option<Vec<PodContainer>> {
    let (mut ports, mut next_check_index) = (task.ports.as_slice(), 0);
    let endpoints = endpoints(pod, &task.ports);
    let container = |(name, spec): (&str, RunSpec)| {
        let (own, others) = ports.split_at_checked(spec.port_demands().len()).unwrap_or((ports, &[]));
        ports = others;
        let mut launch = TaskLaunch {
            env: environment(state, row, task, (name, &spec), &endpoints),
            resources: Resources {
                cpus: spec.cpus,
                mem: spec.mem,
                disk: spec.disk,
                gpus: spec.gpus,
                ports: PortRanges::of(own.iter().copied()),
            },
            ..launch(state, row, task, &spec, own)?
        };
        for check in &mut launch.health_checks {
            check.index = next_check_index;
            next_check_index += 1;
        }
        share_volumes(&mut launch);
        let is_init = pod.pod.iter().flat_map(|pod| &pod.containers).any(|it| it.name == name && it.is_init);
        Some(PodContainer { name: name.to_owned(), launch, is_init })
    };
    pod.containers().map(container).collect()
}

/// Moves the pod's shared volumes to `agent_volumes`. Their `host_path` is a volume name, not an absolute path.
fn share_volumes(launch: &mut TaskLaunch) {
    let volumes = launch.container.as_mut().map_or(&mut launch.volumes, |container| &mut container.volumes);
    let (of_host, shared): (Vec<Volume>, Vec<Volume>) =
        std::mem::take(volumes).into_iter().partition(|volume| volume.host_path.starts_with('/'));
    *volumes = of_host;
    launch.agent_volumes.extend(shared.into_iter().map(|volume| LaunchVolume {
        container_path: volume.container_path,
        source: VolumeSource::Pod(volume.host_path),
        file_mode: None,
    }));
}

/// Variables from the pod definition override all others.
fn environment(
    state: &ClusterState,
    row: &InstanceRow,
    task: &TaskRow,
    (name, spec): (&str, &RunSpec),
    endpoints: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut env = endpoints.clone();
    let mut set = |name: &str, value: String| env.insert(name.to_owned(), value);
    set("MESOS_TASK_ID", task.id.marathon_container_id(name));
    set("MESOS_EXECUTOR_ID", format!("instance-{}", row.id.as_str().replacen(".instance-", ".", 1)));
    set("MARATHON_APP_ID", row.app.to_string());
    set("MARATHON_APP_VERSION", row.version.to_string());
    set("MARATHON_CONTAINER_ID", name.to_owned());
    set("MARATHON_CONTAINER_RESOURCE_CPUS", decimal(spec.cpus));
    set("MARATHON_CONTAINER_RESOURCE_MEM", decimal(spec.mem));
    set("MARATHON_CONTAINER_RESOURCE_DISK", decimal(spec.disk));
    set("MARATHON_CONTAINER_RESOURCE_GPUS", (spec.gpus.thousandths() / 1000).to_string());
    let enforces_role = if state.enforces_role(row.app.as_str()) { "TRUE" } else { "FALSE" };
    set("MARATHON_APP_ENFORCE_GROUP_ROLE", enforces_role.to_owned());
    set("HOST", task.hostname.clone());
    add_labels(&mut env, spec);
    let keys = spec.env_keys.iter();
    env.extend(keys.filter_map(|(name, source)| Some((name.clone(), source.value.clone()?))));
    env.extend(spec.env.clone());
    env
}

/// Environment variables with the ports of all containers of the pod.
fn endpoints(pod: &RunSpec, host_ports: &[u16]) -> BTreeMap<String, String> {
    let mut env = BTreeMap::new();
    for port in pod.ports() {
        let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
        let name: String = port.name.unwrap_or_default().chars().map(valid).collect();
        let (host, container) = (port.bound(host_ports), port.container_port);
        let ports = [("ENDPOINT", container.or(host)), ("EP_HOST", host), ("EP_CONTAINER", container)];
        let known = ports.into_iter().filter_map(|(prefix, port)| Some((prefix, port?)));
        env.extend(known.map(|(prefix, port)| (format!("{prefix}_{name}"), port.to_string())));
    }
    env
}

#[cfg(test)]
mod tests {
    use crate::dispatcher::launch::launch_of;
    use platformd_core::testkit::{TestCluster, an_app};

    #[test]
    fn gives_each_container_its_ports_checks_and_environment() {
        let web = an_app("/x").exact_ports(&[0]).port_name(0, "http").health_check().cpus(0.5);
        let admin = an_app("/x").exact_ports(&[31_500, 0]).port_name(0, "admin-ui").health_check();
        let mut cluster = TestCluster::with_agents(1);
        cluster.deploy(&an_app("/shop").pod(&[("web", web), ("admin", admin)]));
        cluster.settle();
        let instance = cluster.counted_instances("/shop").remove(0);
        let row = cluster.row(&instance);
        let launch = launch_of(&cluster.state, row, row.task.as_ref().unwrap()).unwrap();
        assert_eq!((launch.ports.len(), launch.health_checks.len(), &launch.container), (3, 2, &None));
        assert_eq!(launch.resources.cpus.thousandths(), 600);
        let [web, admin] = launch.containers.as_slice() else { panic!("{:?}", launch.containers) };
        assert_eq!((web.name.as_str(), admin.name.as_str()), ("web", "admin"));
        assert_eq!([web.launch.ports.clone(), admin.launch.ports.clone()].concat(), launch.ports);
        assert_eq!(admin.launch.ports[0].host, 31_500);
        assert_eq!((web.launch.resources.cpus.thousandths(), web.launch.resources.ports.count()), (500, 1));
        // The container and the pod list the same check, and its index counts across the pod.
        let check = &admin.launch.health_checks[0];
        assert_eq!((check.index, check.host_port), (1, Some(31_500)));
        assert_eq!(launch.health_checks[1].host_port, Some(31_500));
        let http = launch.ports[0].host.to_string();
        for container in [web, admin] {
            let env = |name: &str| container.launch.env.get(name).map_or("", String::as_str);
            assert_eq!((env("ENDPOINT_HTTP"), env("EP_HOST_ADMIN_UI")), (http.as_str(), "31500"));
            assert_eq!(
                (env("MARATHON_APP_ID"), env("MARATHON_CONTAINER_ID")),
                ("/shop", container.name.as_str())
            );
            assert_eq!(env("MESOS_TASK_ID"), format!("{instance}.{}.1", container.name));
            assert_eq!(container.launch.task, launch.task);
        }
    }
}
