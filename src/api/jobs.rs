//! Metronome's API: jobs, schedules and runs. It is also served below `/service/metronome`, where its clients expect it.

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::context::Context;
use super::error::ApiError;
use super::extract::{JSON, Query, read_body};
use super::wire::decode::{AppError, BodyError, parse_body};
use super::wire::job::{
    Embeds, ExplainContext, decode_job, decode_schedule, job_explanation_json, job_json, queue_json,
    run_json, run_list_json, schedule_json, started_run_json, stopped_run_json,
};
use super::write_request::{request_key, warn};
use crate::domain::{AppId, JobId, RunId, Violation};
use crate::env::blocking;
use crate::service::{JobError, NewSchedules, ScheduleChange};
use crate::state::{JobRow, RequestKey, ScheduleRow};
use crate::store::View;

const PREFIX: &str = "/service/metronome";

/// The latest version of Metronome.
const METRONOME_VERSION: &str = "0.6.48";
const METRONOME_LIB_VERSION: &str = "1.7.202";

/// An error response, either specific to Metronome's API or a general [`ApiError`].
enum JobApiError {
    /// The request is invalid, regardless of the cluster state. The response also contains the request path.
    Request(StatusCode, String),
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
    query: Query,
    headers: HeaderMap,
    body: axum::body::Bytes,
    key: Option<RequestKey>,
}

pub(super) async fn handle(State(context): State<Context>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let body = match read_body(body).await {
        Ok(body) => body,
        Err(error) => return error.into_response(),
    };
    let key = match request_key(&parts, &body) {
        Ok(key) => key,
        Err(error) => return error.into_response(),
    };
    let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or(parts.uri.path()).to_owned();
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let segments: Vec<String> =
        segments.map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned()).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let request = JobRequest { context, query: Query::of(&parts.uri), headers: parts.headers, body, key };
    request.route(&parts.method, &segments).await.unwrap_or_else(|failure| failure.into_response(&path))
}

impl JobRequest {
    async fn route(&self, method: &Method, path: &[&str]) -> JobResponse {
        match (method.as_str(), path) {
            ("GET", ["v1", "jobs"]) => self.list().await,
            ("POST", ["v1", "jobs"] | ["v0", "scheduled-jobs"]) => self.create().await,
            ("GET", ["v1", "jobs", id]) => self.show(id).await,
            ("PUT", ["v1", "jobs", id]) => self.update(id, true).await,
            ("PUT", ["v0", "scheduled-jobs", id]) => self.update(id, false).await,
            ("DELETE", ["v1", "jobs", id]) => self.delete(id).await,
            ("GET", ["v1", "jobs", id, "schedules"]) => self.schedules(id).await,
            ("GET", ["v1", "jobs", id, "schedules", schedule]) => self.schedule(id, schedule).await,
            ("POST", ["v1", "jobs", id, "schedules"]) => self.add_schedule(id).await,
            ("PUT", ["v1", "jobs", id, "schedules", schedule]) => self.replace_schedule(id, schedule).await,
            ("DELETE", ["v1", "jobs", id, "schedules", schedule]) => {
                let change = ScheduleChange::Remove((*schedule).to_owned());
                self.context.service.change_schedule(&job_id(id)?, change).await?;
                Ok(StatusCode::OK.into_response())
            }
            ("GET", ["v1", "jobs", id, "runs"]) => self.runs(id).await,
            ("POST", ["v1", "jobs", id, "runs"]) => {
                let run = self.context.service.start_run(&job_id(id)?, self.key.clone()).await?;
                Ok((StatusCode::CREATED, Json(started_run_json(&run))).into_response())
            }
            ("GET", ["v1", "jobs", id, "runs", run]) => self.run(id, run).await,
            ("POST", ["v1", "jobs", id, "runs", run, "actions", "stop"]) => self.stop_run(id, run).await,
            ("GET", ["v1", "jobs", id, "history"]) => self.history(id).await,
            ("GET", ["v1", "jobs", id, "explain"]) => self.explain(id).await,
            ("GET", ["v1", "queue"]) => {
                let view = self.view().await?;
                Ok(Json(blocking(move || queue_json(&view)).await).into_response())
            }
            ("GET", ["v1", "metrics"]) => self.metrics().await,
            ("GET", ["ping"]) => Ok("pong".into_response()),
            ("GET", ["info"]) => {
                let (version, lib) = (METRONOME_VERSION, METRONOME_LIB_VERSION);
                let config = json!({ "platformd": env!("CARGO_PKG_VERSION") });
                let info = json!({ "version": version, "libVersion": lib, "config": config });
                Ok(Json(info).into_response())
            }
            ("GET", ["leader"]) => match self.context.leadership().leader {
                Some(leader) => Ok(Json(json!({ "leader": leader.http })).into_response()),
                None => Err(ApiError::new(StatusCode::NOT_FOUND, "There is no leader").into()),
            },
            _ => Err(JobApiError::Request(StatusCode::NOT_FOUND, "Unknown route.".to_owned())),
        }
    }

