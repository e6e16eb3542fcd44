//! Downloads the artifacts of a task into its sandbox before it starts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio_util::sync::CancellationToken;

use super::DriverError;
use super::download::{self, CANCEL_INTERVAL, STOPPED};
use super::task_dir::{self, create_parents, create_task_dir, resolve_in_sandbox, task_dir};
use crate::shim::user::User;
use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_core::domain::artifact::is_archive;
use platformd_core::domain::{Artifact, TaskLaunch};

/// Maximum total size of the cached artifacts. The least recently used ones are deleted first.
const CACHE_BYTES_MAX: u64 = 2 << 30;
/// Marker file in a task's directory. It exists once all artifacts have been fetched.
const FETCHED_MARKER: &str = "fetched";
/// Subdirectory of a task's directory, for the archive that is being extracted.
const EXTRACTED: &str = "extracted";
/// The setuid and setgid bits of a file's mode.
const SET_ID: u32 = 0o6000;

#[derive(Debug)]
pub struct Fetcher {
    /// Parent directory of the tasks' directories.
    pub tasks: PathBuf,
    pub cache: PathBuf,
    /// Directories on the agent from which a task may fetch local files.
    pub allowed_dirs: Vec<PathBuf>,
    /// One lock per cached artifact that is being downloaded, so that it is downloaded only once.
    pub downloads: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
}

impl Fetcher {
    /// Deletes downloads that an earlier run of the agent has not finished.
    pub fn new(tasks: PathBuf, cache: PathBuf, allowed_dirs: Vec<PathBuf>) -> Arc<Self> {
        for entry in fs::read_dir(&cache).into_iter().flatten().flatten() {
            if entry.path().extension().is_some() {
                let _best_effort = fs::remove_file(entry.path());
            }
        }
        Arc::new(Self { tasks, cache, allowed_dirs, downloads: Mutex::default() })
    }

    /// Downloads all artifacts of a task, unless an earlier call has done so.
    ///
    /// # Errors
    /// [`DriverError`] with the artifact and the reason. The task's directory is deleted then.
    pub async fn fetch(
        self: &Arc<Self>,
        launch: &TaskLaunch,
        cancellation: &CancellationToken,
    ) -> Result<(), DriverError> {
        let dir = task_dir(&self.tasks, &launch.task)?;
        if launch.fetch.is_empty() || dir.join(FETCHED_MARKER).exists() {
            return Ok(());
        }
        let (fetcher, launch, cancelled) = (Arc::clone(self), launch.clone(), cancellation.clone());
        let work = move || {
            let fetched = fetcher.fetch_all(&launch, &dir, &cancelled);
            if fetched.is_err() {
                let _best_effort = task_dir::remove(&dir);
            }
            fetched.map_err(|error| {
                let task = &launch.task;
                DriverError::Refused(format!("Failed to fetch all URIs for container '{task}': {error}"))
            })
        };
        env::blocking(work).await
    }

    fn fetch_all(
        &self,
        launch: &TaskLaunch,
        dir: &Path,
        cancelled: &CancellationToken,
    ) -> Result<(), String> {
        let sandbox = create_task_dir(dir).map_err(|error| format!("cannot create the sandbox: {error}"))?;
        for artifact in &launch.fetch {
            let fetched = self.fetch_one(artifact, &sandbox, cancelled);
            fetched.map_err(|error| format!("{}: {error}", without_credentials(&artifact.uri)))?;
        }
        if let Some(user) = launch.user.as_deref().filter(|_| launch.container.is_none()) {
            let user = User::find(user)?;
            let owner = format!("{}:{}", user.uid.as_raw(), user.gid.as_raw());
            run(Command::new("chown").args(["-R", "-h", &owner]).arg(&sandbox))?;
        }
        File::create(dir.join(FETCHED_MARKER)).map(drop).map_err(|error| error.to_string())
    }

