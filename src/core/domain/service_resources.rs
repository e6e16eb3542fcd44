//! The resources of a service of a Compose file, which usually reserves nothing.

use super::project_label::SERVICE_LABEL;
use super::{Limit, RunSpec, Scalar};

/// The `cpus` of a service without a reservation, since an app has to reserve something.
pub const PLACEHOLDER_CPUS: Scalar = Scalar::from_thousandths(10);

impl RunSpec {
    pub fn is_compose_service(&self) -> bool {
        self.labels.contains_key(SERVICE_LABEL)
    }

    /// Whether `cpus` says nothing about what it needs. A job like such a service inherits that.
    pub fn has_placeholder_cpus(&self) -> bool {
        self.cpus <= PLACEHOLDER_CPUS && (self.is_compose_service() || self.like.is_some())
    }

    pub fn cpu_limit(&self) -> Option<Scalar> {
        match self.limits.cpus {
            Some(Limit::Amount(cpus)) => Some(cpus),
            Some(Limit::Unlimited) | None => None,
        }
    }

    /// In MiB.
    pub fn memory_limit(&self) -> Option<Scalar> {
        let limit = match self.limits.mem {
            Some(Limit::Amount(mem)) => mem,
            Some(Limit::Unlimited) => return None,
            None => self.mem,
        };
        (limit > Scalar::ZERO).then_some(limit)
    }
}
