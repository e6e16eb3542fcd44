//! Checks whether a task without health or readiness checks accepts connections.

use std::time::Duration;

use tokio::time::timeout;

use super::check_target::{CheckContext, CheckTarget};
use crate::core::task_network::TaskNetwork;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the task accepts connections on all of these host ports.
pub(crate) async fn is_listening(context: &CheckContext, network: &TaskNetwork, ports: &[u16]) -> bool {
    for port in ports {
        let target = CheckTarget::new(context, network, network.host_port(*port), false);
        if !matches!(timeout(CONNECT_TIMEOUT, target.check_accepts()).await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

/// Whether the task accepts connections on one of these host ports.
pub(crate) async fn has_open_port(context: &CheckContext, network: &TaskNetwork, ports: &[u16]) -> bool {
    for port in ports {
        if is_listening(context, network, &[*port]).await {
            return true;
        }
    }
    false
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use crate::checks::health_tests::{a_context, a_network};
    use platformd_base::env;
    use platformd_base::env::net::TcpListener;
    use platformd_base::testkit::stop_listening;

    #[tokio::test]
    async fn detects_ports_that_do_not_accept_connections() {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closing = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [open_port, closing_port] = [&open, &closing].map(|socket| socket.local_addr().unwrap().port());
        env::spawn(async move { while closing.accept().await.is_ok() {} });
        // The agent has no route to the containers of the fake driver.
        let listens = async |ports: &[u16], is_isolated| {
            is_listening(&a_context(), &a_network(ports, is_isolated), ports).await
        };
        assert!(listens(&[open_port, closing_port], false).await);
        assert!(listens(&[open_port], true).await);
        assert!(!listens(&[open_port, closing_port], true).await);
        stop_listening(open);
        assert!(!listens(&[open_port], false).await);
    }
}
