//! The files that users write, read by the binary. Its master is the API over an in-memory store.

mod certificates;
mod deploy;
mod messages;
mod readers;
mod secrets;

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::api::test_api::TestApi;
use crate::spawned::platformd;

/// The text as editors and shells save it, each with a name.
fn saved_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let crlf = text.replace('\n', "\r\n");
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    vec![
        ("plain", text.into()),
        ("byte order mark", format!("\u{feff}{text}").into()),
        ("CRLF", crlf.clone().into()),
        ("CR", text.replace('\n', "\r").into()),
        ("trailing blanks", text.replace('\n', " \n").into()),
        ("empty lines", format!("\n\n{text}\n\n").into()),
        ("no final newline", text.trim_end().into()),
        ("UTF-16 LE", utf16(&format!("\u{feff}{crlf}"), u16::to_le_bytes)),
        ("UTF-16 BE", utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)),
    ]
}

struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Writes a private file, and returns its path.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.0.path().join(name);
        std::fs::write(&path, content).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

/// Exit code, and standard output followed by standard error.
#[derive(Debug)]
struct Ended(i32, String);

impl Ended {
    /// Returns the output.
    #[track_caller]
    fn expect(self, code: i32, parts: &[&str]) -> String {
        assert_eq!(self.0, code, "{}", self.1);
        parts.iter().for_each(|part| assert!(self.1.contains(part), "{part:?} is missing in:\n{}", self.1));
        self.1
    }
}

type Hook = Box<dyn FnOnce(Arc<TestApi>) -> BoxFuture<'static, ()> + Send>;

#[derive(Default)]
struct Traffic {
    requests: usize,
    /// Runs when the next write has arrived, before the API gets it.
    before_write: Option<Hook>,
}

struct Master {
    api: Arc<TestApi>,
    address: String,
    files: Files,
    traffic: Arc<Mutex<Traffic>>,
    _stop: DropGuard,
}

impl Master {
    async fn start() -> Self {
        let (api, traffic) = (Arc::new(TestApi::default()), Arc::new(Mutex::new(Traffic::default())));
        let shared = (Arc::clone(&api), Arc::clone(&traffic));
        let router = api.router.clone().layer(from_fn(move |request: Request, next: Next| {
            let (api, traffic) = shared.clone();
            async move {
                let hook = {
                    let mut traffic = traffic.lock().unwrap();
                    traffic.requests += 1;
                    traffic.before_write.take_if(|_| !request.method().is_safe())
                };
                if let Some(hook) = hook {
                    hook(api).await;
                }
                next.run(request).await
            }
        }));
        let (listener, stop) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), CancellationToken::new());
        let address = listener.local_addr().unwrap().to_string();
        platformd::env::spawn(platformd::api::serve(listener, router, 256, stop.clone()));
        Self { api, address, files: Files::new(), traffic, _stop: stop.drop_guard() }
    }

    /// Runs a command line in the directory of the files.
    async fn run(&self, line: &str, input: &str) -> Ended {
        let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
        command.env("PLATFORMD_URL", &self.address).current_dir(self.files.0.path()).stdin(Stdio::piped());
        let input = input.to_owned();
        let run = move || {
            let mut child = command.spawn().unwrap();
            child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
            child.wait_with_output().unwrap()
        };
        let output = tokio::task::spawn_blocking(run).await.unwrap();
        Ended(
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }

    /// Deploys the text, and lets the deployment succeed.
    async fn deploy(&self, text: &str) -> Ended {
        let ended = self.run("deploy --detach -", text).await;
        self.api.settle();
        ended
    }

    async fn app(&self, id: &str) -> Value {
        self.api.get(&format!("/v2/apps{id}")).await.expect_status(200).json()["app"].take()
    }

    fn ids(&self) -> Vec<String> {
        self.api.state().apps.iter().map(|(id, _)| id.to_string()).collect()
    }
}
