//! Limits the total memory for request bodies.
//!
//! When it is exhausted, the oldest incomplete body is evicted. Bodies that arrive slowly therefore cannot keep
//! others from being read.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::BODY_BYTES_MAX;

/// Memory for the bodies of all requests that this process receives.
const TOTAL_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Bodies up to this size are always accepted. The number of connections limits their total.
const SMALL_BYTES_MAX: usize = 16 * 1024;

static MEMORY: BodyMemory = BodyMemory { max: TOTAL_BYTES_MAX, usage: Mutex::new(Usage::new()) };

struct BodyMemory {
    max: usize,
    usage: Mutex<Usage>,
}

struct Usage {
    /// Includes complete bodies that are in use.
    bytes: usize,
    last_number: u64,
    /// Incomplete bodies, in the order in which they became larger than [`SMALL_BYTES_MAX`].
    incomplete: BTreeMap<u64, Incomplete>,
}

struct Incomplete {
    bytes: usize,
    evicted: Arc<Notify>,
}

impl Usage {
    const fn new() -> Self {
        Self { bytes: 0, last_number: 0, incomplete: BTreeMap::new() }
    }
}

/// The body was discarded to free memory for other requests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Evicted;

/// The part of a request body that has arrived so far.
pub(crate) struct BodyBuffer {
    memory: &'static BodyMemory,
    bytes: Vec<u8>,
    /// Set once the body is larger than [`SMALL_BYTES_MAX`].
    number: Option<u64>,
    is_complete: bool,
    evicted: Arc<Notify>,
}

impl BodyBuffer {
    pub(crate) fn new() -> Self {
        Self::within(&MEMORY)
    }

    fn within(memory: &'static BodyMemory) -> Self {
        Self { memory, bytes: Vec::new(), number: None, is_complete: false, evicted: Arc::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// # Errors
    /// If there is no memory even after evicting all older bodies, or if this body was already evicted.
    pub(crate) fn extend(&mut self, data: &[u8]) -> Result<(), Evicted> {
        let before = self.bytes.capacity();
        let needed = self.bytes.len() + data.len();
        if needed > before {
            let capacity = needed.max(BODY_BYTES_MAX.min(2 * before));
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        let capacity = self.bytes.capacity();
        if capacity > SMALL_BYTES_MAX && capacity > before {
            let counted = if self.number.is_some() { before } else { 0 };
            self.reserve(capacity - counted)?;
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    fn reserve(&mut self, more: usize) -> Result<(), Evicted> {
        let mut usage = self.memory.usage.lock();
        let usage = &mut *usage;
        let number = *self.number.get_or_insert_with(|| {
            usage.last_number += 1;
            let body = Incomplete { bytes: 0, evicted: Arc::clone(&self.evicted) };
            usage.incomplete.insert(usage.last_number, body);
            usage.last_number
        });
        usage.incomplete.get_mut(&number).ok_or(Evicted)?.bytes += more;
        usage.bytes += more;
        while usage.bytes > self.memory.max {
            let Some((_, oldest)) = usage.incomplete.pop_first() else { break };
            usage.bytes -= oldest.bytes;
            oldest.evicted.notify_one();
        }
        if usage.incomplete.contains_key(&number) { Ok(()) } else { Err(Evicted) }
    }

    /// Completes when this body is evicted.
    pub(crate) async fn evicted(&self) {
        self.evicted.notified().await;
    }

    /// The complete body. Its memory counts until the last clone is dropped.
    pub(crate) fn into_bytes(mut self) -> Result<Bytes, Evicted> {
        if let Some(number) = self.number {
            self.memory.usage.lock().incomplete.remove(&number).ok_or(Evicted)?;
        }
        self.is_complete = true;
        Ok(Bytes::from_owner(self))
    }
}

impl AsRef<[u8]> for BodyBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for BodyBuffer {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        let mut usage = self.memory.usage.lock();
        let incomplete = usage.incomplete.remove(&number).map(|body| body.bytes);
        usage.bytes -= if self.is_complete { self.bytes.capacity() } else { incomplete.unwrap_or(0) };
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const KIB: usize = 1024;

    fn memory(max: usize) -> &'static BodyMemory {
        Box::leak(Box::new(BodyMemory { max, usage: Mutex::new(Usage::new()) }))
    }

    fn body(memory: &'static BodyMemory, size: usize) -> Result<BodyBuffer, Evicted> {
        let mut body = BodyBuffer::within(memory);
        body.extend(&vec![0; size]).map(|()| body)
    }

    #[test]
    fn evicts_oldest_incomplete_body_when_memory_is_exhausted() {
        let memory = memory(100 * KIB);
        let complete = body(memory, 30 * KIB).unwrap().into_bytes().unwrap();
        let mut oldest = body(memory, 30 * KIB).unwrap();
        let second = body(memory, 30 * KIB).unwrap();
        assert!(oldest.evicted().now_or_never().is_none());
        let latest = body(memory, 30 * KIB).unwrap();
        assert!(oldest.evicted().now_or_never().is_some());
        assert_eq!(oldest.extend(&[0; 60 * KIB]), Err(Evicted));
        assert!(second.evicted().now_or_never().is_none());
        assert_eq!(complete.len(), 30 * KIB);
        assert_eq!(memory.usage.lock().bytes, 90 * KIB);
        drop((oldest, second, latest, complete));
        assert_eq!(memory.usage.lock().bytes, 0);
    }

    #[test]
    fn accepts_small_bodies_while_complete_ones_use_all_memory() {
        let memory = memory(100 * KIB);
        let complete = body(memory, 90 * KIB).unwrap().into_bytes().unwrap();
        assert_eq!(body(memory, 20 * KIB).err(), Some(Evicted));
        assert!(body(memory, 10 * KIB).unwrap().into_bytes().is_ok());
        drop(complete);
        assert!(body(memory, 20 * KIB).is_ok());
        assert_eq!(memory.usage.lock().bytes, 0);
    }
}
