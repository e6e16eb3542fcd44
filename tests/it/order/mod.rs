//! The gate for migrations and data, without the API.

mod limits;
mod model;
