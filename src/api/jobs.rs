//! Metronome's API: jobs, schedules and runs. It is also served below `/service/metronome`, where its clients expect it.

pub(super) mod routes;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts as _, Request};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::access::caller_of;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::decoding::in_background;
use crate::extract::{Query, read_body};
use crate::http::headers::{JSON, warn};
use crate::route::Resource;
use crate::server::write_request::request_key;
use crate::wire::decode::{AppError, BodyError, parse_body};
use crate::wire::job::{
    DecodedJob, Embeds, ExplainContext, decode_job, decode_schedule, job_explanation_json, job_json,
    queue_json, run_json, run_list_json, schedule_json, started_run_json, stopped_run_json,
};
use platformd_base::env::blocking;
use platformd_base::store::View;
use platformd_core::api_types::error::ErrorCode;
use platformd_core::domain::{AccessRole, AppId, JobId, RunId, Timestamp, Violation};
use platformd_core::state::{JobRow, RequestKey, ScheduleRow};
use platformd_master::service::{Caller, JobError, NewSchedules, ScheduleChange, missing_secrets};

const PREFIX: &str = "/service/metronome";

/// The latest version of Metronome.
const METRONOME_VERSION: &str = "0.6.48";
const METRONOME_LIB_VERSION: &str = "1.7.202";

/// An error response, either specific to Metronome's API or a general [`ApiError`].
enum JobApiError {
    Job(JobError),
    Other(ApiError),
}

impl From<ApiError> for JobApiError {
    fn from(error: ApiError) -> Self {
        Self::Other(error)
    }
}

impl From<AppError> for JobApiError {
    fn from(error: AppError) -> Self {
        Self::Other(error.into())
    }
}

impl From<JobError> for JobApiError {
    fn from(error: JobError) -> Self {
        Self::Job(error)
    }
}

type JobResponse = Result<Response, JobApiError>;

struct JobRequest {
    context: Context,
    caller: Caller,
    query: Query,
    headers: HeaderMap,
    body: axum::body::Bytes,
    key: Option<RequestKey>,
    uri: Uri,
    resource: Resource,
}

impl FromRequest<Context> for JobRequest {
    type Rejection = ApiError;

    async fn from_request(request: Request, context: &Context) -> Result<Self, ApiError> {
        let (mut parts, body) = request.into_parts();
        let resource = Resource::from_request_parts(&mut parts, context).await?;
        let body = read_body(body).await?;
        let key = request_key(&parts, &body)?;
        let (context, query) = (Context::clone(context), Query::of(&parts.uri));
        Ok(Self {
            context,
            caller: caller_of(&parts)?,
            query,
            headers: parts.headers,
            body,
            key,
            uri: parts.uri,
            resource,
        })
    }
}

fn without_prefix(path: &str) -> &str {
    path.strip_prefix(PREFIX).unwrap_or(path)
}

/// Metronome's response to a path or a method that it does not have.
fn unknown_route(uri: &Uri) -> Response {
    request_error(uri, StatusCode::NOT_FOUND, "Unknown route.").into_response()
}

/// The request is invalid, regardless of the cluster state.
fn request_error(uri: &Uri, status: StatusCode, message: &str) -> ApiError {
    let path = escape(without_prefix(uri.path()));
    ApiError::with_body(status, json!({ "message": message, "requestPath": path }))
}

impl JobRequest {
    fn bad_request(&self, message: &str) -> JobApiError {
        request_error(&self.uri, StatusCode::BAD_REQUEST, message).into()
    }

    /// The job in the path.
    fn job(&self) -> Result<JobId, JobApiError> {
        let id = &self.resource.id;
        JobId::parse(id).map_err(|_| self.bad_request(&format!("Not a valid id: {}", escape(id))))
    }

    async fn view(&self) -> Result<View, ApiError> {
        self.context.read(self.query.is_stale()).await
    }

    fn embeds(&self) -> Result<Embeds, JobApiError> {
        let embeds = Embeds::parse(self.query.all("embed")).ok_or_else(|| {
            let options = "activeRuns, schedules, history, historySummary";
            let message = format!("Unknown embed options. Valid options are: {options}");
            self.bad_request(&message)
        })?;
        // Not part of Metronome's API.
        let history_limit = self.query.get("historyLimit").and_then(|limit| limit.parse().ok());
        Ok(Embeds { history_limit: history_limit.unwrap_or_default(), ..embeds })
    }

