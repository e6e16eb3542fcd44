//! `platformd wait`: reports the outcome of the latest deployment of an app, or of each app of a group.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::http::MasterClient;
use crate::follow::awaited::{Subject, find, note_stopped, time_left};
use crate::follow::{Origin, follow_as};
use crate::{ExitError, FollowFlags, apps, groups};

pub(crate) async fn wait(master: &MasterClient, name: &str, timeout: Duration) -> Result<(), ExitError> {
    let started = Instant::now();
    let mut found = None;
    if let Ok(id) = apps::parse_name(name) {
        found = find(master, &Subject::Id(id.clone()), timeout).await?.map(|awaited| (id, awaited));
    }
    let (id, awaited) = if let Some(found) = found {
        found
    } else {
        // Projects and services also go by their names in the Compose file.
        let id = groups::resolve_app(master, name).await?;
        let Some(awaited) = find(master, &Subject::Id(id.clone()), timeout).await? else {
            return Err(apps::not_found(master, &id).await);
        };
        (id, awaited)
    };
    note_stopped(&awaited, &id);
    let flags = FollowFlags { detach: false, timeout: time_left(timeout, started) };
    follow_as(master, &awaited.changes, &flags, Origin::Earlier).await
}
