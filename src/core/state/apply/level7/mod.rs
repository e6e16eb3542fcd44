//! How release 0.4.0 has recorded who waits for a migration. It serves only to replay its logs, and to convert the result.

pub(super) mod awaited_migrations;
pub(super) mod convert;
pub(super) mod data_moves;
pub(super) mod empty_volumes;
pub(super) mod held_apps;
mod migrated_volumes;
