//! Decodes jobs and schedules.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::app::definition::INT_MAX;
use super::super::app::lifecycle::{read_priority, write_priority};
use super::super::decode::AppError;
use super::super::reader::{Fields, Problems, readable_message};
use super::run;
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::schedule::{EXPRESSION_BYTES_MAX, normalize_cron};
use platformd_core::domain::validate::{SPEC_BYTES_MAX, too_large};
use platformd_core::domain::{
    ConcurrencyPolicy, JobDefinition, JobId, RestartPolicy, Schedule, ScheduleError, Timestamp, Violation,
};
use platformd_core::state::JobContent;

const STARTING_DEADLINE_DEFAULT: u32 = 900;
const ID_EXPECTED: &str = "expected lower case letters, digits and inner hyphens, in parts joined by dots";

pub struct DecodedJob {
    pub id: JobId,
    pub content: JobContent,
    /// About settings that have no effect.
    pub warnings: Vec<String>,
}

/// # Errors
/// All problems of the document. Unknown fields are problems, too.
pub fn decode_job(body: &Value, now: Timestamp) -> Result<DecodedJob, AppError> {
    let problems = Problems::default();
    let read = read_job(body, now, &problems);
    problems
        .into_result(read)
        .map(|(job, warnings)| DecodedJob { warnings: Warning::messages(warnings), ..job })
        .map_err(not_valid)
}

/// Returns a schedule and warnings. `id` overrides the id in the body.
///
/// # Errors
/// All problems of the document.
pub fn decode_schedule(
    body: &Value,
    id: Option<&str>,
    now: Timestamp,
) -> Result<(Arc<Schedule>, Vec<String>), AppError> {
    let problems = Problems::default();
    let read = read_schedule(body, "", id, now, &problems);
    problems
        .into_result(read)
        .map(|(schedule, warnings)| (Arc::new(schedule), Warning::messages(warnings)))
        .map_err(not_valid)
}

/// Converts any error to `NotValid` and replaces error codes with text. Metronome has one top-level message for all
/// invalid documents.
fn not_valid(error: AppError) -> AppError {
    let (AppError::InvalidJson(violations) | AppError::NotValid(violations)) = error;
    let explain = |violation: Violation| {
        let message = readable_message(&violation).to_owned();
        Violation { message, ..violation }
    };
    AppError::NotValid(violations.into_iter().map(explain).collect())
}

pub(super) fn read_job(body: &Value, now: Timestamp, problems: &Problems) -> Option<DecodedJob> {
    let mut fields = Fields::open(body, "", problems)?;
    if !problems.fits("", fields.size(&[])) {
        return None;
    }
    let id = read_id(&mut fields);
    let description = fields.text("description");
    let labels = fields.text_map("labels").unwrap_or_default();
    let dependencies = read_dependencies(&mut fields);
    let priority = read_priority(&mut fields);
    let mut schedules = fields.list("schedules").unwrap_or_default();
    if schedules.len() > 1 {
        fields.violation("schedules", format!("has size {}, expected 1 or less", schedules.len()));
        schedules.clear();
    }
    let schedules = schedules
        .iter()
        .filter_map(|item| read_schedule(item.value, &item.path, None, now, problems).map(Arc::new));
    let schedules: Vec<Arc<Schedule>> = schedules.collect();
    let run = fields.object("run");
    let run = fields.required("run", run).and_then(|mut run| {
        let read = run::read(&mut run, &labels);
        run.finish_strictly();
        read
    });
    fields.finish_strictly();

    let ids = dependencies.iter().map(|id| json!({ "id": id.as_str() }));
    let mut document = Map::new();
    document.insert("dependencies".to_owned(), ids.collect());
    document.insert("labels".to_owned(), json!(labels));
    document.extend(description.map(|text| ("description".to_owned(), json!(text))));
    let run::Run { document: run, mut spec, restart } = run?;
    spec.lifecycle.priority = priority;
    document.extend(write_priority(&spec));
    document.insert("run".to_owned(), Value::Object(run));
    let document = Value::Object(document).to_string();
    if document.len() > SPEC_BYTES_MAX {
        problems.exceeds_limit(Violation::new("/", too_large(document.len())));
    }
    let definition = Arc::new(JobDefinition { document, spec, restart, dependencies });
    Some(DecodedJob { id: id?, content: JobContent { definition, schedules }, warnings: Vec::new() })
}

