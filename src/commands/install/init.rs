//! `platformd init`: creates a cluster on this machine.
//!
//! A master runs in this process for a moment, to create the state with its authority, recovery key and tokens. The
//! files are then complete, whenever the services start.

use hyper::Method;
use tokio_util::sync::CancellationToken;

use super::MachineFlags;
use super::caller::Caller;
use super::join::{load_or_create_key, use_token};
use super::layout::{Attempt, BACKUP_DIR, Layout, OwnSettings, PRIVATE, PUBLIC, file_error, write_file};
use super::services::{self, Service, authority_file, local_master, wait_until_ready};
use super::settings_text::Machine;
use crate::api::Credentials;
use crate::api::wire::join::JoinToken;
use crate::api_types::access::{NewToken, TokenRequest};
use crate::cli::client::contexts::{self, Login};
use crate::cli::client::http::{MasterClient, get, send_request};
use crate::cli::client::json::Json;
use crate::cli::commands::{self, join_tokens, secrets};
use crate::cli::output::{print, print_note};
use crate::cli::{ExitError, exit_code};
use crate::domain::{AccessRole, DatacenterName, Setting};
use crate::env;
use crate::settings::{BEYOND_DEFAULT_ROUTE, MasterFlags, MasterSettings};
use crate::state::joins::JoinRole;
use crate::transport::{ClusterSecret, SecretError, random_text};

/// Runs a master until the token is cancelled, and blocks meanwhile.
pub type RunMaster = fn(MasterSettings, CancellationToken) -> Result<(), ExitError>;

const MORE_TOKENS: &str = "'platformd token create --join' prints a token for agents, and '--join master' one for a \
                           master.\n";

pub async fn init(
    datacenter: Option<DatacenterName>,
    flags: &MachineFlags,
    run_master: RunMaster,
) -> Result<(), ExitError> {
    let layout = Layout::new(flags.root.as_deref())?;
    let _lock = layout.lock()?;
    if let Some(settings) = layout.own_settings()?.filter(|_| !layout.is_unfinished(Attempt::Init)) {
        return repeat(&layout, &settings, flags, datacenter).await;
    }
    let machine = Machine::new(flags, &BEYOND_DEFAULT_ROUTE)?;
    let settings = write_files(&layout, &machine, flags)?;
    // Without `join`, a single master creates a cluster.
    let first = MasterFlags { join: None, dns: Some("off".to_owned()), ..settings.file.master.clone() };
    // The state keeps the name, so the settings need none.
    let first =
        MasterSettings::from_flags(MasterFlags { datacenter: datacenter.map(String::from), ..first })?;
    let stop = CancellationToken::new();
    let (master_settings, master_stop) = (first.clone(), stop.clone());
    let running = async {
        let ended = env::blocking(move || run_master(master_settings, master_stop)).await;
        stop.cancel();
        ended
    };
    let creating = async {
        let created = stop.run_until_cancelled(create_cluster(&layout, &first, machine.host())).await;
        stop.cancel();
        created.unwrap_or_else(|| {
            Err(ExitError::new(exit_code::FAILED, "the master has stopped; repeat this command"))
        })
    };
    let (ended, created) = tokio::join!(running, creating);
    let (recovery_key, token) = ended.and(created)?;
    print(&format!("\nRecovery key:\n  {recovery_key}\n{}\n\n", secrets::RECOVERY_KEY_ADVICE))?;
    layout.finish(Attempt::Init)?;
    services::start(&layout, &settings, flags, &[]).await?;
    print(&format!(
        "\nTo add an agent, run this on its machine within an hour:\n  sudo platformd join {token}\n{MORE_TOKENS}"
    ))
}

/// Applies the flags, and starts what does not run.
async fn repeat(
    layout: &Layout,
    settings: &OwnSettings,
    flags: &MachineFlags,
    datacenter: Option<DatacenterName>,
) -> Result<(), ExitError> {
    let file = layout.settings.display();
    if !settings.has_master {
        let text =
            format!("this machine is an agent of a cluster, see {file}; run 'platformd init' on another one");
        return Err(ExitError::new(exit_code::DATA, text));
    }
    let master = MasterSettings::from_flags(settings.file.master.clone())?;
    if !crate::raft::has_identity(&master.data_dir) {
        let text = format!(
            "this machine belongs to a cluster, but {} has no state; start the master if others run, or restore a \
             backup. For a new cluster, first delete {file}, {} and {}",
            master.data_dir.display(),
            layout.path("/etc/platformd").display(),
            layout.path("/var/lib/platformd").display(),
        );
        return Err(ExitError::new(exit_code::DATA, text));
    }
    let restarted = super::repeat::apply_flags(layout, settings, flags)?;
    print(&format!("This machine is set up already. Its addresses and ports are in {file}.\n"))?;
    let changed = layout.written_settings()?;
    services::start(layout, &changed, flags, &restarted).await?;
    if let Some(address) =
        changed.file.master.advertise_https.filter(|_| restarted.contains(&Service::Master))
    {
        let authority = authority_file(&layout.master_dir);
        print(&format!(
            "Log in at the new address:\n  platformd login https://{address} --ca-file {}\n",
            authority.display()
        ))?;
    }
    if let Some(asked) = datacenter {
        check_datacenter(layout, asked.as_str()).await?;
    }
    print(MORE_TOKENS)
}

