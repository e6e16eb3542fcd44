//! The addresses and the certificate of a master's API.

use std::path::PathBuf;

use super::master::advertised;
use super::{Address, BadSetting, MasterFlags, values};

/// Where a server listens, and where others connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenAddress {
    pub listen: Address,
    pub advertise: Address,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpsSettings {
    pub address: ListenAddress,
    /// `None` if the cluster's authority issues the certificate.
    pub files: Option<CertificateFiles>,
    /// The names in `--http-hosts`, and the hosts of this master's own addresses.
    pub names: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub chain: PathBuf,
    pub key: PathBuf,
}

/// `None` for `--http off`.
pub(super) fn http(flags: &MasterFlags) -> Result<Option<ListenAddress>, BadSetting> {
    if flags.http.as_deref() == Some("off") {
        return match https_address(flags) {
            Some(_) => Ok(None),
            None => Err(BadSetting::new("--http", "off", "the API needs an address; add --https HOST:PORT")),
        };
    }
    let listen = values::address("--http", flags.http.clone(), "127.0.0.1:8080")?;
    let advertise = advertised("--advertise-http", flags.advertise_http.clone(), ("--http", &listen))?;
    Ok(Some(ListenAddress { listen, advertise }))
}

/// `None` if it is off.
pub(super) fn mesos_http(flags: &MasterFlags, cluster: &Address) -> Result<Option<Address>, BadSetting> {
    let Some(given) = flags.mesos_http.clone().filter(|address| address != "off") else { return Ok(None) };
    let address = values::address("--mesos-http", Some(given), "")?;
    if address.port() != 0 && address.port() == cluster.port() {
        let problem = "--cluster has the same port; move that one, here and in --masters of all machines";
        return Err(BadSetting::new("--mesos-http", address.as_str(), problem));
    }
    Ok(Some(address))
}

fn https_address(flags: &MasterFlags) -> Option<String> {
    flags.https.clone().filter(|address| address != "off")
}

/// `own` are the other addresses of this master.
pub(super) fn https(flags: &MasterFlags, own: &[&Address]) -> Result<Option<HttpsSettings>, BadSetting> {
    let needs = |flag, path: &PathBuf, other| {
        BadSetting::new(
            flag,
            path.display().to_string(),
            format!("has no effect without {other}; add that flag"),
        )
    };
    let files = match (&flags.tls_cert, &flags.tls_key) {
        (Some(chain), Some(_)) if flags.https.is_none() => return Err(needs("--tls-cert", chain, "--https")),
        (Some(chain), Some(key)) => Some(CertificateFiles { chain: chain.clone(), key: key.clone() }),
        (Some(chain), None) => return Err(needs("--tls-cert", chain, "--tls-key")),
        (None, Some(key)) => return Err(needs("--tls-key", key, "--tls-cert")),
        (None, None) => None,
    };
    let Some(given) = https_address(flags) else { return Ok(None) };
    let listen = values::address("--https", Some(given), "")?;
    let advertise = advertised("--advertise-https", flags.advertise_https.clone(), ("--https", &listen))?;
    let own = [&advertise, &listen].into_iter().chain(own.iter().copied());
    let names = super::http_hosts::http_hosts(flags.http_hosts.clone(), own.filter(|it| !it.is_wildcard()))?;
    Ok(Some(HttpsSettings { address: ListenAddress { listen, advertise }, files, names }))
}
