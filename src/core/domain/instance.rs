//! The desired state of an instance.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Runs, and is launched again when it ends.
    Running,
    /// Is stopped and not launched again.
    Decommissioned,
}
