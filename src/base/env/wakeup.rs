//! Skips polls of futures that cannot have made progress.
//!
//! The task of a connection is woken several times per request or message. Polling its timer and its cancellation token each time
//! would cost locks and atomic operations, although these rarely fire.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

#[derive(Default)]
pub struct Wakeup(Option<Arc<Signal>>);

struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

impl Wakeup {
    /// Calls `poll`, unless it has returned `Pending` to this task and has not used its waker since.
    pub fn poll<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let is_waiting = |signal: &Arc<Signal>| {
            !signal.is_woken.load(Ordering::SeqCst) && signal.task.will_wake(cx.waker())
        };
        if self.0.as_ref().is_some_and(is_waiting) {
            return Poll::Pending;
        }
        let signal = Arc::new(Signal { is_woken: AtomicBool::new(false), task: cx.waker().clone() });
        let result = poll(&mut Context::from_waker(&Waker::from(Arc::clone(&signal))));
        self.0 = result.is_pending().then_some(signal);
        result
    }
}

/// Polls `future` once, and then only after it has used its waker.
pub async fn when_woken<F: Future>(future: F) -> F::Output {
    let (mut future, mut wakeup) = (pin!(future), Wakeup::default());
    poll_fn(|cx| wakeup.poll(cx, |cx| future.as_mut().poll(cx))).await
}
