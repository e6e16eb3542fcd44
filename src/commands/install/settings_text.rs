//! The addresses of this machine, and the text of its settings file.

use std::net::TcpListener;
use std::path::Path;

use super::MachineFlags;
use super::layout::{HEADER, Layout};
use crate::cli::client::json::Json;
use crate::cli::output::print_note;
use crate::cli::{ExitError, exit_code};
use crate::daemon::own_ports::has_dual_stack;
use crate::domain::Address;
use crate::env::process::process_on_port;
use crate::settings::source_address;

fn setting_or_example(key: &str, value: Option<&str>, example: &str) -> String {
    value.map_or_else(|| format!("# {key} = {}", quote(example)), |value| format!("{key} = {}", quote(value)))
}

pub(super) struct Machine<'a> {
    flags: &'a MachineFlags,
    /// Where others reach this machine. Its port has no meaning.
    address: Address,
}

impl<'a> Machine<'a> {
    /// Without `--address`, takes the address from which this machine would reach one of `targets`.
    pub(super) fn new(flags: &'a MachineFlags, targets: &[impl AsRef<str>]) -> Result<Self, ExitError> {
        let detected = || targets.iter().find_map(|target| source_address(target.as_ref()));
        let Some(host) = flags.address.clone().or_else(|| detected().map(|address| address.to_string()))
        else {
            let text =
                "cannot find the address of this machine, which has no route to others; pass --address HOST";
            return Err(ExitError::new(exit_code::USAGE, text));
        };
        let with_port = if host.contains(':') { format!("[{host}]:1") } else { format!("{host}:1") };
        let address = Address::parse(&with_port).filter(|address| !address.is_wildcard()).ok_or_else(|| {
            let text = format!("invalid --address {host:?}; expected an IP address or a name of this machine, without a port");
            ExitError::new(exit_code::USAGE, text)
        })?;
        Ok(Self { flags, address })
    }

    pub(super) fn host(&self) -> &str {
        self.address.host()
    }

    pub(super) fn advertised(&self, port: u16) -> String {
        self.address.with_port(port).to_string()
    }

    fn listening(&self, port: u16) -> String {
        match self.host().contains(':') {
            _ if self.address.is_loopback() => self.advertised(port),
            true => format!("[::]:{port}"),
            false => format!("0.0.0.0:{port}"),
        }
    }

    /// Visitors may use another family of addresses than the machines do between them.
    fn has_ipv6_visitors(&self) -> bool {
        !self.address.is_loopback() && has_dual_stack()
    }

    fn public(&self, port: u16) -> String {
        if self.has_ipv6_visitors() { format!("[::]:{port}") } else { self.listening(port) }
    }

    fn plain_http(&self) -> String {
        let port = self.flags.http_port();
        if self.address.is_loopback() { self.advertised(port) } else { format!("127.0.0.1:{port}") }
    }

    /// Fails if the servers that are to be set up could not listen.
    pub(super) fn check_ports(&self, for_master: bool, for_agent: bool) -> Result<(), ExitError> {
        let flags = self.flags;
        let ports = [
            (for_master, "--https-port", flags.https_port(), self.public(flags.https_port())),
            (for_master, "--http-port", flags.http_port(), self.plain_http()),
            (for_master, "--cluster-port", flags.cluster_port(), self.listening(flags.cluster_port())),
            (
                for_agent && !flags.no_agent,
                "--agent-port",
                flags.agent_port(),
                self.listening(flags.agent_port()),
            ),
        ];
        // All stay open until the end, so that a port that is given twice fails, too.
        let listeners =
            ports.into_iter().filter(|(is_needed, ..)| *is_needed).map(|(_, flag, port, address)| {
                TcpListener::bind(&address).map_err(|error| {
                    let owner = process_on_port(port).map(|it| format!(" ({it})")).unwrap_or_default();
                    let text = format!(
                        "cannot listen on {address}: {error}{owner}; choose another port with {flag}"
                    );
                    ExitError::new(exit_code::PORT, text)
                })
            });
        listeners.collect::<Result<Vec<_>, _>>().map(drop)
    }

    /// The start of the file. `masters` are cluster addresses.
    pub(super) fn agent_settings(&self, layout: &Layout, masters: &[String]) -> String {
        // The setting takes an odd number.
        let masters = masters.iter().take(masters.len().saturating_sub(1) | 1).cloned();
        let mut table = format!(
            "[agent]
data-dir = {}
cluster-secret-file = {}
# The agent learns the addresses of further masters from the cluster.
masters = {}
hostname = {}
{}http = {}
{}{}{}{}
{}
",
            quote_path(&layout.agent_dir),
            quote_path(&layout.agent_key),
            quote(&masters.collect::<Vec<_>>().join(",")),
            quote(self.host()),
            self.detected_setting(),
            quote(&self.listening(self.flags.agent_port())),
            if self.has_ipv6_visitors() { "proxy = \"::\"\n" } else { "" },
            self.ingress_setting("ingress-http", 80),
            self.ingress_setting("ingress-https", 443),
            setting_or_example("attributes", self.flags.attributes.as_deref(), "rack:r1;zone:a"),
            setting_or_example("allow", self.flags.allow.as_deref(), "exec"),
        );
        if self.flags.no_agent {
            let advice =
                "To run tasks here, uncomment this table, and repeat the command that set up this machine.";
            table = std::iter::once(advice).chain(table.lines()).map(|line| format!("# {line}\n")).collect();
        }
        format!(
            "{HEADER}
# Keys are the flags of 'platformd agent' and 'platformd master'. Restart the service after a change.
# For ACME, backups, the audit log and the log sink, use 'platformd settings', which applies to all machines.

{table}"
        )
    }

    /// Empty if the user has chosen the address.
    fn detected_setting(&self) -> String {
        if self.flags.address.is_some() || self.address.is_loopback() {
            return String::new();
        }
        let comment = "# When this machine no longer has this address, its new one takes the place of it in this table.";
        format!("{comment}\ndetected-address = {}\n", quote(self.host()))
    }

    /// Is a comment if another program has the port, since the proxy would take it when that program restarts.
    fn ingress_setting(&self, key: &str, port: u16) -> String {
        let setting = format!("{key} = {}\n", quote(&self.public(port)));
        let Some(owner) = process_on_port(port).filter(|_| !self.flags.no_agent) else { return setting };
        print_note(&format!(
            "port {port} is in use by {owner}; to serve host names here, free it and set {key} in the settings"
        ));
        format!("# {setting}")
    }

    /// The table that follows [`Self::agent_settings`] on a master.
    pub(super) fn master_settings(&self, layout: &Layout, masters: &[String]) -> String {
        let (https_port, cluster_port) = (self.flags.https_port(), self.flags.cluster_port());
        format!(
            "
[master]
data-dir = {}
cluster-secret-file = {}
http-credentials = {}
# With an empty data directory, the master waits to be admitted instead of creating another cluster.
join = {}
cluster = {}
advertise-cluster = {}
https = {}
advertise-https = {}
http = {}
{}",
            quote_path(&layout.master_dir),
            quote_path(&layout.cluster_secret),
            quote_path(&layout.credentials),
            quote(&masters.join(",")),
            quote(&self.listening(cluster_port)),
            quote(&self.advertised(cluster_port)),
            quote(&self.public(https_port)),
            quote(&self.advertised(https_port)),
            quote(&self.plain_http()),
            self.detected_setting(),
        )
    }
}

/// A string of JSON is one of TOML, too.
pub(super) fn quote(text: &str) -> String {
    Json::of(&text).to_string()
}

fn quote_path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}
