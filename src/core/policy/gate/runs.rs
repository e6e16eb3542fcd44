//! Whether a migration has done its work, and when it runs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::data::Dependencies;
use super::{Blocked, Gate, Rule, Verdict, Wait};
use crate::domain::{AppId, AppVersion, Level, SpecVersion};
use crate::state::{ClusterState, InstanceRow, MigrationRun, RunOutcome, Ticket};

impl<'a> Gate<'a> {
    /// Whether the current definition of an app has done its work. Of a migration, only a run on the present data shows that.
    pub fn has_finished(&self, app: &AppId) -> bool {
        match self.current_order(app).and_then(|order| order.ticket) {
            Some(ticket) => self.is_met(app, ticket),
            None => self.state.has_app_finished(app) && !self.state.recoveries.held_apps.contains(app),
        }
    }

    /// Whether a migration has done the work of its ticket, but only on other data.
    pub fn is_due_on_new_data(&self, app: &AppId) -> bool {
        let has_succeeded = |ticket| {
            self.state
                .order
                .runs_of(app)
                .iter()
                .any(|run| run.outcome == RunOutcome::Succeeded && run.ticket.covers(ticket))
        };
        self.current_ticket(app).is_some_and(has_succeeded) && !self.has_finished(app)
    }

    /// Whether the latest run on the present data has failed or was aborted, in whichever version.
    pub fn has_failed_last_run(&self, app: &AppId) -> bool {
        let state = self.state;
        let last = state.order.runs_of(app).iter().rfind(|run| run.outcome != RunOutcome::Open);
        let has_failed = match last {
            Some(run) => run.has_failed() && self.is_on_present_data(app, run),
            None => state.level() < Level::V0_5 && state.apps.get(app).is_some_and(|row| row.has_failed_run),
        };
        has_failed && state.current(app).is_some_and(AppVersion::is_migration)
    }

    /// Whether that is so although the migration is stopped, or is back at a version that has finished.
    pub fn has_hidden_failed_run(&self, app: &AppId) -> bool {
        self.has_failed_last_run(app)
            && !self.state.app_instances(app).any(InstanceRow::is_live)
            && (self.has_finished(app) || self.state.current(app).is_some_and(|it| it.spec.instances == 0))
    }

    /// Whether a later definition of the migration has run on the present data since `ticket` was asked for.
    pub fn is_overtaken(&self, migration: &AppId, ticket: Ticket) -> bool {
        let is_later = |run: &&MigrationRun| {
            run.ticket.definition > ticket.definition
                && run.ticket.asked > ticket.asked
                && (run.outcome != RunOutcome::Open || !run.members.is_empty())
        };
        let mut later = self.state.order.runs_of(migration).iter().filter(is_later);
        Rule::NoOlderRun.holds() && later.any(|run| self.is_on_present_data(migration, run))
    }

    /// Whether a run has succeeded on the present data that does the work of `ticket`.
    pub fn is_met(&self, migration: &AppId, ticket: Ticket) -> bool {
        let proves = |run: &&MigrationRun| {
            (run.outcome == RunOutcome::Succeeded || !Rule::OnlySuccess.holds()) && run.ticket.covers(ticket)
        };
        let mut runs = self.state.order.runs_of(migration).iter().rev().filter(proves);
        runs.any(|run| self.is_on_present_data(migration, run))
    }

    /// Whether a migration whose ticket is not met may run. Open while it does.
    pub(super) fn next_run(&self, migration: &'a AppId) -> Verdict {
        if let Some(known) = self.next_runs.borrow().get(migration) {
            return known.clone();
        }
        // Needs from different releases can form a cycle.
        self.next_runs.borrow_mut().insert(migration, Blocked::Behind(migration.clone()).into());
        let verdict = self.decide_run(migration);
        self.next_runs.borrow_mut().insert(migration, verdict.clone());
        verdict
    }

    fn decide_run(&self, app: &'a AppId) -> Verdict {
        let (state, order) = (self.state, self.current_order(app));
        let Some((current, ticket)) = state.current(app).zip(order.and_then(|it| it.ticket)) else {
            return Verdict::Open;
        };
        let runs = state.order.runs_of(app);
        let is_used_up = |run: &MigrationRun| {
            run.ticket == ticket && run.outcome == RunOutcome::Failed && self.is_on_present_data(app, run)
        };
        let is_deployed = state.app_deployments(app).next().is_some();
        if current.spec.instances == 0 {
            return Blocked::Stopped(app.clone()).into();
        }
        if runs.iter().any(is_used_up) {
            return Blocked::Failed(app.clone()).into();
        }
        if state.app_instances(app).any(|row| is_running(row) && row.is_counted() && !state.is_outdated(row))
        {
            return Verdict::Open;
        }
        if self.is_overtaken(app, ticket) {
            return Blocked::Overtaken(app.clone()).into();
        }
        // A user may have cancelled the deployment to keep it from running.
        if !is_deployed && !runs.iter().any(|run| run.ticket.covers(ticket)) {
            return Blocked::NotAsked(app.clone()).into();
        }
        let dependencies = self.dependencies_of(app);
        let missing = if is_deployed { None } else { missing_database(state, app, &dependencies) };
        let others = dependencies.apps.iter().map(|(other, timeout)| self.readiness_of(other, *timeout));
        let own = state.app_instances(app).any(is_running).then_some(app);
        let beside =
            own.or_else(|| self.in_use().get(app.as_str()).copied()).filter(|_| Rule::OneRun.holds());
        let beside = beside.map(|other| Wait::Run(other.clone()).into());
        Verdict::worst([self.lack_of(order)].into_iter().chain(missing).chain(others).chain(beside))
    }

