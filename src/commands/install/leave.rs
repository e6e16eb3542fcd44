//! `platformd leave`: takes this machine out of its cluster, and removes what `init` or `join` has set up.
//!
//! The settings are deleted last, so the command can be repeated after a failure.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use super::LeaveFlags;
use super::caller::Caller;
use super::layout::{Attempt, Layout, SECRETS_DIR, VOLUMES_DIR, delete, read_if_present};
use super::services::{self, Registration, Service, authority_file, find_local_master};
use crate::agent::driver::cgroup;
use crate::api_types::agents::{Agent, AgentList};
use crate::api_types::app_data::AppDataInfo;
use crate::api_types::members::{Member, MemberIds, MemberList};
use crate::api_types::settings::SettingList;
use crate::cli::client::http::{MasterClient, get, send_change, send_request};
use crate::cli::client::json::Json;
use crate::cli::commands::app_data;
use crate::cli::commands::members::wait_for_image_copies;
use crate::cli::output::terminal::escape_line;
use crate::cli::output::{print, print_note};
use crate::cli::{ExitError, MasterAddress, exit_code};
use crate::daemon::engine;
use crate::domain::AgentStatus;
use crate::domain::stored_image::CLUSTER_REGISTRY;
use crate::settings::{AgentSettings, MasterSettings};
use crate::transport::AgentKeyFile;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For how long no instance may be able to move, and how long the whole drain may take.
const BLOCKED_TIME_MAX: Duration = Duration::from_secs(10);
const DRAIN_TIME_MAX: Duration = Duration::from_secs(900);
const LISTED_VOLUMES_MAX: usize = 5;

const LOCAL_ADVICE: &str = "'platformd leave --local' only cleans this machine";

/// What this machine runs.
struct Servers {
    master: Option<MasterSettings>,
    agent: Option<AgentSettings>,
}

pub(super) async fn leave(address: MasterAddress, flags: &LeaveFlags) -> Result<(), ExitError> {
    let layout = Layout::new(flags.root.as_deref())?;
    let file = layout.settings.display();
    let settings = layout.own_settings().map_err(|error| match error.code {
        exit_code::DATA => failed(format!("{file} was not written by 'platformd init' or 'platformd join'; see 'Remove a machine' in the manual")),
        _ => error,
    })?;
    if settings.is_none() && layout.is_unfinished(Attempt::Join) {
        if !flags.local {
            return Err(failed(format!("'platformd join' has not finished on this machine; {LOCAL_ADVICE}")));
        }
        let _lock = layout.lock()?;
        return clean(&layout, &Servers { master: None, agent: None }, true).await;
    }
    let settings =
        settings.ok_or_else(|| failed(format!("this machine is not set up: {file} does not exist")))?;
    let _lock = layout.lock()?;
    let servers = Servers {
        master: settings.has_master.then(|| MasterSettings::from_flags(settings.file.master)).transpose()?,
        agent: settings.has_agent.then(|| AgentSettings::from_flags(settings.file.agent)).transpose()?,
    };
    if !flags.local {
        leave_cluster(&layout, &servers, address, flags.force).await?;
    }
    clean(&layout, &servers, flags.local).await
}

fn failed(text: String) -> ExitError {
    ExitError::new(exit_code::FAILED, text)
}

/// A master has the password of an admin. Other machines need the caller's login.
async fn connect(layout: &Layout, address: MasterAddress) -> Result<MasterClient, ExitError> {
    let local = find_local_master(Some(&layout.settings)).filter(|_| address == MasterAddress::default());
    let config_home = Caller::find(layout).map(|caller| caller.config_home);
    let mut clients = vec![MasterAddress { config_home, ..address }.connect()];
    clients.splice(..0, local.map(|local| Ok(local.client)));
    let mut problem = String::new();
    for client in clients {
        let check = async {
            client
                .map(|client| async { get::<SettingList>(&client, "/v1/settings").await.map(|_| client) })?
                .await
        };
        match check.await {
            Ok(client) => return Ok(client),
            Err(error) => problem = error.message,
        }
    }
    Err(failed(format!(
        "cannot reach the cluster as an admin: {problem}. Run 'platformd login URL' on this machine first; {LOCAL_ADVICE}"
    )))
}

