//! Clients that read a key and change it with compare-and-set through random masters, while these fail.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use platformd::env;
use serde_json::json;

use crate::client::{Response, ask, pause, random_master};
use crate::linearizability::{Call, History, Model};
use crate::oracle::Oracle;

const KEY: &str = "/v1/kv/register";

const PAUSE_MAX_MILLIS: u64 = 200;

/// The value of the key, or 0 while it does not exist. No value is written twice, so a value stands for its index.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Register(u64);

#[derive(Debug)]
pub enum Operation {
    Read(u64),
    /// `is_written` is `None` without an answer.
    CompareAndSet {
        expected: u64,
        value: u64,
        is_written: Option<bool>,
    },
}

impl Model for Register {
    type Operation = Operation;

    fn apply(&self, operation: &Operation) -> Option<Self> {
        match *operation {
            Operation::Read(value) => (value == self.0).then_some(Self(value)),
            Operation::CompareAndSet { expected, value, is_written } => {
                let matches = expected == self.0;
                let after = Self(if matches { value } else { self.0 });
                is_written.is_none_or(|is_written| is_written == matches).then_some(after)
            }
        }
    }
}

/// Reads and writes until a write succeeds after the last fault.
pub async fn run(
    masters: &[String],
    history: &History<Register>,
    oracle: &Oracle,
    is_healed: impl Fn() -> bool,
) {
    let record = |operation: Operation, called_at, is_answered: bool| {
        oracle.note(&format!("{operation:?}"));
        let returned_at = if is_answered { oracle.now() } else { Duration::MAX };
        history.record(Call { operation, called_at, returned_at, is_answered });
    };
    loop {
        pause(PAUSE_MAX_MILLIS).await;
        let called_at = oracle.now();
        let response = ask(random_master(masters), "GET", KEY, None, None).await;
        let Some((expected, index)) = response.as_ref().and_then(value_and_index) else { continue };
        record(Operation::Read(expected), called_at, true);

        pause(PAUSE_MAX_MILLIS).await;
        let (called_at, value) = (oracle.now(), env::random_u64());
        let path = format!("{KEY}?cas={index}");
        let response = ask(random_master(masters), "PUT", &path, None, Some(&json!(value))).await;
        let is_written = response.and_then(|response| response.body.as_bool());
        record(Operation::CompareAndSet { expected, value, is_written }, called_at, is_written.is_some());
        if is_written == Some(true) && is_healed() {
            return;
        }
    }
}

/// `None` after an error.
fn value_and_index(response: &Response) -> Option<(u64, u64)> {
    if response.status == 404 {
        return Some((0, 0));
    }
    let entry = response.body.get(0).filter(|_| response.status == 200)?;
    let value = BASE64.decode(entry["Value"].as_str()?).ok()?;
    Some((String::from_utf8(value).ok()?.parse().ok()?, entry["ModifyIndex"].as_u64()?))
}
