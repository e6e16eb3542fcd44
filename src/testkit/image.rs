//! Builds small Docker images for tests without a registry.
//!
//! An image contains some programs of the host, and `/probe` (`probe.c`) as its entrypoint. It has the user `app`, and
//! its `/init` is the shell. Building needs `docker`, `cc`, `tar` and `timeout`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

const PROBE: &str = include_str!("probe.c");
const PROGRAMS: [&str; 7] =
    ["/bin/sh", "/bin/mkdir", "/bin/chmod", "/bin/sleep", "/bin/cat", "/usr/bin/env", "/usr/bin/tail"];
const PASSWD: &str = "root:x:0:0::/:/bin/sh\napp:x:1002:1003::/:/bin/sh\n";
/// Port of the HTTP server that the image runs by default.
pub const PORT: u16 = 8080;
/// Limit of one `docker` command, unless the variable of this name sets another.
const DOCKER_SECONDS_MAX: &str = "120";
/// Exit status of `timeout` if the time is up.
const TIMED_OUT: i32 = 124;

/// Set once a command has timed out. Later ones then fail at once, so that not every test waits in turn.
static HAS_HUNG: AtomicBool = AtomicBool::new(false);

/// Removes the image when dropped.
#[derive(Debug)]
pub struct TestImage {
    name: String,
}

static IMAGES: Mutex<BTreeMap<String, Weak<TestImage>>> = Mutex::new(BTreeMap::new());

impl TestImage {
    /// An image whose HTTP server responds with `version`. Tests in one process share it. Returns `None`
    /// without a Docker engine.
    ///
    /// # Panics
    /// If the image cannot be built, or if there is no engine and `CI` is set.
    pub fn shared(version: &str) -> Option<Arc<Self>> {
        if !has_docker() {
            return None;
        }
        let mut images = IMAGES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(image) = images.get(version).and_then(Weak::upgrade) {
            return Some(image);
        }
        let name = format!("platformd-test-{}:{version}", std::process::id());
        build(&name, version, None);
        let image = Arc::new(Self { name });
        images.insert(version.to_owned(), Arc::downgrade(&image));
        Some(image)
    }

    /// An image that also contains `program`, in `/bin`. Returns `None` without a Docker engine.
    ///
    /// # Panics
    /// As [`TestImage::shared`].
    pub fn with_program(version: &str, program: &Path) -> Option<Self> {
        let name = format!("platformd-test-{}:{version}", std::process::id());
        has_docker().then(|| {
            build(&name, version, Some(program));
            Self { name }
        })
    }

    /// An image with further instructions of a Dockerfile, such as `USER 1001`. Returns `None` without a Docker engine.
    ///
    /// # Panics
    /// As [`TestImage::shared`].
    pub fn with_instructions(version: &str, instructions: &[&str]) -> Option<Self> {
        let name = format!("platformd-test-{}:{version}", std::process::id());
        has_docker().then(|| {
            build(&name, version, None);
            let image = Self { name };
            assert_eq!(extend(&image.name, instructions), Ok(()), "test image {}", image.name);
            image
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for TestImage {
    fn drop(&mut self) {
        // The lock keeps `shared` from building an image during the removal.
        let _images = IMAGES.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = docker(&["rmi", "--force", &self.name]);
    }
}

/// Whether a Docker engine is available. Reports a missing one as `NOT RUN`.
///
/// # Panics
/// If it hangs, or if there is none and `CI` is set.
pub fn has_docker() -> bool {
    static HAS_DOCKER: OnceLock<bool> = OnceLock::new();
    let has_docker = *HAS_DOCKER.get_or_init(|| {
        // An engine whose networking is deadlocked still answers `docker version`.
        let has_docker = docker(&["info"]).is_ok();
        if !has_docker && !HAS_HUNG.load(Ordering::Relaxed) {
            assert!(std::env::var_os("CI").is_none(), "no Docker engine, which CI requires");
            super::not_run("tests with Docker", "no Docker engine available");
        }
        has_docker
    });
    assert!(!HAS_HUNG.load(Ordering::Relaxed), "{}", describe_hang());
    has_docker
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
    let root = std::env::temp_dir().join(format!("{}-root", name.replace(':', "-")));
    let outcome = fill(&root, version, program).and_then(|()| import(&root, name));
    let _ = std::fs::remove_dir_all(&root);
    assert_eq!(outcome, Ok(()), "test image {name}");
}

fn fill(root: &Path, version: &str, program: Option<&Path>) -> Result<(), String> {
    for dir in ["bin", "tmp", "dev", "proc", "etc"] {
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
    let output = Command::new("ldd").arg(program).output().map_err(|error| format!("ldd: {error}"))?;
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
    let changes = ["--change", "ENTRYPOINT [\"/probe\"]", "--change", &serve, "--change", "ENV PATH=/bin"];
    let imported = run_docker(|command| command.arg("import").args(changes).args(["-", name]).stdin(archive));
    tar.wait().map_err(|error| error.to_string())?;
    imported.map(drop)
}

/// `docker import` does not know all instructions.
fn extend(name: &str, instructions: &[&str]) -> Result<(), String> {
    let context = std::env::temp_dir().join(format!("{}-context", name.replace(':', "-")));
    let write = || {
        std::fs::create_dir_all(&context)?;
        std::fs::write(context.join("Dockerfile"), format!("FROM {name}\n{}\n", instructions.join("\n")))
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
