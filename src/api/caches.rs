//! What a master derives from the state once, and shares among requests. The context holds all of it.

pub(super) mod app_list;
pub(super) mod app_lists;
pub(super) mod blocking_queries;
pub(super) mod encoded_apps;
pub(super) mod event_feed;
pub(super) mod scoped_views;
