//! Flags of `proxy`, which agents start.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct ProxyFlags {
    /// Unix socket on which the agent sends routing tables
    #[arg(long, value_name = "PATH")]
    pub socket: PathBuf,
    /// IP address on which the service ports are opened
    #[arg(long, value_name = "ADDRESS")]
    pub listen: IpAddr,
    /// Address on which host names are served over HTTP; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT")]
    pub ingress_http: Option<SocketAddr>,
    /// Address on which host names are served over HTTPS; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT")]
    pub ingress_https: Option<SocketAddr>,
    /// Also serve the ports of this group of marathon-lb
    #[arg(long, value_name = "NAME")]
    pub ingress_group: Option<String>,
    /// Load balancers whose forwarding headers are kept, and that may use the PROXY protocol
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',', value_parser = parse_network)]
    pub trusted_proxies: Vec<IpNet>,
}

fn parse_network(text: &str) -> Result<IpNet, &'static str> {
    let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| "expected an IP address, or a network such as 10.0.0.0/8")
}