async fn leave_cluster(
    layout: &Layout,
    servers: &Servers,
    address: MasterAddress,
    force: bool,
) -> Result<(), ExitError> {
    let registration = match &servers.agent {
        Some(agent) => services::registration(&agent.http).await,
        None => Registration::NoAnswer,
    };
    if let Registration::Refused(reason) = &registration {
        return Err(services::refused(reason));
    }
    let cluster = connect(layout, address).await?;
    let key = read_if_present(&layout.agent_key)?.and_then(|text| AgentKeyFile::parse(&text)?.ok());
    let AgentList { agents, .. } = get(&cluster, "/v1/agents").await?;
    let agent = agents.into_iter().find(|agent| key.as_ref().is_some_and(|key| key.agent == agent.id));
    let MemberList { members, .. } = get(&cluster, "/v1/members").await?;
    let node = servers
        .master
        .as_ref()
        .and_then(|master| crate::raft::node_id(&master.data_dir))
        .map(|id| id.to_string());
    let (mut own, others): (Vec<Member>, Vec<Member>) =
        members.into_iter().partition(|it| Some(&it.id) == node.as_ref());
    if agent.is_none() && own.is_empty() {
        return Err(failed(format!(
            "this machine is not a part of the cluster at {}; {LOCAL_ADVICE}",
            cluster.url
        )));
    }
    // The leader also lists a removed master that still runs. There is nothing left to remove of it.
    own.retain(|member| !member.is_non_member);
    if !own.is_empty() {
        check_quorum(&others)?;
    }
    if let Some(agent) = agent.as_ref().filter(|_| !force) {
        check_volumes(&app_data::on_agent(&cluster, &agent.id).await?)?;
    }
    if let Some(member) = own.first() {
        wait_for_image_copies(&cluster, std::slice::from_ref(&member.id)).await?;
    }
    if let Some(agent) = &agent {
        if agent.tasks > 0 && !matches!(registration, Registration::Registered) {
            print_note(
                "the agent is not connected, so its instances count as moved only once it is unreachable; start it to shorten the wait",
            );
        }
        drain(&cluster, agent, force).await?;
        if !force {
            // A volume may have come before the drain began. The removal below is forced, since the leader may not
            // have noticed by then that the agent has stopped.
            check_volumes(&app_data::on_agent(&cluster, &agent.id).await?)?;
        }
        Service::Agent.stop(layout).await?;
    }
    if let Some(key) = &key {
        // A machine with only a master has a key, too. Its agent may never have registered.
        let response =
            send_change(&cluster, Method::DELETE, &format!("/v1/agents/{}?force=true", key.agent), None)
                .await?;
        if response.status != hyper::StatusCode::NOT_FOUND {
            let removed: Agent = response.into_result(&cluster)?;
            removed.warnings.iter().for_each(|warning| print_note(warning));
        }
    }
    if let Some(member) = own.first() {
        remove_master(layout, &cluster, member, &others).await?;
    }
    print("Left the cluster.\n")
}

/// `others` are the masters that would stay.
fn check_quorum(others: &[Member]) -> Result<(), ExitError> {
    let voters = others.iter().filter(|member| member.is_voter).count();
    let reachable = others.iter().filter(|member| member.is_voter && member.is_reachable).count();
    match voters {
        0 => Err(failed(format!(
            "this is the only master that votes; add masters first. To end the cluster, {LOCAL_ADVICE}"
        ))),
        _ if 2 * reachable <= voters => Err(failed(format!(
            "only {reachable} of the {voters} other masters are reachable, which is no majority; start or remove the \
             unreachable ones first, see 'platformd members list'"
        ))),
        _ => Ok(()),
    }
}

fn check_volumes(data: &[AppDataInfo]) -> Result<(), ExitError> {
    let volumes: BTreeMap<_, _> = data.iter().flat_map(|it| &it.volumes).map(|it| (&it.id, it)).collect();
    let Some(first) = volumes.keys().next() else { return Ok(()) };
    let mut names: Vec<String> = volumes.values().take(LISTED_VOLUMES_MAX).map(|it| it.describe()).collect();
    names.extend(
        (volumes.len() > names.len()).then(|| format!("{} more", volumes.len() - LISTED_VOLUMES_MAX)),
    );
    let names = names.join(", ");
    Err(failed(format!(
        "apps have volumes on this machine: {names}. Move each first, as with 'platformd volumes move {} --to AGENT'",
        first.short()
    )))
}

async fn drain(cluster: &MasterClient, agent: &Agent, force: bool) -> Result<(), ExitError> {
    let path = format!("/v1/agents/{}/drain", agent.id);
    let mut current: Agent = send_request(cluster, Method::POST, &path, None).await?;
    let (started, mut movable_at, mut printed) = (Instant::now(), Instant::now(), 0);
    loop {
        let drain =
            current.drain.clone().ok_or_else(|| failed("somebody has cancelled the drain".to_owned()))?;
        let left = drain.instances_left;
        if left == 0 {
            return Ok(());
        }
        if std::mem::replace(&mut printed, left) != left {
            print(&format!("Draining: {left} left to move.\n"))?;
        }
        let blocked: usize = drain.blocked.iter().map(|app| app.instances).sum();
        // Its instances are blocked only until it is back or unreachable.
        let is_away =
            current.has_status(AgentStatus::Disconnected) || current.has_status(AgentStatus::Silent);
        if blocked < left || (is_away && !force) {
            movable_at = Instant::now();
        }
        if movable_at.elapsed() >= BLOCKED_TIME_MAX || started.elapsed() >= DRAIN_TIME_MAX {
            break;
        }
        sleep(POLL_INTERVAL).await;
        // The masters may be electing a leader.
        current = get(cluster, &path).await.unwrap_or(current);
    }
    let reasons = match current.conditions.join("; ") {
        reasons if reasons.is_empty() => {
            format!("instances have not moved within {} minutes", DRAIN_TIME_MAX.as_secs() / 60)
        }
        reasons => reasons,
    };
    if force {
        print_note(&format!("stopping what is left: {reasons}"));
        return Ok(());
    }
    let name = &agent.hostname;
    Err(failed(format!(
        "{reasons}. Make room for them, and repeat this command; with --force, they stop. The drain goes on; \
         'platformd agents activate {name}' cancels it"
    )))
}

