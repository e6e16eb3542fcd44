//! Offers: the free resources of one agent.

use super::attribute::Attributes;
use super::resources::Resources;
use super::role::Reserved;
use super::{AgentId, OfferId};

/// Free resources of an agent at one state index. Computed when needed, never stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub id: OfferId,
    pub agent: AgentId,
    pub hostname: String,
    /// Free resources that are not reserved, without ports that other processes use.
    pub available: Resources,
    /// Free reserved resources, for every role that has a reservation.
    pub reserved: Reserved,
    pub attributes: Attributes,
    pub has_docker: bool,
}
