//! Background tasks and random numbers. In the simulator, both are determined by the seed.

use std::future::Future;

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

#[cfg(feature = "sim")]
type Simulated = openraft_rt::deterministic_rng::DeterministicRng<openraft_rt_tokio::TokioRuntime>;

/// In the simulator, the random numbers of the task are derived from those of its parent.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(Box::pin(inherit_rng(future)))
}

/// tokio's code for a task is compiled for each type of future, so all futures with one output share a type.
#[expect(clippy::disallowed_methods, reason = "other code spawns through this function")]
fn spawn_boxed<T: Send + 'static>(future: BoxFuture<'static, T>) -> JoinHandle<T> {
    tokio::spawn(future)
}

/// Has an effect only in the simulator. Needed for futures that are not spawned through [`spawn`], such as
/// those of a `JoinSet`.
#[cfg(not(feature = "sim"))]
pub fn inherit_rng<F: Future>(future: F) -> impl Future<Output = F::Output> {
    future
}

/// Derives the random numbers of `future` from those of the caller. Needed for futures that are not spawned
/// through [`spawn`], such as those of a `JoinSet`.
#[cfg(feature = "sim")]
pub fn inherit_rng<F: Future>(future: F) -> impl Future<Output = F::Output> {
    Simulated::scope(random_u64(), future)
}

/// Runs `work`, which may block or compute for long, on a separate thread.
#[cfg(not(feature = "sim"))]
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + Send {
    blocking_boxed(Box::new(work))
}

/// Boxed for the same reason as in [`spawn_boxed`].
#[cfg(not(feature = "sim"))]
async fn blocking_boxed<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await, // The runtime is shutting down.
    }
}

/// Runs `work` in place, since the simulator has one thread.
#[cfg(feature = "sim")]
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    work()
}

/// A cryptographically secure random number.
#[cfg(not(feature = "sim"))]
pub fn random_u64() -> u64 {
    rand::random()
}

/// The next number derived from the seed. Panics outside a simulated host.
#[cfg(feature = "sim")]
pub fn random_u64() -> u64 {
    use openraft_rt::AsyncRuntime as _;
    use rand::Rng as _;
    Simulated::thread_rng().next_u64()
}

/// A random UUID (version 4).
pub fn random_uuid() -> uuid::Uuid {
    let bits = (u128::from(random_u64()) << 64) | u128::from(random_u64());
    uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
}

/// A UUID (version 7) that sorts by `order`, which counts 4,096 steps per millisecond. Rows created in sequence
/// are therefore adjacent in tables sorted by id.
pub fn ordered_uuid(order: u64) -> uuid::Uuid {
    let [_, _, _, _, _, _, high, low] = (order & 0xfff).to_be_bytes();
    let [a, b, c, d, e, f, g, h] = random_u64().to_be_bytes();
    uuid::Builder::from_unix_timestamp_millis(order >> 12, &[high, low, a, b, c, d, e, f, g, h]).into_uuid()
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[test]
    fn generates_unique_time_ordered_uuids() {
        let order = 1_700_000_000_000 << 12;
        let texts: Vec<String> =
            (0..10_000).map(|step| ordered_uuid(order + step / 2).hyphenated().to_string()).collect();
        let mut pairs = texts
            .chunks(2)
            .map(|pair| pair.iter().max().unwrap().clone())
            .zip(texts.chunks(2).skip(1).map(|pair| pair.iter().min().unwrap().clone()));
        assert!(pairs.all(|(before, after)| before < after));
        assert_eq!(texts.iter().collect::<std::collections::BTreeSet<_>>().len(), texts.len());
        assert_eq!(ordered_uuid(order).get_version_num(), 7);
    }
}
