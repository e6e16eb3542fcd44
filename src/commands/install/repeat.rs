//! Compares the flags of a repeated `init` or `join` with the settings that an earlier one has written.

use super::MachineFlags;
use super::layout::{Layout, OwnSettings, write_file};
use super::services::Service;
use super::settings_text::{Machine, quote};
use crate::cli::output::{print, print_note};
use crate::cli::{ExitError, exit_code};
use crate::domain::Address;
use crate::settings::{BEYOND_DEFAULT_ROUTE, find_key, parse_allow, replace_host};

/// Writes `--address`, `--allow` and `--attributes` to the settings. Returns the services that need a restart.
///
/// # Errors
/// If another flag contradicts the settings. Nothing is changed then.
pub(super) fn apply_flags(
    layout: &Layout,
    settings: &OwnSettings,
    flags: &MachineFlags,
) -> Result<Vec<Service>, ExitError> {
    check_fixed_flags(layout, settings, flags)?;
    let (mut text, mut restarted) = (settings.text.clone(), Vec::new());
    let agent = &settings.file.agent;
    let allow =
        flags.allow.as_ref().filter(|_| parse_allow(flags.allow.clone()) != parse_allow(agent.allow.clone()));
    let attributes = flags.attributes.as_ref().filter(|_| flags.attributes != agent.attributes);
    for (key, value) in [("allow", allow), ("attributes", attributes)] {
        let Some(value) = value else { continue };
        if !settings.has_agent {
            return Err(conflict(
                layout,
                &format!("--{key}"),
                "this machine runs no agent; uncomment [agent]",
            ));
        }
        text = with_key(&text, "agent", key, Some(value));
        restarted = vec![Service::Agent];
    }
    if let Some(moved) = with_address(layout, settings, flags, &text)? {
        text = moved;
        restarted = Service::all(settings.has_master, settings.has_agent).to_vec();
    }
    if !restarted.is_empty() {
        write_file(&layout.settings, &text, layout.settings_mode())?;
        print(&format!(
            "Changed {}. The change applies once the services have restarted.\n",
            layout.settings.display()
        ))?;
    }
    Ok(restarted)
}

fn conflict(layout: &Layout, flag: &str, advice: &str) -> ExitError {
    let file = layout.settings.display();
    let text = format!(
        "cannot apply {flag} to a machine that is set up: {advice} in {file}, and restart the services"
    );
    ExitError::new(exit_code::USAGE, text)
}

fn check_fixed_flags(layout: &Layout, settings: &OwnSettings, flags: &MachineFlags) -> Result<(), ExitError> {
    let (master, agent) = (&settings.file.master, &settings.file.agent);
    let ports = [
        ("--https-port", flags.https_port, &master.https, "https and advertise-https below [master]"),
        ("--http-port", flags.http_port, &master.http, "http below [master]"),
        (
            "--cluster-port",
            flags.cluster_port,
            &master.cluster,
            "cluster and advertise-cluster below [master]",
        ),
        ("--agent-port", flags.agent_port, &agent.http, "http below [agent]"),
    ];
    for (flag, asked, address, keys) in ports {
        let current = address.as_deref().and_then(Address::parse).map(|address| address.port());
        if let Some((_, current)) = asked.zip(current).filter(|(asked, current)| asked != current) {
            return Err(conflict(layout, flag, &format!("it has port {current}; change {keys}")));
        }
    }
    // Users add an agent by uncommenting its table and repeating their first command.
    if flags.no_agent && settings.has_agent {
        let file = layout.settings.display();
        print_note(&format!(
            "--no-agent has no effect, since {file} has [agent]; to run no agent, drain it, disable its unit, and delete that table"
        ));
    }
    Ok(())
}

/// `None` unless the flags ask for another address.
fn with_address(
    layout: &Layout,
    settings: &OwnSettings,
    flags: &MachineFlags,
    text: &str,
) -> Result<Option<String>, ExitError> {
    if flags.address.is_none() {
        return Ok(None);
    }
    let (master, agent) = (&settings.file.master, &settings.file.agent);
    let machine = Machine::new(flags, &BEYOND_DEFAULT_ROUTE)?;
    let of_master =
        master.advertise_cluster.as_deref().and_then(Address::parse).map(|it| it.host().to_owned());
    let old: Vec<&String> =
        of_master.iter().chain(&agent.hostname).filter(|old| *old != machine.host()).collect();
    if old.is_empty() {
        return Ok(None);
    }
    // These decide on which addresses the servers listen.
    let kind =
        |host: &str| (host.contains(':'), host == "localhost" || host.starts_with("127.") || host == "::1");
    if old.iter().any(|old| kind(old) != kind(machine.host())) {
        let advice = "the servers would listen on other addresses; change hostname, masters, join, advertise-cluster, \
                      advertise-https and the listen addresses";
        return Err(conflict(layout, "--address", advice));
    }
    let keys = [
        ("agent", "hostname", &agent.hostname),
        ("agent", "masters", &agent.masters),
        ("master", "join", &master.join),
        ("master", "advertise-cluster", &master.advertise_cluster),
        ("master", "advertise-https", &master.advertise_https),
        ("master", "advertise-http", &master.advertise_http),
    ];
    let mut text = text.to_owned();
    for (table, key, value) in keys {
        let Some(value) = value.clone() else { continue };
        let value = old.iter().fold(value, |value, old| replace_host(&value, old, machine.host()));
        text = with_key(&text, table, key, Some(&value));
    }
    Ok(Some(
        ["agent", "master"].iter().fold(text, |text, table| with_key(&text, table, "detected-address", None)),
    ))
}

/// Without a value, makes the line of the key a comment.
pub(super) fn with_key(text: &str, table: &str, key: &str, value: Option<&str>) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let header = lines.iter().position(|line| line.trim() == format!("[{table}]"));
    let setting = value.map(|value| format!("{key} = {}", quote(value)));
    match (find_key(text, table, key).and_then(|at| lines.get_mut(at)), setting, header) {
        (Some(line), Some(setting), _) => *line = setting,
        (Some(line), None, _) => *line = format!("# {}", line.trim_start_matches(['#', ' '])),
        (None, Some(setting), Some(header)) => lines.insert(header + 1, setting),
        (None, ..) => {}
    }
    lines.join("\n") + "\n"
}
