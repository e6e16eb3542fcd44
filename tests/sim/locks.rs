//! Clients that compete for a lock through random masters, while these fail. Their sessions expire or are destroyed.

use std::collections::BTreeSet;
use std::time::Duration;

use platformd::env;
use serde_json::json;

use crate::client::{Response, ask, ask_until, pause, random_master};
use crate::linearizability::{Call, History, Model};
use crate::oracle::Oracle;

const KEY: &str = "/v1/kv/lock";

const TTL: Duration = Duration::from_secs(10);

const LOCK_DELAY: Duration = Duration::from_secs(1);

const PAUSE_MAX_MILLIS: u64 = 300;

/// A client destroys its session after this many requests on average, unless it expires first.
const REQUESTS_PER_SESSION: u64 = 40;

/// It also does so after this many requests without an answer, since the check tries all their combinations.
const UNANSWERED_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lock {
    holder: Option<String>,
    /// The greatest fencing token that a client has received.
    token: u64,
    /// Whether `token` is the holder's. It is not if the request that took the lock had no answer.
    is_holders_token: bool,
    /// Set from the end of a holder's session until the lock has a holder again.
    delayed_until: Option<Duration>,
    ended_sessions: BTreeSet<String>,
}

#[derive(Debug)]
pub struct Operation {
    session: String,
    kind: Kind,
}

/// A request and its response.
#[derive(Clone, Debug)]
enum Kind {
    Acquired {
        token: u64,
        answered_at: Duration,
    },
    AcquireRefused,
    AcquireUnanswered,
    Released,
    ReleaseRefused,
    ReleaseUnanswered,
    /// A master has answered that the session does not exist.
    UnknownSession,
    Read {
        holder: Option<String>,
    },
    /// The session expires or is destroyed.
    End {
        not_before: Duration,
    },
}

impl Model for Lock {
    type Operation = Operation;

    fn apply(&self, Operation { session, kind }: &Operation) -> Option<Self> {
        let has_ended = self.ended_sessions.contains(session);
        let is_holder = self.holder.as_ref() == Some(session);
        let is_free = self.holder.is_none();
        let unchanged_if = |condition: bool| condition.then(|| self.clone());
        let taken = || Self { holder: Some(session.clone()), delayed_until: None, ..self.clone() };
        let released = || Self { holder: None, is_holders_token: false, ..self.clone() };
        match kind {
            Kind::Acquired { token, answered_at } => {
                let is_delayed = self.delayed_until.is_some_and(|until| *answered_at < until);
                let may_acquire = is_holder || (is_free && !has_ended && !is_delayed);
                let is_valid = if self.is_holders_token { *token == self.token } else { *token > self.token };
                (may_acquire && is_valid).then(|| Self { token: *token, is_holders_token: true, ..taken() })
            }
            Kind::AcquireRefused => unchanged_if(!is_holder && (!is_free || self.delayed_until.is_some())),
            Kind::AcquireUnanswered => (is_free && !has_ended).then(taken),
            Kind::Released | Kind::ReleaseUnanswered => is_holder.then(released),
            Kind::ReleaseRefused => unchanged_if(!is_holder),
            Kind::UnknownSession => unchanged_if(has_ended),
            Kind::Read { holder } => unchanged_if(*holder == self.holder),
            Kind::End { not_before } => {
                let delayed = || Self { delayed_until: Some(*not_before + LOCK_DELAY), ..released() };
                let mut after = if is_holder { delayed() } else { self.clone() };
                after.ended_sessions.insert(session.clone());
                Some(after)
            }
        }
    }
}

