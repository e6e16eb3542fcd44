//! Applies commands about secrets and the data key.

use std::sync::Arc;

use super::Recorder;
use crate::state::secrets::PLANNED_INDEX;
use crate::state::{ClusterState, DataKey, Refusal, Sealed, SecretChange, StartDeployment};

pub(super) fn set_data_key(
    state: &mut ClusterState,
    expected: Option<&Arc<DataKey>>,
    data_key: &Arc<DataKey>,
    record: &mut Recorder,
) {
    if state.data_key.as_ref() != expected {
        return record.refuse(Refusal::DataKeyChanged);
    }
    state.data_key = Some(Arc::clone(data_key));
}

pub(super) fn change(state: &mut ClusterState, name: &str, change: &SecretChange, record: &mut Recorder) {
    match change {
        SecretChange::Set { value, .. } | SecretChange::Encrypt { value, .. }
            if state.has_lost_key_of(value) =>
        {
            record.refuse(Refusal::DataKeyChanged);
        }
        SecretChange::Set { value, same_as } => {
            state.set_secret(name, value, *same_as, state.index, record.user.clone());
        }
        SecretChange::Delete => drop(state.secrets.remove(name)),
        SecretChange::Encrypt { revision, value } => {
            if state.secret_value(name, *revision).is_some_and(Sealed::is_clear) {
                state.secret_values.insert((name.to_owned(), *revision), value.clone());
            }
        }
    }
}

/// Sets the secrets of a deployment that was admitted. Returns it with the revisions that they got.
pub(super) fn set_for_deployment(
    state: &mut ClusterState,
    start: &StartDeployment,
    record: &mut Recorder,
) -> StartDeployment {
    let mut start = start.clone();
    for (name, secret) in std::mem::take(&mut start.secrets) {
        change(state, &name, &secret, record);
    }
    for version in start.changes.iter_mut().filter_map(|change| change.content.as_mut()) {
        if version.keys_index == PLANNED_INDEX {
            version.keys_index = state.index;
        }
        for (name, revision) in
            version.spec.secret_revisions.iter_mut().filter(|(_, it)| **it == PLANNED_INDEX)
        {
            *revision = state.secrets.get(name).map_or(state.index, |row| row.revision);
        }
    }
    start
}
