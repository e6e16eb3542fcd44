//! The jobs and autoscaling policies in `POST /v1/definitions`. All are checked first, and are recorded with the deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::ApiError;
use crate::jobs::{default_networks, with_default_networks};
use crate::wire::changes::change;
use crate::wire::decode::AppError;
use crate::wire::job::{DecodedJob, decode_job, schedule_json};
use platformd_core::api_types::autoscaling::{Policy, PolicyRequest};
use platformd_core::api_types::definitions::{Extra, ExtraKind, Warning};
use platformd_core::domain::{
    AppId, AutoscalePolicy, JobDefinition, JobId, RunSpec, Schedule, Timestamp, Violation,
};
use platformd_core::state::{ClusterState, DeploymentExtra};
use platformd_master::service::{Caller, JobError, NewSchedules, Planned, Preview, ServiceError};

/// Of jobs, and of policies.
const EXTRAS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Extras {
    /// Each with its place in the request, and after its dependencies.
    jobs: Vec<(String, DecodedJob)>,
    policies: Vec<(String, AppId, AutoscalePolicy)>,
    /// What [`Self::check`] has found to change.
    pub(super) changes: Vec<DeploymentExtra>,
}

#[derive(Deserialize)]
struct NamedPolicy {
    autoscale: String,
    #[serde(flatten)]
    rest: Value,
}

fn decode_policy(value: &Value) -> Result<(AppId, AutoscalePolicy), Vec<Violation>> {
    let invalid = |error: serde_json::Error| vec![Violation::new("/", error.to_string())];
    let NamedPolicy { autoscale, rest } = NamedPolicy::deserialize(value).map_err(invalid)?;
    let app =
        AppId::parse(&autoscale).map_err(|error| vec![Violation::new("/autoscale", error.to_string())])?;
    let policy = AutoscalePolicy::from(PolicyRequest::deserialize(rest).map_err(invalid)?);
    let violations = policy.violations();
    if violations.is_empty() { Ok((app, policy)) } else { Err(violations) }
}

impl Extras {
    pub(super) fn decode(
        context: &Context,
        caller: &Caller,
        (jobs, policies): (Vec<Value>, &[Value]),
        warnings: &mut Vec<Warning>,
    ) -> Result<Self, Vec<Violation>> {
        let sizes = [("/jobs", jobs.len()), ("/autoscaling", policies.len())];
        if let Some((path, count)) = sizes.into_iter().find(|(_, count)| *count > EXTRAS_MAX) {
            return Err(vec![Violation::too_many(path, count, EXTRAS_MAX)]);
        }
        let (state, mut extras, mut violations) = (context.store().snapshot(), Self::default(), Vec::new());
        for (index, job) in jobs.into_iter().enumerate() {
            let path = format!("/jobs({index})");
            let id = job.get("id").and_then(Value::as_str).and_then(|id| JobId::parse(id).ok());
            let stored = id.and_then(|id| state.jobs.get(&id));
            let job = match default_networks(caller, stored.map(|row| &**row)) {
                Some(networks) => with_default_networks(job, networks),
                None => job,
            };
            match decode_job(&job, context.now()) {
                Ok(job) if extras.jobs.iter().any(|(_, it)| it.id == job.id) => {
                    violations.push(Violation::new(path + "/id", "is defined twice; remove one"));
                }
                Ok(job) => {
                    warnings.extend(job.warnings.iter().map(|it| Warning::new(path.clone(), it.clone())));
                    extras.jobs.push((path, job));
                }
                Err(AppError::InvalidJson(found) | AppError::NotValid(found)) => {
                    violations.extend(found.into_iter().map(|it| it.below(&path)));
                }
            }
        }
        for (index, policy) in policies.iter().enumerate() {
            let path = format!("/autoscaling({index})");
            match decode_policy(policy) {
                Ok((app, _)) if extras.policies.iter().any(|(_, it, _)| *it == app) => {
                    violations.push(Violation::new(path + "/autoscale", "has two policies; remove one"));
                }
                Ok((app, policy)) => extras.policies.push((path, app, policy)),
                Err(found) => violations.extend(found.into_iter().map(|it| it.below(&path))),
            }
        }
        violations.extend(extras.order_jobs());
        if violations.is_empty() { Ok(extras) } else { Err(violations) }
    }