async fn check_datacenter(layout: &Layout, asked: &str) -> Result<(), ExitError> {
    let names = match services::find_local_master(Some(&layout.settings)) {
        Some(local) => get::<Vec<String>>(&local.client, "/v1/catalog/datacenters").await.unwrap_or_default(),
        None => Vec::new(),
    };
    let advice = format!(
        "to rename it, set datacenter below [master] in {} on all masters",
        layout.settings.display()
    );
    match names.first() {
        Some(name) if name == asked => {}
        Some(name) => {
            return Err(ExitError::new(exit_code::USAGE, format!("this cluster is named {name}; {advice}")));
        }
        None => print_note(&format!("the cluster keeps its name; {advice}")),
    }
    Ok(())
}

fn write_files(
    layout: &Layout,
    machine: &Machine<'_>,
    flags: &MachineFlags,
) -> Result<OwnSettings, ExitError> {
    if !layout.is_unfinished(Attempt::Init) {
        layout.expect_no_master()?;
        // A join that was refused leaves an agent that has never run.
        if !layout.is_unfinished(Attempt::Join) {
            layout.expect_no_agent()?;
        }
        Service::all(true, !flags.no_agent)
            .iter()
            .try_for_each(|service| service.expect_no_other_unit(layout))?;
    }
    machine.check_ports(true, true)?;
    layout.begin(Attempt::Init)?;
    layout.finish(Attempt::Join)?;
    let no_secret = |error: SecretError| ExitError::new(exit_code::FAILED, format!("secret {error}"));
    if !layout.cluster_secret.exists() {
        write_file(&layout.cluster_secret, &(ClusterSecret::generate().map_err(no_secret)? + "\n"), PRIVATE)?;
    }
    if !layout.credentials.exists() {
        let password = random_text::<24>().map_err(no_secret)?;
        write_file(&layout.credentials, &format!("admin:{password}\n"), PRIVATE)?;
    }
    let masters = [machine.advertised(flags.cluster_port())];
    let text = machine.agent_settings(layout, &masters) + &machine.master_settings(layout, &masters);
    write_file(&layout.settings, &text, PUBLIC)?;
    layout.written_settings()
}

/// Returns the recovery key and a join token.
async fn create_cluster(
    layout: &Layout,
    settings: &MasterSettings,
    host: &str,
) -> Result<(String, String), ExitError> {
    let credentials = Credentials::load(&layout.credentials).map_err(|error| {
        ExitError::new(exit_code::DATA, format!("cannot use {}: {error}", layout.credentials.display()))
    })?;
    let master =
        wait_until_ready(|| local_master(settings, Some(credentials.authorization().to_owned()))).await?;
    let token = join_tokens::request(&master, JoinRole::Agent, None).await?.token;
    let parsed = JoinToken::parse(&token).map_err(|problem| ExitError::new(exit_code::FAILED, problem))?;
    use_token(&master, &parsed, layout, &mut load_or_create_key(layout)?, host).await?;
    // An earlier attempt may have created a key without printing it.
    let recovery_key = secrets::create_recovery_key(&master, true).await?;
    let recovery_key = recovery_key.ok_or_else(|| {
        ExitError::new(exit_code::FAILED, "the master has created no recovery key; repeat this command")
    })?;
    // After the recovery key, so that the first backup can be restored with it.
    let backups = layout.path(BACKUP_DIR).display().to_string();
    commands::settings::set(&master, Setting::BackupDir, backups.clone()).await?;
    commands::settings::set(&master, Setting::TrustedNetworks, "none".to_owned()).await?;
    let urls: Vec<String> = parsed.addresses.iter().map(|address| format!("https://{address}")).collect();
    print(&format!("Created a cluster at {}.\n", urls.join(", ")))?;
    print(&format!("Settings: {}\n", layout.settings.display()))?;
    print(&format!("Hourly backups of the state, on the master that leads: {backups}\n"))?;
    print("Assigned ports accept only the cluster's machines. 'platformd settings' lists these settings.\n")?;
    print(&format!("Password of the user 'admin', also for the web UI: {}\n", layout.credentials.display()))?;
    if let Err(error) = log_in(layout, &master, host, urls.clone()).await {
        print_note(&format!("you are not logged in: {error}; use 'platformd login {}'", urls.join(",")));
    }
    Ok((recovery_key, token))
}

/// Gives the user an admin token, as a context that is named after the master.
async fn log_in(
    layout: &Layout,
    master: &MasterClient,
    host: &str,
    urls: Vec<String>,
) -> Result<(), ExitError> {
    let caller = Caller::find(layout)
        .ok_or_else(|| ExitError::new(exit_code::FAILED, "you have no home directory"))?;
    let file = authority_file(&layout.master_dir);
    let authority = std::fs::read_to_string(&file).map_err(|error| file_error("read", &file, &error))?;
    let user: String = caller.name.chars().filter(char::is_ascii_alphanumeric).take(32).collect();
    let name = format!("{}-{:04x}", user.to_lowercase(), env::random_u64() & 0xffff);
    let request =
        TokenRequest { name: name.clone(), role: AccessRole::Admin, scope: None, ttl_seconds: None };
    let NewToken { token, .. } =
        send_request(master, Method::POST, "/v1/tokens", Some(Json::of(&request))).await?;
    let login = Login { urls, token: Some(token), certificates: Some(authority) };
    let saved = caller.run(|| contexts::add_in(&caller.config_home, host, login))?;
    print(&format!("Login of {}, with the admin token '{name}': {}\n", caller.name, saved.display()))
}
