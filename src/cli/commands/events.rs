//! `platformd events`: what happened in the cluster, oldest first.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::apps::parse_name;
use crate::client::http::{MasterClient, encode_segment, error_message, get, get_events};
use crate::client::json::Json;
use crate::output::{print, print_note};
use crate::{EventFlags, ExitError, OutputFormat, exit_code};

/// How long to try to reconnect after a followed stream ends, for example while masters elect another leader.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

const DEFAULT_LIMIT: u32 = 100;
/// Default limit with `--since`: the maximum number of events that a master sends.
const SINCE_LIMIT: u32 = 10_000;

#[derive(Deserialize)]
pub(crate) struct EventList<T> {
    index: u64,
    /// The newest first.
    pub(crate) events: Vec<T>,
}

/// Most fields are empty for most types of events.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Event {
    id: String,
    pub(crate) event_type: String,
    timestamp: String,
    message: String,
    pub(crate) version: String,
    apps: Vec<String>,
    app_id: String,
    job_id: String,
    host: String,
    machine: String,
    member: String,
    task_id: String,
    deployment_id: String,
    run_id: String,
    agent_id: String,
}

pub(crate) async fn events(master: &MasterClient, flags: &EventFlags) -> Result<(), ExitError> {
    let mut filter = String::new();
    if let Some(app) = &flags.app {
        filter = format!("&app={}", encode_segment(parse_name(app)?.as_str()));
    }
    filter.extend(flags.kind.iter().map(|kind| format!("&kind={}", encode_segment(kind))));
    let since = flags.since.map(|since| format!("&since={since}"));
    let limit = flags.limit.unwrap_or(if since.is_some() { SINCE_LIMIT } else { DEFAULT_LIMIT });
    let path = format!("/v1/events?limit={limit}{filter}{}", since.unwrap_or_default());
    let EventList { index, events } = get(master, &path).await?;
    print(&events.iter().rev().map(|event| format(event, flags.output)).collect::<String>())?;
    // A deleted app has events, so an unknown name is no error.
    if let Some(name) = &flags.app
        && events.is_empty()
        && !flags.follow
    {
        print_note(&format!("found no such events of {name}; 'platformd ps' lists the names of apps"));
    }
    if !flags.follow {
        return Ok(());
    }
    follow(master, &filter, index.to_string(), flags.output).await
}

/// Prints new events until interrupted. Continues on the same or another master after a lost connection.
async fn follow(
    master: &MasterClient,
    filter: &str,
    mut last: String,
    output: OutputFormat,
) -> Result<(), ExitError> {
    let mut retry_until = Instant::now();
    loop {
        match print_events(master, &format!("/v1/events?since={last}{filter}"), &mut last, output).await {
            Ok(End::Lost) => retry_until = Instant::now() + RECONNECT_TIMEOUT,
            Ok(End::Refused(error)) => return Err(error),
            Err(error) if Instant::now() >= retry_until || error.code != exit_code::FAILED => {
                return Err(error);
            }
            Err(_) => {}
        }
        sleep(RECONNECT_INTERVAL).await;
    }
}

enum End {
    Lost,
    /// Another attempt cannot succeed.
    Refused(ExitError),
}

/// Prints the events of one connection. Sets `last` to the id of the latest event.
async fn print_events(
    master: &MasterClient,
    path: &str,
    last: &mut String,
    output: OutputFormat,
) -> Result<End, ExitError> {
    let mut stream = get_events(master, path).await?;
    if stream.status == hyper::StatusCode::UNAUTHORIZED {
        return Ok(End::Refused(master.refusal(&error_message(&stream.read(master).await?.body))));
    }
    if !stream.status.is_success() {
        let body = stream.read(master).await?.body;
        let text = format!("master {} cannot send events: {}", master.url, error_message(&body));
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    let mut rest = Vec::new();
    // A lost connection counts as a normal end of the stream, so that the caller reconnects.
    while let Ok(Some(part)) = stream.next_chunk().await {
        rest.extend_from_slice(&part);
        let complete = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines: Vec<u8> = rest.drain(..complete).collect();
        let mut text = String::new();
        for line in String::from_utf8_lossy(&lines).lines() {
            let Some(event) = line.strip_prefix("data: ").map(|data| Json::parse(data.as_bytes())) else {
                continue;
            };
            *last = event.decode::<Event>(master)?.id;
            text += &format(&event, output);
        }
        print(&text)?;
    }
    Ok(End::Lost)
}

/// One line: time, subject and what happened.
fn format(event: &Json, output: OutputFormat) -> String {
    if output == OutputFormat::Json {
        return format!("{event}\n");
    }
    let event: Event = event.decode_or_default();
    let subject = [event.app_id, event.job_id, event.machine, event.host, event.member]
        .into_iter()
        .find(|it| !it.is_empty());
    let count = event.apps.len();
    let subject = match subject {
        Some(subject) => subject,
        None if count > 0 => format!("{count} apps"),
        None => "cluster".to_owned(),
    };
    let mut line = format!("{}  {subject}: {}", event.timestamp, event.message);
    if output == OutputFormat::Wide {
        let ids = [event.task_id, event.deployment_id, event.run_id, event.agent_id];
        line.extend(ids.into_iter().find(|id| !id.is_empty()).map(|id| format!("  ({id})")));
    }
    crate::output::terminal::escape_line(&line) + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn prints_subject_and_message_in_one_line() {
        let format = |event: &serde_json::Value, output| format(&Json::of(event), output);
        let line = |event| format(&event, OutputFormat::default());
        let at = "2026-01-02T03:04:05.678Z";
        let app = json!({"timestamp": at, "appId": "/web", "host": "h1", "message": "instance on h1 failed"});
        assert_eq!(line(app.clone()), format!("{at}  /web: instance on h1 failed\n"));
        let group = json!({"timestamp": at, "apps": ["/a", "/b"], "message": "deployment finished"});
        assert_eq!(line(group), format!("{at}  2 apps: deployment finished\n"));
        let wide = json!({"timestamp": at, "host": "h1", "message": "is unreachable", "agentId": "a1"});
        assert_eq!(format(&wide, OutputFormat::Wide), format!("{at}  h1: is unreachable  (a1)\n"));
        assert_eq!(format(&app, OutputFormat::Json), format!("{app}\n"));
    }
}
