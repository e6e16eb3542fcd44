//! Combines what the masters and agents of each machine have measured, and warns of disks that fill up.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::KnownMaster;
use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::api_types::usage::{DiskInfo, MachineInfo, VolumeSize};
use platformd_core::domain::machine_usage::{DirectoryKind, DirectoryUsage, MachineUsage, TreeSize};
use platformd_core::domain::{AgentId, InstanceId, VolumeStatus, format_size};
use platformd_core::state::{AgentAvailability, ClusterState};

const PROBLEMS_MAX: usize = 20;
const CONSUMERS_MAX: usize = 3;

/// The agents come before the masters.
struct Machine<'a> {
    name: &'a str,
    reports: Vec<(Option<&'a AgentId>, &'a MachineUsage)>,
}

/// Something that takes space, and how to get that back.
struct Consumer {
    name: String,
    size: TreeSize,
    advice: String,
}

fn machines<'a>(
    state: &'a ClusterState,
    agents: &'a BTreeMap<AgentId, Arc<MachineUsage>>,
    masters: &'a [KnownMaster],
) -> Vec<Machine<'a>> {
    let of_agents = agents.iter().filter_map(|(id, usage)| {
        let row = state.agents.get(id).filter(|row| row.availability == AgentAvailability::Registered)?;
        Some((&row.info.hostname, Some(id), usage))
    });
    let reachable = masters.iter().filter(|it| it.is_reachable);
    let of_masters =
        reachable.filter_map(|it| Some((&it.master.http, None, it.report.as_ref()?.usage.as_ref()?)));
    let mut by_id: BTreeMap<&str, Machine<'a>> = BTreeMap::new();
    for (name, agent, usage) in of_agents.chain(of_masters) {
        by_id
            .entry(&usage.machine)
            .or_insert(Machine { name, reports: Vec::new() })
            .reports
            .push((agent, usage));
    }
    by_id.into_values().collect()
}

/// Lists only the volumes that `state` has, which may be that of a scope.
pub fn machine_infos(
    state: &ClusterState,
    agents: &BTreeMap<AgentId, Arc<MachineUsage>>,
    masters: &[KnownMaster],
) -> Vec<MachineInfo> {
    machines(state, agents, masters).iter().map(|machine| machine.info(state)).collect()
}

pub(super) fn problems(
    state: &ClusterState,
    agents: &BTreeMap<AgentId, Arc<MachineUsage>>,
    masters: &[KnownMaster],
) -> Vec<Problem> {
    machines(state, agents, masters)
        .iter()
        .filter_map(|machine| machine.problem(state))
        .take(PROBLEMS_MAX)
        .collect()
}

