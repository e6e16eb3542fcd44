//! Shows that something waits for no timer, although it uses real sockets.

use std::sync::mpsc;

use crate::spawned::DEADLINE;

/// Awaits `work` while the clock stands still. Panics if it does not end, for example because it waits for a timer.
pub async fn without_time_passing<T>(work: impl Future<Output = T>) -> T {
    tokio::time::pause();
    // A paused clock does not jump to the next timer while a blocking task runs.
    let (done, is_done) = mpsc::channel::<()>();
    let mut guard = tokio::task::spawn_blocking(move || is_done.recv_timeout(DEADLINE));
    let output = tokio::select! {
        output = work => output,
        _ = &mut guard => panic!("it does not end while the clock stands still"),
    };
    tokio::time::resume();
    drop(done);
    output
}
