//! Which requests to an app the proxies log.

use serde::{Deserialize, Serialize};

use super::RunSpec;

pub const REQUEST_LOG_LABEL: &str = "PLATFORMD_REQUEST_LOG";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestLogging {
    pub requests: LoggedRequests,
    pub goes_to_sink: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoggedRequests {
    None,
    #[default]
    FailedOrSlow,
    All,
}

impl RequestLogging {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn parse(label: &str) -> Option<Self> {
        let (requests, goes_to_sink) = match label.replace(' ', "").as_str() {
            "off" => (LoggedRequests::None, false),
            "problems" => (LoggedRequests::FailedOrSlow, false),
            "problems,sink" => (LoggedRequests::FailedOrSlow, true),
            "all" => (LoggedRequests::All, false),
            "all,sink" => (LoggedRequests::All, true),
            _ => return None,
        };
        Some(Self { requests, goes_to_sink })
    }
}

impl RunSpec {
    pub fn request_logging(&self) -> RequestLogging {
        self.labels.get(REQUEST_LOG_LABEL).and_then(|label| RequestLogging::parse(label)).unwrap_or_default()
    }
}
