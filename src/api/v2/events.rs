//! `GET /v2/events`: Marathon's event stream.

use std::fmt::Write as _;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::api::context::Context;
use crate::api::error::ApiError;
use crate::api::event_stream::{self, Subscription, accepts_event_stream, client_ip};
use crate::api::extract::Query;
use crate::api::wire::marathon_event::{MarathonEvent, marathon_events};
use crate::state::{ClusterState, PastEvent};

/// Response to clients that do not accept an event stream. It is HTML, like the error page that Marathon returns.
const NOT_ALLOWED: &str = "<html><head><title>Error 405</title></head><body><h2>HTTP ERROR 405</h2>\
                           <p>Send the header 'Accept: text/event-stream'.</p></body></html>\n";

const PLAN: &str = "\"plan\":{";
/// Marathon before 1.7 sent the groups before and after the deployment, unless the client asked for light plans. Its Python
/// client fails without them.
const EMPTY_GROUPS: &str = "\"original\":{},\"target\":{},";

#[derive(Debug)]
struct Filter {
    /// Event types that the client wants; all if empty.
    types: Vec<String>,
    has_light_plans: bool,
}

impl Filter {
    fn write(&self, event: &MarathonEvent, text: &mut String) {
        if !self.types.is_empty() && !self.types.iter().any(|name| name == event.name) {
            return;
        }
        let _ = write!(text, "event: {}\r\ndata: ", event.name);
        match event.data.split_once(PLAN).filter(|_| !self.has_light_plans && event.has_plan()) {
            Some((start, rest)) => text.extend([start, PLAN, EMPTY_GROUPS, rest]),
            None => text.push_str(&event.data),
        }
        text.push_str("\r\n\r\n");
    }
}

pub(in crate::api) async fn stream(
    State(context): State<Context>,
    request: Request,
) -> Result<Response, ApiError> {
    let (request, _) = request.into_parts();
    if !accepts_event_stream(&request.headers) {
        let headers = [("content-type", "text/html;charset=utf-8")];
        return Ok((StatusCode::METHOD_NOT_ALLOWED, headers, NOT_ALLOWED).into_response());
    }
    let query = Query::of(&request.uri);
    let types = query.all("event_type").map(str::to_owned).collect();
    let filter = Filter { types, has_light_plans: query.get("plan-format") == Some("light") };
    let mut initial_events = String::new();
    filter.write(&MarathonEvent::stream_attached(context.now(), &client_ip(&request)), &mut initial_events);
    let name = format!("marathon {filter:?}");
    let encode = move |past: &PastEvent, state: &ClusterState, text: &mut String| {
        marathon_events(past, state).iter().for_each(|event| filter.write(event, text));
    };
    let subscription = Subscription { after: None, initial_events, filter: name, encode: Box::new(encode) };
    event_stream::respond(&context, &request, subscription).await
}
