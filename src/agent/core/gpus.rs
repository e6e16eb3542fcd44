//! Gives each GPU of the agent to one task. The masters only count them.

use std::collections::BTreeSet;

use super::AgentCore;
use platformd_core::domain::TaskLaunch;

/// Tells CUDA which devices a process may use. A container sees only its own.
const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";
const DEVICES_MAX: u32 = 1_024;

impl AgentCore {
    /// A task that the agent knows keeps its devices.
    pub(super) fn with_gpus(&self, mut launch: TaskLaunch) -> TaskLaunch {
        if launch.resources.gpus.thousandths() == 0 {
            return launch;
        }
        if let Some(known) = self.tasks.get(&launch.task) {
            assign(&mut launch, &mut devices(&known.record.launch).into_iter());
        } else {
            let used: BTreeSet<u32> =
                self.live_tasks().flat_map(|task| devices(&task.record.launch)).collect();
            assign(&mut launch, &mut (0..DEVICES_MAX).filter(|device| !used.contains(device)));
        }
        launch
    }
}

fn devices(launch: &TaskLaunch) -> Vec<u32> {
    launch
        .containers
        .iter()
        .flat_map(|it| &it.launch.gpu_devices)
        .chain(&launch.gpu_devices)
        .copied()
        .collect()
}

fn assign(launch: &mut TaskLaunch, free: &mut dyn Iterator<Item = u32>) {
    if !launch.containers.is_empty() {
        return launch.containers.iter_mut().for_each(|container| assign(&mut container.launch, free));
    }
    let count = usize::try_from(launch.resources.gpus.thousandths() / 1000).unwrap_or(0);
    launch.gpu_devices = free.take(count).collect();
    if launch.container.is_none() && !launch.gpu_devices.is_empty() {
        let list = Vec::from_iter(launch.gpu_devices.iter().map(u32::to_string)).join(",");
        launch.env.entry(VISIBLE_DEVICES.to_owned()).or_insert(list);
    }
}
