//! Follows the logged requests of the apps that ask for the sink.

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt as _;

use super::buffer::{Buffer, LogLine, Source};
use crate::past_lines::{PastLine, Selection, merge};
use crate::request_log;
use crate::view::AgentView;
use platformd_base::env;
use platformd_core::domain::Timestamp;

/// Stands in place of an instance.
const INSTANCE: &str = "requests";

pub(super) async fn run(view: &AgentView, buffer: &Buffer, since: Timestamp) {
    let Some(dir) = view.requests_dir.clone() else { return };
    let mut selection = Selection { path: "/".to_owned(), filter: Default::default() };
    selection.filter.since = Some(since);
    let sources = env::blocking(move || request_log::sources(&dir, &selection, true)).await;
    let mut batches = pin!(merge(sources, true));
    while let Some(Ok(lines)) = batches.next().await {
        for (nanos, PastLine { at, subject, text }) in (0..).zip(lines) {
            let source = Arc::new(Source { app: subject.to_string(), instance: INSTANCE.to_owned() });
            buffer.push(LogLine { source, at, nanos, is_stderr: false, text });
        }
    }
}
