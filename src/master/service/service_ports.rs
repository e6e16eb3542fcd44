//! Assigns service ports where a definition has port 0.

use super::{SERVICE_PORTS, ServiceError};
use platformd_core::domain::{AppId, PortRanges, RunSpec};
use platformd_core::state::ClusterState;

/// Service ports that no app has, neither now nor after the change. Each is taken once, lowest first.
#[derive(Default)]
pub(super) struct FreePorts {
    /// First and last port.
    range: (u16, u16),
    /// Ports that apps in the same request name.
    requested: PortRanges,
    /// Computed when the first port is needed.
    free: Option<PortRanges>,
    last_taken: u16,
}

impl FreePorts {
    pub(super) fn without(range: (u16, u16), requested: impl Iterator<Item = u16>) -> Self {
        Self { range, requested: PortRanges::of(requested), ..Self::default() }
    }

    fn take(&mut self, state: &ClusterState) -> Option<u16> {
        let next = self.last_taken.checked_add(1)?;
        let unused = || PortRanges::new([self.range]).minus(state.used_service_ports());
        let free = self.free.get_or_insert_with(|| unused().minus(&self.requested));
        let range = free.ranges().iter().find(|(_, last)| *last >= next)?;
        self.last_taken = range.0.max(next);
        Some(self.last_taken)
    }
}

/// Replaces ports that are 0: first with the app's current ports that `spec` does not request, then with free ones.
/// Returns the ports that it took from `free`.
pub(super) fn assign(
    state: &ClusterState,
    app: &AppId,
    spec: &mut RunSpec,
    free: &mut FreePorts,
) -> Result<Vec<u16>, ServiceError> {
    let requested = spec.service_ports();
    if !requested.contains(&0) {
        return Ok(Vec::new());
    }
    let (from, to) = free.range;
    // Ports that were assigned before the range was set stay with their apps.
    let is_assigned =
        |port: &u16| [(from, to), SERVICE_PORTS].iter().any(|(from, to)| (from..=to).contains(&port));
    let current = state.current(app).map(|current| current.spec.service_ports()).unwrap_or_default();
    let mut reusable = current.into_iter().filter(|port| is_assigned(port) && !requested.contains(port));
    let mut new = Vec::new();
    for unset in spec.service_ports_mut().into_iter().filter(|port| **port == 0) {
        if let Some(port) = reusable.next() {
            *unset = port;
            continue;
        }
        let port = free.take(state).ok_or(ServiceError::PortsExhausted { from, to })?;
        new.push(port);
        *unset = port;
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::testkit::{TestCluster, an_app};

    #[track_caller]
    fn check(before: &[u16], others: &[u16], requested: &[u16], expected: &[u16]) {
        let mut test_cluster = TestCluster::default();
        test_cluster.put(&an_app("/a").exact_ports(before));
        test_cluster.put(&an_app("/other").exact_ports(others));
        let mut spec = an_app("/a").exact_ports(requested).spec();
        let app = AppId::parse("/a").unwrap();
        let mut free = FreePorts::without(SERVICE_PORTS, requested.iter().copied());
        assign(&test_cluster.state, &app, &mut spec, &mut free).unwrap();
        assert_eq!(spec.service_ports(), expected);
    }

    #[test]
    fn assigns_lowest_free_service_ports() {
        check(&[], &[10_000, 10_002], &[0, 0], &[10_001, 10_003]);
    }

    #[test]
    fn reuses_current_ports_before_free_ones() {
        check(&[10_000, 10_001], &[], &[0, 0], &[10_000, 10_001]);
        check(&[10_010, 10_011], &[10_000], &[10_010, 0, 10_011], &[10_010, 10_001, 10_011]);
    }

    #[test]
    fn keeps_requested_ports_even_when_taken() {
        check(&[], &[80], &[80, 0], &[80, 10_000]);
    }

    #[test]
    fn assigns_different_ports_to_apps_in_one_request() {
        let (state, mut free) =
            (ClusterState::default(), FreePorts::without(SERVICE_PORTS, [10_001].into_iter()));
        let ports = ["/a", "/b"].map(|id| {
            let mut spec = an_app(id).exact_ports(&[0]).spec();
            assign(&state, &AppId::parse(id).unwrap(), &mut spec, &mut free).unwrap()
        });
        assert_eq!(ports, [[10_000], [10_002]]);
    }
}
