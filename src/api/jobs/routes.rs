//! The routes of Metronome's API.

use axum::http::{Method, Uri};
use percent_encoding::percent_decode_str;

use super::{JobRequest as Job, unknown_route, without_prefix};
use crate::route::Permission::{Deploy, View};
use crate::route::{
    Dialect, DialectRules, Resource, Route, Scoping, Selection, Unmatched, Wildcard, route, unlisted,
};

const PATTERNS: &[&str] = &[
    "/v0/scheduled-jobs",
    "/v0/scheduled-jobs/{*rest}",
    "/v1/jobs",
    "/v1/jobs/",
    "/v1/jobs/{*rest}",
    "/v1/queue",
    "/v1/metrics",
    "/info",
    "/leader",
    "/service/metronome/{*rest}",
];

const WILDCARDS: &[Wildcard] = &[Wildcard { prefix: "/", patterns: PATTERNS, select }];

pub(crate) static RULES: DialectRules = DialectRules {
    dialect: Dialect::Metronome,
    wildcards: WILDCARDS,
    unknown_path: unknown_route,
    unknown_method: |_, uri, _| unknown_route(uri),
    ..DialectRules::DEFAULT
};

pub(crate) fn all() -> Vec<Route> {
    vec![
        route("GET /v1/jobs", View, Job::list, "List jobs")
            .scoped(Scoping::Filtered)
            .query("embed stale")
            .ok("Jobs"),
        route("POST /v1/jobs", Deploy, Job::create, "Create a job")
            .scoped(Scoping::Handler)
            .body("Job")
            .responds(201, "Job"),
        route("GET /v1/jobs/{job}", View, Job::show, "Show a job")
            .scoped(Scoping::Job)
            .query("embed stale")
            .ok("Job"),
        route("PUT /v1/jobs/{job}", Deploy, Job::update, "Change a job, and keep its schedules")
            .scoped(Scoping::Job)
            .body("Job")
            .ok("Job"),
        route("DELETE /v1/jobs/{job}", Deploy, Job::delete, "Delete a job")
            .scoped(Scoping::Job)
            .query("stopCurrentJobRuns")
            .ok("Job"),
        route("GET /v1/jobs/{job}/schedules", View, Job::schedules, "List schedules")
            .scoped(Scoping::Job)
            .query("stale")
            .ok("Schedules"),
        route("POST /v1/jobs/{job}/schedules", Deploy, Job::add_schedule, "Add a schedule")
            .scoped(Scoping::Job)
            .body("Schedule")
            .responds(201, "Schedule"),
        route("GET /v1/jobs/{job}/schedules/{schedule}", View, Job::schedule, "Show a schedule")
            .scoped(Scoping::Job)
            .query("stale")
            .ok("Schedule"),
        route("PUT /v1/jobs/{job}/schedules/{schedule}", Deploy, Job::replace_schedule, "Replace a schedule")
            .scoped(Scoping::Job)
            .body("Schedule")
            .ok("Schedule"),
        route(
            "DELETE /v1/jobs/{job}/schedules/{schedule}",
            Deploy,
            Job::remove_schedule,
            "Remove a schedule",
        )
        .scoped(Scoping::Job)
        .ok(""),
        route("GET /v1/jobs/{job}/runs", View, Job::runs, "List active runs")
            .scoped(Scoping::Job)
            .query("stale")
            .ok("Runs"),
        route("POST /v1/jobs/{job}/runs", Deploy, Job::start_run, "Start a run")
            .scoped(Scoping::Job)
            .responds(201, "Run"),
        route("GET /v1/jobs/{job}/runs/{run}", View, Job::run, "Show an active run")
            .scoped(Scoping::Job)
            .query("stale")
            .ok("Run"),
        route("POST /v1/jobs/{job}/runs/{run}/actions/stop", Deploy, Job::stop_run, "Stop a run")
            .scoped(Scoping::Job)
            .ok("Run"),
        route("GET /v1/jobs/{job}/history", View, Job::history, "List runs with their results")
            .scoped(Scoping::Job)
            .query("run stale")
            .ok("JobHistory"),
        route("GET /v1/jobs/{job}/explain", View, Job::explain, "Explain why runs wait")
            .scoped(Scoping::Job)
            .query("run stale")
            .ok("JobExplanation"),
        route("GET /v1/queue", View, Job::queue, "List runs that wait for an agent")
            .scoped(Scoping::Filtered)
            .query("stale")
            .ok("JobQueue"),
        route("GET /v1/metrics", View, Job::metrics, "Show metrics of job runs")
            .scoped(Scoping::Filtered)
            .query("stale")
            .ok("Metrics"),
        route("POST /v0/scheduled-jobs", Deploy, Job::create, "Create a job with its schedule")
            .scoped(Scoping::Handler)
            .body("Job")
            .responds(201, "Job"),
        route(
            "PUT /v0/scheduled-jobs/{job}",
            Deploy,
            Job::update_with_schedules,
            "Change a job and its schedule",
        )
        .scoped(Scoping::Job)
        .body("Job")
        .ok("Job"),
        route("GET /info", View, Job::info, "Show the version of Metronome's API")
            .scoped(Scoping::Open)
            .ok("JobInfo"),
        route("GET /leader", View, Job::leader, "Show the address of the leader")
            .scoped(Scoping::Open)
            .ok("Leader"),
        unlisted("GET /service/metronome/ping", View, || async { "pong" }).scoped(Scoping::Open),
    ]
}

/// Compares paths segment by segment, and ignores empty segments. There are no routes for `HEAD`.
fn select(routes: &[&'static Route], method: &Method, uri: &Uri) -> Selection {
    let given: Vec<_> = segments(uri.path()).map(|it| percent_decode_str(it).decode_utf8_lossy()).collect();
    let matching = |route: &&'static Route| {
        let (mut given, mut values) = (given.iter(), Vec::new());
        for expected in segments(route.path) {
            let segment = given.next()?;
            if expected.starts_with('{') {
                values.push(segment);
            } else if *segment != expected {
                return None;
            }
        }
        let value = |at: usize| values.get(at).map(ToString::to_string).unwrap_or_default();
        given.next().is_none().then(|| (*route, Resource { id: value(0), item: value(1) }))
    };
    let mut candidates = routes.iter().filter(|route| route.method == method.as_str());
    candidates.find_map(matching).ok_or(Unmatched::Path)
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    without_prefix(path).split('/').filter(|segment| !segment.is_empty())
}
