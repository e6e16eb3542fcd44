//! Applies commands about secrets and the data key.

use std::sync::Arc;

use super::Recorder;
use crate::state::{ClusterState, DataKey, Refusal};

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
