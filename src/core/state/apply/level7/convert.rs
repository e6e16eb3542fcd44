//! Turns the waits of level 7 into the facts of level 8. In a settled cluster, nothing starts or stops as a result.

use std::collections::{BTreeMap, BTreeSet};

use crate::domain::{AppId, AppVersion, SpecChange, SpecVersion};
use crate::state::frozen::MigrationResult;
use crate::state::{
    AppRow, ClusterState, DataMoves, DataRow, MigrationRun, OrderFacts, RunOutcome, Table, Ticket,
    VersionOrder,
};

pub(in crate::state::apply) fn convert(state: &mut ClusterState) {
    let mut facts = OrderFacts::default();
    let stored = || state.versions.iter().map(|((_, version), it)| (*version, &**it));
    let migrations = stored().filter(|(_, it)| it.is_migration());
    let mut tickets: BTreeMap<&AppId, Vec<(SpecVersion, &AppVersion, Ticket)>> = BTreeMap::new();
    for (version, it) in migrations {
        let earlier = tickets.entry(&it.app).or_default();
        let same = earlier.iter().find(|(_, other, _)| it.spec.diff(&other.spec) != SpecChange::Replace);
        let definition = same.map_or(version, |(first, ..)| *first);
        earlier.push((version, it, Ticket { definition, asked: it.last_config_change }));
    }
    let ticket_of = |app: &AppId, version: SpecVersion| {
        tickets.get(app)?.iter().find(|(other, ..)| *other == version).map(|(.., ticket)| *ticket)
    };
    for (version, it) in stored().filter(|_| !tickets.is_empty()) {
        // Any success meets the need of a version that has not waited.
        let before =
            state.migrations_before(&it.app, &it.spec).into_iter().filter(|other| other.app != it.app);
        let mut needs: BTreeMap<AppId, Ticket> =
            before.map(|it| (it.app.clone(), Ticket::default())).collect();
        for (migration, since) in state.lacked_migrations(&it.app, version) {
            let ticket = ticket_of(&migration, since).unwrap_or(Ticket { definition: since, asked: since });
            needs.insert(migration, ticket);
        }
        let is_off = state.migration_result(&it.app, version) == Some(MigrationResult::TurnedOff);
        if let Some(order) = (VersionOrder { ticket: ticket_of(&it.app, version), is_off, needs }).if_used() {
            facts.versions.insert((it.app.clone(), version), *order);
        }
    }
    for (app, versions) in &tickets {
        let has_succeeded =
            |version| state.migration_result(app, version) == Some(MigrationResult::Succeeded);
        let succeeded = versions.iter().filter(|(version, ..)| has_succeeded(*version));
        let succeeded: Vec<Ticket> = succeeded.map(|(.., ticket)| *ticket).collect();
        facts.runs.insert((*app).clone(), runs(state, app, &succeeded, |version| ticket_of(app, version)));
    }
    for (_, it) in stored().filter(|(_, it)| it.is_service_with_data()) {
        let Some(started) = state.started_directories(&it.app) else { continue };
        let directories = vec![(0, started.into_iter().map(str::to_owned).collect())];
        facts.data.insert(it.app.clone(), DataRow { directories, ..DataRow::default() });
    }
    state.order = facts;
    forget_waits(state);
}

fn runs(
    state: &ClusterState,
    app: &AppId,
    succeeded: &[Ticket],
    ticket_of: impl Fn(SpecVersion) -> Option<Ticket>,
) -> Vec<MigrationRun> {
    let row = state.apps.get(app);
    let is_on_other_data = row.is_some_and(|row| {
        row.has_unmigrated_data || !row.moves.emptied.is_empty() || !row.moves.unmigrated.is_empty()
    });
    // No data is older than index 0.
    let run = |ticket, outcome, is_present: bool| {
        let at = if is_present { state.index } else { 0 };
        let missing = u32::from(outcome != RunOutcome::Succeeded);
        MigrationRun { ticket, span: (at, at), members: BTreeSet::new(), missing, outcome }
    };
    let tickets = [Ticket::default()].into_iter().chain(succeeded.iter().copied());
    let mut runs: Vec<MigrationRun> =
        tickets.map(|it| run(it, RunOutcome::Succeeded, !is_on_other_data)).collect();
    runs.dedup();
    let Some(row) = row else { return runs };
    let is_held = state.recoveries.held_apps.contains(app);
    if state.has_failed_last_run(app) && !is_held {
        let version = row.last_run.filter(|_| row.has_failed_run).unwrap_or(row.version);
        runs.extend(ticket_of(version).map(|ticket| run(ticket, RunOutcome::Failed, true)));
    }
    let working = state.app_instances(app).filter(|it| it.is_live() || it.is_pending());
    for instance in working {
        let Some(ticket) = ticket_of(instance.version) else { continue };
        if runs.last().is_none_or(|last| (last.ticket, last.outcome) != (ticket, RunOutcome::Open)) {
            runs.push(MigrationRun { missing: 0, ..run(ticket, RunOutcome::Open, !is_held) });
        }
        if let Some(open) = runs.last_mut() {
            open.missing += 1;
            open.members.extend(instance.is_live().then(|| instance.id.clone()));
        }
    }
    runs
}

fn forget_waits(state: &mut ClusterState) {
    state.recoveries.held_apps = Table::default();
    let without_waits = |row: &AppRow| AppRow {
        has_failed_run: false,
        last_run: None,
        has_unmigrated_data: false,
        directories: BTreeSet::new(),
        moves: DataMoves::default(),
        awaited_migrations: BTreeMap::new(),
        ..row.clone()
    };
    let changed = state.apps.values().filter_map(|row| Some(without_waits(row)).filter(|new| *new != **row));
    for row in changed.collect::<Vec<AppRow>>() {
        state.apps.insert(row.id.clone(), row);
    }
}
