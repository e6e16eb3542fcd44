//! Downloads one file. A download fails only if it stalls, and can be cancelled at any time.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::percent_decode_str;
use tokio_util::sync::CancellationToken;
use ureq::config::RedirectAuthHeaders;
use ureq::tls::{RootCerts, TlsConfig};

/// A download fails after this time without data.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which blocked threads check whether their task was stopped.
pub(super) const CANCEL_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const STOPPED: &str = "the task was stopped";
/// Largest artifact.
const FILE_BYTES_MAX: u64 = 8 << 30;
const CHUNK_BYTES: usize = 64 * 1024;
const QUEUED_CHUNKS_MAX: usize = 4;

/// An empty chunk marks the end.
type Chunk = Result<Vec<u8>, String>;

/// Copies what `open` returns to `target`. Reads in another thread, because a blocked read cannot be interrupted. That
/// thread writes no file, and ends when its read returns.
pub(super) fn copy<R: Read>(
    open: impl FnOnce() -> Result<R, String> + Send + 'static,
    target: &Path,
    cancelled: &CancellationToken,
) -> Result<(), String> {
    let mut file = File::create(target).map_err(|error| error.to_string())?;
    let (sender, chunks) = sync_channel(QUEUED_CHUNKS_MAX);
    let read = move || {
        let end = open().and_then(|source| send_chunks(source, &sender));
        let _task_may_be_stopped = sender.send(end.map(|()| Vec::new()));
    };
    std::thread::Builder::new().name("download".to_owned()).spawn(read).map_err(|error| error.to_string())?;
    let mut total = 0_u64;
    while !cancelled.is_cancelled() {
        let chunk = match chunks.recv_timeout(CANCEL_INTERVAL) {
            Ok(chunk) => chunk?,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Err("the download was interrupted".to_owned()),
        };
        if chunk.is_empty() {
            return Ok(());
        }
        total += chunk.len() as u64;
        if total > FILE_BYTES_MAX {
            return Err(format!("larger than {FILE_BYTES_MAX} bytes"));
        }
        file.write_all(&chunk).map_err(|error| error.to_string())?;
    }
    Err(STOPPED.to_owned())
}

fn send_chunks(mut source: impl Read, sender: &SyncSender<Chunk>) -> Result<(), String> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let chunk = match source.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => buffer.get(..count).unwrap_or_default().to_vec(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(describe(error.into())),
        };
        sender.send(Ok(chunk)).map_err(|_| STOPPED)?;
    }
}

pub(super) fn request(uri: &str) -> Result<impl Read + use<>, String> {
    // Use the host's root certificates, since many artifacts are on internal servers.
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::PlatformVerifier)
        .unversioned_rustls_crypto_provider(platformd_base::transport::crypto_provider())
        .build();
    let config = ureq::Agent::config_builder()
        .tls_config(tls)
        .proxy(platformd_base::transport::outbound_proxy(uri.to_ascii_lowercase().starts_with("https:")))
        .redirect_auth_headers(RedirectAuthHeaders::SameHost)
        .timeout_resolve(Some(STALL_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(STALL_TIMEOUT))
        .timeout_per_write(Some(STALL_TIMEOUT))
        .build();
    let (uri, authorization) = split_credentials(uri);
    let mut request =
        ureq::Agent::new_with_config(config).get(uri).header(platformd_core::protocol::FETCH_HEADER, "?1");
    if let Some(authorization) = authorization {
        request = request.header("authorization", authorization);
    }
    Ok(request.call().map_err(describe)?.into_body().into_reader())
}

fn describe(error: ureq::Error) -> String {
    match error {
        ureq::Error::Timeout(ureq::Timeout::Connect) => format!("no connection within {CONNECT_TIMEOUT:?}"),
        ureq::Error::Timeout(_) => format!("no progress for {STALL_TIMEOUT:?}"),
        error => error.to_string(),
    }
}

/// Moves user and password from the URI to an `Authorization` header. The client library would not decode them.
fn split_credentials(uri: &str) -> (String, Option<String>) {
    let split = uri.split_once("://").and_then(|(scheme, rest)| {
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (credentials, host) = authority.rsplit_once('@')?;
        let mut decoded: Vec<u8> = percent_decode_str(credentials).collect();
        decoded.extend((!credentials.contains(':')).then_some(b':'));
        Some((format!("{scheme}://{host}{path}"), Some(format!("Basic {}", BASE64_STANDARD.encode(decoded)))))
    });
    split.unwrap_or_else(|| (uri.to_owned(), None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_credentials_of_uri() {
        let basic = |text: &str| Some(format!("Basic {}", BASE64_STANDARD.encode(text)));
        for (uri, expected, authorization) in [
            ("http://a%2Fb:p%40ss@h:1/x@y?z", "http://h:1/x@y?z", basic("a/b:p@ss")),
            ("https://token@h", "https://h", basic("token:")),
            ("http://h/a@b", "http://h/a@b", None),
            ("http://h?a@b", "http://h?a@b", None),
        ] {
            assert_eq!(split_credentials(uri), (expected.to_owned(), authorization));
        }
    }
}
