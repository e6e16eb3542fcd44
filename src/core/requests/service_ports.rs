//! Assigns service ports where a definition has port 0, and warns about those that machines cannot open.

use std::cell::OnceCell;

use super::RequestError;
use crate::domain::machine_ports::SharedPort;
use crate::domain::{AppId, Port, PortOrigin, PortRanges, RunSpec, SERVICE_PORTS};
use crate::responses::agents::summarize_hostnames;
use crate::state::ClusterState;

/// Service ports that no app has, neither now nor after the change.
#[derive(Default)]
pub(super) struct FreePorts {
    /// First and last port.
    range: (u16, u16),
    /// Ports that apps in the same request name.
    requested: PortRanges,
    /// Computed when the first port is needed.
    free: OnceCell<PortRanges>,
}

impl FreePorts {
    pub(super) fn without(range: (u16, u16), requested: impl Iterator<Item = u16>) -> Self {
        Self { range, requested: PortRanges::of(requested), ..Self::default() }
    }

    fn first_after(&self, state: &ClusterState, taken: u16) -> Option<u16> {
        let next = taken.checked_add(1)?;
        let unused = || {
            PortRanges::new([self.range])
                .minus(state.used_service_ports())
                .minus(&PortRanges::of(state.reserved_ports()))
        };
        let free = self.free.get_or_init(|| unused().minus(&self.requested));
        let range = free.ranges().iter().find(|(_, last)| *last >= next)?;
        Some(range.0.max(next))
    }
}

/// Replaces ports that are 0 with the app's current ports that `spec` does not request. A number follows the name of its
/// port, or else its container port. The others are taken in order.
pub(super) fn keep(state: &ClusterState, app: &AppId, spec: &mut RunSpec, range: (u16, u16)) {
    let mut numbers = spec.service_ports();
    let Some(current) = state.current(app).filter(|_| numbers.contains(&0)) else { return };
    // Ports that were assigned before the range was set stay with their apps.
    let is_assigned =
        |port: u16| [range, SERVICE_PORTS].iter().any(|(from, to)| (*from..=*to).contains(&port));
    let mut reusable: Vec<Port<'_>> = current.spec.ports().collect();
    reusable.retain(|port| is_assigned(port.service_port) && !numbers.contains(&port.service_port));
    let rules: [fn(&Port<'_>, &Port<'_>) -> bool; 3] = [
        |old, new| old.name.is_some() && old.name == new.name,
        |old, new| {
            old.container_port.is_some_and(|port| port != 0) && old.container_port == new.container_port
        },
        |_, _| true,
    ];
    for is_same in rules {
        for (number, new) in numbers.iter_mut().zip(spec.ports()).filter(|(number, _)| **number == 0) {
            if let Some(at) = reusable.iter().position(|old| is_same(old, &new)) {
                *number = reusable.remove(at).service_port;
            }
        }
    }
    spec.service_ports_mut().into_iter().zip(numbers).for_each(|(port, number)| *port = number);
}

/// Sets those assigned ports of an earlier version to 0 that `is_taken`, and returns a warning for each.
pub(super) fn give_up(spec: &mut RunSpec, is_taken: impl Fn(u16) -> bool) -> Vec<String> {
    let mut lost = spec.service_ports();
    lost.retain(|port| {
        *port != 0 && spec.port_origin(*port) == Some(PortOrigin::Assigned) && is_taken(*port)
    });
    spec.service_ports_mut().into_iter().filter(|port| lost.contains(port)).for_each(|port| *port = 0);
    let describe =
        |port| format!("another app has the earlier service port {port} by now, so this one gets a free one");
    lost.into_iter().map(describe).collect()
}

/// Replaces ports that are 0 with the lowest free ones above `last_taken`, and returns these.
pub(super) fn assign(
    state: &ClusterState,
    spec: &mut RunSpec,
    free: &FreePorts,
    last_taken: u16,
) -> Result<Vec<u16>, RequestError> {
    let (from, to) = free.range;
    let mut new = Vec::new();
    for unset in spec.service_ports_mut().into_iter().filter(|port| **port == 0) {
        let port = free
            .first_after(state, new.last().copied().unwrap_or(last_taken))
            .ok_or(RequestError::PortsExhausted { from, to })?;
        new.push(port);
        *unset = port;
    }
    Ok(new)
}

/// Warnings about the service ports that `spec` adds to the cluster.
pub(super) fn port_warnings(state: &ClusterState, spec: &RunSpec) -> Vec<String> {
    let is_shared = |port: u16| spec.is_on_project_network() && SharedPort::of(port, false).is_some();
    let is_new = |port: &u16| *port != 0 && !is_shared(*port) && !state.used_service_ports().contains(*port);
    let machines = || state.agents.iter().filter_map(|(id, row)| Some((id, &row.machine.as_ref()?.ports)));
    let warning = |port: u16| {
        let owners =
            machines().filter_map(|(id, it)| Some((id, it.reserved.iter().find(|it| it.0 == port)?.1)));
        let (agents, owners): (Vec<_>, Vec<_>) = owners.unzip();
        if let Some((hosts, owner)) = summarize_hostnames(state, agents.into_iter()).zip(owners.first()) {
            return Some(format!(
                "TCP port {port} stays closed on {hosts}, where {owner} needs it; choose another"
            ));
        }
        let holders = machines().filter(|(_, it)| it.held.contains(&port)).map(|(id, _)| id);
        let hosts = summarize_hostnames(state, holders)?;
        Some(format!(
            "another program has TCP port {port} on {hosts}, and loses it to this app when it stops or restarts; \
             choose another port if that program is to stay"
        ))
    };
    spec.service_ports().into_iter().filter(is_new).filter_map(warning).collect()
}

/// Records who has chosen each port of `spec`. A port keeps the origin that it has in `earlier`, since clients send back
/// the numbers that they have read.
pub(super) fn record_origins(earlier: &[&RunSpec], assigned: &[u16], spec: &mut RunSpec) {
    spec.set_port_origins(|port| match assigned.contains(&port) {
        true => PortOrigin::Assigned,
        false => earlier.iter().find_map(|it| it.port_origin(port)).unwrap_or(PortOrigin::Definition),
    });
}
