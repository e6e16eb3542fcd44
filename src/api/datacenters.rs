//! Links to other datacenters.
//!
//! Every master asks each linked datacenter for the changes of its catalog, again and again (`links`, `catalog_feed`).
//! That keeps a copy for outages, and shows whether the link works. A request with `?dc=NAME` is passed on (`forward`)
//! with the link's token and the rights of its caller, of which the other side grants the lesser (`delegation`).

mod catalog_feed;
mod client;
mod delegation;
mod forward;
mod links;
pub(super) mod routes;

pub(super) use self::delegation::{is_delegated, narrow};
pub(super) use self::forward::{LastCopy, forward, other_datacenter};
pub use self::links::Links;