impl Machine<'_> {
    /// One directory of each file system.
    fn disks(&self) -> impl Iterator<Item = &DirectoryUsage> {
        let mut by_device: BTreeMap<u64, &DirectoryUsage> = BTreeMap::new();
        for directory in self.reports.iter().flat_map(|(_, usage)| &usage.directories) {
            let first = by_device.entry(directory.device).or_insert(directory);
            if directory.is_filling && !first.is_filling {
                *first = directory;
            }
        }
        by_device.into_values()
    }

    fn info(&self, state: &ClusterState) -> MachineInfo {
        let disk = |it: &DirectoryUsage| DiskInfo {
            path: it.path.clone(),
            bytes: it.bytes,
            inodes: it.inodes,
            is_filling: it.is_filling,
        };
        let mut info = MachineInfo {
            name: self.name.to_owned(),
            disks: self.disks().map(disk).collect(),
            ..MachineInfo::default()
        };
        for (agent, usage) in &self.reports {
            info.memory_bytes = usage.memory;
            info.agents.extend(agent.cloned());
            info.volumes.extend(usage.volumes.iter().filter_map(|(id, size)| {
                Some(VolumeSize {
                    id: id.clone(),
                    app: state.persistent_volume((*agent)?, id)?.app,
                    bytes: size.bytes,
                })
            }));
        }
        info
    }

    fn problem(&self, state: &ClusterState) -> Option<Problem> {
        let filling = self.disks().filter(|disk| disk.is_filling);
        let message =
            filling.map(|disk| self.describe(state, disk)).reduce(|all, next| format!("{all}; {next}"))?;
        let (agent, name) = (self.reports.first()?.0, self.name.to_owned());
        let subject = if agent.is_some() { Subject::Agent(name) } else { Subject::Master(name) };
        Some(Problem {
            agent_id: agent.map(ToString::to_string),
            ..Problem::new(ProblemCode::DiskFilling, subject, message)
        })
    }

    fn describe(&self, state: &ClusterState, disk: &DirectoryUsage) -> String {
        let DirectoryUsage { path, bytes, inodes, .. } = disk;
        let lacks_inodes = inodes.percent() > bytes.percent();
        let amount = |it: &Consumer| if lacks_inodes { it.size.files } else { it.size.bytes };
        let format = |amount: u64| if lacks_inodes { format!("{amount} files") } else { format_size(amount) };
        let (capacity, unit) = if lacks_inodes { (inodes, "inodes") } else { (bytes, "space") };
        let mut consumers = self.consumers(state, disk);
        consumers.retain(|it| amount(it) > capacity.used / 100);
        consumers.sort_by_key(|it| Reverse(amount(it)));
        let largest: Vec<String> = consumers
            .iter()
            .take(CONSUMERS_MAX)
            .map(|it| format!("{} in {}", format(amount(it)), it.name))
            .collect();
        let mut text = format!(
            "the disk of {path} has used {} % of its {unit}, with {} left",
            capacity.percent(),
            format(capacity.free)
        );
        text.extend(consumers.first().map(|it| format!(": {}; {}", largest.join(", "), it.advice)));
        text
    }

    fn consumers(&self, state: &ClusterState, disk: &DirectoryUsage) -> Vec<Consumer> {
        // By path or id, since several agents may measure one Docker.
        let mut found: BTreeMap<&str, Consumer> = BTreeMap::new();
        for (agent, usage) in &self.reports {
            for directory in usage.directories.iter().filter(|it| it.device == disk.device) {
                let (name, advice) = match directory.kind {
                    DirectoryKind::Master => (
                        "the master's log and images",
                        "'platformd images list' shows the images, or enlarge the disk",
                    ),
                    DirectoryKind::Agent => (
                        "the files and output of tasks",
                        "restart the app that writes to its sandbox, or lower --log-budget",
                    ),
                    DirectoryKind::Docker => {
                        ("Docker", "see 'docker system df -v'; 'docker builder prune' frees the build cache")
                    }
                    DirectoryKind::Volumes => {
                        let volumes = usage.volumes.iter();
                        found.extend(volumes.filter_map(|(id, size)| {
                            Some((id.as_str(), volume(state, (*agent)?, id, *size)?))
                        }));
                        continue;
                    }
                };
                if let Some(size) = directory.size {
                    found.insert(
                        &directory.path,
                        Consumer { name: name.to_owned(), size, advice: advice.to_owned() },
                    );
                }
            }
        }
        let mut rest = TreeSize { bytes: disk.bytes.used, files: disk.inodes.used };
        for Consumer { size, .. } in found.values() {
            rest = TreeSize {
                bytes: rest.bytes.saturating_sub(size.bytes),
                files: rest.files.saturating_sub(size.files),
            };
        }
        let advice = "find them with 'du -x' on the machine, or enlarge the disk".to_owned();
        // Until the first sizes after the warning, the rest would include what has just grown.
        let others = disk.size.map(|_| Consumer { name: "other files".to_owned(), size: rest, advice });
        found.into_values().chain(others).collect()
    }
}

fn volume(state: &ClusterState, agent: &AgentId, id: &InstanceId, size: TreeSize) -> Option<Consumer> {
    let (volume, short) = (state.persistent_volume(agent, id)?, id.short());
    let advice = match volume.status {
        VolumeStatus::Deleted => {
            format!("no app has that volume, and 'platformd volumes purge {short}' deletes it")
        }
        _ => "delete data in the app, enlarge the disk, or use 'platformd volumes move'".to_owned(),
    };
    Some(Consumer { name: format!("volume {short} of {}", volume.app), size, advice })
}
