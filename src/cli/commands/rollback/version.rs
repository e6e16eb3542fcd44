//! Finds the version to which one app goes back.

use std::collections::BTreeSet;

use crate::client::http::{MasterClient, get};
use crate::client::marathon::App;
use crate::commands::changes::COMPARED_VERSIONS_MAX;
use crate::commands::events::{Event, EventList};
use crate::definitions::definition;
use crate::images::Images;
use crate::{ExitError, exit_code};
use platformd_core::api_types::definitions::VersionList;
use platformd_core::domain::AppId;

/// Maximum number of events that `rollback` reads: enough for the deployments of the versions that it compares.
const DEPLOYMENT_EVENTS_MAX: usize = 1_000;

/// The versions whose deployment failed or was cancelled.
#[derive(Default)]
pub(in crate::commands) struct Unsuccessful {
    /// Those that the app kept, and that have worked, as a database's does in a failed release.
    kept: BTreeSet<String>,
    pub(in crate::commands) unproven: BTreeSet<String>,
}

/// Only the history knows the outcome of a version that an early release has stored.
pub(in crate::commands) async fn unsuccessful_versions(
    master: &MasterClient,
    id: &AppId,
    recorded: &VersionList,
) -> Result<Unsuccessful, ExitError> {
    let path = format!("/v1/events?app={id}&kind=deployment&limit={DEPLOYMENT_EVENTS_MAX}");
    let EventList::<Event> { events, .. } = get(master, &path).await?;
    let is_end =
        |event: &Event| ["deployment_failed", "deployment_cancelled"].contains(&event.event_type.as_str());
    let mut versions: BTreeSet<String> =
        events.into_iter().filter(is_end).map(|event| event.version).collect();
    versions.extend(recorded.versions.iter().filter(|it| it.is_unsuccessful).map(|it| it.version.clone()));
    let has_worked =
        |version: &String| recorded.versions.iter().any(|it| it.version == *version && it.has_worked);
    let (kept, unproven) = versions.into_iter().partition(has_worked);
    Ok(Unsuccessful { kept, unproven })
}

/// The result of searching for the version that `rollback` restores.
pub(super) enum RollbackTarget<'a> {
    Version(&'a str),
    /// The unsuccessful upgrade to version `undone` has already been rolled back.
    AlreadyRolledBack {
        undone: &'a str,
    },
}

/// The latest working version whose definition, images or secrets differ from the current ones. Restarts and scaling create versions, too.
pub(super) async fn find_rollback_target<'a>(
    master: &MasterClient,
    id: &AppId,
    app: &App,
    versions: &[&'a str],
) -> Result<RollbackTarget<'a>, ExitError> {
    let current = app.version.as_str();
    let latest = definition(master, id, current).await?;
    let recorded: VersionList = get(master, &format!("/v1/versions?app={id}")).await?;
    let unsuccessful = unsuccessful_versions(master, id, &recorded).await?;
    let images = Images::get(master, id).await;
    let has_other_secrets = |version: &str| {
        !app.secrets.is_empty()
            && recorded.versions.iter().any(|it| it.version == version && it.has_other_secrets)
    };
    let (mut undone, mut kept) = (None, None);
    let earlier = versions.iter().filter(|version| **version < current);
    for version in earlier.take(COMPARED_VERSIONS_MAX) {
        let earlier = definition(master, id, version).await?;
        // The rollback of a kept version may have left the current secrets.
        let is_same = earlier == latest
            && !images.are_different(version, current)
            && (kept.is_some() || !has_other_secrets(version));
        match (is_same, unsuccessful.unproven.contains(*version), undone) {
            (true, false, Some(undone)) => return Ok(RollbackTarget::AlreadyRolledBack { undone }),
            (true, ..) => {}
            (false, true, _) => undone = undone.or(Some(*version)),
            // Whether a rollback has just undone it shows only at the version before it.
            (false, false, _) if unsuccessful.kept.contains(*version) => {
                undone = undone.or(Some(*version));
                kept = kept.or(Some(RollbackTarget::Version(version)));
            }
            (false, false, _) => return Ok(kept.unwrap_or(RollbackTarget::Version(version))),
        }
    }
    let text = format!(
        "{id} has no earlier definition that worked; 'platformd status {id}' lists its versions for --to VERSION"
    );
    kept.ok_or_else(|| ExitError::new(exit_code::FAILED, text))
}