    fn fetch_one(
        &self,
        artifact: &Artifact,
        sandbox: &Path,
        cancelled: &CancellationToken,
    ) -> Result<(), String> {
        let name = artifact.file_path().ok_or("no file name; set 'destPath'")?;
        let target = create_parents(sandbox, Path::new(name)).map_err(|error| error.to_string())?;
        if target.is_symlink() {
            fs::remove_file(&target).map_err(|error| error.to_string())?;
        }
        if artifact.cache {
            self.copy_cached(artifact, &target, cancelled)?;
        } else {
            self.download(artifact, &target, cancelled)?;
        }
        let mode = if artifact.executable { 0o755 } else { 0o644 };
        fs::set_permissions(&target, fs::Permissions::from_mode(mode)).map_err(|error| error.to_string())?;
        if !artifact.extract || artifact.executable || !is_archive(name) {
            return Ok(());
        }
        // Extract into an empty directory, because tar and unzip would follow symlinks from an earlier archive.
        let extracted = sandbox.with_file_name(EXTRACTED);
        task_dir::remove(&extracted).map_err(|error| error.to_string())?;
        fs::create_dir(&extracted).map_err(|error| error.to_string())?;
        extract(&target, &extracted).inspect_err(|_| {
            // It may be an error page that came with status 200.
            let _may_not_be_cached = fs::remove_file(self.cache.join(cache_name(artifact)));
        })?;
        let parent = Path::new(name).parent().unwrap_or(Path::new(""));
        move_into_sandbox(&extracted, sandbox, parent).map_err(|error| error.to_string())
    }

    /// Copies the artifact from the cache. On a cache miss, downloads it first.
    fn copy_cached(
        &self,
        artifact: &Artifact,
        target: &Path,
        cancelled: &CancellationToken,
    ) -> Result<(), String> {
        let name = cache_name(artifact);
        let cached = self.cache.join(&name);
        let lock = Arc::clone(self.downloads.lock().entry(name.clone()).or_default());
        let guard = loop {
            match lock.try_lock() {
                Some(guard) => break guard,
                None if cancelled.is_cancelled() => return Err(STOPPED.to_owned()),
                None => std::thread::sleep(CANCEL_INTERVAL),
            }
        };
        let copied = self.copy_locked(artifact, &cached, target, cancelled);
        drop(guard);
        self.downloads.lock().remove(&name);
        evict(&self.cache, CACHE_BYTES_MAX);
        copied
    }

    /// The caller holds the lock of the cached file.
    fn copy_locked(
        &self,
        artifact: &Artifact,
        cached: &Path,
        target: &Path,
        cancelled: &CancellationToken,
    ) -> Result<(), String> {
        if !cached.exists() {
            fs::create_dir_all(&self.cache).map_err(|error| error.to_string())?;
            let partial = cached.with_extension(format!("{:016x}", env::random_u64()));
            let downloaded = self.download(artifact, &partial, cancelled);
            let downloaded =
                downloaded.and_then(|()| fs::rename(&partial, cached).map_err(|error| error.to_string()));
            if downloaded.is_err() {
                let _best_effort = fs::remove_file(&partial);
            }
            downloaded?;
        }
        let now = Duration::from_millis(u64::try_from(SystemClock.now_millis()).unwrap_or_default());
        let file = File::options().write(true).open(cached);
        let used = file.and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH + now));
        used.and_then(|()| fs::copy(cached, target)).map(drop).map_err(|error| error.to_string())
    }

    fn download(
        &self,
        artifact: &Artifact,
        target: &Path,
        cancelled: &CancellationToken,
    ) -> Result<(), String> {
        let Some(path) = artifact.local_path() else {
            let uri = artifact.uri.clone();
            return download::copy(move || download::request(&uri), target, cancelled);
        };
        let allowed = self.allowed_dirs.iter().any(|dir| Path::new(path).starts_with(dir));
        let real = fs::canonicalize(path).map_err(|error| error.to_string())?;
        if !allowed || !self.allowed_dirs.iter().any(|dir| real.starts_with(dir)) {
            return Err(format!(
                "this agent does not allow it; {}",
                crate::allow_advice::allow_advice(&format!("host-volumes={path}"))
            ));
        }
        download::copy(move || File::open(real).map_err(|error| error.to_string()), target, cancelled)
    }
}

