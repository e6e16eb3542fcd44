//! Requests that involve other datacenters. `platformd_master::links` keeps the links to them.
//!
//! A request with `?dc=NAME` is passed on (`forward`) with the link's token and the rights of its caller, of which the other
//! side grants the lesser (`access::delegation`).

mod catalog_feed;
mod forward;
pub(super) mod routes;

pub(super) use self::forward::{LastCopy, forward, other_datacenter};
