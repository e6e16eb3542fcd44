//! The metrics of the age of each volume's backup, and of its verification.

use std::sync::Arc;

use crate::domain::Timestamp;
use crate::env::Clock;
use crate::state::BackupSubject;
use crate::store::StateStore;
use crate::telemetry::{Source, metrics};

const VOLUMES_MAX: usize = 1_000;

pub(in crate::daemon) fn source(store: Arc<dyn StateStore>, clock: Arc<dyn Clock>) -> Source {
    Box::new(move |samples| {
        if !store.leadership().borrow().is_leader {
            return;
        }
        let (state, now) = (store.snapshot(), Timestamp::from_millis(clock.now_millis()));
        let records = state.volume_backups.records.iter();
        let mut oldest: Vec<_> = records
            .map(|(subject, record)| {
                (record.unprotected_since(), subject, record.verified_at().unwrap_or(record.since))
            })
            .collect();
        oldest.sort();
        for (since, subject, verified_at) in oldest.into_iter().take(VOLUMES_MAX) {
            if let (BackupSubject::Volume(volume), Some(app)) = (subject, subject.app())
                && !state.recoveries.lost.contains(volume)
                && state.attached_volume(&app, volume).is_some_and(|it| state.backup_plan(&it).is_some())
            {
                let labels = [app.as_str(), volume.short()];
                samples.set(&metrics::VOLUME_BACKUP_AGE, &labels, now.since(since).as_secs_f64());
                if state.volume_backups.is_verifying() {
                    samples.set(
                        &metrics::VOLUME_BACKUP_VERIFIED_AGE,
                        &labels,
                        now.since(verified_at).as_secs_f64(),
                    );
                }
            }
        }
    })
}
