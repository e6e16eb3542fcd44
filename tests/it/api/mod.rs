//! Tests of the HTTP API over an in-memory store.

mod app_list;
mod apps;
mod bad_input;
mod common;
mod conformance;
mod deployments;
mod discovery;
mod drain;
mod endpoints;
mod events;
mod every_agent;
mod generated;
mod groups;
mod import;
mod instances;
mod jobs;
mod kv;
mod marathon_schemas;
mod openapi;
mod pods;
mod proxy;
mod serving;
mod status;
mod tasks;
mod test_api;
mod what_if;
