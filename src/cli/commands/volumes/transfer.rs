//! `platformd volumes export` and `import`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::Method;
use hyper::body::Frame;
use tokio::time::timeout;

use super::{RestoreFlags, attach, body_of, volume_path, wait_for_swap};
use crate::apps;
use crate::client::http::{MasterClient, ResponseStream, get_stream, send, upload};
use crate::client::json::Json;
use crate::output::print;
use crate::{ExitError, disk_advice, exit_code};
use platformd_base::env;
use platformd_base::env::text::is_standard_stream;
use platformd_core::api_types::volumes::{RestoreRequest, TAR, VolumeInfo, VolumeList};
use platformd_core::domain::{VolumeStatus, format_size};

const CHUNK_BYTES: u64 = 256 << 10;

/// An export fails if no data arrives for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

const TAR_BLOCK_BYTES: u64 = 512;
const TAR_MAGIC_OFFSET: usize = 257;

/// The first bytes of the formats that agents do not read, each with its program.
const COMPRESSORS: [(&[u8], &str); 4] =
    [(b"\xfd7zXZ\0", "xz"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"BZh", "bzip2"), (b"\x04\x22\x4d\x18", "lz4")];

#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct ImportFlags {
    /// Tar file to read, plain or packed with gzip; '-' is the standard input
    file: PathBuf,
    /// App or project that gets the volume
    #[arg(long)]
    app: String,
    /// Unpack into this directory of the volume, such as the key of a Compose volume; the project need not exist
    #[arg(long, value_name = "NAME")]
    directory: Option<String>,
    /// Id or host name of the agent that stores the volume [default: chosen by the master]
    #[arg(long)]
    agent: Option<String>,
}

fn write_failed(file: &Path, error: &io::Error) -> ExitError {
    ExitError::new(
        exit_code::FAILED,
        format!("cannot write {}: {error}; {}", file.display(), disk_advice(error)),
    )
}

/// The file gets its name only when it is complete.
pub(super) async fn export(master: &MasterClient, name: &str, file: &Path) -> Result<(), ExitError> {
    if is_standard_stream(file) && io::stdout().is_terminal() {
        return Err(ExitError::new(exit_code::USAGE, "cannot write an archive to a terminal; name a file"));
    }
    if !is_standard_stream(file) && file.symlink_metadata().is_ok() {
        return Err(ExitError::new(exit_code::USAGE, format!("{} exists; name a new file", file.display())));
    }
    let response = get_stream(master, &volume_path(name, "archive")).await?;
    if !response.status.is_success() {
        return body_of::<Json>(master, response.read(master).await?).map(drop);
    }
    if is_standard_stream(file) {
        return download(response, file, &mut io::stdout()).await.map(drop);
    }
    let partial = PathBuf::from(format!("{}.{}.partial", file.display(), std::process::id()));
    let output = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
    let mut output = output.map_err(|error| write_failed(file, &error))?;
    let saved = download(response, file, &mut output).await.and_then(|bytes| {
        let renamed = output.sync_all().and_then(|()| fs::rename(&partial, file));
        renamed.map(|()| bytes).map_err(|error| write_failed(file, &error))
    });
    let bytes = saved.inspect_err(|_| drop(fs::remove_file(&partial)))?;
    print(&format!("saved volume {name} as {} ({})\n", file.display(), format_size(bytes)))
}

async fn download(
    mut response: ResponseStream,
    file: &Path,
    output: &mut impl Write,
) -> Result<u64, ExitError> {
    let mut bytes = 0;
    loop {
        let Ok(Ok(chunk)) = timeout(IDLE_TIMEOUT, response.next_chunk()).await else {
            let text = "the export broke off; check that the app stays stopped, and see the log of the volume's agent";
            return Err(ExitError::new(exit_code::FAILED, text));
        };
        let Some(chunk) = chunk else {
            return output.flush().map(|()| bytes).map_err(|error| write_failed(file, &error));
        };
        output.write_all(&chunk).map_err(|error| write_failed(file, &error))?;
        bytes += chunk.len() as u64;
    }
}

/// Refuses a format that agents do not read, before anything is sent.
fn open_archive(file: &Path) -> Result<impl Read + Send + use<>, ExitError> {
    let unreadable =
        |error| ExitError::new(exit_code::USAGE, format!("cannot read {}: {error}", file.display()));
    let mut input: Box<dyn Read + Send> = if is_standard_stream(file) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).map_err(unreadable)?)
    };
    if file.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }
    let mut start = Vec::new();
    input.by_ref().take(TAR_BLOCK_BYTES).read_to_end(&mut start).map_err(unreadable)?;
    // A tar file starts with a name, which may look like anything.
    let is_tar = start.get(TAR_MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(b"ustar"));
    if let Some((_, program)) = COMPRESSORS.iter().find(|(magic, _)| !is_tar && start.starts_with(magic)) {
        let text = format!(
            "the archive is packed with {program}, not with gzip; run '{program} -dc {} | platformd volumes import - ...'",
            file.display()
        );
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    Ok(io::Cursor::new(start).chain(input))
}

/// Uploads an unclaimed volume, and then restores it.
pub(super) async fn import(
    master: &MasterClient,
    source: &ImportFlags,
    flags: RestoreFlags,
) -> Result<(), ExitError> {
    let input = open_archive(&source.file)?;
    let parameters = [
        ("app", Some(source.app.as_str())),
        ("agent", source.agent.as_deref()),
        ("directory", source.directory.as_deref()),
        ("replace", flags.replace.as_deref()),
        ("add", flags.add.then_some("true")),
    ];
    let parameters = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let path = format!(
        "/v1/volumes?{}",
        form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish()
    );
    body_of::<Json>(master, send(master, Method::POST, &format!("{path}&dryRun=true"), None).await?)?;
    let chunks = stream::try_unfold(input, |mut input| {
        env::blocking(move || {
            let mut chunk = Vec::new();
            input.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            io::Result::Ok((!chunk.is_empty()).then(|| (Frame::data(Bytes::from(chunk)), input)))
        })
    });
    let response = upload(master, &path, TAR, StreamBody::new(chunks)).await?;
    let imported: VolumeList = body_of(master, response.read(master).await?)?;
    for volume in imported.volumes {
        let attached = attach_imported(master, &volume, source, &flags).await.map_err(|error| ExitError {
            message: format!(
                "{}; the data was imported as the unclaimed volume {}",
                error.message,
                volume.id.short()
            ),
            ..error
        })?;
        wait_for_swap(master, &attached, &flags).await?;
    }
    Ok(())
}

async fn attach_imported(
    master: &MasterClient,
    imported: &VolumeInfo,
    source: &ImportFlags,
    flags: &RestoreFlags,
) -> Result<VolumeInfo, ExitError> {
    let (name, project) = (imported.full_name(), &imported.app);
    let directory = match &source.directory {
        Some(directory) if !apps::exists(master, project).await? => directory,
        _ => return attach(master, &name, None, flags).await,
    };
    let request = RestoreRequest { replace: flags.replace.clone(), merge: true, ..RestoreRequest::default() };
    let response =
        send(master, Method::POST, &volume_path(&name, "restore"), Some(Json::of(&request))).await?;
    let volume: VolumeInfo = body_of(master, response)?;
    let next = if volume.status == VolumeStatus::Stopped { "start" } else { "deployment" };
    print(&format!(
        "imported '{directory}' into volume {}; the next {next} of {project} uses it\n",
        volume.describe()
    ))?;
    Ok(volume)
}
