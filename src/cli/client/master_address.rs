//! Decides from flags, variables and stored logins which masters a command asks, and with which credentials.

use std::path::PathBuf;
use std::sync::{Arc, Once};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::contexts::Contexts;
use super::master_client::{CredentialSource, MasterClient, Trust};
use super::master_urls::MasterUrls;
use crate::output::print_note;
use crate::{ExitError, exit_code};
use platformd_base::env::credentials_file::CredentialsFile;
use platformd_core::domain::DatacenterName;
use platformd_core::domain::access::TOKEN_PREFIX;

const DEFAULT_URL: &str = "http://127.0.0.1:8080";

/// It has no flag, since other users can read the arguments of a process.
pub(crate) const TOKEN_VARIABLE: &str = "PLATFORMD_TOKEN";

pub(crate) const TOKEN_BYTES_MAX: usize = 4_096;

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct MasterAddress {
    /// URL of any master's API, or several with commas [default: those of the context, or 127.0.0.1:8080]
    #[arg(long, env = "PLATFORMD_URL", value_name = "URL")]
    pub url: Option<String>,
    /// Cluster that 'platformd login' has stored [default: the current one]
    #[arg(long, env = "PLATFORMD_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Let the master pass all requests on to this linked datacenter
    #[arg(long, env = "PLATFORMD_DC", value_name = "NAME")]
    pub dc: Option<String>,
    /// File with NAME:PASSWORD of an API user in its first line [default: the token in PLATFORMD_TOKEN, or of the context]
    #[arg(long, env = "PLATFORMD_HTTP_CREDENTIALS", value_name = "FILE")]
    pub http_credentials: Option<PathBuf>,
    /// File with certificates (PEM) to trust for https:// [default: those of the context, or of the system]
    #[arg(long, env = "PLATFORMD_CA_FILE", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// The server belongs to another cluster than the one that `PLATFORMD_TOKEN` is for.
    #[arg(skip)]
    pub is_other_cluster: bool,
    /// The `XDG_CONFIG_HOME` of the user whose logins count, if that is not the user of this process.
    #[arg(skip)]
    pub config_home: Option<PathBuf>,
}

impl MasterAddress {
    /// A client with the credentials that the flags, the environment or the stored login name.
    pub fn connect(&self) -> Result<MasterClient, ExitError> {
        let Some(path) = &self.http_credentials else { return self.client(None) };
        let file = CredentialsFile::load(path)
            .map_err(|error| ExitError::invalid_file("--http-credentials", path, &error))?;
        for warning in &file.warnings {
            print_note(&format!("--http-credentials {}: {warning}", path.display()));
        }
        self.client(Some(file.authorization))
    }

    /// `password` is the `Authorization` header for `http_credentials`.
    pub fn client(&self, password: Option<String>) -> Result<MasterClient, ExitError> {
        let given = self.url.as_deref().map(MasterUrls::parse).transpose()?;
        let name = self.context.as_deref().filter(|name| !name.is_empty());
        let contexts = self.config_home.as_deref().map_or_else(Contexts::load, Contexts::load_in).or_else(
            |error| match (&given, name) {
                // The command may not need a login.
                (Some(_), None) => {
                    print_note(&error.message);
                    Ok(Contexts::default())
                }
                _ => Err(error),
            },
        )?;
        let named = name.map(|name| contexts.get(name)).transpose()?;
        let (urls, context) = match given {
            Some(urls) if named.is_some() => (urls.clone(), named.filter(|(_, login)| login.has_all(&urls))),
            Some(urls) => (urls.clone(), contexts.find(&urls)),
            None => {
                let context = named.map_or_else(|| contexts.current(), |named| Ok(Some(named)))?;
                let urls = context.map_or(DEFAULT_URL.to_owned(), |(_, login)| login.urls.join(","));
                (MasterUrls::parse(&urls)?, context)
            }
        };
        let login = context.map(|(_, login)| login);
        let variable =
            std::env::var_os(TOKEN_VARIABLE).filter(|token| !token.is_empty() && !self.is_other_cluster);
        let (authorization, source) = match (password, variable, login.and_then(|login| login.token.as_ref()))
        {
            (Some(password), ..) => (Some(password), CredentialSource::File),
            (_, Some(token), _) => (
                Some(authorization(&token.to_string_lossy(), TOKEN_VARIABLE)?),
                CredentialSource::Environment,
            ),
            (.., Some(token)) => (Some(authorization(token, "the stored token")?), CredentialSource::Context),
            _ => (None, CredentialSource::Other),
        };
        let stored = login.and_then(|login| login.certificates.as_deref()).map_or(Trust::System, Trust::Pem);
        let trust = self.ca_file.as_deref().map_or(stored, Trust::File);
        let mut client = MasterClient::with(urls, authorization, trust)?;
        client.source = source;
        client.context = context.map(|(name, _)| (name.to_owned(), Arc::new(Once::new())));
        let datacenter = self.dc.as_deref().filter(|name| !name.is_empty()).map(str::parse::<DatacenterName>);
        let invalid = |error| ExitError::new(exit_code::USAGE, format!("invalid --dc: {error}"));
        client.datacenter = datacenter.transpose().map_err(invalid)?;
        Ok(client)
    }
}

/// The `Authorization` header for a token, or for `NAME:PASSWORD`. Errors name `origin`, and never show the value.
pub(crate) fn authorization(token: &str, origin: &str) -> Result<String, ExitError> {
    let token = token.trim_start_matches('\u{feff}').trim();
    if token.contains(TOKEN_PREFIX) && !token.starts_with(TOKEN_PREFIX) && !token.contains(':') {
        let text = format!(
            "{origin} has other text around the token; a token starts with {TOKEN_PREFIX}, and has no quotes"
        );
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    let is_line = (1..=TOKEN_BYTES_MAX).contains(&token.len()) && !token.contains(char::is_control);
    if is_line && token.contains(':') {
        return Ok(format!("Basic {}", BASE64_STANDARD.encode(token)));
    }
    if is_line && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(format!("Bearer {token}"));
    }
    let text = format!("{origin} is not a token; expected the one line that 'platformd token create' prints");
    Err(ExitError::new(exit_code::USAGE, text))
}
