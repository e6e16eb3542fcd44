//! `platformd volumes backup-to`, `backup` and `backups`, and `restore --backup`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::{RestoreFlags, attach, body_of, get, wait_for_swap};
use crate::apps::parse_name;
use crate::client::http::{self, MasterClient, Response, encode_segment, send, send_bytes};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table, join};
use crate::output::{now, print, print_note};
use crate::{ExitError, OutputFormat, exit_code};
use platformd_base::env::private_file::read_private;
use platformd_base::env::{random_u64, text};
use platformd_core::api_types::volume_backups::{
    BackedUpApps, BackupInfo, BackupList, BackupRequest, BackupRestore, BackupRestoreRequest, BackupStatus,
    BackupTarget, BackupTargetRequest,
};
use platformd_core::api_types::volumes::{VolumeInfo, VolumeList};
use platformd_core::domain::volume_backup::STORE_VARIABLES;
use platformd_core::domain::{KeepRule, format_size};

const TARGET_PATH: &str = "/v1/backup-target";
const BACKUPS_PATH: &str = "/v1/volume-backups";
const RESTORES_PATH: &str = "/v1/volume-restores";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Longest wait for a response, and for how long a wait outlasts failed requests, such as those during an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct TargetFlags {
    /// s3:https://HOST/BUCKET, rest:https://HOST, or a directory that all agents mount [default: the current one]
    #[arg(value_name = "URL")]
    target: Option<String>,
    /// File with the credentials of the store as NAME=value, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// File with the password that encrypts the backups [default: the current one, or a new one that is printed once]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// When to back up, as a cron expression [default: 0 3 * * *]
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// For how many days, weeks and months one backup stays [default: 7d,4w,6m]
    #[arg(long, value_name = "RULE", value_parser = KeepRule::parse)]
    keep: Option<KeepRule>,
    /// Download one backup of each volume every week, to prove that it can be restored [default: true for a new store]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    verify: Option<bool>,
    /// Only restore from the store, and neither write nor delete there; for staging and rehearsals
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    read_only: Option<bool>,
    /// Let the backups that other clusters have made until now expire by --keep; only if this cluster replaces them
    #[arg(long)]
    adopt: bool,
    /// Make no more backups, and forget the credentials and the password; the backups stay in the store
    #[arg(long, conflicts_with_all = ["target", "env_file", "password_file", "schedule", "timezone", "keep", "verify", "read_only", "adopt"])]
    off: bool,
}

#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct SourceFlags {
    /// Restore this backup, as 'platformd volumes backups' shows it or 'latest', instead of a volume
    #[arg(long, value_name = "ID", requires = "app", conflicts_with = "volume")]
    backup: Option<String>,
    /// App or project of which the backup was made [default: --app]
    #[arg(long, value_name = "APP", requires = "backup")]
    from: Option<String>,
    /// Agent that gets the backup [default: that of the replaced volume, or one that suits the app]
    #[arg(long, requires = "backup")]
    agent: Option<String>,
    /// Also take a backup that was made without a pause, in which only a dump is consistent
    #[arg(long, requires = "backup")]
    allow_unpaused: bool,
}

fn failed(message: impl Into<String>) -> ExitError {
    ExitError::new(exit_code::FAILED, message.into())
}

fn invalid_file(flag: &str, file: &Path, problem: &dyn std::fmt::Display) -> ExitError {
    ExitError::new(exit_code::USAGE, format!("{flag} {}: {problem}", file.display()))
}

/// Reads lines `NAME=value`, with or without `export` and quotes. Errors quote nothing from the text.
///
/// Compose's reader does not fit here: it would replace `$` and `\` in passwords.
fn parse_variables(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for (number, line) in text::lines(text) {
        let statement = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) =
            statement.split_once('=').ok_or_else(|| format!("line {number}: expected NAME=value"))?;
        let (name, value) = (name.trim(), value.trim());
        if !STORE_VARIABLES.contains(&name) {
            return Err(format!(
                "line {number}: expected one of these names: {}",
                STORE_VARIABLES.join(", ")
            ));
        }
        let value = match value.chars().next().filter(|first| ['"', '\''].contains(first)) {
            Some(quote) => {
                let inner = value.get(1..).and_then(|rest| rest.split_once(quote));
                inner.ok_or_else(|| format!("line {number}: the quote is never closed"))?.0
            }
            None => value.split_once(" #").map_or(value, |(value, _comment)| value.trim_end()),
        };
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(variables)
}

fn read_password(file: &Path) -> Result<String, ExitError> {
    let text = read_private(file).map_err(|error| invalid_file("--password-file", file, &error))?;
    // As restic reads such a file.
    Ok(text.trim().to_owned())
}

