//! The traffic proxy as a separate process, with real connections.

mod backend;
mod dead_host;
mod front_door;
mod grpc;
mod grpc_faults;
mod harness;
mod http;
mod ingress;
mod lifecycle;
mod outcomes;
mod private;
mod protection;
mod raw;
mod redirects;
mod request_log;
mod resets;
mod sessions;
mod shared_ports;
mod switch;
mod tcp;
mod timeouts;
mod transparency;
mod udp;
