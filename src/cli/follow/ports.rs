//! Says where the apps of a finished deployment answer.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::http::{MasterClient, get};
use platformd_core::api_types::endpoints::{EndpointList, Service};
use platformd_core::domain::AppId;

/// Longest wait until the service port of a running app answers. Without health checks, instances are ready after 5 s.
const PORT_TIMEOUT: Duration = Duration::from_secs(8);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Such as ` (metrics, private)`.
fn remarks(service: &Service) -> String {
    let name = service.port_name.as_deref().filter(|name| *name != "default");
    let remarks: Vec<&str> = name.into_iter().chain(service.is_private.then_some("private")).collect();
    if remarks.is_empty() { String::new() } else { format!(" ({})", remarks.join(", ")) }
}

/// Waits until the apps answer at their service ports, and returns a line about each port.
pub(super) async fn service_ports(master: &MasterClient, apps: &[&AppId]) -> Vec<String> {
    let deadline = Instant::now() + PORT_TIMEOUT;
    loop {
        let (mut lines, mut are_open) = (Vec::new(), true);
        for id in apps {
            let endpoints = get::<EndpointList>(master, &format!("/v1/endpoints?app={id}")).await;
            let Some(endpoints) = endpoints.ok().filter(|it| it.has_proxies) else { continue };
            for conflict in &endpoints.conflicts {
                let (port, owner) = (conflict.service_port, &conflict.used_by);
                lines.push(format!(
                    "{id}: service port {port} leads to {owner}, which had it first; choose another one"
                ));
            }
            for service in &endpoints.services {
                let port = service.service_port;
                if service.endpoints.is_empty() {
                    are_open = false;
                    lines.push(format!(
                        "{id}: service port {port} does not answer; to get requests, the app must listen on $PORT0 \
                         (containers: on containerPort)"
                    ));
                } else if let Some(closed) = service.not_listening.iter().flatten().next() {
                    let (host, reason) = (&closed.hostname, &closed.reason);
                    lines.push(format!("{id}: service port {port} is closed on {host}: {reason}"));
                } else {
                    lines.push(format!(
                        "{id} answers at {}:{port}{} on every machine with an agent",
                        endpoints.proxy_host.as_deref().unwrap_or("localhost"),
                        remarks(service)
                    ));
                }
            }
            lines.extend(crate::hosts::host_lines(master, Some(*id)).await);
        }
        if are_open || Instant::now() >= deadline {
            return lines;
        }
        sleep(POLL_INTERVAL).await;
    }
}
