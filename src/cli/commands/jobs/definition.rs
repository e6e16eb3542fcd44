//! Creates and changes the definitions of jobs. They are the user's, so unknown fields are kept.

use std::path::Path;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::Serialize;
use serde_json::{Value, json};

use super::console::Console;
use super::{TaskFlags, how_to_change, not_found, path, send_job_request};
use crate::args::task_flags::{add_secrets, command_field, quote, variables};
use crate::client::http::{MasterClient, encode_segment, get, send};
use crate::client::json::Json;
use crate::client::metronome::Schedule;
use crate::documents::{Documents, Scope, print_warnings};
use crate::output::print;
use crate::{ExitError, apps, exit_code, groups, local_images};
use platformd_core::domain::Timestamp;

/// Id of the schedules that `job schedule` creates.
const SCHEDULE: &str = "default";

/// `None` keeps the present value.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScheduleChange {
    pub(super) cron: Option<String>,
    pub(super) timezone: Option<String>,
    pub(super) enabled: Option<bool>,
    pub(super) concurrency_policy: Option<String>,
}

impl TaskFlags {
    pub(super) fn has_image_or_command(&self) -> bool {
        self.like.is_some() || self.image.is_some() || self.local_image.is_some() || !self.command.is_empty()
    }

    /// Sends the local image, if there is one, and names it in `image`. Finds the app of `like`.
    pub(super) async fn resolved(mut self, master: &MasterClient) -> Result<Self, ExitError> {
        if let Some(name) = &self.like {
            let app = groups::resolve_app(master, name).await?;
            // Its error suggests similar names.
            apps::find(master, &app).await?;
            self.like = Some(app.to_string());
        }
        if let Some(local) = self.local_image.take() {
            self.image = Some(local_images::push(master, &local, None).await?);
        }
        Ok(self)
    }

    /// The definition of a new job.
    fn job(&self, name: &str, retry: Option<Duration>) -> Result<Value, ExitError> {
        let mut run =
            if self.like.is_some() { json!({}) } else { json!({ "cpus": 0.1, "mem": 128, "disk": 0 }) };
        self.change(&mut run)?;
        if let (Some(retry), Some(fields)) = (retry, run.as_object_mut()) {
            let restart = json!({ "policy": "ON_FAILURE", "activeDeadlineSeconds": retry.as_secs() });
            fields.insert("restart".to_owned(), restart);
        }
        Ok(json!({ "id": name, "run": run }))
    }

    /// Applies the given flags to the `run` object of a job.
    fn change(&self, run: &mut Value) -> Result<(), ExitError> {
        let env = variables(&self.env, &[])?;
        add_secrets(run, &self.secret)?;
        let Some(fields) = run.as_object_mut() else { return Ok(()) };
        if let Some(variables) = fields.entry("env").or_insert_with(|| json!({})).as_object_mut() {
            variables.extend(env);
        }
        fields.extend(self.cpus.map(|cpus| ("cpus".to_owned(), json!(cpus))));
        fields.extend(self.mem.map(|mem| ("mem".to_owned(), json!(mem))));
        if let Some(app) = &self.like {
            fields.retain(|name, _| !["docker", "ucr", "networks"].contains(&name.as_str()));
            fields.insert("like".to_owned(), json!(app));
        }
        match (&self.image, fields.get_mut("docker").and_then(Value::as_object_mut)) {
            (Some(image), Some(docker)) => drop(docker.insert("image".to_owned(), json!(image))),
            (Some(image), None) => {
                // A job has one image.
                fields.remove("ucr");
                fields.insert("docker".to_owned(), json!({ "image": image }));
            }
            (None, _) => {}
        }
        let network = self.network.as_deref().map(|network| match network {
            "host" => json!({ "mode": "host" }),
            "bridge" => json!({ "mode": "container/bridge" }),
            name => json!({ "mode": "container", "name": name }),
        });
        fields.extend(network.map(|network| ("networks".to_owned(), json!([network]))));
        let has_image = ["docker", "ucr", "like"].iter().any(|name| fields.contains_key(*name));
        let env = fields.get("env").and_then(Value::as_object).cloned().unwrap_or_default();
        let Some((name, command)) = command_field(&self.command, has_image, &env)? else { return Ok(()) };
        fields.retain(|name, _| name != "cmd" && name != "args");
        if name == "args" && !has_image {
            // Jobs support `args` only together with an image.
            let quoted: Vec<String> = self.command.iter().map(|argument| quote(argument)).collect();
            fields.insert("cmd".to_owned(), json!(format!("exec {}", quoted.join(" "))));
        } else {
            fields.insert(name, command);
        }
        Ok(())
    }
}

