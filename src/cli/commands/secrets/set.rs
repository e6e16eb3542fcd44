//! `platformd secret set`.

use std::collections::BTreeSet;
use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hyper::Method;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use super::{parse_name, print_warnings, send_patiently, usage};
use crate::client::http::MasterClient;
use crate::follow::awaited::{Subject, follow_work};
use crate::output::print;
use crate::{ExitError, FollowFlags, exit_code};
use platformd_base::env::text::{self, TextError};
use platformd_base::transport::random_text;
use platformd_core::api_types::secrets::{
    NewSecret, NewSecrets, SecretInfo, SecretList, SecretResult, SecretResultKind, SecretResults,
};
use platformd_core::domain::SECRET_BYTES_MAX;

const GENERATED_CHARS: usize = 32;

/// A terminal cuts lines of this length.
const TERMINAL_LINE_BYTES_MAX: usize = 4095;

async fn existing(master: &MasterClient) -> Result<Vec<SecretInfo>, ExitError> {
    let response = send_patiently(master, Method::GET, "/v1/secrets", Bytes::new()).await?;
    Ok(response.into_result::<SecretList>(master)?.secrets)
}

pub(super) async fn generate(
    master: &MasterClient,
    name: &str,
    flags: &FollowFlags,
) -> Result<(), ExitError> {
    if existing(master).await?.iter().any(|secret| secret.name == name) {
        return print(&format!("{name}: unchanged\n"));
    }
    let random =
        random_text::<96>().map_err(|error| ExitError::new(exit_code::FAILED, format!("secret {error}")))?;
    // Other characters would need quoting in URLs and in settings.
    let value = random.bytes().filter(u8::is_ascii_alphanumeric).take(GENERATED_CHARS).collect();
    change(master, vec![(name.to_owned(), value)], &[], flags).await
}

pub(super) async fn set(
    master: &MasterClient,
    values: Vec<(String, Vec<u8>)>,
    flags: &FollowFlags,
) -> Result<(), ExitError> {
    let mut before = existing(master).await?;
    before.retain(|secret| values.iter().any(|(name, _)| *name == secret.name));
    for secret in &mut before {
        secret.apps.retain(|app| !secret.protected_apps.contains(app));
    }
    change(master, values, &before, flags).await
}

async fn change(
    master: &MasterClient,
    values: Vec<(String, Vec<u8>)>,
    before: &[SecretInfo],
    flags: &FollowFlags,
) -> Result<(), ExitError> {
    let (results, is_retry) = store(master, values).await?;
    report(&results, before)?;
    let changed = results.into_iter().filter(|it| is_retry || it.result != SecretResultKind::Unchanged);
    let names: Vec<String> = changed.map(|it| it.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    follow_work(master, &Subject::Secrets(names), flags).await
}

/// Setting the same values twice changes nothing, so the request can be repeated. Also returns whether an earlier attempt
/// may have set them.
async fn store(
    master: &MasterClient,
    values: Vec<(String, Vec<u8>)>,
) -> Result<(Vec<SecretResult>, bool), ExitError> {
    if let [(name, value)] = values.as_slice() {
        let response =
            send_patiently(master, Method::PUT, &format!("/v1/secrets{name}"), value.clone().into()).await?;
        let is_retry = response.is_retry;
        return Ok((vec![response.into_result(master)?], is_retry));
    }
    let encode = |(name, value)| NewSecret { name, value: BASE64_STANDARD.encode::<Vec<u8>>(value) };
    let body = serde_json::to_vec(&NewSecrets { secrets: values.into_iter().map(encode).collect() });
    let response =
        send_patiently(master, Method::POST, "/v1/secrets", body.unwrap_or_default().into()).await?;
    let is_retry = response.is_retry;
    Ok((response.into_result::<SecretResults>(master)?.results, is_retry))
}

fn report(results: &[SecretResult], before: &[SecretInfo]) -> Result<(), ExitError> {
    let mut warned = BTreeSet::new();
    for SecretResult { name, result, warnings } in results {
        let text = match (result, before.iter().find(|it| it.name == *name && !it.apps.is_empty())) {
            (SecretResultKind::Created, _) => "created".to_owned(),
            (SecretResultKind::Changed, None) => "changed".to_owned(),
            (SecretResultKind::Changed, Some(users)) => {
                let more = if users.users_omitted > 0 { ", and maybe more" } else { "" };
                format!("changed; the apps that use it are upgraded: {}{more}", users.apps.join(", "))
            }
            (SecretResultKind::Unchanged | SecretResultKind::Deleted, _) => "unchanged".to_owned(),
        };
        print(&format!("{name}: {text}\n"))?;
        print_warnings(&warnings.iter().filter(|it| warned.insert(*it)).cloned().collect::<Vec<_>>());
    }
    Ok(())
}

/// Reads `NAME=FILE`. Errors do not repeat the file, which may be a value that was passed by mistake.
pub(super) fn read_file(flag: &str) -> Result<(String, Vec<u8>), ExitError> {
    let expected = || usage("--from-file takes a secret and a file, such as /shop/tls-key=key.pem");
    let (name, file) = flag.split_once('=').ok_or_else(expected)?;
    let name = parse_name(name)?;
    match text::read_file(Path::new(file), SECRET_BYTES_MAX as u64) {
        Ok(value) if value.is_empty() => Err(usage(format!("the file for {name} is empty; nothing was set"))),
        Ok(value) => Ok((name, value)),
        Err(error) => Err(usage(format!("--from-file for {name}: {error}; nothing was set"))),
    }
}

pub(super) fn read_value(name: &str) -> Result<Vec<u8>, ExitError> {
    let stdin = std::io::stdin();
    let read =
        if stdin.is_terminal() { ask(name) } else { text::read_bytes(stdin.lock(), SECRET_BYTES_MAX as u64) };
    match read {
        Ok(value) if value.is_empty() => Err(usage(format!(
            "standard input is empty; pass the value there: platformd secret set {name} < FILE"
        ))),
        Ok(value) => Ok(value),
        Err(TextError::TooLarge(max)) => {
            Err(usage(format!("the value is larger than {max} bytes; nothing was set")))
        }
        Err(TextError::Io(error)) => Err(usage(format!("standard input: {error}"))),
        Err(error) => Err(usage(format!("standard input: {error}"))),
    }
}

/// Reads one line without showing it.
fn ask(name: &str) -> Result<Vec<u8>, TextError> {
    let stdin = std::io::stdin();
    let before = tcgetattr(&stdin).map_err(std::io::Error::from)?;
    let interrupt = before.special_codes[SpecialCodeIndex::VINTR];
    // Ctrl-C ends the line instead of the process, which could then not turn the echo on again.
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(std::io::Error::from)?;
    let _ = write!(std::io::stderr(), "Value of {name}: ");
    // One read of a terminal returns one line.
    let line = stdin.lock().fill_buf().map(<[u8]>::to_vec);
    let has_more = rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0);
    let _ = tcsetattr(&stdin, OptionalActions::Flush, &before);
    let _ = writeln!(std::io::stderr());
    match line?.strip_suffix(b"\n") {
        Some(value) if !has_more && value.len() < TERMINAL_LINE_BYTES_MAX => Ok(value.to_vec()),
        Some(_) => {
            Err(std::io::Error::other("the value is long or has several lines; pass it with < FILE").into())
        }
        None => Err(std::io::Error::other("cancelled; nothing was set").into()),
    }
}
