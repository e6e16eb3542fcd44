//! Connects clients to the main process of interactive runs, and stops such a run when it has no client.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{AttachContainerOptionsBuilder, ResizeContainerTTYOptionsBuilder};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ContainerInfo;
use super::command::command_output;
use super::engine::{CallError, Engine, QUERY_TIMEOUT, within};
use crate::driver::DriverError;
use crate::driver::command::{CommandControl, RunningCommand};
use platformd_core::protocol::{ExecRequest, TerminalSize};

const LABEL_CONSOLE: &str = "platformd.console";
const WITHOUT_CLIENT_MAX: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interactive shells ignore TERM.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// By container. Each client holds a reference.
static CLIENTS: Mutex<BTreeMap<String, Weak<()>>> = Mutex::new(BTreeMap::new());

fn clients<T>(change: impl FnOnce(&mut BTreeMap<String, Weak<()>>) -> T) -> T {
    let mut clients = CLIENTS.lock();
    clients.retain(|_, client| client.strong_count() > 0);
    change(&mut clients)
}

/// The end of the first client's input is the end of the process' input, unless it has a terminal.
pub(super) fn open_input(body: &mut ContainerCreateBody) {
    (body.open_stdin, body.stdin_once, body.attach_stdin) = (Some(true), Some(true), Some(true));
    body.labels.get_or_insert_default().insert(LABEL_CONSOLE.to_owned(), "true".to_owned());
}

pub(super) fn has_console(container: &ContainerInfo) -> bool {
    let labels = container.inspect.config.as_ref().and_then(|config| config.labels.as_ref());
    labels.is_some_and(|labels| labels.contains_key(LABEL_CONSOLE))
}

/// As [`Engine::wait`], and stops the container when `last_client` is too long ago.
pub(super) async fn wait(engine: &Engine, id: &str, last_client: &mut Instant) -> Result<(), CallError> {
    let stop_when_idle = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            if clients(|clients| clients.contains_key(id)) {
                *last_client = Instant::now();
            } else if last_client.elapsed() >= WITHOUT_CLIENT_MAX {
                tracing::info!(container = id, "stopping an interactive run that has no client");
                return engine.stop(id, STOP_GRACE).await;
            }
        }
    };
    let (Either::Left((result, _)) | Either::Right((result, _))) =
        select(engine.wait(id).boxed(), stop_when_idle.boxed()).await;
    result
}

/// The output starts with what the process has written before.
pub(super) async fn attach(
    engine: Engine,
    container: ContainerInfo,
    request: &ExecRequest,
) -> Result<RunningCommand, DriverError> {
    if !has_console(&container) {
        return Err(DriverError::Failed("the command is empty".to_owned()));
    }
    let options = AttachContainerOptionsBuilder::default().stream(true).logs(true);
    let options = options.stdin(request.has_input).stdout(true).stderr(true).build();
    let attaching = async {
        within(QUERY_TIMEOUT, engine.docker()?.attach_container(&container.id, Some(options))).await
    };
    let streams =
        attaching.await.map_err(|error| error.into_driver_error("cannot attach to the container"))?;
    let client = clients(|clients| {
        let client = clients.get(&container.id).and_then(Weak::upgrade).unwrap_or_default();
        clients.insert(container.id.clone(), Arc::downgrade(&client));
        client
    });
    let control = Control { engine, id: container.id, _client: client };
    if let Some(size) = request.terminal {
        control.resize(size).await;
    }
    Ok(RunningCommand {
        input: request.has_input.then(|| Box::new(streams.input) as Box<_>),
        output: command_output(streams.output),
        control: Box::new(control),
    })
}

struct Control {
    engine: Engine,
    id: String,
    _client: Arc<()>,
}

impl CommandControl for Control {
    fn resize(&self, size: TerminalSize) -> BoxFuture<'_, ()> {
        let options = ResizeContainerTTYOptionsBuilder::default().h(size.rows.into()).w(size.columns.into());
        async move {
            let Ok(docker) = self.engine.docker() else { return };
            if let Err(error) =
                within(QUERY_TIMEOUT, docker.resize_container_tty(&self.id, options.build())).await
            {
                tracing::debug!(?error, "failed to resize the terminal of a container");
            }
        }
        .boxed()
    }

    fn wait(&self) -> BoxFuture<'_, Result<i32, DriverError>> {
        async {
            let ended = async {
                self.engine.wait(&self.id).await?;
                self.engine.inspect(&self.id).await
            };
            let found = ended.await.map_err(|error| error.into_driver_error("cannot read the exit code"))?;
            let state = found.inspect.state.filter(|state| state.running != Some(true));
            let code = state.and_then(|state| i32::try_from(state.exit_code?).ok());
            code.ok_or_else(|| DriverError::Failed("the engine reports no exit code".to_owned()))
        }
        .boxed()
    }

    /// The run outlives its client for [`WITHOUT_CLIENT_MAX`].
    fn kill(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }
}
