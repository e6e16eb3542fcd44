//! Lets the gate have the last word about a change.

use platformd_core::api_types::progress::{ChangeProgress, Outcome};
use platformd_core::domain::{AppId, AppVersion};
use platformd_core::policy::gate::{Blocked, Gate, Verdict, Wait};

/// Ends a change that is blocked, and prolongs one that has caused a run. Returns what it waits for, unless that is a migration
/// that `is_followed` and so has its own progress.
pub(super) fn judge(
    gate: &Gate<'_>,
    app: &AppId,
    progress: &mut ChangeProgress,
    is_followed: impl Fn(&AppId) -> bool,
) -> Option<String> {
    let state = gate.state();
    let is_open = matches!(
        progress.outcome,
        Outcome::Running | Outcome::Succeeded | Outcome::Cancelled | Outcome::DoesNotStart
    );
    let current = state.current(app).filter(|_| is_open && progress.cursor.output_awaited_since.is_none())?;
    if progress.outcome == Outcome::Succeeded && current.is_service_with_data() && current.spec.instances > 0
    {
        let (migration, has_failed) = caused_run(gate, current, &progress.version)?;
        if has_failed {
            let reason = format!(
                "it runs, but the migration {migration} has failed on its new data; it runs again at the next deploy"
            );
            (progress.outcome, progress.reason, progress.must_end) =
                (Outcome::DoesNotStart, Some(reason), true);
            return None;
        }
        progress.outcome = Outcome::Running;
        return (!is_followed(migration))
            .then(|| format!("is ready, and the migration {migration} runs on its new data"));
    }
    let verdict = gate.may_change(app);
    match &verdict {
        Verdict::Open => None,
        Verdict::Wait(wait) => {
            if progress.outcome == Outcome::Succeeded {
                progress.outcome = Outcome::Running;
            }
            verdict
                .describe(state, app)
                .filter(|_| !matches!(wait, Wait::Migration(other) if is_followed(other)))
        }
        // Its deployment is about to fail, and will say what it has rolled back.
        Verdict::Blocked(_)
            if state.app_deployments(app).any(|it| it.starting_apps().any(|other| other == app)) =>
        {
            progress.outcome = Outcome::Running;
            None
        }
        Verdict::Blocked(_) => {
            progress.outcome = Outcome::DoesNotStart;
            progress.reason = verdict.describe(state, app).map(|text| format!("it {text}"));
            None
        }
    }
}

/// A migration of its group that is due on the new data of a service, and whether it has failed after the change `since`.
fn caused_run<'a>(gate: &Gate<'a>, service: &AppVersion, since: &str) -> Option<(&'a AppId, bool)> {
    let (state, mut found) = (gate.state(), None);
    let group = format!("{}/", service.app.parent().trim_end_matches('/'));
    let migrations = state.order.runs.range_from(group.as_str()).map(|(app, _)| app);
    for app in migrations.take_while(|app| app.as_str().starts_with(&group)) {
        // The command that has deployed it follows it.
        if app.parent() != service.app.parent()
            || !gate.is_due_on_new_data(app)
            || state.app_deployments(app).next().is_some()
            || !gate.is_database_of(service, app)
        {
            continue;
        }
        let failure = state.apps.get(app).and_then(|row| row.last_failure.as_ref());
        match gate.verdict(app) {
            Verdict::Blocked(Blocked::Failed(failed))
                if failed == *app && failure.is_some_and(|it| *it.at.to_string() > *since) =>
            {
                return Some((app, true));
            }
            Verdict::Blocked(_) => {}
            _ if state.current(app).is_none_or(|it| it.spec.instances == 0) => {}
            Verdict::Open | Verdict::Wait(_) => found = Some((app, false)),
        }
    }
    found
}
