//! `GET /v2/events`: Marathon's event stream.
//!
//! Marathon's events have no ids. Only a client that sends `Last-Event-ID` gets ids, and can resume the stream.

use std::fmt::Write as _;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::access::caller_of;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::http::accept::accepts_event_stream;
use crate::server::event_stream::{self, Subscription};
use crate::wire::marathon_event::{MarathonEvent, marathon_events};
use platformd_core::state::{ClusterState, EventId, PastEvent};

/// Response to clients that do not accept an event stream. It is HTML, like the error page that Marathon returns.
const NOT_ALLOWED: &str = "<html><head><title>Error 405</title></head><body><h2>HTTP ERROR 405</h2>\
                           <p>Send the header 'Accept: text/event-stream'.</p></body></html>\n";

const PLAN: &str = "\"plan\":{";
/// Marathon before 1.7 sent the groups before and after the deployment, unless the client asked for light plans.
/// Marathon's Python client fails without these fields.
const EMPTY_GROUPS: &str = "\"original\":{},\"target\":{},";

#[derive(Debug)]
struct Filter {
    /// Event types that the client wants; all if empty.
    types: Vec<String>,
    has_light_plans: bool,
    has_ids: bool,
}

impl Filter {
    /// Writes those of `events` that the client wants. Only the last one gets the id, so that a client that is
    /// disconnected in between receives all of them again.
    fn write(&self, events: &[MarathonEvent], id: Option<EventId>, text: &mut String) {
        let is_wanted = |event: &&MarathonEvent| {
            self.types.is_empty() || self.types.iter().any(|name| name == event.name)
        };
        let mut events = events.iter().filter(is_wanted).peekable();
        while let Some(event) = events.next() {
            let _ = write!(text, "event: {}\r\ndata: ", event.name);
            match event.data.split_once(PLAN).filter(|_| !self.has_light_plans && event.has_plan()) {
                Some((start, rest)) => text.extend([start, PLAN, EMPTY_GROUPS, rest]),
                None => text.push_str(&event.data),
            }
            if let Some(id) = id.filter(|_| self.has_ids && events.peek().is_none()) {
                let _ = write!(text, "\r\nid: {id}");
            }
            text.push_str("\r\n\r\n");
        }
    }
}

pub(crate) async fn stream(State(context): State<Context>, request: Request) -> Result<Response, ApiError> {
    let (request, _) = request.into_parts();
    if !accepts_event_stream(&request.headers) {
        let headers = [("content-type", "text/html;charset=utf-8")];
        return Ok((StatusCode::METHOD_NOT_ALLOWED, headers, NOT_ALLOWED).into_response());
    }
    let query = Query::of(&request.uri);
    let types = query.all("event_type").map(str::to_owned).collect();
    let last_id = event_stream::last_event_id(&request.headers);
    let has_light_plans = query.get("plan-format") == Some("light");
    let filter = Filter { types, has_light_plans, has_ids: last_id.is_some() };
    let after: Option<EventId> = last_id.and_then(|text| text.parse().ok());
    let complete_after = context.read(/* stale */ true).await?.history.complete_after();
    if let Some(after) = after.filter(|after| after.index < complete_after) {
        let message = format!(
            "Events after {after} are no longer kept. Connect with 'Last-Event-ID: now', then read the current state."
        );
        return Err(ApiError::new(StatusCode::GONE, message));
    }
    let mut initial_events = String::new();
    let attached = MarathonEvent::stream_attached(context.now(), &caller_of(&request)?.client_ip);
    filter.write(&[attached], None, &mut initial_events);
    let with_values = caller_of(&request)?.access.reads_values();
    let name = format!("marathon {with_values} {filter:?}");
    let encode = move |past: &PastEvent, state: &ClusterState, text: &mut String| {
        filter.write(&marathon_events(past, state, with_values), Some(past.id), text);
    };
    let subscription = Subscription { after, initial_events, filter: name, encode: Box::new(encode) };
    event_stream::respond(&context, &request, subscription).await
}
