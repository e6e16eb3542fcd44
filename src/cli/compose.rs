//! Compose files. The loader merges them into one [`project::Project`], and the converter makes a group of apps of it.

pub mod convert;
pub mod load;
pub mod problems;
pub mod project;

pub use platformd_core::domain::release::SECRETS_GROUP;
