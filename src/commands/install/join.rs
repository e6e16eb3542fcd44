//! `platformd join`: adds this machine to a cluster.
//!
//! The agent's key is on disk before the token is used, so a master can tell a repeated join from that of another machine.

use std::path::Path;

use hyper::Method;

use super::layout::{Attempt, Layout, PRIVATE, PUBLIC, create_file, file_error, read_if_present, write_file};
use super::removed_master::RemovedMaster;
use super::repeat::with_key;
use super::services::{self, Service, authority_file};
use super::settings_text::Machine;
use super::{MachineFlags, SecretArgument};
use crate::agent::AgentDataDir;
use crate::api::wire::join::{JoinRequest, JoinResponse, JoinToken};
use crate::cli::client::http::{MasterClient, send_change};
use crate::cli::client::json::{Json, unexpected_response};
use crate::cli::commands::login;
use crate::cli::output::{print, print_note};
use crate::cli::{ExitError, exit_code};
use crate::domain::AgentId;
use crate::env::SystemClock;
use crate::env::text;
use crate::exit::IntoExit;
use crate::state::joins::JoinRole;
use crate::transport::{AgentKeyFile, Fingerprint, Purpose, SecretError, Security};

/// Far more than a token with five long addresses has.
const TOKEN_BYTES_MAX: u64 = 8 << 10;

const SECOND_MASTER: &str = "Masters get their votes in pairs: a second master votes once a third has joined. See \
                             'platformd members list'.\n";

pub async fn join(token: &SecretArgument, as_master: bool, flags: &MachineFlags) -> Result<(), ExitError> {
    let token = read_token(token, as_master)?;
    if flags.no_agent && !as_master {
        return Err(ExitError::new(
            exit_code::USAGE,
            "--no-agent leaves nothing to run; omit it, or join with --master",
        ));
    }
    let layout = Layout::new(flags.root.as_deref())?;
    let _lock = layout.lock()?;
    if layout.is_unfinished(Attempt::Init) {
        let text =
            "'platformd init' has begun on this machine; repeat it, or delete its files in /etc and /var/lib";
        return Err(ExitError::new(exit_code::DATA, text));
    }
    let existing = layout.own_settings()?;
    check_same_cluster(&layout, &token)?;
    let removed = match &existing {
        Some(settings) => RemovedMaster::find(settings, &token.addresses).await,
        None => None,
    };
    if removed.is_some() && !as_master {
        return Err(RemovedMaster::error());
    }
    if !as_master && existing.as_ref().is_some_and(|settings| !settings.has_agent) {
        let file = layout.settings.display();
        print_note(&format!(
            "this machine runs no agent; uncomment [agent] in {file}, and repeat this command"
        ));
    }
    let changes = existing.map(|settings| super::repeat::apply_flags(&layout, &settings, flags));
    let (mut restarted, existing) = (changes.transpose()?.unwrap_or_default(), layout.own_settings()?);
    let mut members = token.addresses.clone();
    let needs_agent = existing.is_none();
    let needs_master = as_master && !existing.as_ref().is_some_and(|settings| settings.has_master);
    let has_joined = !needs_agent && !needs_master && removed.is_none() && is_key_accepted(&layout).await;
    if has_joined {
        print("This machine has joined already.\n")?;
    } else {
        let master = connect(&token).await?;
        let machine = Machine::new(flags, &token.addresses)?;
        prepare(&layout, &machine, needs_master, needs_agent)?;
        let response =
            use_token(&master, &token, &layout, &mut load_or_create_key(&layout)?, machine.host()).await?;
        restarted.push(Service::Agent);
        members.extend(response.https.iter().filter(|it| !token.addresses.contains(it)).cloned());
        let masters = &response.masters.addresses;
        let mut text =
            existing.map_or_else(|| machine.agent_settings(&layout, masters), |settings| settings.text);
        if needs_master {
            let files = response.files.as_ref().ok_or_else(|| unexpected_response(&master))?;
            create_file(&layout.cluster_secret, &files.cluster_secret, PRIVATE)?;
            create_file(&layout.credentials, &files.credentials, PRIVATE)?;
            text.push_str(&machine.master_settings(&layout, masters));
        }
        if let Some(removed) = &removed {
            // First, since an empty master without `join` would create another cluster.
            text = with_key(
                &with_key(&text, "master", "masters", None),
                "master",
                "join",
                Some(&masters.join(",")),
            );
            write_file(&layout.settings, &text, layout.settings_mode())?;
            removed
                .reset(&layout, response.files.as_ref().ok_or_else(|| unexpected_response(&master))?)
                .await?;
        }
        if needs_agent || needs_master {
            // The user may have added a password, and protected the file.
            write_file(&layout.settings, &text, if needs_agent { PUBLIC } else { layout.settings_mode() })?;
        }
        print(&format!(
            "Joined as {} {}.\nSettings: {}\n",
            token.role,
            machine.host(),
            layout.settings.display()
        ))?;
    }
    layout.finish(Attempt::Join)?;
    services::start(&layout, &layout.written_settings()?, flags, &restarted).await?;
    if !needs_master {
        return Ok(());
    }
    let own = Machine::new(flags, &token.addresses)?.advertised(flags.https_port());
    let others = members.iter().filter(|address| **address != own);
    let urls: Vec<String> = others.chain([&own]).map(|address| format!("https://{address}")).collect();
    print(&format!(
        "{SECOND_MASTER}\nSo that commands work while a master is down, log in to all of them, with a token from \
         'platformd token create':\n  platformd login {} --fingerprint {}\n",
        urls.join(","),
        token.fingerprint
    ))
}

