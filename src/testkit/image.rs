//! Builds small Docker images for tests without a registry.
//!
//! An image contains some programs of the host, and `/probe` (`probe.c`) as its entrypoint. It has the user `app`, and
//! its `/init` is the shell. Building needs `docker`, `cc`, `tar` and `timeout`.
//!
//! The tag of a shared image starts with a digest of its content, and the image stays for later runs. All other tags of
//! the repository are removed when a test process starts while no other one runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::Mutex;

use super::not_run::{is_collected, test_not_run};

const REPOSITORY: &str = "platformd-test";
const PROBE: &str = include_str!("probe.c");
const PROGRAMS: [&str; 7] =
    ["/bin/sh", "/bin/mkdir", "/bin/chmod", "/bin/sleep", "/bin/cat", "/usr/bin/env", "/usr/bin/tail"];
const PASSWD: &str = "root:x:0:0::/:/bin/sh\napp:x:1002:1003::/:/bin/sh\n";
/// Instructions for `docker import`, apart from the command.
const CHANGES: [&str; 2] = ["ENTRYPOINT [\"/probe\"]", "ENV PATH=/bin"];
const DIRECTORIES: [&str; 5] = ["bin", "tmp", "dev", "proc", "etc"];
/// Raise this when `fill` or `import` change an image in a way that the constants here do not show.
const REVISION: u32 = 1;
/// Port of the HTTP server that the image runs by default.
pub const PORT: u16 = 8080;
/// Limit of one `docker` command, unless the variable of this name sets another.
const DOCKER_SECONDS_MAX: &str = "120";
/// Exit status of `timeout` if the time is up.
const TIMED_OUT: i32 = 124;

/// Set once a command has timed out. Later ones then fail at once, so that not every test waits in turn.
static HAS_HUNG: AtomicBool = AtomicBool::new(false);

/// Removes the image when dropped, unless it is shared.
#[derive(Debug)]
pub struct TestImage {
    name: String,
}

/// The shared images by version. They are never dropped.
static IMAGES: Mutex<BTreeMap<String, Arc<TestImage>>> = Mutex::new(BTreeMap::new());

impl TestImage {
    /// An image whose HTTP server responds with `version`. All tests share it, so none may change or remove it. Each
    /// version is another image; use `v1` unless a test needs two. Returns `None` without a Docker engine.
    ///
    /// # Panics
    /// If the build fails, and as [`has_docker`].
    pub fn shared(version: &str) -> Option<Arc<Self>> {
        if !can_build() {
            return None;
        }
        let mut images = IMAGES.lock();
        let image = images.entry(version.to_owned()).or_insert_with(|| {
            let name = format!("{REPOSITORY}:{}-{version}", claim_repository());
            // Another process must not move the tag to an image of its own.
            let building = lock_file("build");
            building.lock().unwrap();
            if docker(&["image", "inspect", &name]).is_err() {
                build(&name, version, None);
            }
            Arc::new(Self { name })
        });
        Some(Arc::clone(image))
    }

    /// An image that also contains `program`, in `/bin`. Returns `None` without a Docker engine.
    ///
    /// # Panics
    /// As [`TestImage::shared`].
    pub fn with_program(version: &str, program: &Path) -> Option<Self> {
        can_build().then(|| {
            let name = private_name(version);
            build(&name, version, Some(program));
            Self { name }
        })
    }

