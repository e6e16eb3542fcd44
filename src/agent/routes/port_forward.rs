//! Connects a client of `platformd port-forward` to a port of a task. The connection acts as a command that copies bytes.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use crate::core::record::TaskRecord;
use crate::core::task_network::TaskNetwork;
use crate::driver::command::{CommandControl, RunningCommand};
use crate::driver::{DriverError, TaskDriver};
use platformd_base::env::net::TcpStream;
use platformd_core::domain::PortBinding;
use platformd_core::protocol::{ExecOutput, TerminalSize};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 64 << 10;

/// The output starts with an empty chunk, which tells the client that the task has accepted the connection.
pub(super) async fn connect(
    driver: &dyn TaskDriver,
    record: &TaskRecord,
    port: u16,
) -> Result<RunningCommand, String> {
    let mut result =
        Err(format!("the agent cannot reach the container's network, and port {port} is not published"));
    for (host, number) in addresses(driver, record, port).await? {
        result = match timeout(CONNECT_TIMEOUT, TcpStream::connect((host.as_str(), number))).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => {
                Err(format!("{error}; the app must listen on port {port}, and not only on 127.0.0.1"))
            }
            Err(_) => Err(format!("port {port} did not answer within {} s", CONNECT_TIMEOUT.as_secs())),
        };
        if result.is_ok() {
            break;
        }
    }
    let stream = result?;
    let _best_effort = stream.set_nodelay(true);
    let (reader, writer) = tokio::io::split(stream);
    let chunks = stream::try_unfold(reader, |mut reader| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let size = reader.read_buf(&mut chunk).await?;
        Ok((size > 0).then_some((ExecOutput::Stdout(chunk), reader)))
    });
    let output = stream::iter([Ok(ExecOutput::Stdout(Vec::new()))]).chain(chunks).boxed();
    Ok(RunningCommand { input: Some(Box::new(writer)), output, control: Box::new(Socket) })
}

/// Only admins may access a task on the host's network, and they could run a command that connects to any port there.
async fn addresses(
    driver: &dyn TaskDriver,
    record: &TaskRecord,
    port: u16,
) -> Result<Vec<(String, u16)>, String> {
    let network = TaskNetwork::of(record);
    let on_host = |port: u16| {
        let hosts =
            [Ipv4Addr::LOCALHOST.to_string()].into_iter().chain(record.launch.env.get("HOST").cloned());
        // An isolated task must not choose the host with a variable.
        hosts.take(if network.is_isolated { 1 } else { 2 }).map(|host| (host, port)).collect()
    };
    if !network.is_isolated {
        return Ok(on_host(port));
    }
    let own = driver.addresses(&network.handle).await.map_err(|error| error.to_string())?;
    if !own.is_empty() {
        return Ok(own.iter().map(|address| (address.to_string(), port)).collect());
    }
    Ok(PortBinding::find(&network.ports, port, true).map(|binding| on_host(binding.host)).unwrap_or_default())
}

/// Dropping both halves closes the connection.
struct Socket;

impl CommandControl for Socket {
    fn resize(&self, _size: TerminalSize) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    fn wait(&self) -> BoxFuture<'_, Result<i32, DriverError>> {
        std::future::ready(Ok(0)).boxed()
    }

    fn kill(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }
}
