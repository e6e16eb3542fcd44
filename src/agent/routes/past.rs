//! The past of an app or a group on this agent, in the form of `protocol::logs`.

use std::future::ready;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::logs::last_lines;
use super::{Context, FromMaster};
use crate::driver::KEPT_OUTPUT_DIR;
use crate::driver::kept_output::history;
use crate::past_lines::{PastLine, Selection, Source, merge};
use crate::request_log;
use platformd_base::env;
use platformd_core::protocol::logs::LineFilter;

const RESPONSES_MAX: usize = 32;
static RESPONSES: Semaphore = Semaphore::const_new(RESPONSES_MAX);

/// The output of a task is kept when the task is removed, shortly after the masters have learned of its end.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Refusal = (StatusCode, String);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PastQuery {
    path: String,
    follow: bool,
    tail: Option<u32>,
    since: Option<String>,
    until: Option<String>,
    grep: Option<String>,
    /// Whether to hide the secrets of tasks.
    masked: bool,
}

impl PastQuery {
    fn selection(&self) -> Result<Selection, Refusal> {
        let filter = LineFilter::parse(self.since.as_deref(), self.until.as_deref(), self.grep.as_deref());
        Ok(Selection {
            path: self.path.clone(),
            filter: filter.map_err(|text| (StatusCode::BAD_REQUEST, text))?,
        })
    }
}

pub(super) async fn ended_output(
    _: FromMaster,
    State(context): State<Context>,
    Query(query): Query<PastQuery>,
) -> Result<Body, Refusal> {
    let (selection, deadline) = (query.selection()?, Instant::now() + REMOVAL_TIMEOUT);
    let mut ending = context.view.tasks();
    ending.retain(|record| record.is_ended() && selection.has_app(&record.launch.app));
    while !ending.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        ending.retain(|record| context.view.task(record.task()).is_some());
    }
    let (dir, is_masked) = (context.tasks_dir.with_file_name(KEPT_OUTPUT_DIR), query.masked);
    respond(&PastQuery { follow: false, ..query }, move || {
        let mut sources = history::sources(&dir, &selection, is_masked);
        sources.push(Box::new(ending.into_iter().map(|record| {
            PastLine::new(
                record.status.at,
                record.task().as_str(),
                "[its output may not be saved yet; try again]",
            )
        })));
        sources
    })
}

pub(super) async fn requests(
    _: FromMaster,
    State(context): State<Context>,
    Query(query): Query<PastQuery>,
) -> Result<Body, Refusal> {
    let (selection, dir) = (query.selection()?, context.view.requests_dir.clone());
    respond(&query, move || dir.map(|dir| request_log::sources(&dir, &selection, false)).unwrap_or_default())
}

/// Responds before `open` runs, which may read many files.
fn respond(
    &PastQuery { follow, tail, .. }: &PastQuery,
    open: impl FnOnce() -> Vec<Source> + Send + 'static,
) -> Result<Body, Refusal> {
    let permit = RESPONSES.try_acquire().map_err(|_| {
        (StatusCode::SERVICE_UNAVAILABLE, format!("it already sends {RESPONSES_MAX} logs; try again later"))
    })?;
    let batches = async move {
        let mut batches = merge(env::blocking(open).await, follow).fuse().boxed();
        let Some(count) = tail else { return batches };
        let present = batches.by_ref().try_take_while(|batch| ready(Ok(!batch.is_empty()))).boxed();
        let last = last_lines(present, count, |line| line.text.len()).await;
        stream::iter([last]).chain(batches).boxed()
    };
    Ok(Body::from_stream(batches.flatten_stream().map_ok(move |lines| {
        let _held_until_stream_ends = &permit;
        let mut encoded = Vec::new();
        for PastLine { at, subject, text } in lines {
            encoded.extend_from_slice(format!("{at} {subject} ").as_bytes());
            encoded.extend_from_slice(text.strip_suffix(b"\n").unwrap_or(&text));
            encoded.push(b'\n');
        }
        encoded
    })))
}
