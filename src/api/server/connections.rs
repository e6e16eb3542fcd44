//! The open connections of an HTTP server. When there are too many, those that have been idle longest are closed.
//!
//! A connection is idle while the server waits for the client: for a request, for the rest of a body, or until
//! the client reads the response. So clients cannot shut others out by keeping connections open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// When all connections are in use, up to `max` divided by this many idle connections are closed at once, so that
/// not every new connection causes a scan of all connections.
const CLOSE_BATCH_DIVISOR: usize = 32;

pub(crate) struct Connections {
    max: usize,
    started_at: Instant,
    open: Mutex<OpenConnections>,
    /// Requests that are being handled.
    in_flight: AtomicUsize,
    /// Responses that continue until the client closes them.
    streams: AtomicUsize,
    /// Blocking queries that are waiting for a state change.
    blocking_queries: AtomicUsize,
    /// Requests in flight that wait for the rest of their body.
    awaiting_body: AtomicUsize,
    closed: Notify,
}

#[derive(Default)]
struct OpenConnections {
    last_number: u64,
    by_number: BTreeMap<u64, Arc<Activity>>,
}

/// What a connection is doing.
#[derive(Default)]
struct Activity {
    /// Time of the last received or sent byte, in milliseconds since the start of the server.
    last_io_millis: AtomicU64,
    has_request: AtomicBool,
    awaits_body: AtomicBool,
    has_unread_body: AtomicBool,
    has_stream: AtomicBool,
    should_close: Notify,
}

impl Activity {
    /// Whether the server works on a request. The connection must stay open then: without a response, the
    /// client could not know whether a change happened.
    fn is_busy(&self) -> bool {
        self.has_request.load(Ordering::Acquire) && !self.awaits_body.load(Ordering::Acquire)
    }
}

impl Connections {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        let (open, in_flight, streams, blocking_queries, awaiting_body, closed) = Default::default();
        Arc::new(Self {
            max,
            started_at: Instant::now(),
            open,
            in_flight,
            streams,
            blocking_queries,
            awaiting_body,
            closed,
        })
    }

    /// Waits until there is room for another connection. Closes idle ones if there is none.
    pub(crate) async fn make_room(&self) {
        while self.open.lock().by_number.len() >= self.max && !self.close_idle() {
            self.closed.notified().await;
        }
    }

    /// Closes the longest idle connections. Returns whether there were any.
    fn close_idle(&self) -> bool {
        let mut open = self.open.lock();
        let idle =
            open.by_number.iter().filter(|(_, it)| !it.is_busy() && !it.has_stream.load(Ordering::Acquire));
        let mut idle: Vec<(u64, u64)> =
            idle.map(|(number, it)| (it.last_io_millis.load(Ordering::Relaxed), *number)).collect();
        let count = self.max.div_ceil(CLOSE_BATCH_DIVISOR);
        if idle.len() > count {
            idle.select_nth_unstable(count);
            idle.truncate(count);
        }
        for (_, number) in &idle {
            if let Some(activity) = open.by_number.remove(number) {
                activity.should_close.notify_one();
            }
        }
        !idle.is_empty()
    }

    /// Adds a connection, which is removed when the last handle is dropped.
    pub(crate) fn add(self: &Arc<Self>) -> Arc<Connection> {
        let activity = Arc::<Activity>::default();
        let mut open = self.open.lock();
        open.last_number += 1;
        let number = open.last_number;
        open.by_number.insert(number, Arc::clone(&activity));
        drop(open);
        let connection = Connection { table: Arc::clone(self), number, activity };
        connection.record_io();
        Arc::new(connection)
    }
}

pub(crate) struct Connection {
    table: Arc<Connections>,
    number: u64,
    activity: Arc<Activity>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.table.open.lock().by_number.remove(&self.number);
        self.table.closed.notify_one();
    }
}

