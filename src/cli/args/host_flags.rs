//! The flags of `run` and `update` that set the labels of ports.

use serde_json::{Value, json};

use crate::{ExitError, exit_code};
use platformd_core::domain::{HostRoute, parse_networks, parse_secret_name};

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
    /// Redirect these names to the first host name, such as www.example.com; '' removes them
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_host)]
    pub redirect_from: Vec<String>,
    /// Ask clients of the first port for a password from this secret, which has lines of 'htpasswd -nB USER'; 'off' removes it
    #[arg(long, value_name = "SECRET")]
    pub basic_auth: Option<String>,
    /// Admit only these addresses and networks to the first port, such as 10.0.0.0/8,192.0.2.7; 'all' removes the limit
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = parse_network)]
    pub allow_from: Vec<String>,
    /// Apply --basic-auth and --allow-from only to the paths that start with these, such as /admin; '' means all paths
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    pub protected_paths: Vec<String>,
    /// Keep each client of the first port with one instance, by a cookie
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub sticky: Option<bool>,
    /// With false, serve plain HTTP although the host name has a trusted certificate [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub https_redirect: Option<bool>,
}

fn parse_host(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Ok(String::new()),
        text => HostRoute::parse(text).map(|route| route.to_string()).map_err(|error| format!("it {error}")),
    }
}

/// An empty text, which is what an unset variable leaves, does not open the port.
fn parse_network(text: &str) -> Result<String, String> {
    let is_valid = text == "all" || !parse_networks(text)?.is_empty();
    is_valid
        .then(|| text.trim().to_owned())
        .ok_or_else(|| "expected an address, a network such as 10.0.0.0/8, or 'all'".to_owned())
}

impl HostFlags {
    /// The labels of the first port that change. An empty value removes one.
    fn first_port_labels(&self) -> impl Iterator<Item = (&'static str, String)> {
        let list = |values: &[String]| {
            let entries: Vec<&str> = values.iter().map(|it| it.trim()).filter(|it| !it.is_empty()).collect();
            (!values.is_empty()).then(|| entries.join(","))
        };
        let unless = |off: &str, value: String| if value == off { String::new() } else { value };
        let labels = [
            ("HOST", list(&self.host)),
            ("REDIRECT_FROM", list(&self.redirect_from)),
            ("BASIC_AUTH", self.basic_auth.clone().map(|it| unless("off", it))),
            ("ALLOW_FROM", list(&self.allow_from).map(|it| unless("all", it))),
            ("PROTECTED_PATHS", list(&self.protected_paths)),
            ("STICKY", self.sticky.map(|it| unless("false", it.to_string()))),
            ("HTTPS_REDIRECT", self.https_redirect.map(|it| unless("true", it.to_string()))),
        ];
        labels.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    /// Whether they set a label of a port.
    fn adds_labels(&self) -> bool {
        self.private == Some(true) || self.first_port_labels().any(|(_, value)| !value.is_empty())
    }

    /// Sets the labels in the definition of an app, whose ports are final.
    pub(crate) fn apply(&self, app: &mut Value) -> Result<(), ExitError> {
        if *self == Self::default() {
            return Ok(());
        }
        // Checked here, since the parser's error would repeat the value, which may be a password.
        if let Some(Err(problem)) = self.basic_auth.as_deref().map(parse_secret_name) {
            return Err(ExitError::new(exit_code::USAGE, format!("--basic-auth: {problem}")));
        }
        let list = |pointer| app.pointer(pointer).and_then(Value::as_array).map_or(0, Vec::len);
        let ports = list("/portDefinitions").max(list("/container/portMappings"));
        if ports == 0 && self.adds_labels() {
            let text = "--host, --private and the other flags of ports need a port; add --port with the port of the \
                        container, or --port 0 for a process that listens on $PORT0";
            return Err(ExitError::new(exit_code::USAGE, text));
        }
        let labels = app.as_object_mut().map(|app| app.entry("labels").or_insert_with(|| json!({})));
        let Some(labels) = labels.and_then(Value::as_object_mut) else { return Ok(()) };
        let label = |name: &str| format!("PLATFORMD_0_{name}");
        for (name, value) in self.first_port_labels() {
            if value.is_empty() {
                labels.remove(&label(name));
            } else {
                labels.insert(label(name), json!(value));
            }
        }
        let has = |name| labels.contains_key(&label(name));
        let is_open = !has("BASIC_AUTH") && !has("ALLOW_FROM");
        // Without a host name, a port would be in the mode tcp.
        if (self.basic_auth.is_some() && has("BASIC_AUTH") || self.sticky == Some(true)) && !has("HOST") {
            labels.entry(label("MODE")).or_insert_with(|| json!("http"));
        }
        if is_open
            && self.protected_paths.is_empty()
            && (self.basic_auth.is_some() || !self.allow_from.is_empty())
        {
            labels.remove(&label("PROTECTED_PATHS"));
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