    /// Even a small body can take long: a schedule that matches no date, or regular expressions.
    async fn decode<T: Send + 'static>(
        &self,
        decode: impl FnOnce(&Value, Timestamp) -> Result<T, AppError> + Send + 'static,
    ) -> Result<T, JobApiError> {
        let kind = self.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let kind = kind.unwrap_or(JSON).split(';').next().unwrap_or_default().trim();
        if ![JSON, "text/json"].iter().any(|json| kind.eq_ignore_ascii_case(json)) {
            let message = "Expecting text/json or application/json body";
            return Err(request_error(&self.uri, StatusCode::UNSUPPORTED_MEDIA_TYPE, message).into());
        }
        let (now, uri) = (self.context.now(), self.uri.clone());
        let work = move |bytes: &[u8]| match parse_body(bytes) {
            Ok(body) => Ok(decode(&body, now)?),
            Err(BodyError::TooLarge(violation)) => Err(AppError::from(violation).into()),
            Err(BodyError::NotJson(details) | BodyError::Empty(details)) => {
                let message = format!("Invalid Json: {}", escape(&details));
                Err(request_error(&uri, StatusCode::BAD_REQUEST, &message).into())
            }
        };
        in_background(&self.body, work).await
    }

    async fn decode_job(&self, stored: Option<&JobRow>) -> Result<DecodedJob, JobApiError> {
        let Some(networks) = default_networks(&self.caller, stored) else {
            return self.decode(decode_job).await;
        };
        self.decode(move |body, now| decode_job(&with_default_networks(body.clone(), networks), now)).await
    }

    async fn list(self) -> JobResponse {
        let (embeds, view, now) = (self.embeds()?, self.view().await?, self.context.now());
        let work = move || view.jobs.values().map(|row| job_json(&view, row, embeds, true, now)).collect();
        Ok(Json::<Value>(blocking(work).await).into_response())
    }

    async fn show(self) -> JobResponse {
        let (id, embeds, view) = (self.job()?, self.embeds()?, self.view().await?);
        let row = view.jobs.get(&id).ok_or(JobError::UnknownJob(id))?;
        Ok(Json(job_json(&view, row, embeds, false, self.context.now())).into_response())
    }

    fn changed(&self, status: StatusCode, row: &JobRow) -> Response {
        let view = self.context.store().snapshot();
        (status, Json(job_json(&view, row, Embeds::default(), false, self.context.now()))).into_response()
    }

    fn defined(&self, status: StatusCode, row: &JobRow, mut warnings: Vec<String>) -> Response {
        warnings.extend(missing_secrets(&self.context.store().snapshot(), &row.definition.spec));
        let mut response = self.changed(status, row);
        warn(&mut response, &warnings);
        response
    }

    async fn create(self) -> JobResponse {
        let job = self.decode_job(None).await?;
        let row = self.context.service.create_job(&self.caller, &job.id, job.content).await?;
        Ok(self.defined(StatusCode::CREATED, &row, job.warnings))
    }

    async fn update(self) -> JobResponse {
        self.replace(/* keeps_schedules */ true).await
    }

    async fn update_with_schedules(self) -> JobResponse {
        self.replace(/* keeps_schedules */ false).await
    }

    async fn replace(&self, keeps_schedules: bool) -> JobResponse {
        let id = self.job()?;
        let stored = self.context.store().snapshot().jobs.get(&id).cloned();
        let job = self.decode_job(stored.as_deref()).await?;
        let schedules =
            if keeps_schedules { NewSchedules::Keep } else { NewSchedules::Set(job.content.schedules) };
        let row =
            self.context.service.update_job(&self.caller, &id, job.content.definition, schedules).await?;
        Ok(self.defined(StatusCode::OK, &row, job.warnings))
    }

    async fn delete(self) -> JobResponse {
        let stop_runs = self.query.flag("stopCurrentJobRuns", false);
        let row = self.context.service.delete_job(&self.caller, &self.job()?, stop_runs).await?;
        Ok(self.changed(StatusCode::OK, &row))
    }

    async fn schedules(self) -> JobResponse {
        let (id, view, now) = (self.job()?, self.view().await?, self.context.now());
        let row = view.jobs.get(&id).ok_or(JobError::UnknownJob(id))?;
        let schedules = row.schedules.iter().map(|row| schedule_json(&row.schedule, now));
        Ok(Json(schedules.collect::<Value>()).into_response())
    }

    async fn schedule(self) -> JobResponse {
        let (id, view) = (self.job()?, self.view().await?);
        let row = view.jobs.get(&id).ok_or(JobError::UnknownJob(id))?;
        self.schedule_response(StatusCode::OK, row, &self.resource.item)
    }

    fn schedule_response(&self, status: StatusCode, row: &JobRow, id: &str) -> JobResponse {
        let is_wanted = |row: &&ScheduleRow| row.schedule.id == id;
        let found = row.schedules.iter().find(is_wanted);
        let row = found.ok_or_else(|| JobError::UnknownSchedule(id.to_owned()))?;
        Ok((status, Json(schedule_json(&row.schedule, self.context.now()))).into_response())
    }

    async fn add_schedule(self) -> JobResponse {
        let id = self.job()?;
        let (schedule, warnings) = self.decode(|body, now| decode_schedule(body, None, now)).await?;
        let name = schedule.id.clone();
        let row =
            self.context.service.change_schedule(&self.caller, &id, ScheduleChange::Add(schedule)).await?;
        let mut response = self.schedule_response(StatusCode::CREATED, &row, &name)?;
        warn(&mut response, &warnings);
        Ok(response)
    }

    async fn replace_schedule(self) -> JobResponse {
        let name = self.resource.item.as_str();
        let (id, own_name) = (self.job()?, name.to_owned());
        let (schedule, warnings) =
            self.decode(move |body, now| decode_schedule(body, Some(&own_name), now)).await?;
        let row = self
            .context
            .service
            .change_schedule(&self.caller, &id, ScheduleChange::Replace(schedule))
            .await?;
        let mut response = self.schedule_response(StatusCode::OK, &row, name)?;
        warn(&mut response, &warnings);
        Ok(response)
    }

    async fn remove_schedule(self) -> JobResponse {
        let change = ScheduleChange::Remove(self.resource.item.clone());
        self.context.service.change_schedule(&self.caller, &self.job()?, change).await?;
        Ok(StatusCode::OK.into_response())
    }

    async fn start_run(self) -> JobResponse {
        let run = self.context.service.start_run(&self.caller, &self.job()?, self.key.clone()).await?;
        Ok((StatusCode::CREATED, Json(started_run_json(&run))).into_response())
    }

    async fn runs(self) -> JobResponse {
        let (id, view) = (self.job()?, self.view().await?);
        if !view.jobs.contains(&id) {
            return Err(JobError::UnknownJob(id).into());
        }
        let runs: Value = view.active_runs(&id).map(|run| run_json(&view, run)).collect();
        Ok(Json(runs).into_response())
    }

    async fn run(self) -> JobResponse {
        let (job, run, view) = (self.job()?, RunId::new(self.resource.item.as_str()), self.view().await?);
        if !view.jobs.contains(&job) {
            return Err(JobError::UnknownJob(job).into());
        }
        match view.runs.get(&AppId::of_run(&job, &run)) {
            Some(row) => Ok(Json(run_json(&view, row)).into_response()),
            None => Err(JobError::UnknownRun { job, run }.into()),
        }
    }

    async fn stop_run(self) -> JobResponse {
        let (job, run, view) = (
            self.job()?,
            RunId::new(self.resource.item.as_str()),
            self.context.read(/* stale */ false).await?,
        );
        let unknown = || JobError::UnknownRun { job: job.clone(), run: run.clone() };
        let row = view.runs.get(&AppId::of_run(&job, &run)).ok_or_else(unknown)?;
        self.context.service.stop_run(&self.caller, &job, &run).await?;
        let body = stopped_run_json(row, &view.tasks_of_run(row), self.context.now());
        Ok(Json(body).into_response())
    }

    /// All runs with exit codes and reasons. Not part of Metronome's API.
    async fn history(self) -> JobResponse {
        let (id, view) = (self.job()?, self.view().await?);
        if !view.jobs.contains(&id) {
            return Err(JobError::UnknownJob(id).into());
        }
        let run = self.query.get("run").map(RunId::new);
        let work = self.with_explain_context(&view, move |view, explain_context| {
            run_list_json(view, &id, run.as_ref(), explain_context)
        });
        Ok(Json(work.await).into_response())
    }

    /// Why runs wait, with the same details as `GET /v2/apps/{id}/explain`. Not part of Metronome's API.
    async fn explain(self) -> JobResponse {
        let (id, view) = (self.job()?, self.view().await?);
        let job = view.jobs.get(&id).cloned().ok_or(JobError::UnknownJob(id))?;
        let run = self.query.get("run").map(RunId::new);
        let work = self.with_explain_context(&view, move |view, explain_context| {
            job_explanation_json(view, &job, run.as_ref(), explain_context)
        });
        Ok(Json(work.await).into_response())
    }

    /// Runs `work`, which evaluates agents for placement, on the blocking thread pool.
    async fn with_explain_context(
        &self,
        view: &View,
        work: impl FnOnce(&View, &ExplainContext<'_>) -> Value + Send + 'static,
    ) -> Value {
        let (view, now) = (View::clone(view), self.context.now());
        let (ineligible_agents, strategy) = (self.context.ineligible_agents(&view), self.context.strategy);
        blocking(move || {
            work(&view, &ExplainContext { ineligible_agents: &ineligible_agents, strategy, now })
        })
        .await
    }

    async fn queue(self) -> JobResponse {
        let view = self.view().await?;
        Ok(Json(blocking(move || queue_json(&view)).await).into_response())
    }

    async fn info(self) -> Json<Value> {
        let config = json!({ "platformd": env!("CARGO_PKG_VERSION") });
        Json(json!({ "version": METRONOME_VERSION, "libVersion": METRONOME_LIB_VERSION, "config": config }))
    }

    async fn leader(self) -> JobResponse {
        let missing = || ApiError::new(StatusCode::NOT_FOUND, "There is no leader");
        let leader = self.context.leadership().leader.ok_or_else(missing)?;
        Ok(Json(json!({ "leader": leader.http })).into_response())
    }

    /// Metronome's metrics in Marathon's JSON format.
    async fn metrics(self) -> JobResponse {
        let view = self.view().await?;
        let sum = |count: fn(&JobRow) -> u64| view.jobs.values().map(|row| count(row)).sum::<u64>();
        let (active, failed) = (sum(|row| u64::from(row.summary.active)), sum(|row| row.summary.failed));
        let started = active + failed + sum(|row| row.summary.succeeded);
        let body = json!({
            "version": "4.0.0",
            "gauges": { "metronome.jobs.active.gauge": { "value": active } },
            "counters": {
                "metronome.jobs.started.counter": { "count": started },
                "metronome.jobs.failed.counter": { "count": failed },
            },
            "histograms": {}, "meters": {}, "timers": {},
        });
        Ok(Json(body).into_response())
    }
}

