//! The gate for migrations and data, without the API.

mod model;