    /// Whether a dependency lets a migration run.
    fn readiness_of(&self, app: &AppId, timeout: Duration) -> Verdict {
        let state = self.state;
        let Some(current) = state.current(app) else { return Verdict::Open };
        let counted = || state.app_instances(app).filter(|row| row.is_counted());
        if current.is_migration() {
            let is_under_way = state.app_instances(app).any(|row| is_running(row) || row.is_pending());
            let must_wait = is_under_way && timeout == Duration::MAX && Rule::OneRun.holds();
            return if must_wait { Wait::Run(app.clone()).into() } else { Verdict::Open };
        }
        if !Rule::ReadyDependencies.holds() {
            return Verdict::Open;
        }
        if current.spec.instances == 0 {
            return if current.is_service_with_data() {
                Blocked::Stopped(app.clone()).into()
            } else {
                Verdict::Open
            };
        }
        let is_changing = state.app_deployments(app).any(|it| it.remaining_apps().any(|other| other == app));
        let upgrade = state.begun_rollout(app).filter(|_| is_changing);
        let is_ready = |row: &InstanceRow| {
            let listens = row.is_ready() || row.is_finished || upgrade.is_none_or(|it| !it.expects_listening);
            (state.serves(row) && listens) || state.has_tolerated_failure(row)
        };
        if is_changing && counted().any(|row| state.is_outdated(row)) {
            return Wait::Dependency(app.clone()).into();
        }
        if counted().any(is_ready) {
            return Verdict::Open;
        }
        if !is_changing && counted().next().is_some() && counted().all(|row| row.has_failed) {
            return Blocked::Failed(app.clone()).into();
        }
        let started =
            counted().filter_map(|row| row.task.as_ref().filter(|it| it.is_live())?.started_at).min();
        if let Some(started) = started
            && timeout < Duration::MAX
            && upgrade.is_none()
            && !self.starts_on_new_volume(app)
        {
            if started.plus(timeout) <= self.now {
                return Verdict::Open;
            }
            self.check_again_at(started.plus(timeout));
        }
        Wait::Dependency(app.clone()).into()
    }

    /// The ids that running migrations depend on, each with one of those.
    pub(super) fn in_use(&self) -> &BTreeMap<&'a str, &'a AppId> {
        self.in_use.get_or_init(|| {
            let state = self.state;
            let unended =
                state.order.runs.iter().filter(|(_, runs)| runs.iter().any(|it| !it.members.is_empty()));
            let mut in_use = BTreeMap::new();
            for (app, _) in unended {
                let running = state.app_instances(app).filter(|row| is_running(row));
                let versions: BTreeMap<SpecVersion, &AppVersion> =
                    running.filter_map(|row| Some((row.version, state.app_version_of(row)?))).collect();
                for version in versions.values() {
                    let Dependencies { apps, deleted } = Dependencies::of(state, app, &version.spec);
                    in_use.extend(apps.into_keys().chain(deleted).map(|it| (it.as_str(), app)));
                }
            }
            in_use
        })
    }
}

/// Nothing waits for a task on an unreachable agent, which may never return.
fn is_running(row: &InstanceRow) -> bool {
    row.task.as_ref().is_some_and(|task| task.is_live() && task.unreachable_since.is_none())
}

/// Keeps a migration from running by itself while its database is deleted, or, since it need not name that, its project is stopped.
fn missing_database(
    state: &ClusterState,
    migration: &AppId,
    dependencies: &Dependencies<'_>,
) -> Option<Verdict> {
    let members = || state.apps_in_group(migration.parent()).filter_map(|app| state.current(app));
    let services = || members().filter(|it| !it.is_migration());
    let is_stopped = migration.project().is_some() && services().all(|it| it.spec.instances == 0);
    let stopped = is_stopped.then(|| services().find(|it| it.is_service_with_data())).flatten();
    let missing = dependencies.deleted.first().copied().or(stopped.map(|it| &it.app))?;
    Some(Blocked::Stopped(missing.clone()).into())
}

impl ClusterState {
    /// Whether the app is a migration, and a task of its current configuration is live.
    pub fn has_running_migration(&self, app: &AppId) -> bool {
        self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_instances(app).any(|row| row.is_live() && !self.is_outdated(row))
    }
}
