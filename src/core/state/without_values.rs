//! The state as a viewer reads definitions: with the names of variables, but not their values.

use std::sync::Arc;

use serde_json::Value;

use super::scoped::follow;
use super::{ClusterState, JobRow};
use crate::domain::hidden::{ENV_PARAMETER, HIDDEN, hidden_assignment};
use crate::domain::{AppVersion, JobDefinition};

/// Only for showing definitions: two that differ in a value are equal in this copy.
#[derive(Default)]
pub struct WithoutValues {
    source: Arc<ClusterState>,
    view: Arc<ClusterState>,
}

impl WithoutValues {
    /// Updates the copy to `new`. The cost depends on the rows that have changed.
    pub fn update(&mut self, new: Arc<ClusterState>) -> Arc<ClusterState> {
        let (mut versions, mut jobs) = (self.view.versions.clone(), self.view.jobs.clone());
        follow(&mut versions, &self.source.versions, &new.versions, |_, row| {
            Some(if row.spec.has_values() { Arc::new(row.without_values()) } else { Arc::clone(row) })
        });
        follow(&mut jobs, &self.source.jobs, &new.jobs, |_, row| {
            Some(Arc::new(JobRow {
                definition: Arc::new(job_without_values(&row.definition)),
                ..JobRow::clone(row)
            }))
        });
        self.view = Arc::new(ClusterState { versions, jobs, ..ClusterState::clone(&new) });
        self.source = new;
        Arc::clone(&self.view)
    }
}

impl AppVersion {
    #[must_use]
    pub fn without_values(&self) -> Self {
        let mut version = self.clone();
        version.spec.hide_values();
        version
    }
}

fn job_without_values(definition: &JobDefinition) -> JobDefinition {
    let mut document: Value = serde_json::from_str(&definition.document).unwrap_or_default();
    let env = document.pointer_mut("/run/env").and_then(Value::as_object_mut);
    for value in env.into_iter().flat_map(|env| env.values_mut()).filter(|value| !value.is_object()) {
        *value = HIDDEN.into();
    }
    let parameters = document.pointer_mut("/run/docker/parameters").and_then(Value::as_array_mut);
    for parameter in parameters.into_iter().flatten() {
        if parameter.get("key").is_some_and(|key| key == ENV_PARAMETER)
            && let Some(Value::String(value)) = parameter.get_mut("value")
        {
            *value = hidden_assignment(value);
        }
    }
    let mut hidden = JobDefinition { document: document.to_string(), ..definition.clone() };
    hidden.spec.hide_values();
    hidden
}
