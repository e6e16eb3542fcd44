//! Compose files. The loader merges them into one [`project::Project`], and the converter makes a group of apps of it.

pub mod convert;
pub mod load;
pub mod problems;
pub mod project;

/// The secrets that `deploy` makes of a project's variables and files lie in this group below the project's own, as in
/// `/shop/compose/web/env.DB_PASSWORD`. Others, such as `/shop/tls-key`, are the user's.
pub const SECRETS_GROUP: &str = "compose";