fn read_variables(file: &Path) -> Result<BTreeMap<String, String>, ExitError> {
    let text = read_private(file).map_err(|error| invalid_file("--env-file", file, &error))?;
    parse_variables(&text).map_err(|problem| invalid_file("--env-file", file, &problem))
}

pub(super) async fn set_target(master: &MasterClient, flags: TargetFlags) -> Result<(), ExitError> {
    let env = flags.env_file.as_deref().map(read_variables).transpose()?;
    let password = flags.password_file.as_deref().map(read_password).transpose()?;
    let current: BackupTarget = http::get(master, TARGET_PATH).await?;
    if flags == TargetFlags::default() {
        return print(&describe_target(&current));
    }
    if flags.off {
        let target: BackupTarget = body_of(master, send(master, Method::DELETE, TARGET_PATH, None).await?)?;
        return print(&describe_target(&target));
    }
    // Made here, so that it is known also if the response is lost.
    let generate = || (0..3).map(|_| format!("{:016x}", random_u64())).collect::<String>();
    let generated =
        (password.is_none() && current.url.is_none() && flags.read_only != Some(true)).then(generate);
    let request = BackupTargetRequest {
        url: flags.target,
        password: password.or_else(|| generated.clone()),
        env,
        schedule: flags.schedule,
        timezone: flags.timezone,
        keep: flags.keep.map(|rule| rule.to_string()),
        verify: flags.verify,
        read_only: flags.read_only,
        adopt: flags.adopt,
    };
    let response = send(master, Method::PUT, TARGET_PATH, Some(Json::of(&request))).await;
    let refusals = [StatusCode::UNPROCESSABLE_ENTITY, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];
    let is_unused = response.as_ref().is_ok_and(|response| refusals.contains(&response.status));
    let target = response.and_then(|response| body_of::<BackupTarget>(master, response));
    if let Some(password) = generated.filter(|_| !is_unused) {
        print(&format!("{password}\n"))?;
        print_note(match target {
            Ok(_) => {
                "this is the password of the backups. It is not shown again, and nobody can restore without it"
            }
            Err(_) => {
                "the store may have a repository with this password now; if so, repeat with --password-file"
            }
        });
    }
    let target = target?;
    target.warnings.iter().for_each(|warning| print_note(warning));
    // The standard output has only the password, so that it can go to a file.
    describe_target(&target).lines().take(1).for_each(print_note);
    if target.read_only {
        return Ok(());
    }
    if target.verify == Some(true) && current.verify != target.verify {
        print_note(
            "one backup of each volume is downloaded and verified every week; --verify=false turns that off",
        );
    }
    print_note("'platformd volumes backup' backs up all volumes now");
    Ok(())
}

pub(super) fn describe_target(target: &BackupTarget) -> String {
    let BackupTarget {
        url: Some(url), schedule: Some(schedule), timezone: Some(zone), keep: Some(keep), ..
    } = target
    else {
        return "backups of volumes are off\n".to_owned();
    };
    if target.read_only {
        return format!("this cluster only reads the backups in {url}, and makes none\n");
    }
    let (next, latest) =
        (target.next_at.as_deref().unwrap_or("never"), summary(target.cluster.as_ref(), now()));
    format!(
        "backups go to {url} at '{schedule}' ({zone}), and are kept for {keep}\nnext: {next}\nstate of the cluster: {latest}\n"
    )
}

/// For a cell of a table.
pub(super) fn summary(status: Option<&BackupStatus>, now: platformd_core::domain::Timestamp) -> String {
    let Some(status) = status else { return String::new() };
    let latest = status.latest.as_ref().map_or("never".to_owned(), |it| format!("{} ago", age(&it.at, now)));
    let is_unpaused = status.latest.as_ref().is_some_and(|it| it.is_unpaused);
    let latest = if is_unpaused { format!("{latest}, unpaused") } else { latest };
    match status {
        BackupStatus { is_in_progress: true, .. } => format!("{latest}, running"),
        BackupStatus { failure: Some(_), .. } => format!("{latest}, failing"),
        _ if !status.findings.is_empty() => format!("{latest}, needs attention"),
        _ => latest,
    }
}

/// For a cell of a table.
pub(super) fn verified(
    status: Option<&BackupStatus>,
    now: platformd_core::domain::Timestamp,
) -> Option<String> {
    Some(format!("{} ago", age(status?.verified_at.as_ref()?, now)))
}

/// What a user should know about the latest complete backup.
pub(super) fn notes(status: &BackupStatus) -> Vec<String> {
    let fallback = status
        .copy_failure
        .iter()
        .map(|why| format!("the pause included the upload, for lack of a local copy: {why}"));
    status.warning.iter().chain(&status.findings).cloned().chain(fallback).collect()
}

