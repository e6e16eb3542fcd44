//! Applies commands about secrets and the data key.

use std::sync::Arc;

use super::Recorder;
use crate::state::{ClusterState, DataKey, Refusal, Sealed, SecretChange, SecretRow};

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
            let earlier = same_as.filter(|revision| state.secret_value(name, *revision).is_some());
            if earlier.is_none() {
                state.secret_values.insert((name.to_owned(), state.index), value.clone());
            }
            let row = SecretRow {
                revision: earlier.unwrap_or(state.index),
                index: state.index,
                changed_at: state.now,
                changed_by: record.user.clone(),
            };
            state.secrets.insert(name.to_owned(), row);
        }
        SecretChange::Delete => drop(state.secrets.remove(name)),
        SecretChange::Encrypt { revision, value } => {
            if state.secret_value(name, *revision).is_some_and(Sealed::is_clear) {
                state.secret_values.insert((name.to_owned(), *revision), value.clone());
            }
        }
    }
}