    async fn view(&self) -> Result<View, ApiError> {
        self.context.read(self.query.is_stale()).await
    }

    fn embeds(&self) -> Result<Embeds, JobApiError> {
        let embeds = Embeds::parse(self.query.all("embed")).ok_or_else(|| {
            let options = "activeRuns, schedules, history, historySummary";
            let message = format!("Unknown embed options. Valid options are: {options}");
            JobApiError::Request(StatusCode::BAD_REQUEST, message)
        })?;
        // Not part of Metronome's API.
        let history_limit = self.query.get("historyLimit").and_then(|limit| limit.parse().ok());
        Ok(Embeds { history_limit: history_limit.unwrap_or_default(), ..embeds })
    }

    fn json(&self) -> Result<Value, JobApiError> {
        let kind = self.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let kind = kind.unwrap_or(JSON).split(';').next().unwrap_or_default().trim();
        if ![JSON, "text/json"].iter().any(|json| kind.eq_ignore_ascii_case(json)) {
            let message = "Expecting text/json or application/json body".to_owned();
            return Err(JobApiError::Request(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
        }
        parse_body(&self.body).map_err(|error| {
            let (BodyError::NotJson(details) | BodyError::Empty(details)) = error;
            JobApiError::Request(StatusCode::BAD_REQUEST, format!("Invalid Json: {}", escape(&details)))
        })
    }

    async fn list(&self) -> JobResponse {
        let (embeds, view, now) = (self.embeds()?, self.view().await?, self.context.now());
        let work = move || view.jobs.values().map(|row| job_json(&view, row, embeds, true, now)).collect();
        Ok(Json::<Value>(blocking(work).await).into_response())
    }

    async fn show(&self, id: &str) -> JobResponse {
        let (id, embeds, view) = (job_id(id)?, self.embeds()?, self.view().await?);
        let row = view.jobs.get(&id).ok_or(JobError::UnknownJob(id))?;
        Ok(Json(job_json(&view, row, embeds, false, self.context.now())).into_response())
    }

    fn changed(&self, status: StatusCode, row: &JobRow) -> Response {
        let view = self.context.store().snapshot();
        (status, Json(job_json(&view, row, Embeds::default(), false, self.context.now()))).into_response()
    }

    async fn create(&self) -> JobResponse {
        let job = decode_job(&self.json()?, self.context.now())?;
        let row = self.context.service.create_job(&job.id, job.content).await?;
        let mut response = self.changed(StatusCode::CREATED, &row);
        warn(&mut response, &job.warnings);
        Ok(response)
    }

    async fn update(&self, id: &str, keeps_schedules: bool) -> JobResponse {
        let (id, job) = (job_id(id)?, decode_job(&self.json()?, self.context.now())?);
        let schedules =
            if keeps_schedules { NewSchedules::Keep } else { NewSchedules::Set(job.content.schedules) };
        let row = self.context.service.update_job(&id, job.content.definition, schedules).await?;
        let mut response = self.changed(StatusCode::OK, &row);
        warn(&mut response, &job.warnings);
        Ok(response)
    }

    async fn delete(&self, id: &str) -> JobResponse {
        let stop_runs = self.query.flag("stopCurrentJobRuns", false);
        let row = self.context.service.delete_job(&job_id(id)?, stop_runs).await?;
        Ok(self.changed(StatusCode::OK, &row))
    }

    async fn schedules(&self, id: &str) -> JobResponse {
        let (id, view, now) = (job_id(id)?, self.view().await?, self.context.now());
        let row = view.jobs.get(&id).ok_or(JobError::UnknownJob(id))?;
        let schedules = row.schedules.iter().map(|row| schedule_json(&row.schedule, now));
        Ok(Json(schedules.collect::<Value>()).into_response())
    }

    async fn schedule(&self, id: &str, schedule: &str) -> JobResponse {
        let (id, view) = (job_id(id)?, self.view().await?);
        let row = view.jobs.get(&id).ok_or(JobError::UnknownJob(id))?;
        self.schedule_response(StatusCode::OK, row, schedule)
    }

    fn schedule_response(&self, status: StatusCode, row: &JobRow, id: &str) -> JobResponse {
        let is_wanted = |row: &&ScheduleRow| row.schedule.id == id;
        let found = row.schedules.iter().find(is_wanted);
        let row = found.ok_or_else(|| JobError::UnknownSchedule(id.to_owned()))?;
        Ok((status, Json(schedule_json(&row.schedule, self.context.now()))).into_response())
    }

    async fn add_schedule(&self, id: &str) -> JobResponse {
        let (id, schedule) = (job_id(id)?, decode_schedule(&self.json()?, None, self.context.now())?);
        let name = schedule.id.clone();
        let row = self.context.service.change_schedule(&id, ScheduleChange::Add(schedule)).await?;
        self.schedule_response(StatusCode::CREATED, &row, &name)
    }

    async fn replace_schedule(&self, id: &str, name: &str) -> JobResponse {
        let (id, schedule) = (job_id(id)?, decode_schedule(&self.json()?, Some(name), self.context.now())?);
        let row = self.context.service.change_schedule(&id, ScheduleChange::Replace(schedule)).await?;
        self.schedule_response(StatusCode::OK, &row, name)
    }

    async fn runs(&self, id: &str) -> JobResponse {
        let (id, view) = (job_id(id)?, self.view().await?);
        if !view.jobs.contains(&id) {
            return Err(JobError::UnknownJob(id).into());
        }
        let runs: Value = view.active_runs(&id).map(|run| run_json(&view, run)).collect();
        Ok(Json(runs).into_response())
    }

    async fn run(&self, job: &str, run: &str) -> JobResponse {
        let (job, run, view) = (job_id(job)?, RunId::new(run), self.view().await?);
        if !view.jobs.contains(&job) {
            return Err(JobError::UnknownJob(job).into());
        }
        match view.runs.get(&AppId::of_run(&job, &run)) {
            Some(row) => Ok(Json(run_json(&view, row)).into_response()),
            None => Err(JobError::UnknownRun { job, run }.into()),
        }
    }

    async fn stop_run(&self, job: &str, run: &str) -> JobResponse {
        let (job, run, view) = (job_id(job)?, RunId::new(run), self.context.read(/* stale */ false).await?);
        let unknown = || JobError::UnknownRun { job: job.clone(), run: run.clone() };
        let row = view.runs.get(&AppId::of_run(&job, &run)).ok_or_else(unknown)?;
        self.context.service.stop_run(&job, &run).await?;
        let body = stopped_run_json(row, &view.tasks_of_run(row), self.context.now());
        Ok(Json(body).into_response())
    }

    /// All runs with exit codes and reasons. Not part of Metronome's API.
    async fn history(&self, id: &str) -> JobResponse {
        let (id, view) = (job_id(id)?, self.view().await?);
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
    async fn explain(&self, id: &str) -> JobResponse {
        let (id, view) = (job_id(id)?, self.view().await?);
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

    /// Metronome's metrics in Marathon's JSON format.
    async fn metrics(&self) -> JobResponse {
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

fn job_id(raw: &str) -> Result<JobId, JobApiError> {
    JobId::parse(raw).map_err(|_| {
        JobApiError::Request(StatusCode::BAD_REQUEST, format!("Not a valid id: {}", escape(raw)))
    })
}

/// Escapes HTML, as Metronome does for text that clients may show on a web page.
fn escape(text: &str) -> String {
    let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    escaped.replace('"', "&quot;").replace('\'', "&#x27;")
}

impl JobApiError {
    fn into_response(self, path: &str) -> Response {
        let error = match self {
            Self::Other(error) => return error.into_response(),
            Self::Job(error) => error,
            Self::Request(status, message) => {
                let body = json!({ "message": message, "requestPath": escape(path) });
                return ApiError::with_body(status, body).into_response();
            }
        };
        let message = error.to_string();
        let (status, body) = match &error {
            JobError::UnknownJob(id) => {
                (StatusCode::NOT_FOUND, json!({ "id": id.as_str(), "message": message }))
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
