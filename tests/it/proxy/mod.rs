//! The traffic proxy as a separate process, with real connections.

mod backend;
mod dead_host;
mod harness;
mod http;
mod lifecycle;
mod raw;
mod switch;
mod tcp;
mod transparency;
