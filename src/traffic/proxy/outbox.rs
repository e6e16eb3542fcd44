//! Makes the writes of a worker's connections one after another, once the tasks that were ready have run.
//!
//! A system call pushes the proxy's code out of the processor's caches, and may wake a peer that takes over the processor.
//! Both happen less often if the calls come together. A write never waits for further ones.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, Shutdown, send, sendmsg, shutdown};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::task::AbortOnDropHandle;

use super::lock;
use platformd_base::env;

/// Larger writes are made at once, since a copy would cost more than it saves.
const COPIED_BYTES_MAX: usize = 4 << 10;

thread_local! {
    static OUTBOX: RefCell<Outbox> = const { RefCell::new(Outbox { task: None, queue: Vec::new(), lent: None }) };
}

struct Outbox {
    /// The task of [`run`].
    task: Option<Waker>,
    /// Has each connection at most once.
    queue: Vec<Arc<Writer>>,
    lent: Option<Bytes>,
}

/// Empties the outbox of this thread, in a runtime with one thread. Without it, all writes are made at once.
pub async fn run() {
    let empty = |outbox: &mut Outbox, cx: &Context<'_>| -> Poll<()> {
        outbox.task.get_or_insert_with(|| cx.waker().clone());
        for writer in outbox.queue.drain(..) {
            let mut unsent = lock(&writer.unsent);
            unsent.is_queued = false;
            if writer.send(&mut unsent).is_pending() {
                unsent.sending = Some(AbortOnDropHandle::new(env::spawn(Arc::clone(&writer).send_rest())));
            }
        }
        Poll::Pending
    };
    poll_fn(|cx| OUTBOX.with_borrow_mut(|outbox| empty(outbox, cx))).await;
}

/// If the next write of this thread ends with `chunk`, it needs no copy of it, and so may be large.
pub fn lend(chunk: &Bytes) {
    if chunk.len() > COPIED_BYTES_MAX {
        OUTBOX.with_borrow_mut(|outbox| outbox.lent = Some(chunk.clone()));
    }
}

/// A connection that keeps up to one write for the outbox. It is sent without further calls, so a flush does not wait for
/// it. A shutdown does. If it fails, the next write returns the error.
pub struct BatchedStream {
    reader: OwnedReadHalf,
    writer: Arc<Writer>,
}

struct Writer {
    /// `None` only while this is dropped.
    half: Option<OwnedWriteHalf>,
    unsent: Mutex<Unsent>,
}

#[derive(Default)]
struct Unsent {
    copied: Bytes,
    /// Follows `copied`.
    lent: Bytes,
    is_queued: bool,
    /// Waits until the socket takes the rest.
    sending: Option<AbortOnDropHandle<()>>,
    error: Option<io::Error>,
}

impl BatchedStream {
    pub fn new(stream: TcpStream) -> Self {
        let (reader, half) = stream.into_split();
        Self { reader, writer: Arc::new(Writer { half: Some(half), unsent: Mutex::default() }) }
    }

    pub fn socket(&self) -> &TcpStream {
        self.reader.as_ref()
    }

    /// The kernel reports an error only once. If the outbox got it, reads see just the end of the stream.
    pub fn take_error(&self) -> Option<io::Error> {
        lock(&self.writer.unsent).error.take()
    }