impl Connection {
    pub(crate) fn record_io(&self) {
        let millis = u64::try_from(self.table.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.activity.last_io_millis.store(millis, Ordering::Relaxed);
    }

    /// Completes when the connection must close because others need its resources.
    pub(crate) async fn should_close(&self) {
        self.activity.should_close.notified().await;
    }

    /// Asks the connection to close.
    pub(crate) fn close(&self) {
        self.activity.should_close.notify_one();
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.activity.is_busy()
    }

    /// Whether the client may still be sending a body that nobody reads.
    pub(crate) fn has_unread_body(&self) -> bool {
        self.activity.has_unread_body.load(Ordering::Relaxed)
    }

    pub(crate) fn set_unread_body(&self, is_unread: bool) {
        self.activity.has_unread_body.store(is_unread, Ordering::Relaxed);
    }

    /// Marks the connection as busy until the result is dropped. A quarter of the connections is kept for
    /// reserved requests. For any other request, returns `None` if three quarters are busy.
    pub(crate) fn begin_request(self: &Arc<Self>, is_reserved: bool) -> Option<RequestGuard> {
        let table = &self.table;
        let busy = table
            .in_flight
            .load(Ordering::Relaxed)
            .saturating_sub(table.awaiting_body.load(Ordering::Relaxed));
        if !is_reserved && busy >= table.max - table.max / 4 {
            return None;
        }
        table.in_flight.fetch_add(1, Ordering::Relaxed);
        self.set_unread_body(false);
        self.activity.has_request.store(true, Ordering::Release);
        Some(RequestGuard(Arc::clone(self)))
    }

    /// Keeps the connection open until the result is dropped, although nothing may be sent for a long time. Returns
    /// `None` if streams already use a quarter of the connection limit.
    pub(crate) fn open_stream(self: &Arc<Self>) -> Option<OpenStream> {
        let has_room = |count: usize| (count < self.table.max.div_ceil(4)).then(|| count + 1);
        self.table.streams.fetch_update(Ordering::Relaxed, Ordering::Relaxed, has_room).ok()?;
        self.activity.has_stream.store(true, Ordering::Release);
        Some(OpenStream(Arc::clone(self)))
    }

    /// Counts the request as a blocking query until the result is dropped. Returns `None` at the limit of such queries:
    /// 10,240 by default, or five eighths of the connection limit.
    pub(crate) fn begin_blocking_query(self: &Arc<Self>) -> Option<BlockingQueryGuard> {
        let has_room = |count: usize| (count < self.table.max * 5 / 8).then(|| count + 1);
        self.table.blocking_queries.fetch_update(Ordering::Relaxed, Ordering::Relaxed, has_room).ok()?;
        Some(BlockingQueryGuard(Arc::clone(&self.table)))
    }

    /// Marks the connection as idle until the result is dropped, since the client has to send more of a body.
    pub(crate) fn mark_awaiting_body(self: &Arc<Self>) -> AwaitingBody {
        self.table.awaiting_body.fetch_add(1, Ordering::Relaxed);
        self.activity.awaits_body.store(true, Ordering::Release);
        AwaitingBody(Arc::clone(self))
    }
}

/// A request that is being handled.
pub(crate) struct RequestGuard(Arc<Connection>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.activity.has_request.store(false, Ordering::Release);
        self.0.table.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A blocking query that is waiting for a state change.
pub(crate) struct BlockingQueryGuard(Arc<Connections>);

impl Drop for BlockingQueryGuard {
    fn drop(&mut self) {
        self.0.blocking_queries.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A streaming response that continues until the client closes it.
pub(crate) struct OpenStream(Arc<Connection>);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.activity.has_stream.store(false, Ordering::Release);
        self.0.table.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A request whose body has not arrived completely.
pub(crate) struct AwaitingBody(Arc<Connection>);

impl Drop for AwaitingBody {
    fn drop(&mut self) {
        self.0.activity.awaits_body.store(false, Ordering::Release);
        self.0.table.awaiting_body.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    fn is_closing(connection: &Connection) -> bool {
        connection.should_close().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn closes_longest_idle_connection_but_no_busy_one() {
        let table = Connections::new(4);
        let mut open = Vec::new();
        for _ in 0..4 {
            table.make_room().await;
            open.push(table.add());
            tokio::time::advance(Duration::from_millis(5)).await;
        }
        let _busy = open[0].begin_request(false).unwrap();
        let half_sent = open[1].begin_request(false).unwrap();
        let _awaiting = open[1].mark_awaiting_body();
        open[2].record_io();
        for expected in [1, 3, 2] {
            table.make_room().await;
            let closing: Vec<usize> = (0..4).filter(|at| is_closing(&open[*at])).collect();
            assert_eq!(closing, [expected]);
            std::mem::forget(table.add().begin_request(true));
        }
        // Now all connections are busy, so a new connection has to wait until another closes.
        assert!(table.make_room().now_or_never().is_none());
        drop((half_sent, open));
    }

    #[test]
    fn allows_ten_thousand_blocking_queries_and_keeps_connections_for_others() {
        let connection = Connections::new(16 * 1024).add();
        let blocking_queries: Vec<_> = std::iter::from_fn(|| connection.begin_blocking_query()).collect();
        assert_eq!(blocking_queries.len(), 10_240);
        drop(blocking_queries);
        assert!(connection.begin_blocking_query().is_some());
    }

    #[tokio::test]
    async fn keeps_connections_for_reserved_requests() {
        let table = Connections::new(4);
        let open: Vec<_> = (0..4).map(|_| table.add()).collect();
        let busy: Vec<_> = open[..3].iter().map(|it| it.begin_request(false).unwrap()).collect();
        assert!(open[3].begin_request(false).is_none());
        assert!(open[3].begin_request(true).is_some());
        let awaiting = open[0].mark_awaiting_body();
        assert!(open[3].begin_request(false).is_some());
        drop(awaiting);
        assert!(open[3].begin_request(false).is_none());
        drop(busy);
        assert!(open[3].begin_request(false).is_some());
    }
}