fn cache_name(artifact: &Artifact) -> String {
    hex::encode(digest(&SHA256, artifact.uri.as_bytes()))
}

/// Extracts an archive with the host's `tar`, `unzip` or `gzip`, as Mesos does.
fn extract(file: &Path, dir: &Path) -> Result<(), String> {
    let name = file.to_string_lossy();
    if name.ends_with(".zip") {
        return run(Command::new("unzip").args(["-o", "-q"]).arg(file).arg("-d").arg(dir));
    }
    if name.ends_with(".gz") && !name.ends_with(".tar.gz") {
        let target = File::create(dir.join(file.file_stem().unwrap_or_default()))
            .map_err(|error| error.to_string())?;
        return run(Command::new("gzip").arg("-dc").arg(file).stdout(target));
    }
    run(Command::new("tar").args(["--no-same-owner", "-xf"]).arg(file).arg("-C").arg(dir))
}

/// Moves the content of `extracted` to the existing relative path `destination`, and deletes `extracted`.
fn move_into_sandbox(extracted: &Path, sandbox: &Path, destination: &Path) -> io::Result<()> {
    let mut pending = vec![(extracted.to_owned(), destination.to_owned())];
    let mut dir_permissions = Vec::new();
    while let Some((from, to)) = pending.pop() {
        let dir = resolve_in_sandbox(sandbox, &to)?;
        if !dir.exists() {
            fs::create_dir(&dir)?;
            dir_permissions.push((dir.clone(), from.metadata()?.permissions()));
        }
        // Directories of an archive may be read-only.
        fs::set_permissions(&from, fs::Permissions::from_mode(0o700))?;
        for entry in fs::read_dir(&from)? {
            let entry = entry?;
            let (metadata, path) = (entry.metadata()?, to.join(entry.file_name()));
            if metadata.is_dir() {
                pending.push((entry.path(), path));
                continue;
            }
            if metadata.is_file() {
                let mode = metadata.permissions().mode() & !SET_ID;
                fs::set_permissions(entry.path(), fs::Permissions::from_mode(mode))?;
            } else if !metadata.is_symlink() {
                return Err(io::Error::other(format!("'{}' is a device or a pipe", path.display())));
            }
            fs::rename(entry.path(), dir.join(entry.file_name()))?;
        }
    }
    for (dir, permissions) in dir_permissions.into_iter().rev() {
        fs::set_permissions(dir, permissions)?;
    }
    fs::remove_dir_all(extracted)
}

fn run(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .and_then(std::process::Child::wait_with_output);
    let output = output.map_err(|error| format!("cannot run {program}: {error}; install it on the agent"))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(format!("{program} failed: {}", message.lines().next().unwrap_or_default()))
}

/// Deletes the least recently used files until the cache holds at most `bytes_max` bytes.
fn evict(cache: &Path, bytes_max: u64) {
    let Ok(entries) = fs::read_dir(cache) else { return };
    let mut files: Vec<(SystemTime, u64, PathBuf)> = entries
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let metadata = entry.metadata().ok()?;
            Some((metadata.modified().ok()?, metadata.len(), entry.path()))
        })
        .filter(|(_, _, path)| path.extension().is_none())
        .collect();
    files.sort();
    let mut total: u64 = files.iter().map(|(_, size, _)| size).sum();
    for (_, size, path) in files {
        if total <= bytes_max {
            return;
        }
        match fs::remove_file(&path) {
            Ok(()) => total -= size,
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "failed to delete a cached artifact");
            }
        }
    }
}