    /// Completes when the socket has taken the previous write.
    fn poll_sent(&self, unsent: &mut Unsent, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.writer.send(unsent).is_pending() {
            ready!(self.socket().poll_write_ready(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Leaves a write to the outbox, if there is one and the write is suitable. Returns its length.
    fn defer(&self, outbox: &mut Outbox, unsent: &mut Unsent, slices: &[IoSlice<'_>]) -> Option<usize> {
        let (copied, lent) = match (slices.split_last(), outbox.lent.take()) {
            (Some((last, others)), Some(lent)) if last.as_ptr_range() == lent.as_ptr_range() => {
                (others, lent)
            }
            _ => (slices, Bytes::new()),
        };
        let length: usize = copied.iter().map(|slice| slice.len()).sum();
        let task = outbox.task.as_ref().filter(|_| length <= COPIED_BYTES_MAX)?;
        if outbox.queue.is_empty() {
            task.wake_by_ref();
        }
        if !std::mem::replace(&mut unsent.is_queued, true) {
            outbox.queue.push(Arc::clone(&self.writer));
        }
        let mut joined = Vec::with_capacity(length);
        for slice in copied {
            joined.extend_from_slice(slice);
        }
        (unsent.copied, unsent.lent) = (joined.into(), lent);
        Some(length + unsent.lent.len())
    }
}

impl Writer {
    /// Sends as much as the socket takes. Registers no waker.
    fn send(&self, unsent: &mut Unsent) -> Poll<()> {
        while let Some(half) = &self.half
            && !(unsent.copied.is_empty() && unsent.lent.is_empty())
        {
            match try_send(half.as_ref(), &[IoSlice::new(&unsent.copied), IoSlice::new(&unsent.lent)]) {
                Ok(sent) if sent < unsent.copied.len() + unsent.lent.len() => {
                    (&mut unsent.copied).chain(&mut unsent.lent).advance(sent);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                result => {
                    (unsent.copied, unsent.lent, unsent.error) = (Bytes::new(), Bytes::new(), result.err());
                }
            }
        }
        Poll::Ready(())
    }

    async fn send_rest(self: Arc<Self>) {
        while let Some(half) = &self.half
            && half.writable().await.is_ok()
            && self.send(&mut lock(&self.unsent)).is_pending()
        {}
    }
}

/// `send` costs the kernel less than `sendmsg`, and that less than `writev`.
fn try_send(socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    socket.try_io(Interest::WRITABLE, || {
        Ok(match slices {
            [first, rest @ ..] if rest.iter().all(|slice| slice.is_empty()) => {
                send(socket, first, SendFlags::NOSIGNAL)?
            }
            _ => sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?,
        })
    })
}

impl Drop for Writer {
    fn drop(&mut self) {
        // It would shut the socket down, which is closed anyway.
        if let Some(half) = self.half.take() {
            half.forget();
        }
    }
}

impl Drop for BatchedStream {
    /// Loses what the socket does not take now, so that a peer that does not read cannot keep it open.
    fn drop(&mut self) {
        let mut unsent = lock(&self.writer.unsent);
        let _best_effort = self.writer.send(&mut unsent);
        *unsent = Unsent::default();
    }
}

impl AsyncRead for BatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for BatchedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut unsent = lock(&self.writer.unsent);
        ready!(self.poll_sent(&mut unsent, cx))?;
        if let Some(error) = unsent.error.take() {
            return Poll::Ready(Err(error));
        }
        loop {
            ready!(self.socket().poll_write_ready(cx))?;
            let deferred = OUTBOX.with_borrow_mut(|outbox| self.defer(outbox, &mut unsent, slices));
            match deferred.map_or_else(|| try_send(self.socket(), slices), Ok) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(&mut lock(&self.writer.unsent), cx))?;
        Poll::Ready(match shutdown(self.socket(), Shutdown::Write) {
            Ok(()) | Err(Errno::NOTCONN) => Ok(()),
            Err(error) => Err(error.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::Duration;

    use rustix::net::sockopt;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    async fn connect() -> (BatchedStream, TcpStream) {
        if OUTBOX.with_borrow(|outbox| outbox.task.is_none()) {
            env::spawn(run());
            yield_now().await;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        sockopt::set_socket_send_buffer_size(&stream, 64 << 10).unwrap();
        (BatchedStream::new(stream), listener.accept().await.unwrap().0)
    }

    /// Writes more than the sockets hold. Returns what was written.
    async fn overfill(stream: &mut BatchedStream) -> Vec<u8> {
        let chunk: Bytes = (0..=250).cycle().take(8 << 20).collect();
        lend(&chunk);
        let written = stream.write_vectored(&[IoSlice::new(b"head"), IoSlice::new(&chunk)]).await.unwrap();
        assert_eq!(written, 4 + chunk.len());
        yield_now().await;
        assert!(lock(&stream.writer.unsent).sending.is_some());
        [b"head", &chunk[..]].concat()
    }

    async fn read_all(mut peer: TcpStream) -> Vec<u8> {
        let mut received = Vec::new();
        timeout(DEADLINE, peer.read_to_end(&mut received)).await.unwrap().unwrap();
        received
    }

    #[tokio::test]
    async fn sends_a_small_write_after_the_task_has_run() {
        let (mut stream, peer) = connect().await;
        let mut peer = peer.into_std().unwrap();
        stream.write_all(b"small").await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(peer.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let (mut peer, mut received) = (TcpStream::from_std(peer).unwrap(), [0; 5]);
        timeout(DEADLINE, peer.read_exact(&mut received)).await.unwrap().unwrap();
        assert_eq!(&received, b"small");
    }

    #[tokio::test]
    async fn sends_the_rest_to_a_slow_peer_without_further_calls() {
        let (mut stream, mut peer) = connect().await;
        let written = overfill(&mut stream).await;
        let mut received = vec![0; written.len()];
        timeout(DEADLINE, peer.read_exact(&mut received)).await.unwrap().unwrap();
        assert!(received == written);
    }

    #[tokio::test]
    async fn keeps_the_order_of_writes_and_of_the_shutdown() {
        let (mut stream, peer) = connect().await;
        let mut written = overfill(&mut stream).await;
        let received = env::spawn(read_all(peer));
        for (byte, length) in (0..=255).zip([1, COPIED_BYTES_MAX, 100_000, 7].into_iter().cycle()) {
            // A chunk that was lent for another connection is not sent.
            lend(&Bytes::from(vec![!byte; length]));
            stream.write_all(&vec![byte; length]).await.unwrap();
            written.resize(written.len() + length, byte);
        }
        stream.shutdown().await.unwrap();
        assert!(received.await.unwrap() == written);
    }

    #[tokio::test]
    async fn sends_the_last_write_of_a_dropped_stream_unless_the_peer_does_not_read() {
        let (mut stream, peer) = connect().await;
        stream.write_all(b"last").await.unwrap();
        drop(stream);
        assert_eq!(read_all(peer).await, b"last");

        let (mut stream, peer) = connect().await;
        let written = overfill(&mut stream).await;
        drop(stream);
        let received = read_all(peer).await;
        assert!(received.len() < written.len() && written.starts_with(&received));
    }

    #[tokio::test]
    async fn reports_a_failed_write_with_the_next_one() {
        let (mut stream, peer) = connect().await;
        sockopt::set_socket_linger(&peer, Some(Duration::ZERO)).unwrap();
        drop(peer);
        timeout(DEADLINE, stream.socket().readable()).await.unwrap().unwrap();
        stream.write_all(b"lost").await.unwrap();
        yield_now().await;
        assert_eq!(stream.write_all(b"next").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
