//! `platformd lock`: runs a command while holding a lock.
//!
//! The lock is a key that a session holds. The command is stopped when the session can no longer be renewed, which is well
//! before the masters give the lock to somebody else.

mod command;

use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use rustix::process::WaitStatus;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::kv::{consul_index, entries, failed, key_path, parse_key, request};
use crate::client::json::Json;
use crate::output::print_note;
use crate::{ExitError, MasterClient, exit_code};
use platformd_core::domain::parse_duration;

/// The masters end the session after twice this time without a renewal.
const TTL: Duration = Duration::from_secs(15);

const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// Time that the command has to end after SIGTERM, when the lock is lost. Another client cannot get the lock before
/// this time plus [`TTL`] has passed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a master holds the request that waits for a change of the lock, in seconds.
const WATCH_SECONDS: u64 = 60;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before the next attempt if the lock is free but cannot be taken yet, and after errors.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Start of the keys of locks.
const PREFIX: &str = "locks/";

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct LockFlags {
    /// Name of the lock; its key is locks/NAME
    #[arg(value_parser = parse_key)]
    pub name: String,
    /// How long to wait for the lock; 0s tries once [default: forever]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub wait: Option<Duration>,
    /// Command and its arguments, after '--'. PLATFORMD_FENCING_TOKEN has a number that grows with each holder
    #[arg(required = true, last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The wait for the lock, which may last for several sessions.
struct Wait {
    until: Option<Instant>,
    /// Whether a master has answered that the lock is taken.
    has_seen_holder: bool,
}

impl Wait {
    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }
}

enum Attempt {
    Ran(Result<WaitStatus, ExitError>),
    NotAcquired(ExitError),
}

