//! `platformd logs`: output of the instances of an app or a group.

use crate::apps::{is_short_id, not_found, parse_name};
use crate::client::http::{MasterClient, ResponseStream, encode_segment, get, get_stream};
use crate::client::marathon::{Tasks, short_id};
use crate::groups::{self, Named};
use crate::output::{print_bytes, print_note};
use crate::{ExitError, LogFlags, LogRange, exit_code};
use platformd_core::domain::{AppId, TaskId};

pub(crate) enum Source {
    App(AppId),
    Group(AppId),
    /// A task that has started.
    Task(String),
}

pub(crate) async fn logs(master: &MasterClient, flags: &LogFlags) -> Result<(), ExitError> {
    let path = match find(master, &flags.name).await? {
        Source::Task(_) if flags.requests => {
            return Err(ExitError::new(
                exit_code::USAGE,
                "--requests needs an app; find an instance in its log with --grep",
            ));
        }
        Source::Task(task) => format!("/v1/tasks/{}", encode_segment(&task)),
        Source::App(app) | Source::Group(app) => format!("/v1/apps{app}"),
    };
    let resource = if flags.requests { "requests" } else { "logs" };
    // Requests always have their time.
    let mut query = query(&LogRange { timestamps: flags.range.timestamps && !flags.requests, ..flags.range });
    query.extend(flags.previous.then_some("&previous=true"));
    query.extend(flags.until.map(|until| format!("&until={until}")));
    query.extend(flags.grep.as_deref().map(|grep| format!("&grep={}", encode_segment(grep))));
    print_stream(master, get_stream(master, &format!("{path}/{resource}?{query}")).await?).await
}

/// Finds an app, a group, or a task by its id, by the short id of its instance, or as `FRAMEWORK/TASK`.
pub(crate) async fn find(master: &MasterClient, name: &str) -> Result<Source, ExitError> {
    // Agents may have the output of a task that no longer exists.
    if TaskId::new(name).without_container().parts().is_some() {
        return Ok(Source::Task(name.to_owned()));
    }
    let app = parse_name(name);
    if let Ok(app) = &app
        && crate::apps::exists(master, app).await?
    {
        return Ok(Source::App(app.clone()));
    }
    if let Some(task) = super::frameworks::find_task(master, name).await? {
        return Ok(Source::Task(task));
    }
    let Tasks { tasks } = get(master, "/v2/tasks").await?;
    let ids = tasks.iter().map(|task| task.id.as_str());
    let mut named = ids.filter(|id| *id == name || short_id(id) == name);
    if let Some(task) = named.next() {
        return Ok(Source::Task(task.to_owned()));
    }
    match (groups::find_unless_app(master, name).await?, app) {
        (Some(Named::App(app)), _) => Ok(Source::App(app)),
        (Some(Named::Group(group)), _) => Ok(Source::Group(group.id)),
        (None, _) if is_short_id(name) => {
            let text = format!(
                "there is no app or instance {name}; 'platformd ps APP' lists instances, and 'platformd logs APP' also has the \
                 output of a stopped app, and with --since that of replaced instances"
            );
            Err(ExitError::new(exit_code::FAILED, text))
        }
        (None, Ok(app)) => Err(not_found(master, &app).await),
        (None, Err(error)) => Err(error),
    }
}

pub(crate) fn query(range: &LogRange) -> String {
    let parts = [
        range.follow.then(|| "follow=true".to_owned()),
        range.timestamps.then(|| "timestamps=true".to_owned()),
        range.tail.map(|lines| format!("tail={lines}")),
        range.since.map(|since| format!("since={since}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("&")
}

/// Prints a successful response as it arrives.
pub(crate) async fn print_stream(master: &MasterClient, stream: ResponseStream) -> Result<(), ExitError> {
    print_rest(master, stream, &mut 0).await
}

/// As [`print_stream`], but skips the first `printed` bytes. Adds the number of new bytes to `printed`.
pub(crate) async fn print_rest(
    master: &MasterClient,
    mut stream: ResponseStream,
    printed: &mut usize,
) -> Result<(), ExitError> {
    if !stream.status.is_success() {
        return stream.read(master).await?.check(master);
    }
    stream.warnings().iter().for_each(|note| print_note(note));
    let lost = |error| ExitError::new(exit_code::FAILED, format!("the response ended early: {error:#}"));
    let mut skipped = *printed;
    while let Some(part) = stream.next_chunk().await.map_err(lost)? {
        let new = part.get(skipped..).unwrap_or_default();
        skipped = skipped.saturating_sub(part.len());
        print_bytes(new)?;
        *printed += new.len();
    }
    Ok(())
}