fn read_token(argument: &SecretArgument, as_master: bool) -> Result<JoinToken, ExitError> {
    let usage = |text: &str| ExitError::new(exit_code::USAGE, text);
    let text = match argument.0.as_str() {
        "-" => text::read(Path::new("-"), TOKEN_BYTES_MAX).map_err(|error| {
            usage(&format!("cannot read the join token from the standard input: {error}"))
        })?,
        given => given.trim_start_matches('\u{feff}').to_owned(),
    };
    let token = JoinToken::parse(&text).map_err(usage)?;
    match (token.role, as_master) {
        (JoinRole::Agent, true) => {
            Err(usage("this token is for agents; create one with 'platformd token create --join master'"))
        }
        (JoinRole::Master, false) => Err(usage("this token is for a master; add --master")),
        _ => Ok(token),
    }
}

fn check_same_cluster(layout: &Layout, token: &JoinToken) -> Result<(), ExitError> {
    let of_master = read_if_present(&authority_file(&layout.master_dir))?;
    let of_master = of_master.and_then(|pem| Fingerprint::of_pem(&pem)).map(|it| it.to_string());
    let known = of_master.or(load_key(layout)?.and_then(|key| key.authority));
    if known.is_none_or(|known| known == token.fingerprint.to_string()) {
        return Ok(());
    }
    if !layout.settings.exists() {
        // `leave` would not delete these.
        layout.expect_no_master()?;
        if !layout.is_unfinished(Attempt::Join) {
            layout.expect_no_agent()?;
        }
    }
    let text =
        "this machine belongs to another cluster than the token; to move it, first run 'platformd leave'";
    Err(ExitError::new(exit_code::DATA, text))
}

async fn is_key_accepted(layout: &Layout) -> bool {
    let Ok(security) = Security::load_for_agent(&layout.agent_key) else { return false };
    for address in security.learned_masters() {
        if security.dial(&address, Purpose::Agent).await.is_ok() {
            return true;
        }
    }
    false
}

/// Finds a master with the token's authority. Nothing is sent to any other server.
async fn connect(token: &JoinToken) -> Result<MasterClient, ExitError> {
    let urls: Vec<String> = token.addresses.iter().map(|address| format!("https://{address}")).collect();
    let mut problems = Vec::new();
    for url in &urls {
        match login::fetch_authority(url, token.fingerprint).await {
            Ok(authority) => return MasterClient::trusting(&urls.join(","), None, &authority),
            Err(error) => problems.push(error.message),
        }
    }
    Err(ExitError::new(
        exit_code::FAILED,
        format!("found no master of the token's cluster: {}", problems.join("; ")),
    ))
}

/// Checks all that can be checked before the token is used.
fn prepare(
    layout: &Layout,
    machine: &Machine<'_>,
    for_master: bool,
    for_agent: bool,
) -> Result<(), ExitError> {
    let is_first = !layout.is_unfinished(Attempt::Join);
    if for_master {
        // The master's files come with the response, so an earlier attempt has written none unless it got one.
        if is_first || load_key(layout)?.is_none_or(|key| key.authority.is_none()) {
            layout.expect_no_master()?;
        }
        Service::Master.expect_no_other_unit(layout)?;
    }
    if for_agent {
        if is_first {
            layout.expect_no_agent()?;
        }
        Service::Agent.expect_no_other_unit(layout)?;
    }
    machine.check_ports(for_master, for_agent)?;
    layout.begin(Attempt::Join)
}

fn load_key(layout: &Layout) -> Result<Option<AgentKeyFile>, ExitError> {
    let Some(text) = read_if_present(&layout.agent_key)? else { return Ok(None) };
    let key = AgentKeyFile::parse(&text).ok_or_else(|| super::layout::foreign(&layout.agent_key))?;
    key.map(Some).map_err(|error| key_error(layout, &error))
}

pub(super) fn load_or_create_key(layout: &Layout) -> Result<AgentKeyFile, ExitError> {
    if let Some(key) = load_key(layout)? {
        return Ok(key);
    }
    let agent = AgentDataDir::open(&layout.agent_dir, &SystemClock)
        .map_err(IntoExit::into_exit)?
        .agent_id()
        .to_string();
    let key = AgentKeyFile::generate(agent).map_err(|error| key_error(layout, &error))?;
    save_key(layout, &key).map(|()| key)
}

fn save_key(layout: &Layout, key: &AgentKeyFile) -> Result<(), ExitError> {
    key.save(&layout.agent_key).map_err(|error| file_error("write", &layout.agent_key, &error))
}

fn key_error(layout: &Layout, error: &SecretError) -> ExitError {
    ExitError::new(exit_code::DATA, format!("{}: {error}", layout.agent_key.display()))
}

/// Has the cluster record `key`, and stores with it what the agent needs to find and verify the masters.
pub(super) async fn use_token(
    master: &MasterClient,
    token: &JoinToken,
    layout: &Layout,
    key: &mut AgentKeyFile,
    hostname: &str,
) -> Result<JoinResponse, ExitError> {
    let request = JoinRequest {
        secret: token.secret.clone(),
        role: token.role,
        agent: AgentId::new(key.agent.as_str()),
        hostname: hostname.to_owned(),
        public_key: key.public_key().map_err(|error| key_error(layout, &error))?,
        proof: key.join_proof().map_err(|error| key_error(layout, &error))?,
    };
    let response = send_change(master, Method::POST, "/v1/join", Some(Json::of(&request))).await?;
    let response: JoinResponse = response.into_result(master)?;
    key.authority = Some(token.fingerprint.to_string());
    key.masters = response.masters.clone();
    save_key(layout, key).map(|()| response)
}
