//! Formats of Elasticsearch's bulk API, Loki's push API, Logstash and syslog.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::buffer::LogLine;

/// User-level messages with the severities "informational" and "error". Source: RFC 5424, 6.2.1.
const STDOUT_PRIORITY: u8 = 14;
const STDERR_PRIORITY: u8 = 11;
/// Least room for the text of a syslog message, however long the other fields are.
const TEXT_BYTES_MIN: usize = 256;
/// Longest name of an app in a syslog message. Source: RFC 5424, 6.
const APP_NAME_MAX: usize = 48;

fn message(line: &LogLine) -> String {
    String::from_utf8_lossy(line.text.strip_suffix(b"\n").unwrap_or(&line.text)).into_owned()
}

fn stream(line: &LogLine) -> &'static str {
    if line.is_stderr { "stderr" } else { "stdout" }
}

fn document(line: &LogLine, message: &str, agent: &str) -> Value {
    json!({
        "@timestamp": line.at.to_string(),
        "message": message,
        "app": line.source.app,
        "instance": line.source.instance,
        "agent": agent,
        "stream": stream(line),
    })
}

fn document_with_host(line: &LogLine, agent: &str, is_ecs: bool) -> Value {
    let mut document = document(line, &message(line), agent);
    if let Some(fields) = document.as_object_mut() {
        fields.insert("host".to_owned(), json!({ "name": agent }));
        // In the Elastic Common Schema, `agent` is an object.
        if is_ecs {
            fields.remove("agent");
        }
    }
    document
}

/// An action and a document per line.
pub(super) fn elasticsearch(lines: &[LogLine], agent: &str, is_ecs: bool) -> String {
    lines
        .iter()
        .map(|line| format!("{{\"create\":{{}}}}\n{}\n", document_with_host(line, agent, is_ecs)))
        .collect()
}

/// Logstash follows the Elastic Common Schema by default.
pub(super) fn logstash(lines: &[LogLine], agent: &str) -> String {
    lines.iter().map(|line| format!("{}\n", document_with_host(line, agent, true))).collect()
}

/// Loki drops a line that has the time and the text of the previous one.
pub(super) fn loki(lines: &[LogLine], agent: &str, labels_instance: bool) -> String {
    let mut streams: BTreeMap<_, Vec<Value>> = BTreeMap::new();
    for line in lines {
        let (app, instance) = (&line.source.app, &line.source.instance);
        let nanoseconds = format!("{}{:06}", line.at.as_millis(), line.nanos);
        let metadata = (!labels_instance).then(|| json!({ "instance": instance }));
        let value = [json!(nanoseconds), json!(message(line))].into_iter().chain(metadata).collect();
        streams.entry((app, labels_instance.then_some(instance), stream(line))).or_default().push(value);
    }
    let streams = streams.into_iter().map(|((app, instance, stream), values)| {
        let mut labels = BTreeMap::from([("app", app.as_str()), ("agent", agent), ("stream", stream)]);
        labels.extend(instance.map(|instance| ("instance", instance.as_str())));
        json!({ "stream": labels, "values": values })
    });
    json!({ "streams": streams.collect::<Vec<_>>() }).to_string()
}

/// Each message is prefixed with its length. Source: RFC 6587, 3.4.1.
pub(super) fn syslog(lines: &[LogLine], agent: &str, message_bytes_max: usize) -> String {
    let mut frames = String::new();
    for line in lines {
        let app = line.source.app.trim_start_matches('/');
        let app = app.get(..APP_NAME_MAX).unwrap_or(app);
        let priority = if line.is_stderr { STDERR_PRIORITY } else { STDOUT_PRIORITY };
        let encode = |text: &str| {
            format!("<{priority}>1 {} {agent} {app} - - - {}", line.at, document(line, text, agent))
        };
        let mut push = |message: String| frames.extend([message.len().to_string().as_str(), " ", &message]);
        let text = message(line);
        let whole = encode(&text);
        if whole.len() <= message_bytes_max {
            push(whole);
            continue;
        }
        let room = message_bytes_max.saturating_sub(encode("").len()).max(TEXT_BYTES_MIN);
        let mut rest = text.as_str();
        loop {
            let part;
            (part, rest) = split_to_fit(rest, room);
            push(encode(part));
            if rest.is_empty() {
                break;
            }
        }
    }
    frames
}

/// Splits off the longest beginning that has at most `bytes_max` bytes in a JSON string.
fn split_to_fit(text: &str, bytes_max: usize) -> (&str, &str) {
    let mut bytes = 0;
    let end = text.char_indices().find(|(_, character)| {
        bytes += match character {
            '"' | '\\' | '\u{8}' | '\u{c}' | '\n' | '\r' | '\t' => 2,
            ..' ' => "\\u0000".len(),
            other => other.len_utf8(),
        };
        bytes > bytes_max
    });
    text.split_at(end.map_or(text.len(), |(at, _)| at))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::buffer::Source;
    use super::*;
    use platformd_core::domain::Timestamp;

    fn lines() -> Vec<LogLine> {
        let source = Arc::new(Source { app: "/team/web".to_owned(), instance: "i-1".to_owned() });
        let line = |at, text: &'static str| LogLine {
            source: Arc::clone(&source),
            at: Timestamp::from_millis(at),
            nanos: 7,
            is_stderr: at > 1,
            text: text.into(),
        };
        vec![line(1, "one \"quoted\"\n"), line(2, "two")]
    }

    #[test]
    fn encodes_lines_for_each_server() {
        let bulk = elasticsearch(&lines(), "h1", false);
        let documents: Vec<Value> = bulk.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(documents.len(), 4);
        assert_eq!(documents[0], json!({"create": {}}));
        assert_eq!(
            documents[1],
            json!({"@timestamp": "1970-01-01T00:00:00.001Z", "message": "one \"quoted\"", "app": "/team/web",
                "instance": "i-1", "agent": "h1", "host": {"name": "h1"}, "stream": "stdout"})
        );
        let pushed: Value = serde_json::from_str(&loki(&lines(), "h1", true)).unwrap();
        let errors = &pushed["streams"][0];
        assert_eq!(errors["stream"]["stream"], "stderr");
        assert_eq!(errors["values"], json!([["2000007", "two"]]));
        let text = syslog(&lines(), "h1", 2048);
        let (length, rest) = text.split_once(' ').unwrap();
        let (first, second) = rest.split_at(length.parse().unwrap());
        assert!(first.starts_with("<14>1 1970-01-01T00:00:00.001Z h1 team/web - - - {"), "{first}");
        assert!(first.ends_with('}') && second.contains("\"message\":\"two\""), "{second}");
    }
}