/// A job without `networks` keeps those of `stored`. For a new one, Metronome's default is the network of the host, which
/// only admins may use.
pub(crate) fn default_networks(caller: &Caller, stored: Option<&JobRow>) -> Option<Value> {
    let stored = stored.map(|row| &row.definition).filter(|it| it.spec.image().is_some());
    match stored.and_then(|it| serde_json::from_str::<Value>(&it.document).ok()) {
        Some(document) => document.pointer("/run/networks").cloned(),
        None if caller.access.role == AccessRole::Admin => None,
        None => Some(json!([{ "mode": "container/bridge" }])),
    }
}

pub(crate) fn with_default_networks(mut job: Value, networks: Value) -> Value {
    let is_empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
    if let Some(run) = job.get_mut("run").and_then(Value::as_object_mut)
        && ["docker", "ucr"].iter().any(|image| run.get(*image).is_some_and(Value::is_object))
        && run.get("networks").is_none_or(is_empty)
    {
        run.insert("networks".to_owned(), networks);
    }
    job
}

/// Escapes HTML, as Metronome does for text that clients may show on a web page.
fn escape(text: &str) -> String {
    let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    escaped.replace('"', "&quot;").replace('\'', "&#x27;")
}

impl IntoResponse for JobApiError {
    fn into_response(self) -> Response {
        let error = match self {
            Self::Other(error) => return error.into_response(),
            Self::Job(error) => error,
        };
        let message = error.to_string();
        let (status, body) = match &error {
            JobError::UnknownJob(id) => {
                let body = json!({ "id": id.as_str(), "message": message });
                return ApiError::with_body(StatusCode::NOT_FOUND, body)
                    .with_code(ErrorCode::JobNotFound)
                    .into_response();
            }
            JobError::UnknownSchedule(id) => (StatusCode::NOT_FOUND, json!({ "id": id, "message": message })),
            JobError::UnknownRun { job, run } => {
                let body = json!({ "jobSpec": job.as_str(), "id": run.as_str(), "message": message });
                (StatusCode::NOT_FOUND, body)
            }
            JobError::ScheduleWithDependencies => {
                return ApiError::from(AppError::NotValid(vec![Violation::new("/", message)]))
                    .into_response();
            }
            JobError::Dependencies(_) => (StatusCode::UNPROCESSABLE_ENTITY, json!({ "message": message })),
            JobError::Service(error) => return ApiError::from(error.clone()).into_response(),
            _ => (StatusCode::CONFLICT, json!({ "message": message })),
        };
        ApiError::with_body(status, body).into_response()
    }
}
