//! Output of `platformd deploy --dry-run` and `rollback --dry-run`.

use std::collections::BTreeSet;

use crate::client::json::Json;
use crate::output::screen::truncate;
use crate::output::terminal::escape_line;
use platformd_core::api_types::definitions::{Extra, ExtraKind, PlannedAction, PlannedChange, Preview};
use platformd_core::domain::AppId;

/// Longest value that is printed in full.
const VALUE_CHARS_MAX: usize = 200;

pub(crate) fn format(apps: &[AppId], preview: &Preview, extras: &[Extra]) -> String {
    let mut lines: Vec<String> =
        Vec::from_iter(preview.restores.map(|number| format!("Back to release {number}:")));
    lines.extend(preview.changes.iter().flat_map(describe));
    let changed: BTreeSet<&str> = preview.changes.iter().map(|change| change.id.as_str()).collect();
    lines.extend(
        apps.iter().filter(|app| !changed.contains(app.as_str())).map(|app| format!("{app}: unchanged")),
    );
    for extra in extras {
        let mut described =
            extra.change.as_ref().map_or_else(|| vec![format!("{}: unchanged", extra.id)], describe);
        described.iter_mut().take(1).for_each(|first| first.insert_str(0, prefix(extra)));
        lines.extend(described);
    }
    lines.extend(
        preview.locked_by.iter().map(|id| format!("Deployment {id} is running; --force would replace it.")),
    );
    lines.push("Dry run: nothing was changed.".to_owned());
    lines.iter().map(|line| escape_line(line) + "\n").collect()
}

/// What a request has done to its jobs and policies.
pub(super) fn format_applied(extras: &[Extra]) -> String {
    let line = |extra: &Extra| {
        let what = match extra.change.as_ref().map(|change| change.action) {
            None => "unchanged",
            Some(PlannedAction::Create) => "created",
            Some(_) => "updated",
        };
        escape_line(&format!("{}{}: {what}", prefix(extra), extra.id)) + "\n"
    };
    extras.iter().map(line).collect()
}

fn prefix(extra: &Extra) -> &'static str {
    match extra.kind {
        ExtraKind::Job => "job ",
        ExtraKind::Autoscaling => "autoscaling of ",
    }
}

fn describe(change: &PlannedChange) -> Vec<String> {
    let is_restart = change.replaces_instances && change.fields.is_empty() && change.secrets.is_empty();
    let what = match change.action {
        PlannedAction::Create => "would be created",
        PlannedAction::Delete => "would be deleted",
        PlannedAction::Update if is_restart && change.has_failed => {
            "would run again, since its last run has failed"
        }
        PlannedAction::Update if is_restart => {
            "would get new instances, for a changed secret or file, a cancelled upgrade, or a new version of an app that it needs or that waits for it"
        }
        PlannedAction::Update if change.replaces_instances => "would be changed, and its instances replaced",
        PlannedAction::Update => "would be changed",
    };
    let show = |value: Json| {
        if value == Json::default() {
            "(not set)".to_owned()
        } else {
            truncate(&value.to_string(), VALUE_CHARS_MAX)
        }
    };
    let fields = change
        .fields
        .iter()
        .map(|it| format!("  {}: {} -> {}", it.path, show(Json::of(&it.from)), show(Json::of(&it.to))));
    let secrets = change.secrets.iter().map(|name| format!("  {name}: another value"));
    let kind = if change.is_group { "group " } else { "" };
    std::iter::once(format!("{kind}{}: {what}", change.id)).chain(fields).chain(secrets).collect()
}