    /// The shared image `v1` with further instructions of a Dockerfile, such as `USER 1001`. No other test may use the
    /// same `tag`. Returns `None` without a Docker engine.
    ///
    /// # Panics
    /// As [`TestImage::shared`].
    pub fn with_instructions(tag: &str, instructions: &[&str]) -> Option<Self> {
        let base = Self::shared("v1")?;
        let image = Self { name: private_name(tag) };
        assert_eq!(extend(&base.name, &image.name, instructions), Ok(()), "test image {}", image.name);
        Some(image)
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for TestImage {
    fn drop(&mut self) {
        let _ = docker(&["rmi", "--force", &self.name]);
    }
}

/// The name of an image that only this process uses.
fn private_name(tag: &str) -> String {
    claim_repository();
    format!("{REPOSITORY}:process-{}-{tag}", std::process::id())
}

/// Keeps other processes from removing images until this one ends. If there are none, first removes the images with other
/// content, and those that killed processes have left. Returns the digest of the current content.
fn claim_repository() -> &'static str {
    static CLAIM: OnceLock<(String, File)> = OnceLock::new();
    let (digest, _lock) = CLAIM.get_or_init(|| {
        let (digest, lock) = (content_digest(), lock_file("use"));
        if lock.try_lock().is_ok() {
            let tags = docker(&["images", "--format", "{{.Tag}}", REPOSITORY]).unwrap_or_default();
            for tag in tags.lines().filter(|tag| !tag.starts_with(&digest)) {
                let _ = docker(&["rmi", &format!("{REPOSITORY}:{tag}")]);
            }
            lock.unlock().unwrap();
        }
        lock.lock_shared().unwrap();
        (digest, lock)
    });
    digest
}

/// A file that the test processes of all users can lock.
fn lock_file(purpose: &str) -> File {
    let path = std::env::temp_dir().join(format!("{REPOSITORY}-image-{purpose}.lock"));
    File::open(&path).or_else(|_| File::create(&path)).unwrap()
}

/// Covers all that a shared image is made of, apart from its version.
fn content_digest() -> String {
    let mut hasher = DefaultHasher::new();
    (REVISION, PROBE, PASSWD, PORT, CHANGES, DIRECTORIES).hash(&mut hasher);
    let mut files = BTreeSet::new();
    for program in PROGRAMS.map(PathBuf::from) {
        files.extend(libraries(&program).unwrap());
        files.insert(program);
    }
    for file in files {
        (&file, std::fs::read(&file).unwrap()).hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

/// Whether a Docker engine is available. If not, reports the calling test as `NOT RUN`.
///
/// # Panics
/// If it hangs, or if there is none with `CI=true` outside `.ci/test`, where nothing would check the report.
pub fn has_docker() -> bool {
    static HAS_DOCKER: OnceLock<bool> = OnceLock::new();
    // An engine whose networking is deadlocked still answers `docker version`.
    let has_docker = *HAS_DOCKER.get_or_init(|| docker(&["info"]).is_ok());
    assert!(!HAS_HUNG.load(Ordering::Relaxed), "{}", describe_hang());
    if !has_docker {
        let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
        assert!(!is_ci || is_collected(), "no Docker engine, which CI requires");
        test_not_run("no Docker engine available");
    }
    has_docker
}

/// Whether images can be built. If not, reports the calling test as `NOT RUN`.
fn can_build() -> bool {
    static HAS_STATIC_LIBC: LazyLock<bool> = LazyLock::new(|| {
        // The compiler prints the bare name of a file that it does not find.
        let found = Command::new("cc").arg("-print-file-name=libc.a").output();
        found.is_ok_and(|output| output.stdout.starts_with(b"/"))
    });
    if !has_docker() {
        return false;
    }
    if !*HAS_STATIC_LIBC {
        test_not_run("the static C library (libc.a) is not installed");
    }
    *HAS_STATIC_LIBC
}

/// The socket that the `docker` command uses. `DOCKER_HOST` lets the tests run with another engine, such as Podman.
pub fn socket() -> String {
    let chosen =
        std::env::var("DOCKER_HOST").ok().and_then(|host| Some(host.strip_prefix("unix://")?.to_owned()));
    chosen.unwrap_or_else(|| "/var/run/docker.sock".to_owned())
}

pub fn is_podman() -> bool {
    docker(&["version", "--format", "{{json .Server.Components}}"])
        .is_ok_and(|names| names.contains("Podman"))
}

/// Runs the `docker` command and returns its standard output.
///
/// # Errors
/// Its standard error, or that the engine hangs.
pub fn docker(arguments: &[&str]) -> Result<String, String> {
    run_docker(|command| command.args(arguments))
}

fn run_docker(prepare: impl FnOnce(&mut Command) -> &mut Command) -> Result<String, String> {
    if HAS_HUNG.load(Ordering::Relaxed) {
        return Err(describe_hang());
    }
    let mut command = Command::new("timeout");
    command.args(["--foreground", &docker_seconds_max(), "docker"]);
    let output = prepare(&mut command).output().map_err(|error| format!("timeout: {error}"))?;
    if output.status.code() == Some(TIMED_OUT) {
        HAS_HUNG.store(true, Ordering::Relaxed);
        return Err(describe_hang());
    }
    output_text(&output)
}

fn docker_seconds_max() -> String {
    std::env::var("DOCKER_SECONDS_MAX").unwrap_or_else(|_| DOCKER_SECONDS_MAX.to_owned())
}

fn describe_hang() -> String {
    format!("Docker did not answer within {} s; restart the engine", docker_seconds_max())
}

/// Removes all containers of an agent, including running ones.
pub fn remove_containers_of(agent: &str) {
    let filter = format!("label=platformd.agent={agent}");
    let ids = docker(&["ps", "--all", "--quiet", "--filter", &filter]).unwrap_or_default();
    let ids: Vec<&str> = ids.split_whitespace().collect();
    if !ids.is_empty() {
        let _ = docker(&[&["rm", "--force", "--volumes"], ids.as_slice()].concat());
    }
}

fn build(name: &str, version: &str, program: Option<&Path>) {
    let root = std::env::temp_dir().join(format!("{}-root-{}", name.replace(':', "-"), std::process::id()));
    let outcome = fill(&root, version, program).and_then(|()| import(&root, name));
    let _ = std::fs::remove_dir_all(&root);
    assert_eq!(outcome, Ok(()), "test image {name}");
}

fn fill(root: &Path, version: &str, program: Option<&Path>) -> Result<(), String> {
    for dir in DIRECTORIES {
        std::fs::create_dir_all(root.join(dir)).map_err(|error| error.to_string())?;
    }
    std::fs::write(root.join("version"), version).map_err(|error| error.to_string())?;
    std::fs::write(root.join("etc/passwd"), PASSWD).map_err(|error| error.to_string())?;
    std::os::unix::fs::symlink("bin/sh", root.join("init")).map_err(|error| error.to_string())?;
    let source = root.join("tmp/probe.c");
    std::fs::write(&source, PROBE).map_err(|error| error.to_string())?;
    let compiled =
        Command::new("cc").args(["-static", "-Os", "-o"]).arg(root.join("probe")).arg(&source).output();
    output_text(&compiled.map_err(|error| format!("cc: {error}"))?)?;
    std::fs::remove_file(source).map_err(|error| error.to_string())?;
    for program in PROGRAMS.map(Path::new).into_iter().chain(program) {
        let file = program.file_name().unwrap_or_default();
        copy(program, &root.join("bin").join(file))?;
        for library in libraries(program)? {
            copy(&library, &root.join(library.strip_prefix("/").unwrap_or(&library)))?;
        }
    }
    Ok(())
}

/// Paths of the shared libraries that a program loads.
fn libraries(program: &Path) -> Result<Vec<PathBuf>, String> {
    // The library that `.ci/stress` preloads is no part of an image.
    let output = Command::new("ldd").arg(program).env_remove("LD_PRELOAD").output();
    let output = output.map_err(|error| format!("ldd: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect())
}

fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let copy = || {
        to.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::copy(from, to).map(drop)
    };
    copy().map_err(|error: std::io::Error| format!("copy {}: {error}", from.display()))
}

fn import(root: &Path, name: &str) -> Result<(), String> {
    let mut tar = Command::new("tar")
        .args(["--create", "--owner=0", "--group=0", "--directory"])
        .arg(root)
        .arg(".")
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| format!("tar: {error}"))?;
    let archive = tar.stdout.take().ok_or("tar has no output")?;
    let serve = format!("CMD [\"serve\", \"{PORT}\"]");
    let changes = CHANGES.into_iter().chain([serve.as_str()]).flat_map(|change| ["--change", change]);
    let imported = run_docker(|command| command.arg("import").args(changes).args(["-", name]).stdin(archive));
    tar.wait().map_err(|error| error.to_string())?;
    imported.map(drop)
}

/// `docker import` does not know all instructions.
fn extend(base: &str, name: &str, instructions: &[&str]) -> Result<(), String> {
    let context = std::env::temp_dir().join(format!("{}-context", name.replace(':', "-")));
    let write = || {
        std::fs::create_dir_all(&context)?;
        // Agents use the engine's smallest image to delete files. The copy keeps that from being one that a test removes.
        let dockerfile = format!("FROM {base}\nCOPY Dockerfile /\n{}\n", instructions.join("\n"));
        std::fs::write(context.join("Dockerfile"), dockerfile)
    };
    let arguments = ["build", "--quiet", "--tag", name];
    let built = write().map_err(|error| error.to_string()).and_then(|()| {
        run_docker(|command| command.args(arguments).arg(&context).env("DOCKER_BUILDKIT", "0"))
    });
    let _ = std::fs::remove_dir_all(&context);
    built.map(drop)
}

fn output_text(output: &Output) -> Result<String, String> {
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