    fn order_jobs(&mut self) -> Option<Violation> {
        let mut waiting = std::mem::take(&mut self.jobs);
        while let Some((first, _)) = waiting.first() {
            let ids: BTreeSet<&JobId> = waiting.iter().map(|(_, job)| &job.id).collect();
            let is_free =
                |job: &DecodedJob| job.content.definition.dependencies.iter().all(|id| !ids.contains(id));
            let Some(at) = waiting.iter().position(|(_, job)| is_free(job)) else {
                return Some(Violation::new(format!("{first}/dependencies"), "lead to a cycle; remove one"));
            };
            self.jobs.push(waiting.remove(at));
        }
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.policies.is_empty()
    }

    /// Returns what would change. `preview` is that of the apps in the same request.
    pub(super) fn check(
        &mut self,
        context: &Context,
        caller: &Caller,
        state: &ClusterState,
        preview: Option<&Preview>,
    ) -> Result<Vec<Extra>, Vec<Violation>> {
        let apps: BTreeMap<&AppId, Option<&RunSpec>> =
            preview.iter().flat_map(|it| &it.apps).map(|it| (&it.app, it.spec.as_ref())).collect();
        let planned = Planned { apps, jobs: self.jobs.iter().map(|(_, job)| &job.id).collect() };
        let (mut extras, mut violations, now) = (Vec::new(), Vec::new(), context.now());
        let mut add =
            |kind: ExtraKind, id: &str, before: Option<Value>, after: Value, extra: DeploymentExtra| {
                let change = (before.as_ref() != Some(&after)).then(|| change(id, before, Some(after)));
                if change.is_some() {
                    self.changes.push(extra);
                }
                extras.push(Extra { kind, id: id.to_owned(), change });
            };
        for (path, DecodedJob { id, content, .. }) in &self.jobs {
            let checked = match context.service.check_job(caller, id, content.clone(), &planned) {
                Ok(checked) => checked,
                Err(error) => {
                    violations.push(Violation::new(path, error.to_string()));
                    continue;
                }
            };
            let before = state
                .jobs
                .get(id)
                .map(|row| job_json(&row.definition, row.schedules.iter().map(|row| &row.schedule), now));
            add(
                ExtraKind::Job,
                id.as_str(),
                before,
                job_json(&content.definition, content.schedules.iter(), now),
                DeploymentExtra::Job { job: id.clone(), content: checked },
            );
        }
        for (path, app, policy) in &self.policies {
            let stored = state.apps.get(app).and_then(|row| row.autoscaling);
            let policy = policy.replacing(stored);
            if let Err(error) = context.service.check_autoscaling(caller, state, app, policy, &planned) {
                violations.push(Violation::new(path, error.to_string()));
                continue;
            }
            let before = stored.map(|it| json!(Policy::from(it)));
            add(
                ExtraKind::Autoscaling,
                app.as_str(),
                before,
                json!(Policy::from(policy)),
                DeploymentExtra::Autoscaling { app: app.clone(), policy },
            );
        }
        if violations.is_empty() { Ok(extras) } else { Err(violations) }
    }

    /// Without a deployment: sets those that `checked` lists as changed, one by one.
    /// Fails only if the cluster has changed since, or has no leader.
    pub(super) async fn apply(
        self,
        context: &Context,
        caller: &Caller,
        checked: &[Extra],
    ) -> Result<(), ApiError> {
        let is_changed =
            |kind, id: &str| checked.iter().any(|it| it.kind == kind && it.id == id && it.change.is_some());
        let service = &context.service;
        for (_, DecodedJob { id, content, .. }) in self.jobs {
            if !is_changed(ExtraKind::Job, id.as_str()) {
                continue;
            }
            let result = match context.store().snapshot().jobs.contains(&id) {
                true => {
                    service
                        .update_job(caller, &id, content.definition, NewSchedules::Set(content.schedules))
                        .await
                }
                false => service.create_job(caller, &id, content).await,
            };
            result.map_err(|error| match error {
                JobError::Service(error) => error,
                other => ServiceError::Invalid(format!("Job {id} is not stored: {other}")),
            })?;
        }
        for (_, app, policy) in self.policies {
            service.set_autoscaling(caller, &app, Some(policy)).await?;
        }
        Ok(())
    }
}

fn job_json<'a>(
    definition: &JobDefinition,
    schedules: impl Iterator<Item = &'a Arc<Schedule>>,
    now: Timestamp,
) -> Value {
    let mut job: serde_json::Map<String, Value> =
        serde_json::from_str(&definition.document).unwrap_or_default();
    let without_next_run = |schedule: &Arc<Schedule>| {
        let mut value = schedule_json(schedule, now);
        value.as_object_mut().map(|fields| fields.remove("nextRunAt"));
        value
    };
    job.insert("schedules".to_owned(), schedules.map(without_next_run).collect());
    Value::Object(job)
}