/// Strips the user, password, query and fragment, since anyone who can read the API sees error messages.
fn without_credentials(uri: &str) -> String {
    let uri = uri.split(['?', '#']).next().unwrap_or_default();
    match uri.split_once("://") {
        Some((scheme, rest)) => {
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            let host = host.rsplit('@').next().unwrap_or_default();
            format!("{scheme}://{host}/{path}")
        }
        None => uri.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;

    use super::*;
    use platformd_core::domain::TaskId;

    /// Answers every request with `body`, or with 404 if the path contains `missing`. Returns its URL and the number of
    /// requests.
    fn serve(body: &'static [u8]) -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&requests);
        // Ends with the test's process.
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let mut request = [0; 4096];
                let length = stream.read(&mut request).unwrap();
                count.fetch_add(1, Ordering::SeqCst);
                let is_missing = String::from_utf8_lossy(&request[..length]).contains("missing");
                let status = if is_missing { "404 Not Found" } else { "200 OK" };
                let head = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
                    body.len()
                );
                stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
            }
        });
        (url, requests)
    }

    struct TestFetcher {
        dir: tempfile::TempDir,
        fetcher: Arc<Fetcher>,
    }

    impl TestFetcher {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().canonicalize().unwrap().join(name);
            fs::create_dir(path("allowed")).unwrap();
            let fetcher = Fetcher::new(path("tasks"), path("cache"), vec![path("allowed")]);
            Self { dir, fetcher }
        }

        /// Runs a script in an empty directory. It must write the artifact to `$0`.
        fn create(&self, name: &str, script: &str) -> Artifact {
            let (work, file) = (tempfile::tempdir().unwrap(), self.fetcher.allowed_dirs[0].join(name));
            run(Command::new("sh").args(["-ec", script]).arg(&file).current_dir(work.path())).unwrap();
            artifact(file.display().to_string())
        }

        async fn fetch(&self, task: &str, fetch: Vec<Artifact>) -> Result<PathBuf, String> {
            let task = TaskId::new(task);
            let record =
                crate::TaskRecord::with_id_only(&task, "", platformd_core::domain::Timestamp::default());
            let launch = TaskLaunch { fetch, ..record.launch };
            let fetched = self.fetcher.fetch(&launch, &CancellationToken::new()).await;
            let dir = task_dir(&self.fetcher.tasks, &task).unwrap();
            assert_eq!(dir.exists(), fetched.is_ok());
            fetched.map(|()| dir.join(task_dir::SANDBOX)).map_err(|error| error.to_string())
        }
    }

    fn artifact(uri: String) -> Artifact {
        Artifact::of_uri(uri)
    }

    #[tokio::test]
    async fn downloads_files_with_mode_and_path() {
        let (url, _) = serve(b"#!/bin/sh\nexit 0\n");
        let test_fetcher = TestFetcher::new();
        let script = Artifact {
            executable: true,
            dest_path: Some("bin/run".into()),
            ..artifact(format!("{url}/run.sh?token=a"))
        };
        let sandbox =
            test_fetcher.fetch("a", vec![script, artifact(format!("{url}/notes.txt"))]).await.unwrap();
        // The script cannot be executed while a fork of another test still has it open for writing.
        assert_eq!(fs::read(sandbox.join("bin/run")).unwrap(), b"#!/bin/sh\nexit 0\n");
        assert_eq!(fs::metadata(sandbox.join("bin/run")).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::metadata(sandbox.join("notes.txt")).unwrap().permissions().mode() & 0o777, 0o644);
    }

    #[tokio::test]
    async fn extracts_archives_from_allowed_directories() {
        let test_fetcher = TestFetcher::new();
        let allowed = test_fetcher.dir.path().canonicalize().unwrap().join("allowed");
        fs::write(allowed.join("page"), "hello").unwrap();
        let archive = allowed.join("site.tar.gz");
        run(Command::new("tar").arg("-czf").arg(&archive).arg("-C").arg(&allowed).arg("page")).unwrap();
        let uri = format!("file://{}", archive.display());
        let sandbox = test_fetcher.fetch("a", vec![artifact(uri.clone())]).await.unwrap();
        assert_eq!(fs::read_to_string(sandbox.join("page")).unwrap(), "hello");
        let whole = Artifact { extract: false, ..artifact(uri) };
        assert!(!test_fetcher.fetch("b", vec![whole]).await.unwrap().join("page").exists());
        let refused = test_fetcher.fetch("c", vec![artifact("/etc/passwd".into())]).await.unwrap_err();
        assert!(refused.contains("--allow host-volumes=/etc/passwd"), "{refused}");
        std::os::unix::fs::symlink("/etc/passwd", allowed.join("link")).unwrap();
        let link = artifact(allowed.join("link").display().to_string());
        assert!(test_fetcher.fetch("d", vec![link]).await.is_err(), "a link leads out of the directory");
    }

    #[tokio::test]
    async fn downloads_cached_artifact_once() {
        let (url, requests) = serve(b"data");
        let test_fetcher = TestFetcher::new();
        for task in ["a", "b"] {
            let cached = Artifact { cache: true, ..artifact(format!("{url}/data")) };
            let sandbox = test_fetcher.fetch(task, vec![cached]).await.unwrap();
            assert_eq!(fs::read(sandbox.join("data")).unwrap(), b"data");
        }
        assert_eq!(requests.load(Ordering::SeqCst), 1);
        evict(&test_fetcher.fetcher.cache, 4);
        assert_eq!(fs::read_dir(&test_fetcher.fetcher.cache).unwrap().count(), 1);
        evict(&test_fetcher.fetcher.cache, 3);
        assert_eq!(fs::read_dir(&test_fetcher.fetcher.cache).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn downloads_cached_archive_again_if_it_cannot_be_extracted() {
        let (fixture, (url, requests)) = (TestFetcher::new(), serve(b"<html>maintenance</html>"));
        for task in ["a", "b"] {
            let archive = Artifact { cache: true, ..artifact(format!("{url}/app.tgz")) };
            fixture.fetch(task, vec![archive]).await.unwrap_err();
        }
        assert_eq!(requests.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn reports_failed_download_like_mesos_without_credentials() {
        let (url, _) = serve(b"");
        let uri = format!("{}/missing?token=secret", url.replace("http://", "http://user:password@"));
        let error = TestFetcher::new().fetch("a", vec![artifact(uri)]).await.unwrap_err();
        assert!(error.starts_with("Failed to fetch all URIs for container 'a': "), "{error}");
        assert!(error.contains("404") && !error.contains("secret") && !error.contains("password"), "{error}");
    }

    #[tokio::test]
    async fn writes_nothing_through_links_of_earlier_archive() {
        let (test_fetcher, outside) = (TestFetcher::new(), tempfile::tempdir().unwrap());
        let script = format!("ln -s {0} dir; ln -s {0}/new file; tar -cf $0 .", outside.path().display());
        let links = test_fetcher.create("links.tar", &script);
        let file = test_fetcher.create("file", "echo a > $0");
        for (task, second, is_accepted) in [
            ("a", Artifact { dest_path: Some("dir/new".into()), ..file.clone() }, false),
            ("b", test_fetcher.create("b.tar", "mkdir dir; touch dir/new; tar -cf $0 dir/new"), false),
            ("c", test_fetcher.create("file.gz", "echo a | gzip > $0"), true),
            ("d", Artifact { cache: true, ..file.clone() }, true),
            ("e", file, true),
        ] {
            let fetched = test_fetcher.fetch(task, vec![links.clone(), second]).await;
            assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0, "{task}");
            let content = fetched.map(|sandbox| fs::read_to_string(sandbox.join("file")).unwrap());
            assert_eq!(content.as_deref().ok(), is_accepted.then_some("a\n"), "{task}: {content:?}");
        }
    }

    #[tokio::test]
    async fn merges_archives_without_setuid_bits_and_special_files() {
        let test_fetcher = TestFetcher::new();
        let first =
            test_fetcher.create("a.tar", "mkdir -m 700 bin; touch bin/a; chmod 4700 bin/a; tar -cf $0 .");
        let second = test_fetcher.create("b.tar", "mkdir bin; ln -s a bin/b; tar -cf $0 .");
        let sandbox = test_fetcher.fetch("a", vec![first, second]).await.unwrap();
        for path in ["bin", "bin/b"] {
            assert_eq!(sandbox.join(path).metadata().unwrap().permissions().mode() & 0o7777, 0o700, "{path}");
        }
        let pipe = test_fetcher.create("c.tar", "mkfifo pipe; tar -cf $0 .");
        assert!(test_fetcher.fetch("b", vec![pipe]).await.unwrap_err().contains("is a device or a pipe"));
    }
}
