//! The HTTP API: Marathon's under `/v2`, platformd's own under `/v1`, and Metronome's for jobs.
//!
//! `router` finds the route of a request, and `pipeline` applies its policy on the way to the handler. Handlers decode the
//! request, call `service` or read the state, and encode the response. `wire` defines the JSON formats.

mod accept;
mod access;
mod allowed_hosts;
mod app_path;
mod body_memory;
mod client_stream;
mod connections;
mod consul;
mod context;
mod credentials;
mod cross_origin;
mod decoding;
mod docs;
mod error;
mod etag;
mod event_feed;
mod event_stream;
mod extract;
mod group_path;
mod headers;
mod jobs;
mod leader_proxy;
mod listeners;
mod master_access;
mod openapi;
mod ops;
mod pipeline;
mod response_memory;
mod route;
mod router;
mod serve;
mod ui;
mod v1;
mod v2;
pub mod wire;
mod write_request;

pub use access::{AccessControl, AuditLog};
pub use allowed_hosts::AllowedHosts;
pub use consul::BlockingQueries;
pub use context::{
    ApiState, AvailabilitySource, Backups, Context, Member, Members, Readiness, ReplaceError, ReplaceOutcome,
    StepDown,
};
pub use credentials::{Credentials, CredentialsError, require_credentials, with_default_user};
pub use error::ApiError;
pub use event_feed::EventFeed;
pub use extract::BODY_BYTES_MAX;
pub use leader_proxy::LEADER_WAIT;
pub use listeners::{ForwardedConnection, ForwardingOverHttp, HttpsListener, Listeners};
pub use master_access::{AgentClients, MasterAccess};
pub use openapi::openapi;
pub use route::{Dialect, Permission, Route, Scoping};
pub use router::{router, routes};
pub use serve::{serve, serve_all, serve_for_hosts};
pub use v2::AppLists;
