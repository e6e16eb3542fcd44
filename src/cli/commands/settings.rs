//! `platformd settings`: the settings that apply to all machines of the cluster.

use std::path::Path;

use hyper::Method;

use crate::args::SecretArgument;
use crate::client::http::{MasterClient, get, send_change};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, count_of, format_table};
use crate::output::terminal::escape;
use crate::output::{now, print, print_note};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_base::env::text;
use platformd_base::transport::read_pem_file;
use platformd_core::api_types::settings::{SettingInfo, SettingList, SettingRequest};
use platformd_core::domain::Setting;
use platformd_core::domain::setting::SETTING_BYTES_MAX;

const PATH: &str = "/v1/settings";

const COLUMNS: &[Column<SettingInfo>] = &[
    column("NAME", Width::Full, |it, _| it.name.clone()),
    column("VALUE", Width::Shrinks, |it, _| shown(it)),
    column("AGE", Width::Full, |it, now| it.changed_at.as_ref().map(|at| age(at, now)).unwrap_or_default()),
    column("BY", Width::Shrinks, |it, _| it.changed_by.clone().unwrap_or_default()),
];

const NAMES: &str = "Settings:
  acme-email ADDRESS      Order certificates by ACME with this contact; accepts the CA's terms
  acme-directory URL      Directory of the ACME server [default: Let's Encrypt]
  acme-ca-file FILE       CAs to trust for that server; the cluster stores the file's content
  assigned-ports STATE    Whether other machines reach the ports that platformd assigns: 'open' or 'closed'
  audit-log FILE          File on each master that gets a line for every change and refusal
  backup-dir DIR          Directory on the masters for scheduled backups
  backup-every DURATION   Time between two backups [default: 1h]
  backup-keep NUMBER      Number of backups to keep [default: 48]
  image-store-size SIZE   Space on each master for images without a registry [default: 10G]
  log-sink URL            Server that gets the output of all tasks, such as loki://HOST:3100
  reserved-hosts LIST     Host names that tokens with a scope cannot take, such as example.com,*.example.com
  trusted-networks LIST   Networks that reach private and closed ports, such as 10.0.0.0/24,10.0.1.7, or 'none'
  trusted-proxies LIST    Networks of load balancers whose forwarding headers and PROXY protocol are believed";

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum SettingsCommand {
    /// Change a setting on all machines, without a restart
    #[command(after_help = NAMES)]
    Set {
        #[command(flatten)]
        master: MasterAddress,
        #[arg(value_parser = Setting::parse)]
        name: Setting,
        /// The value, or - to read it from the standard input
        value: SecretArgument,
    },
    /// Print the value of a setting; exit with 1 if it has none
    Get {
        #[command(flatten)]
        master: MasterAddress,
        #[arg(value_parser = Setting::parse)]
        name: Setting,
    },
    /// List all settings, with the defaults in parentheses
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Return a setting to its default
    Unset {
        #[command(flatten)]
        master: MasterAddress,
        #[arg(value_parser = Setting::parse)]
        name: Setting,
    },
}

pub async fn run(command: SettingsCommand) -> Result<(), ExitError> {
    match command {
        SettingsCommand::Set { master, name, value } => {
            let (value, master) = (read_value(name, &value.0)?, master.connect()?);
            let before: SettingList = read(&master).await?.decode(&master)?;
            report(&set(&master, name, value).await?)?;
            if let Some(required) = name.requires().filter(|required| before.value(*required).is_none()) {
                print_note(&format!("it takes effect once {required} is set"));
            }
            Ok(())
        }
        SettingsCommand::Get { master, name } => {
            let master = master.connect()?;
            let list: SettingList = read(&master).await?.decode(&master)?;
            let unset =
                || ExitError::new(exit_code::FAILED, format!("{name} is not set ({})", name.default_text()));
            print(&format!("{}\n", escape(list.value(name).ok_or_else(unset)?)))
        }
        SettingsCommand::List { master, output } => list(&master.connect()?, output).await,
        SettingsCommand::Unset { master, name } => {
            let master = master.connect()?;
            report(
                &send_change(&master, Method::DELETE, &format!("{PATH}/{name}"), None)
                    .await?
                    .into_result(&master)?,
            )
        }
    }
}

pub async fn set(master: &MasterClient, setting: Setting, value: String) -> Result<SettingInfo, ExitError> {
    let body = Some(Json::of(&SettingRequest { value }));
    send_change(master, Method::PUT, &format!("{PATH}/{setting}"), body).await?.into_result(master)
}

fn read_value(setting: Setting, argument: &str) -> Result<String, ExitError> {
    let invalid =
        |problem: String| ExitError::new(exit_code::USAGE, format!("invalid value of {setting}: {problem}"));
    let (path, bytes_max) = (Path::new(argument), SETTING_BYTES_MAX as u64);
    let value = match setting {
        _ if text::is_standard_stream(path) => {
            text::read(path, bytes_max).map_err(|error| invalid(error.to_string()))?
        }
        Setting::AcmeCaFile => {
            read_pem_file(path, bytes_max).map_err(|error| invalid(format!("{argument}: {error}")))?
        }
        _ => argument.to_owned(),
    };
    setting.check(value.trim()).map_err(invalid).map(|()| value)
}

async fn read(master: &MasterClient) -> Result<Json, ExitError> {
    get(master, PATH).await
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response = read(master).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let SettingList { settings } = response.decode(master)?;
    print(&format_table(&settings, COLUMNS, now(), format, &Screen::stdout()))?;
    settings.iter().for_each(note_flags);
    Ok(())
}

fn shown(info: &SettingInfo) -> String {
    match &info.value {
        None => format!("({})", info.default),
        Some(pem) if info.name == Setting::AcmeCaFile.name() => {
            count_of(pem.matches("-----BEGIN").count(), "certificate")
        }
        Some(value) => value.clone(),
    }
}

fn report(info: &SettingInfo) -> Result<(), ExitError> {
    print(&escape(&format!("{}: {}\n", info.name, shown(info))))?;
    note_flags(info);
    Ok(())
}

fn note_flags(SettingInfo { name, overridden_on, .. }: &SettingInfo) {
    if !overridden_on.is_empty() {
        print_note(&format!(
            "these masters use their own {name}, from a flag or their settings file: {}",
            overridden_on.join(", ")
        ));
    }
}