fn read_id(fields: &mut Fields) -> Option<JobId> {
    let text = fields.text("id");
    let text = fields.required("id", text)?;
    let id = JobId::parse(&text);
    if let Err(error) = &id {
        fields.violation("id", format!("{error}; {ID_EXPECTED}"));
    }
    id.ok()
}

fn read_dependencies(fields: &mut Fields) -> Vec<JobId> {
    let mut dependencies: Vec<JobId> = Vec::new();
    for mut inner in objects(fields, "dependencies") {
        let id = read_id(&mut inner);
        inner.finish();
        let Some(id) = id else { continue };
        if dependencies.contains(&id) {
            fields.violation("dependencies", "has double entries");
        } else {
            dependencies.push(id);
        }
    }
    dependencies
}

/// Only warns about unknown fields, since Metronome accepts them.
fn read_schedule(
    value: &Value,
    path: &str,
    id: Option<&str>,
    now: Timestamp,
    problems: &Problems,
) -> Option<Schedule> {
    let mut fields = Fields::open(value, path, problems)?;
    fields.skip(&["id", "nextRunAt"]);
    let id = match id {
        Some(id) => Some(id.to_owned()),
        None => read_id(&mut fields).map(|id| id.to_string()),
    };
    let cron = fields.text("cron");
    let cron =
        fields.required("cron", cron).filter(|it| fields.has_bytes_max("cron", it, EXPRESSION_BYTES_MAX))?;
    let cron = normalize_cron(&cron);
    // One client spells the field `timeZone`.
    let other_spelling = fields.text("timeZone");
    let timezone = fields.text("timezone").or(other_spelling);
    let timezone = timezone.filter(|zone| !zone.is_empty()).unwrap_or_else(|| "UTC".to_owned());
    let deadline = fields.integer("startingDeadlineSeconds", 1, INT_MAX).unwrap_or(STARTING_DEADLINE_DEFAULT);
    let policies = ConcurrencyPolicy::ALL.map(|policy| (policy.as_str(), policy));
    let has_policy = fields.value("concurrencyPolicy").is_some_and(|policy| policy != "");
    let policy = if has_policy { fields.choice("concurrencyPolicy", &policies) } else { None };
    let schedule = Schedule {
        id: id?,
        cron,
        timezone,
        starting_deadline: Duration::from_secs(u64::from(deadline)),
        concurrency: policy.unwrap_or_default(),
        enabled: fields.flag("enabled").unwrap_or(true),
    };
    let checked = schedule.parse_schedule().and_then(|parse_schedule| match parse_schedule.next_after(now) {
        Some(_) => Ok(()),
        None => Err(ScheduleError::Never(schedule.cron.clone())),
    });
    if let Err(error) = checked {
        let field = if matches!(error, ScheduleError::TimeZone(_)) { "timezone" } else { "cron" };
        fields.violation(field, error.to_string());
    }
    fields.finish();
    Some(schedule)
}

/// `restart` of a run.
pub(super) fn read_restart(run: &mut Fields) -> RestartPolicy {
    let Some(mut inner) = run.object("restart") else { return RestartPolicy::Never };
    let policy = inner.choice("policy", &["NEVER", "ON_FAILURE"].map(|it| (it, it)));
    let policy = inner.required("policy", policy);
    let deadline = inner.integer("activeDeadlineSeconds", 0, INT_MAX);
    inner.finish_strictly();
    match policy {
        Some("ON_FAILURE") => {
            RestartPolicy::OnFailure { deadline: deadline.map(|it| Duration::from_secs(u64::from(it))) }
        }
        _ => RestartPolicy::Never,
    }
}

/// The elements of a list that are objects.
pub(super) fn objects<'v, 'p>(fields: &mut Fields<'v, 'p>, name: &'static str) -> Vec<Fields<'v, 'p>> {
    let items = fields.list(name).unwrap_or_default();
    items.into_iter().filter_map(|item| Fields::open(item.value, item.path, fields.problems())).collect()
}
