//! Handles SIGTERM and SIGINT from the start of the process.
//!
//! The first signal requests a clean stop, even if the process is still starting. A second one exits at once.

use std::io;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cli::{ExitError, exit_code};

/// Signals this soon after the first one count as the same request: GNU `timeout` signals the process and its
/// group, and a supervisor and a terminal may both forward a signal.
const REPEAT_WINDOW: Duration = Duration::from_millis(500);

/// A request to stop the process. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Stop(pub(super) CancellationToken);

impl Stop {
    /// Installs the signal handlers.
    pub fn install() -> Result<Self, ExitError> {
        Self::listen().map_err(|error| {
            let text =
                format!("cannot handle signals: {error}; raise the limits of processes and open files");
            ExitError::new(exit_code::FAILED, text)
        })
    }

    fn listen() -> io::Result<Self> {
        // A thread of its own, so that a second signal works even if everything else hangs.
        let runtime = Builder::new_current_thread().enable_io().build()?;
        // Tokio installs a handler before it records what the handler does, and loses a signal that arrives in between.
        let (mut term, mut interrupt) = crate::env::process::with_stop_signals_held(|| {
            let _guard = runtime.enter();
            io::Result::Ok((signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?))
        })?;
        let stop = Self(CancellationToken::new());
        let requested = stop.0.clone();
        let handle_signals = async move {
            let mut first = None;
            loop {
                tokio::select! {
                    _ = term.recv() => {}
                    _ = interrupt.recv() => {}
                }
                if is_second_request(&mut first, Instant::now()) {
                    exit_now();
                }
                requested.cancel();
            }
        };
        let thread = std::thread::Builder::new().name("platformd-stop".to_owned());
        thread.spawn(move || runtime.block_on(handle_signals))?;
        Ok(stop)
    }

    /// For commands that end by themselves; signals keep their default effect.
    pub fn never() -> Self {
        Self(CancellationToken::new())
    }

    /// Waits until a stop is requested. Returns at once if that has happened.
    pub(super) async fn requested(&self) {
        self.0.cancelled().await;
    }
}

/// Whether a signal at `now` is a second request. Stores the time of the first one.
fn is_second_request(first: &mut Option<Instant>, now: Instant) -> bool {
    now.duration_since(*first.get_or_insert(now)) >= REPEAT_WINDOW
}

fn exit_now() -> ! {
    let text = "second signal: exited before everything had stopped; the next start finds running tasks";
    let _ = ExitError::new(exit_code::FAILED, text).report();
    std::process::exit(i32::from(exit_code::FAILED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn treats_rapid_signals_as_one_request() {
        let (mut first, start) = (None, Instant::now());
        assert!(!is_second_request(&mut first, start));
        assert!(!is_second_request(&mut first, start + Duration::from_millis(10)));
        assert!(!is_second_request(&mut first, start + REPEAT_WINDOW - Duration::from_millis(1)));
        assert!(is_second_request(&mut first, start + REPEAT_WINDOW));
    }
}