/// What a user should know before restoring it.
pub(super) fn print_caveats(backup: &BackupInfo) {
    let caveats = [
        (
            backup.is_unpaused,
            "was made without a pause, so the files of a database may be corrupt; load its dump",
        ),
        (
            backup.is_shrunk,
            "was made after the volume had shrunk; 'platformd volumes backups' lists earlier ones",
        ),
        (backup.is_damaged, "lacks data that the store has lost"),
        (
            backup.is_of_other_cluster,
            "was made by another cluster, or by this one before its state was restored",
        ),
    ];
    for (_, caveat) in caveats.into_iter().filter(|(applies, _)| *applies) {
        print_note(&format!("backup {} {caveat}", backup.id));
    }
}

/// Repeats a request until `is_final` accepts the response.
pub(super) async fn poll<T: DeserializeOwned>(
    master: &MasterClient,
    path: &str,
    mut is_final: impl FnMut(&T) -> Result<bool, ExitError>,
) -> Result<T, ExitError> {
    let mut heard_at = Instant::now();
    loop {
        let response = send(master, Method::GET, path, None).await;
        let is_refused = response.as_ref().is_ok_and(|response| response.status.is_client_error());
        match response.and_then(|response| body_of::<T>(master, response)) {
            Ok(body) if is_final(&body)? => return Ok(body),
            Ok(_) => heard_at = Instant::now(),
            Err(error) if is_refused || heard_at.elapsed() >= RESPONSE_TIMEOUT => return Err(error),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn back_up(
    master: &MasterClient,
    name: Option<String>,
    detach: bool,
) -> Result<(), ExitError> {
    let response = send(master, Method::POST, BACKUPS_PATH, Some(Json::of(&BackupRequest { name }))).await?;
    let mut waiting = body_of::<VolumeList>(master, response)?.volumes;
    waiting.iter().try_for_each(|volume| print(&format!("backing up volume {}\n", name_of(volume))))?;
    if detach {
        return Ok(());
    }
    let mut failures = Vec::new();
    let mut report = |what: String, status: Option<&BackupStatus>| match status {
        Some(status @ BackupStatus { failure: None, latest: Some(latest), .. }) => {
            notes(status).iter().for_each(|note| print_note(note));
            let seconds = Duration::from_millis(status.pause_millis).as_secs_f64();
            let pause =
                if status.pause_millis == 0 { String::new() } else { format!(", paused for {seconds:.1} s") };
            print(&format!("backup {} has {what} ({}{pause})\n", latest.id, format_size(latest.bytes)))
        }
        _ => {
            let reason = status
                .and_then(|it| it.failure.as_deref())
                .unwrap_or("it was moved, or is no longer backed up");
            failures.push(format!("the backup of {what} has failed: {reason}"));
            Ok(())
        }
    };
    poll(master, "/v1/volumes", |list: &VolumeList| {
        for volume in std::mem::take(&mut waiting) {
            let current = list.volumes.iter().find(|it| it.full_name() == volume.full_name());
            match current.and_then(|it| it.backup.as_ref()) {
                Some(status) if status.is_in_progress => waiting.push(volume),
                status => report(format!("volume {}", name_of(&volume)), status)?,
            }
        }
        Ok(waiting.is_empty())
    })
    .await?;
    let has_ended = |target: &BackupTarget| Ok(target.cluster.as_ref().is_none_or(|it| !it.is_in_progress));
    report("the cluster's state".to_owned(), poll(master, TARGET_PATH, has_ended).await?.cluster.as_ref())?;
    if failures.is_empty() { Ok(()) } else { Err(failed(failures.join("; "))) }
}

pub(super) fn name_of(volume: &VolumeInfo) -> String {
    format!("{} of {} on {}", volume.id.short(), volume.app, volume.hostname)
}

const COLUMNS: &[Column<BackupInfo>] = &[
    column("BACKUP", Width::Full, |backup, _| backup.id.clone()),
    column("APP", Width::Shrinks, |backup, _| {
        backup.volume.parse_app().map(|app| app.to_string()).unwrap_or_default()
    }),
    column("VOLUME", Width::Full, |backup, _| backup.volume.short().to_owned()),
    column("TIME", Width::Full, |backup, _| backup.at.clone()),
    column("AGE", Width::Full, |backup, now| age(&backup.at, now)),
    column("SIZE", Width::Full, |backup, _| format_size(backup.bytes)),
    column("NOTE", Width::UnlessEmpty, |backup, _| {
        let notes = [
            (backup.is_damaged, "damaged"),
            (backup.is_unpaused, "unpaused"),
            (backup.is_shrunk, "shrunk"),
            (backup.is_verified && !backup.is_damaged, "verified"),
            (backup.is_of_lost_volume, "of the lost volume"),
            (backup.is_of_other_cluster, "of another cluster"),
        ];
        join(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note), ", ")
    }),
];

/// The store may be slower than other reads.
async fn read_store<T: DeserializeOwned>(master: &MasterClient, path: &str) -> Result<T, ExitError> {
    let raw = send_bytes(master, Method::GET, path, bytes::Bytes::new(), RESPONSE_TIMEOUT).await?;
    body_of(master, Response::new(raw.status, &raw.headers, &raw.body))
}

pub(super) async fn list(
    master: &MasterClient,
    app: Option<&str>,
    format: OutputFormat,
) -> Result<(), ExitError> {
    let mut apps: BTreeSet<_> = match app {
        Some(app) => [parse_name(app)?].into(),
        None => get::<VolumeList>(master, None).await?.volumes.into_iter().map(|volume| volume.app).collect(),
    };
    // If the store cannot say, the note below helps.
    if apps.is_empty()
        && let Ok(stored) = read_store::<BackedUpApps>(master, &format!("{TARGET_PATH}/apps")).await
    {
        apps.extend(stored.apps);
    }
    let mut all = BackupList::default();
    for app in apps {
        all.backups
            .extend(read_store::<BackupList>(master, &format!("{BACKUPS_PATH}?app={app}")).await?.backups);
    }
    if format == OutputFormat::Json {
        return Json::of(&all).print();
    }
    print(&format_table(&all.backups, COLUMNS, now(), format, &Screen::stdout()))?;
    if all.backups.is_empty() {
        print_note(
            "the store has a directory app-NAME for each app or project with backups; pass that NAME, with / for _",
        );
    }
    Ok(())
}

/// Creates an unclaimed volume, and then restores it.
pub(super) async fn restore(
    master: &MasterClient,
    source: SourceFlags,
    app: String,
    flags: RestoreFlags,
) -> Result<(), ExitError> {
    let SourceFlags { backup, from, agent, allow_unpaused } = source;
    let backup = backup.unwrap_or_default();
    let request = BackupRestoreRequest {
        backup,
        app,
        from,
        agent,
        replace: flags.replace.clone(),
        add: flags.add,
        allow_unpaused,
    };
    let response = send(master, Method::POST, RESTORES_PATH, Some(Json::of(&request))).await?;
    let started: BackupRestore = body_of(master, response)?;
    let (volume, agent) = (&started.volume, &started.agent);
    print(&format!("restoring backup {} on {}\n", request.backup, started.hostname))?;
    started.backup.iter().for_each(print_caveats);
    let path = format!(
        "{RESTORES_PATH}/{}?agent={}",
        encode_segment(volume.as_str()),
        encode_segment(agent.as_str())
    );
    let ended = poll(master, &path, |it: &BackupRestore| Ok(it.is_done || it.failure.is_some())).await;
    let unclaimed = |error: ExitError, verb: &str| ExitError {
        message: format!("{}; the data {verb} the unclaimed volume {}", error.message, volume.short()),
        ..error
    };
    if let Some(failure) = ended.map_err(|error| unclaimed(error, "may still arrive as"))?.failure {
        return Err(failed(format!("nothing was restored: {failure}")));
    }
    let attached = attach(master, &format!("{volume}@{agent}"), None, &flags).await;
    wait_for_swap(master, &attached.map_err(|error| unclaimed(error, "is in"))?, &flags).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_dollars_and_backslashes_in_credentials() {
        let value = r"a$HOME${b}$$\n#c\";
        for quote in ["", "'", "\""] {
            let variables = parse_variables(&format!("RESTIC_REST_PASSWORD={quote}{value}{quote}")).unwrap();
            assert_eq!(variables["RESTIC_REST_PASSWORD"], value);
        }
    }

    #[test]
    fn reads_credentials_as_shells_and_editors_write_them() {
        let text = "# S3\nexport AWS_ACCESS_KEY_ID = id # of the bucket\n\nAWS_SECRET_ACCESS_KEY='a=b #$c' # quoted\n";
        let values: Vec<String> = parse_variables(text).unwrap().into_values().collect();
        assert_eq!(values, ["id", "a=b #$c"]);
        for text in ["hunter2", "hunter2=x", "AWS_REGION=\"hunter2"] {
            let error = parse_variables(text).unwrap_err();
            assert!(error.starts_with("line 1: ") && !error.contains("hunter2"), "{error}");
        }
    }
}