/// Uses one session after another, until it has taken the lock after the last fault.
pub async fn run(masters: &[String], history: &History<Lock>, oracle: &Oracle, is_healed: impl Fn() -> bool) {
    let body = json!({"TTL": format!("{TTL:?}"), "LockDelay": format!("{LOCK_DELAY:?}")});
    let mut is_done = false;
    while !is_done {
        let expires_from = oracle.now() + TTL;
        let is_created = |response: &Response| response.status == 200;
        let created = ask_until(masters, "PUT", "/v1/session/create", None, Some(&body), is_created).await;
        let id = created.body["ID"].as_str().expect("an id").to_owned();
        let mut session =
            Session { id, masters, history, oracle, existed_at: Duration::ZERO, unanswered: Vec::new() };
        while !is_done
            && session.unanswered.len() < UNANSWERED_MAX
            && !env::random_u64().is_multiple_of(REQUESTS_PER_SESSION)
        {
            pause(PAUSE_MAX_MILLIS).await;
            match session.send_random_request().await {
                Some(Kind::UnknownSession) => break,
                Some(Kind::Acquired { .. }) => is_done = is_healed(),
                _ => {}
            }
        }
        session.destroy(expires_from).await;
    }
}

struct Session<'a> {
    id: String,
    masters: &'a [String],
    history: &'a History<Lock>,
    oracle: &'a Oracle,
    /// The session ends after this time.
    existed_at: Duration,
    /// Requests that may take effect until the session has ended, with the times of their calls.
    unanswered: Vec<(Kind, Duration)>,
}

impl Session<'_> {
    fn record(&self, kind: Kind, called_at: Duration, is_answered: bool) {
        let operation = Operation { session: self.id.clone(), kind };
        self.oracle.note(&format!("{operation:?}"));
        self.history.record(Call { operation, called_at, returned_at: self.oracle.now(), is_answered });
    }

    /// Returns `None` for a read without an answer.
    async fn send_random_request(&mut self) -> Option<Kind> {
        let called_at = self.oracle.now();
        let kind = match env::random_u64() % 5 {
            0 | 1 => self.acquire().await,
            2 => self.release().await,
            _ => self.read().await?,
        };
        if matches!(kind, Kind::Acquired { .. } | Kind::Released) {
            self.existed_at = called_at;
        }
        if matches!(kind, Kind::AcquireUnanswered | Kind::ReleaseUnanswered) {
            self.unanswered.push((kind.clone(), called_at));
        } else {
            self.record(kind.clone(), called_at, true);
        }
        Some(kind)
    }

    async fn put(&self, parameter: &str) -> Option<Response> {
        ask(random_master(self.masters), "PUT", &format!("{KEY}?{parameter}={}", self.id), None, None).await
    }

    async fn acquire(&self) -> Kind {
        match self.put("acquire").await {
            Some(Response { status: 200, body, token }) if body == true => {
                Kind::Acquired { token, answered_at: self.oracle.now() }
            }
            Some(Response { status: 200, .. }) => Kind::AcquireRefused,
            Some(Response { status: 400, .. }) => Kind::UnknownSession,
            _ => Kind::AcquireUnanswered,
        }
    }

    async fn release(&self) -> Kind {
        match self.put("release").await {
            Some(Response { status: 200, body, .. }) if body == true => Kind::Released,
            Some(Response { status: 200, .. }) => Kind::ReleaseRefused,
            _ => Kind::ReleaseUnanswered,
        }
    }

    async fn read(&self) -> Option<Kind> {
        let response = ask(random_master(self.masters), "GET", KEY, None, None).await?;
        let holder = response.body[0]["Session"].as_str().map(str::to_owned);
        matches!(response.status, 200 | 404).then_some(Kind::Read { holder })
    }

    /// The session may have ended by itself at any time after `expires_from`.
    async fn destroy(mut self, expires_from: Duration) {
        let not_before = expires_from.max(self.existed_at).min(self.oracle.now());
        let path = format!("/v1/session/destroy/{}", self.id);
        ask_until(self.masters, "PUT", &path, None, None, |response| response.status == 200).await;
        self.record(Kind::End { not_before }, not_before, true);
        for (kind, called_at) in std::mem::take(&mut self.unanswered) {
            self.record(kind, called_at, false);
        }
    }
}
