//! Renders metrics as Prometheus text, OpenMetrics or Marathon's JSON.
//!
//! The registry writes OpenMetrics; the other formats are converted from that text.

use std::time::Duration;

use prometheus_client::registry::Registry;

use super::marathon_json;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderedMetrics {
    pub content_type: &'static str,
    pub body: String,
}

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const JSON: &str = "application/json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Json,
    OpenMetrics,
    Prometheus,
}

pub(super) fn render(registry: &Registry, accept: Option<&str>, uptime: Duration) -> RenderedMetrics {
    let mut openmetrics = String::new();
    // Writing into a string cannot fail.
    let _ = prometheus_client::encoding::text::encode(&mut openmetrics, registry);
    match select_format(accept.unwrap_or_default()) {
        Format::OpenMetrics => RenderedMetrics { content_type: OPENMETRICS, body: openmetrics },
        Format::Prometheus => {
            RenderedMetrics { content_type: PROMETHEUS, body: prometheus_text(&openmetrics) }
        }
        Format::Json => {
            RenderedMetrics { content_type: JSON, body: marathon_json::render(&openmetrics, uptime) }
        }
    }
}

/// The format that an `Accept` header prefers; Prometheus text if it names none of them.
fn select_format(accept: &str) -> Format {
    let mut best = (Format::Prometheus, 0.0);
    for item in accept.split(',') {
        let mut parts = item.split(';').map(str::trim);
        let format = match parts.next() {
            Some("application/json") => Format::Json,
            Some("application/openmetrics-text") => Format::OpenMetrics,
            Some("text/plain") => Format::Prometheus,
            _ => continue,
        };
        let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0);
        if quality > best.1 {
            best = (format, quality);
        }
    }
    best.0
}

/// Converts OpenMetrics to Prometheus text 0.0.4, in which counter families end with `_total`, an info is a gauge,
/// and there are no `UNIT` and `EOF` lines.
fn prometheus_text(openmetrics: &str) -> String {
    let mut text = String::with_capacity(openmetrics.len());
    let mut help: Option<(&str, &str)> = None;
    for line in openmetrics.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ');
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let Some((name, kind)) = rest.split_once(' ') else { continue };
            let (suffix, kind) = match kind {
                "counter" => ("_total", "counter"),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                other => ("", other),
            };
            if let Some((_, description)) = help.take() {
                text.push_str(&format!("# HELP {name}{suffix} {description}\n"));
            }
            text.push_str(&format!("# TYPE {name}{suffix} {kind}\n"));
        } else if !line.starts_with("# ") {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(accept: &str, expected: Format) {
        assert_eq!(select_format(accept), expected, "{accept}");
    }

    #[test]
    fn selects_format_by_accept_header() {
        check("", Format::Prometheus);
        check("*/*", Format::Prometheus);
        check("text/html,*/*;q=0.8", Format::Prometheus);
        check("application/json", Format::Json);
        check("application/json;q=0.2, text/plain;q=0.4", Format::Prometheus);
        check(
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.1",
            Format::OpenMetrics,
        );
    }

    #[test]
    fn adds_total_suffix_in_prometheus_text() {
        let openmetrics = "# HELP a_seconds Time.\n# TYPE a_seconds counter\n# UNIT a_seconds seconds\n\
                           a_seconds_total 1.5\n# HELP b It.\n# TYPE b gauge\nb{x=\"# y\"} 2\n# EOF\n";
        assert_eq!(
            prometheus_text(openmetrics),
            "# HELP a_seconds_total Time.\n# TYPE a_seconds_total counter\na_seconds_total 1.5\n\
             # HELP b It.\n# TYPE b gauge\nb{x=\"# y\"} 2\n"
        );
    }
}
