//! Clients that count with compare-and-set and compete for a lock through random masters, while these fail.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use platformd::env;
use serde_json::{Value, json};

use crate::client::{Response, ask, ask_until};
use crate::oracle::Oracle;

const COUNTER: &str = "/v1/kv/counter";

/// Longest time for which a client holds the lock.
const HOLD_MAX_MILLIS: u64 = 2_000;

const PAUSE_MAX_MILLIS: u64 = 300;

/// What all clients know together.
#[derive(Default)]
struct Known {
    /// Acknowledged values of the counter.
    counted: BTreeSet<u64>,
    /// Writes of the counter without an answer. Each may have happened.
    unanswered: u64,
    /// The greatest fencing token, and the session that got it.
    token: u64,
    holder: String,
}

#[derive(Clone, Default)]
pub struct Contenders(Arc<Mutex<Known>>);

impl Contenders {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn counted(&self) -> u64 {
        self.known().counted.last().copied().unwrap_or(0)
    }

    /// Counts, and takes and releases the lock, until `is_done`.
    pub async fn run(&self, masters: &[String], oracle: &Oracle, is_done: impl Fn() -> bool) {
        let mut session = None;
        while !is_done() {
            self.count(random_master(masters), oracle).await;
            session = self.hold_lock(random_master(masters), session, oracle).await;
            tokio::time::sleep(Duration::from_millis(env::random_u64() % PAUSE_MAX_MILLIS)).await;
        }
    }

    /// Adds 1 to the counter, unless another client does so at the same time.
    async fn count(&self, host: &str, oracle: &Oracle) {
        let before = self.counted();
        let Some((value, index)) = ask(host, "GET", COUNTER, None, None).await.as_ref().and_then(counter)
        else {
            return;
        };
        if value < before {
            oracle.fail(format!("{host} has read {value} after {before} was acknowledged"));
        }
        let path = format!("{COUNTER}?cas={index}");
        let answer = ask(host, "PUT", &path, None, Some(&json!(value + 1))).await;
        let written = answer.as_ref().filter(|answer| answer.status == 200).map(|answer| &answer.body);
        oracle.note(&format!("counter {value} + 1 -> {written:?}"));
        match written {
            Some(Value::Bool(true)) if !self.known().counted.insert(value + 1) => {
                oracle.fail(format!("two clients have counted to {}", value + 1));
            }
            Some(_) => {}
            None => self.known().unanswered += 1,
        }
    }

    /// Takes the lock if it is free. Returns the session for the next attempt.
    async fn hold_lock(&self, host: &str, session: Option<String>, oracle: &Oracle) -> Option<String> {
        let Some(session) = session else {
            let body = json!({"TTL": "10s", "LockDelay": "1s"});
            let created = ask(host, "PUT", "/v1/session/create", None, Some(&body)).await?;
            return created.body["ID"].as_str().map(str::to_owned);
        };
        let before = self.known().token;
        let taken = ask(host, "PUT", &format!("/v1/kv/lock?acquire={session}"), None, None).await;
        match taken {
            Some(Response { status: 200, body: Value::Bool(true), token }) => {
                oracle.note(&format!("lock taken with token {token} after {before}"));
                if token < before || (token == before && self.known().holder != session) {
                    oracle.fail(format!("fencing token {token} was given out after {before}"));
                }
                let mut known = self.known();
                if token > known.token {
                    (known.token, known.holder) = (token, session.clone());
                }
                drop(known);
                tokio::time::sleep(Duration::from_millis(env::random_u64() % HOLD_MAX_MILLIS)).await;
                let _may_fail = ask(host, "PUT", &format!("/v1/kv/lock?release={session}"), None, None).await;
            }
            Some(Response { status: 400, .. }) => return None, // The session has ended.
            _ => {}
        }
        Some(session)
    }

    /// All acknowledged increments are in the counter, and no others than those without an answer.
    pub async fn check(&self, masters: &[String], oracle: &Oracle) -> Result<(), String> {
        let answer = ask_until(masters, "GET", COUNTER, None, None, |answer| counter(answer).is_some()).await;
        let (value, _) = counter(&answer).unwrap_or_default();
        let (counted, unanswered) = (self.counted(), self.known().unanswered);
        oracle.note(&format!("counter is {value}, token {}", self.known().token));
        if (counted..=counted + unanswered).contains(&value) {
            return Ok(());
        }
        Err(format!("the counter is {value}, acknowledged was {counted}, and {unanswered} had no answer"))
    }
}

fn random_master(masters: &[String]) -> &str {
    let at = usize::try_from(env::random_u64()).unwrap_or(0) % masters.len();
    masters.get(at).expect("a master")
}

/// Value and index of the counter. `None` after an error.
fn counter(answer: &Response) -> Option<(u64, u64)> {
    if answer.status == 404 {
        return Some((0, 0));
    }
    let entry = answer.body.get(0).filter(|_| answer.status == 200)?;
    let value = BASE64.decode(entry["Value"].as_str()?).ok()?;
    Some((String::from_utf8(value).ok()?.parse().ok()?, entry["ModifyIndex"].as_u64()?))
}