pub(super) async fn create(
    master: &MasterClient,
    name: &str,
    flags: &TaskFlags,
    retry: Option<Duration>,
    console: Option<Console>,
) -> Result<(), ExitError> {
    let mut job = flags.job(name, retry)?;
    if let Some((run, console)) = job.get_mut("run").and_then(Value::as_object_mut).zip(console) {
        run.insert(
            "console".to_owned(),
            json!(if console == Console::Terminal { "terminal" } else { "input" }),
        );
    }
    let response = send(master, Method::POST, "/v1/jobs", Some(Json::of(&job))).await?;
    if response.status == StatusCode::CONFLICT {
        let change = how_to_change(name);
        let text =
            format!("job {name} exists; use another name, run 'platformd job run {name}', or {change}");
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    response.with_notes().check(master)
}

/// Creates a job with a schedule, or changes both at once.
pub(super) async fn schedule_job(
    master: &MasterClient,
    name: &str,
    flags: &TaskFlags,
    change: &ScheduleChange,
) -> Result<(), ExitError> {
    let mut schedule = json!(change);
    let existing_job = send(master, Method::GET, &path(name, "?embed=schedules"), None).await?;
    let is_new = existing_job.status == StatusCode::NOT_FOUND;
    let mut job = match is_new {
        true if flags.has_image_or_command() => flags.job(name, None)?,
        true => return Err(not_found(name)),
        false => existing_job.into_result(master)?,
    };
    if let Some(run) = job.get_mut("run").filter(|_| !is_new) {
        flags.change(run)?;
    }
    if let Some(fields) = schedule.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
        for name in ["id", "cron", "timezone", "concurrencyPolicy", "startingDeadlineSeconds", "enabled"] {
            if let Some(earlier) = job.pointer(&format!("/schedules/0/{name}")) {
                fields.entry(name).or_insert_with(|| earlier.clone());
            }
        }
        if !fields.contains_key("cron") {
            return Err(ExitError::new(exit_code::USAGE, format!("job {name} has no schedule; pass CRON")));
        }
        fields.entry("id").or_insert_with(|| json!(SCHEDULE));
    }
    if let Some(fields) = job.as_object_mut() {
        fields.insert("schedules".to_owned(), json!([schedule]));
    }
    let (method, path) = match is_new {
        true => (Method::POST, "/v0/scheduled-jobs".to_owned()),
        false => (Method::PUT, format!("/v0/scheduled-jobs/{}", encode_segment(name))),
    };
    send(master, method, &path, Some(Json::of(&job))).await?.with_notes().check(master)?;
    let schedules: Vec<Schedule> = send_job_request(master, Method::GET, name, "/schedules").await?;
    let Some(schedule) = schedules.first().filter(|schedule| schedule.enabled) else {
        return print(&format!("{name}: the schedule is disabled; pass --enable to start runs\n"));
    };
    let next = schedule.next_run_at.as_deref().and_then(Timestamp::parse);
    print(&format!("{name}: next run at {}\n", next.map_or("-".to_owned(), |at| at.to_string())))
}

pub(super) async fn deploy(master: &MasterClient, file: &Path) -> Result<(), ExitError> {
    let documents = Documents::of_definitions(&[file])?;
    print_warnings(&documents.warnings)?;
    documents.refuse(|job| id_of(job).is_empty().then_some("the job has no \"id\""))?;
    for (index, job) in documents.values.iter().enumerate() {
        let (name, job) = (id_of(job), Json::of(job));
        let path = format!("/v0/scheduled-jobs/{}", encode_segment(name));
        let stored_path = format!("/v1/jobs/{}?embed=schedules", encode_segment(name));
        let stored = async || get::<Json>(master, &stored_path).await.ok();
        let before = stored().await;
        let updated = send(master, Method::PUT, &path, Some(job.clone())).await?;
        let (what, response) = match updated.status {
            StatusCode::NOT_FOUND => ("created", send(master, Method::POST, "/v1/jobs", Some(job)).await?),
            _ if before.is_some() && before == stored().await => ("unchanged", updated),
            _ => ("updated", updated),
        };
        print_warnings(&response.warnings)?;
        if response.status == StatusCode::UNPROCESSABLE_ENTITY {
            return Err(documents.refusal(exit_code::FAILED, &response.body, Scope::Value(index)));
        }
        response.check(master)?;
        print(&format!("{name}: {what}\n"))?;
    }
    Ok(())
}

fn id_of(job: &Value) -> &str {
    job.get("id").and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_arguments_for_the_shell() {
        let flags = |image: Option<&str>, command: &[&str]| TaskFlags {
            image: image.map(str::to_owned),
            command: command.iter().map(|part| (*part).to_owned()).collect(),
            ..TaskFlags::default()
        };
        let job = |flags: &TaskFlags| flags.job("x", None).unwrap()["run"].clone();
        assert_eq!(job(&flags(None, &["echo $HOME"]))["cmd"], "echo $HOME");
        assert_eq!(job(&flags(None, &["echo", "it's", "a b"]))["cmd"], r"exec echo 'it'\''s' 'a b'");
        assert_eq!(job(&flags(Some("alpine"), &["uname", "-a"]))["args"], json!(["uname", "-a"]));
        assert_eq!(job(&flags(Some("alpine"), &["ls /srv; echo x"]))["cmd"], "ls /srv; echo x");
    }

    #[test]
    fn changes_only_fields_given_by_flags() {
        let container = |image: &str| json!({ "image": image, "privileged": false });
        let mut run =
            json!({ "cpus": 2, "mem": 512, "env": { "A": "1" }, "docker": container("a:1"), "cmd": "x" });
        let flags = TaskFlags {
            image: Some("a:2".to_owned()),
            env: vec!["B=2".to_owned()],
            command: vec!["y".to_owned()],
            ..TaskFlags::default()
        };
        flags.change(&mut run).unwrap();
        let env = json!({ "A": "1", "B": "2" });
        assert_eq!(
            run,
            json!({ "cpus": 2, "mem": 512, "env": env, "docker": container("a:2"), "args": ["y"] })
        );
    }
}