/// Asks the masters that stay, since this one stops serving when it is removed.
async fn remove_master(
    layout: &Layout,
    cluster: &MasterClient,
    own: &Member,
    others: &[Member],
) -> Result<(), ExitError> {
    let addresses = others.iter().filter(|it| it.is_reachable).filter_map(|it| it.https.as_ref());
    let urls: Vec<String> = addresses.map(|address| format!("https://{address}")).collect();
    let credentials =
        crate::api::Credentials::load(&layout.credentials).ok().map(|it| it.authorization().to_owned());
    let staying =
        MasterClient::new(urls.join(","), credentials, Some(&authority_file(&layout.master_dir))).ok();
    let mut client = cluster;
    if let Some(staying) = &staying
        && get::<SettingList>(staying, "/v1/settings").await.is_ok()
    {
        client = staying;
    }
    let body = Some(Json::of(&MemberIds { ids: vec![own.id.clone()] }));
    send_change(client, Method::POST, "/v1/members/remove", body).await?.check(client)?;
    if others.iter().filter(|member| member.is_voter).count() == 2 {
        print_note("two masters are left, so the loss of either stops the cluster; add a third one");
    }
    Ok(())
}

/// With `keeps_state`, the data of the master may be the last copy.
async fn clean(layout: &Layout, servers: &Servers, keeps_state: bool) -> Result<(), ExitError> {
    Service::Agent.stop(layout).await?;
    Service::Master.stop(layout).await?;
    let agent_dir = servers.agent.as_ref().map_or(&layout.agent_dir, |agent| &agent.data_dir);
    if let Some(agent) = &servers.agent {
        crate::daemon::remove_leftovers(agent).await?;
    }
    let socket = servers.agent.as_ref().map(engine::socket_of);
    let has_images =
        crate::env::blocking(move || socket.is_some_and(|it| engine::has_stored_images(&it))).await;
    // Below another root, agents share the machine.
    if layout.root.is_none() {
        cgroup::remove_empty_parents();
    }
    let volumes = agent_dir.join(VOLUMES_DIR);
    let _stays_unless_empty = std::fs::remove_dir(&volumes);
    // The user may keep other files in a directory that these commands have not chosen.
    let mut kept: Vec<(&str, &Path)> = vec![("Persistent volumes", &volumes)];
    delete(&layout.agent_dir, &[VOLUMES_DIR])?;
    if *agent_dir != layout.agent_dir {
        kept.push(("The agent's data", agent_dir));
    }
    if let Some(master) = servers.master.as_ref().filter(|it| keeps_state || it.data_dir != layout.master_dir)
    {
        kept.push(("The master's state", &master.data_dir));
    }
    if keeps_state && servers.master.is_some() {
        kept.push((
            "The cluster secret and passwords",
            layout.cluster_secret.parent().unwrap_or(&layout.cluster_secret),
        ));
    } else if servers.master.is_some() {
        [&layout.master_dir, &layout.cluster_secret, &layout.credentials]
            .into_iter()
            .try_for_each(|it| delete(it, &[]))?;
    }
    let backups = layout.path(super::layout::BACKUP_DIR);
    kept.push(("Backups", &backups));
    let earlier = super::removed_master::earlier_states(
        servers.master.as_ref().map_or(&layout.master_dir, |it| &it.data_dir),
    );
    kept.push(("Earlier states of the master, with the cluster secret", &earlier));
    Service::Agent.delete_unit(layout).await?;
    Service::Master.delete_unit(layout).await?;
    [Attempt::Init, Attempt::Join].into_iter().try_for_each(|attempt| layout.finish(attempt))?;
    delete(&layout.settings, &[])?;
    let _stays_unless_empty = std::fs::remove_dir(layout.path(SECRETS_DIR));
    print("platformd no longer runs on this machine.\n")?;
    kept.retain(|(_, path)| path.exists());
    let line = |(what, path): &(&str, &Path)| format!("  {what}: {}\n", escape_line(&path.to_string_lossy()));
    let images =
        has_images.then(|| format!("  Images of your apps: {CLUSTER_REGISTRY}/... in 'docker images'\n"));
    let lines: String = kept.iter().map(line).chain(images).collect();
    if lines.is_empty() { Ok(()) } else { print(&format!("Still on disk:\n{lines}")) }
}
