//! The HTTP API: Marathon's under `/v2`, platformd's own under `/v1`, and Metronome's for jobs.
//!
//! `router` finds the route of a request, and `pipeline` applies its policy on the way to the handler. Handlers decode the
//! request, call `service` or read the state, and encode the response. `wire` defines the JSON formats.
//!
//! The modules form layers, and each uses only lower ones. `tests/it/tidy/crate_layers.rs` has their order.
//!
//! This crate is a part of platformd, and serves only its binary and tests. Any release may change it.

// Tests may panic. clippy's allow-...-in-tests settings do not cover `cfg(all(test, ...))`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing))]

mod access;
mod caches;
mod consul;
mod context;
mod credentials;
mod datacenters;
mod error;
mod extract;
mod http;
mod jobs;
mod leader_proxy;
mod listen;
mod mesos;
mod openapi;
mod ops;
mod pipeline;
mod progress;
mod route;
mod router;
mod server;
mod ui;
mod v1;
mod v2;
pub mod wire;

pub use access::allowed_hosts::AllowedHosts;
pub use access::master_access::{AgentClients, MasterAccess};
pub use caches::app_lists::AppLists;
pub use caches::blocking_queries::BlockingQueries;
pub use caches::event_feed::EventFeed;
pub use context::{
    AccessControl, ApiState, AuditLog, AvailabilitySource, Backups, Context, Member, Members, Readiness,
    ReplaceError, ReplaceOutcome, StepDown, WebContent, WebFile,
};
pub use credentials::{Credentials, require_credentials, with_default_user};
pub use error::ApiError;
pub use extract::BODY_BYTES_MAX;
pub use leader_proxy::LEADER_WAIT;
pub use listen::listeners::{ForwardedConnection, HttpsListener, Listeners};
pub use listen::{serve, serve_all};
pub use platformd_base::env::credentials_file::CredentialsError;
pub use platformd_master::links::Links;
pub use route::{Dialect, Permission, Route, Scoping};
pub use router::{openapi, router, routes};
pub use v1::status::{problem_metrics, status_source};
