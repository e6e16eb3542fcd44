//! The ports on which `platformd dev` serves host names: free ones, and those of the last start if possible.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use super::output::print_line;
use crate::agent::{HostProxy as _, IngressSettings, ProxyClient, is_proxy_running};
use crate::protocol::IngressReport;

/// The addresses of the last start, as an [`IngressReport`] in JSON.
const ADDRESSES_FILE: &str = "dev.ingress";
/// Longest wait for the proxy's first report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces port 0 by the port of the last start, unless another program has taken it.
pub(super) async fn resume(settings: &IngressSettings, dir: &Path) -> IngressSettings {
    let stored = std::fs::read(dir.join(ADDRESSES_FILE)).ok().and_then(|it| serde_json::from_slice(&it).ok());
    let mut stored: IngressReport = stored.unwrap_or_default();
    if !is_proxy_running(dir).await {
        let is_free = |address: &SocketAddr| TcpListener::bind(address).is_ok();
        (stored.http, stored.https) = (stored.http.filter(is_free), stored.https.filter(is_free));
    }
    settings.with_ports_of(&stored)
}

/// Prints the addresses, and stores them for the next start.
pub(super) async fn announce(proxy: &ProxyClient, settings: &IngressSettings, dir: &Path) {
    if settings.http.or(settings.https).is_none() {
        return;
    }
    let mut reports = proxy.report();
    let first = timeout(REPORT_TIMEOUT, reports.wait_for(|it| it.ingress != IngressReport::default())).await;
    let Some(report) = first.ok().and_then(Result::ok).map(|it| it.ingress.clone()) else { return };
    let url = |(scheme, address): (&str, Option<SocketAddr>)| {
        let address = address.filter(|it| it.ip() == Ipv4Addr::LOCALHOST || it.ip().is_unspecified())?;
        Some(format!("{scheme}://APP.localhost:{}", address.port()))
    };
    let urls: Vec<String> =
        [("http", report.http), ("https", report.https)].into_iter().filter_map(url).collect();
    if !urls.is_empty() {
        print_line(&format!("Hosts    {}", urls.join("  ")));
    }
    report.problems.iter().for_each(|problem| print_line(&format!("Warning  {problem}")));
    let stored = IngressReport { http: report.http, https: report.https, ..IngressReport::default() };
    if let Err(error) = std::fs::write(dir.join(ADDRESSES_FILE), serde_json::json!(stored).to_string()) {
        print_line(&format!("Warning  cannot save the ports of host names for the next start: {error}"));
    }
}