/// If the command exits with a code other than 0, returns an error with that code and no message.
pub(crate) async fn lock(master: &MasterClient, flags: &LockFlags) -> Result<(), ExitError> {
    let mut wait = Wait { until: flags.wait.map(|wait| Instant::now() + wait), has_seen_holder: false };
    let mut reported = String::new();
    let status = loop {
        match attempt(master, flags, &mut wait).await {
            Attempt::Ran(result) => break result?,
            Attempt::NotAcquired(error) if !wait.has_seen_holder || wait.is_over() => return Err(error),
            // A restart of masters must not drop the commands that wait.
            Attempt::NotAcquired(error) => {
                if error.message != reported {
                    print_note(&format!("still waiting for lock '{}': {error}", flags.name));
                    reported = error.message;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    match status.exit_status() {
        Some(0) => Ok(()),
        Some(code) => Err(ExitError::new(u8::try_from(code).unwrap_or(exit_code::FAILED), "")),
        None => Err(failed("the command was ended by a signal")),
    }
}

/// Waits for the lock with a new session, and runs the command.
async fn attempt(master: &MasterClient, flags: &LockFlags, wait: &mut Wait) -> Attempt {
    let session = match create_session(master, &flags.name).await {
        Ok(session) => session,
        Err(error) => return Attempt::NotAcquired(error),
    };
    let key = format!("{PREFIX}{}", flags.name);
    let mut expired = Box::pin(renew_until_lost(master, &session));
    let acquired = tokio::select! {
        acquired = acquire(master, &key, &session, wait) => acquired,
        reason = &mut expired => Err(failed(format!("cannot wait for lock '{}': {reason}", flags.name))),
    };
    let lost = async {
        tokio::select! {
            reason = expired => reason,
            reason = wait_until_key_lost(master, &key, &session) => reason,
        }
    };
    let attempt = match acquired {
        Ok(token) => Attempt::Ran(command::run(flags, &token, lost).await),
        Err(error) => Attempt::NotAcquired(error),
    };
    // Without an explicit release, the lock would be held until the session expires.
    let _may_be_gone = send(master, Method::PUT, &format!("{}?release={session}", key_path(&key))).await;
    let _may_be_gone = send(master, Method::PUT, &format!("/v1/session/destroy/{session}")).await;
    attempt
}

async fn send(
    master: &MasterClient,
    method: Method,
    path: &str,
) -> Result<crate::client::http::RawResponse, ExitError> {
    request(master, method, path, Bytes::new(), REQUEST_TIMEOUT).await
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewSession {
    name: String,
    #[serde(rename = "TTL")]
    ttl: String,
    lock_delay: String,
}

#[derive(Deserialize)]
struct CreatedSession {
    #[serde(rename = "ID")]
    id: String,
}

async fn create_session(master: &MasterClient, name: &str) -> Result<String, ExitError> {
    let [ttl, lock_delay] = [TTL, STOP_TIMEOUT].map(|time| format!("{}s", time.as_secs()));
    let body = Json::of(&NewSession { name: format!("platformd lock {name}"), ttl, lock_delay });
    let response =
        request(master, Method::PUT, "/v1/session/create", body.to_string(), REQUEST_TIMEOUT).await?;
    Ok(Json::parse(&response.body).decode::<CreatedSession>(master)?.id)
}

/// Renews the session until it is lost, and returns the reason.
async fn renew_until_lost(master: &MasterClient, session: &str) -> String {
    let mut renewed_at = Instant::now();
    loop {
        sleep(RENEWAL_INTERVAL).await;
        let sent_at = Instant::now();
        let path = format!("/v1/session/renew/{session}");
        let left = TTL.saturating_sub(renewed_at.elapsed());
        match timeout(left, send(master, Method::PUT, &path)).await {
            Ok(Ok(response)) if response.status == StatusCode::NOT_FOUND => {
                return "its session has ended".to_owned();
            }
            Ok(Ok(_)) => renewed_at = sent_at,
            Ok(Err(error)) if renewed_at.elapsed() >= TTL => return error.message,
            Ok(Err(_)) => {}
            Err(_) => return format!("no master has answered for {} s", TTL.as_secs()),
        }
    }
}

/// Waits until `session` no longer holds the key, and returns the reason.
async fn wait_until_key_lost(master: &MasterClient, key: &str, session: &str) -> String {
    let mut index = 0;
    loop {
        let Ok((holder, next)) = holder(master, key, index).await else {
            // `renew_until_lost` detects unreachable masters.
            sleep(RETRY_PAUSE).await;
            continue;
        };
        if holder.is_none_or(|(holder, _)| holder != session) {
            return format!("key '{key}' was released, deleted or taken by somebody else");
        }
        index = next;
    }
}

/// Waits for a change of the key after `index`. Returns the lock holder's session and value, and the next index.
async fn holder(
    master: &MasterClient,
    key: &str,
    index: u64,
) -> Result<(Option<(String, String)>, u64), ExitError> {
    let path = format!("{}?index={index}&wait={WATCH_SECONDS}s", key_path(key));
    let limit = Duration::from_secs(WATCH_SECONDS) + TTL;
    let response = request(master, Method::GET, &path, Bytes::new(), limit).await?;
    let entry = entries(master, &response)?.into_iter().next();
    let holder = entry.and_then(|entry| Some((entry.session.clone()?, entry.text())));
    Ok((holder, consul_index(&response)))
}

/// Takes the lock as soon as it is free. Returns the fencing token.
async fn acquire(
    master: &MasterClient,
    key: &str,
    session: &str,
    wait: &mut Wait,
) -> Result<String, ExitError> {
    let own_name = format!("{} pid {}", host_name(), std::process::id());
    let path = format!("{}?acquire={session}", key_path(key));
    loop {
        let response = request(master, Method::PUT, &path, own_name.clone(), REQUEST_TIMEOUT).await?;
        if response.body == "true" {
            let token = response.headers.get("x-platformd-fencing-token");
            return Ok(token.and_then(|token| token.to_str().ok()).unwrap_or_default().to_owned());
        }
        let (holder, index) = holder(master, key, 0).await?;
        let name = holder.as_ref().map_or("a client whose session has just ended", |(_, name)| name.as_str());
        if wait.is_over() {
            return Err(failed(format!("lock '{}' is held by {name}", key.trim_start_matches(PREFIX))));
        }
        if !wait.has_seen_holder {
            print_note(&format!("waiting for lock '{}', held by {name}", key.trim_start_matches(PREFIX)));
            wait.has_seen_holder = true;
        }
        let released = async {
            if holder.is_none() || self::holder(master, key, index).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        };
        match wait.until {
            Some(until) => drop(tokio::time::timeout_at(until, released).await),
            None => released.await,
        }
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
