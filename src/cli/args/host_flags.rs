//! `--host` and `--private` of `run` and `update`, which set the labels of ports.

use serde_json::{Value, json};

use crate::{ExitError, exit_code};
use platformd_core::domain::HostRoute;

const HOST_LABEL: &str = "PLATFORMD_0_HOST";

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct HostFlags {
    /// Host names that lead to the first port, separated by commas: shop.example.com, '*.example.com' or example.com/api.
    /// Replaces the names that the port has; '' removes them
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_host)]
    pub host: Vec<String>,
    /// Accept only the cluster's own machines and containers at the ports; host names stay public. With false, the
    /// ports are open to all, also in a cluster that closes assigned ports
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub private: Option<bool>,
}

fn parse_host(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Ok(String::new()),
        text => HostRoute::parse(text).map(|route| route.to_string()).map_err(|error| format!("it {error}")),
    }
}

impl HostFlags {
    /// Whether they ask for a host name or a private port.
    pub(crate) fn adds_labels(&self) -> bool {
        self.private == Some(true) || self.host.iter().any(|host| !host.is_empty())
    }

    /// Sets the labels in the definition of an app, whose ports are final.
    pub(crate) fn apply(&self, app: &mut Value) -> Result<(), ExitError> {
        if *self == Self::default() {
            return Ok(());
        }
        let list = |pointer| app.pointer(pointer).and_then(Value::as_array).map_or(0, Vec::len);
        let ports = list("/portDefinitions").max(list("/container/portMappings"));
        let hosts: Vec<&str> = self.host.iter().map(String::as_str).filter(|host| !host.is_empty()).collect();
        if ports == 0 && (!hosts.is_empty() || self.private == Some(true)) {
            let text = "--host and --private need a port; add --port with the port of the container, or --port 0 for \
                        a process that listens on $PORT0";
            return Err(ExitError::new(exit_code::USAGE, text));
        }
        let labels = app.as_object_mut().map(|app| app.entry("labels").or_insert_with(|| json!({})));
        let Some(labels) = labels.and_then(Value::as_object_mut) else { return Ok(()) };
        if !hosts.is_empty() {
            labels.insert(HOST_LABEL.to_owned(), json!(hosts.join(",")));
        } else if !self.host.is_empty() {
            labels.remove(HOST_LABEL);
        }
        if let Some(is_private) = self.private {
            labels.retain(|name, _| !(name.starts_with("PLATFORMD_") && name.ends_with("_PRIVATE")));
            labels.extend(
                (0..ports).map(|index| (format!("PLATFORMD_{index}_PRIVATE"), json!(is_private.to_string()))),
            );
        }
        Ok(())
    }
}
