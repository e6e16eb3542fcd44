//! The HTTP API: Marathon's under `/v2`, platformd's own under `/v1`, and Metronome's for jobs.
//!
//! `router` finds the route of a request, and `pipeline` applies its policy on the way to the handler. Handlers decode the
//! request, call `service` or read the state, and encode the response. `wire` defines the JSON formats.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod access;
mod consul;
mod context;
mod datacenters;
mod error;
mod jobs;
mod mesos;
mod openapi;
mod ops;
mod route;
mod router;
mod server;
mod ui;
mod v1;
mod v2;
pub mod wire;

pub use self::access::allowed_hosts::AllowedHosts;
pub use self::access::credentials::{Credentials, require_credentials, with_default_user};
pub use self::access::master_access::{AgentClients, MasterAccess};
pub use self::server::event_feed::EventFeed;
pub use self::server::extract::BODY_BYTES_MAX;
pub use self::server::leader_proxy::LEADER_WAIT;
pub use self::server::listeners::{ForwardedConnection, ForwardingOverHttp, HttpsListener, Listeners};
pub use self::server::serve::{serve, serve_all, serve_for_hosts};
pub use access::{AccessControl, AuditLog};
pub use consul::BlockingQueries;
pub use context::{
    ApiState, AvailabilitySource, Backups, Context, Member, Members, Readiness, ReplaceError, ReplaceOutcome,
    StepDown, WebContent, WebFile,
};
pub use error::ApiError;
pub use openapi::openapi;
pub use platformd_base::env::credentials_file::CredentialsError;
pub use platformd_master::links::Links;
pub use route::{Dialect, Permission, Route, Scoping};
pub use router::{router, routes};
pub use v1::status::problem_metrics;
pub use v2::AppLists;
