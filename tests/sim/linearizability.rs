//! Checks that concurrent operations behave as if each had happened at one instant between its call and its return.
//!
//! The check goes through calls and returns in the order of time, and keeps every state that some order of the operations
//! so far leads to. A history is linearizable if such a state remains.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

/// How an object behaves if operations happen one after another.
pub trait Model: Clone + Debug + Default + Ord {
    /// A request with its response.
    type Operation: Debug;

    /// The state after `operation`, or `None` if its response is impossible in this state.
    fn apply(&self, operation: &Self::Operation) -> Option<Self>;
}

#[derive(Debug)]
pub struct Call<Operation> {
    pub operation: Operation,
    pub called_at: Duration,
    /// The operation has no effect after this time.
    pub returned_at: Duration,
    /// Without an answer, the operation may or may not have happened.
    pub is_answered: bool,
}

/// The operations of all clients on one object.
pub struct History<M: Model>(Mutex<Vec<Call<M::Operation>>>);

impl<M: Model> Default for History<M> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

/// A state, and the operations in progress that have already happened on the way to it.
type Candidate<M> = (M, BTreeSet<usize>);

impl<M: Model> History<M> {
    fn calls(&self) -> MutexGuard<'_, Vec<Call<M::Operation>>> {
        self.0.lock()
    }

    pub fn record(&self, call: Call<M::Operation>) {
        self.calls().push(call);
    }

    /// Returns a summary, or the first operation that no order explains.
    pub fn check(&self) -> Result<String, String> {
        let calls = self.calls();
        let events =
            |(id, call): (usize, &Call<_>)| [(call.called_at, false, id), (call.returned_at, true, id)];
        // At equal times calls come first, so that these operations count as concurrent.
        let events: BTreeSet<(Duration, bool, usize)> = calls.iter().enumerate().flat_map(events).collect();
        let mut in_progress = BTreeSet::new();
        let mut candidates = BTreeSet::from([Candidate::<M>::default()]);
        for (_, is_return, id) in events {
            if !is_return {
                in_progress.insert(id);
                continue;
            }
            let reachable = reachable(candidates, &in_progress, &calls);
            in_progress.remove(&id);
            let call = &calls[id];
            let after_return = |(state, mut happened): Candidate<M>| {
                (happened.remove(&id) || !call.is_answered).then_some((state, happened))
            };
            candidates = reachable.iter().cloned().filter_map(after_return).collect();
            if candidates.is_empty() {
                let states: BTreeSet<&M> = reachable.iter().map(|(state, _)| state).collect();
                return Err(format!("not linearizable: {call:?} is impossible in {states:?}"));
            }
        }
        let unanswered = calls.iter().filter(|call| !call.is_answered).count();
        Ok(format!("{} operations, {unanswered} without an answer", calls.len()))
    }
}

/// `candidates`, and all that follow from them if more of the operations in progress happen, in any order.
fn reachable<M: Model>(
    mut candidates: BTreeSet<Candidate<M>>,
    in_progress: &BTreeSet<usize>,
    calls: &[Call<M::Operation>],
) -> BTreeSet<Candidate<M>> {
    let mut unvisited: Vec<Candidate<M>> = candidates.iter().cloned().collect();
    while let Some((state, happened)) = unvisited.pop() {
        for &id in in_progress.difference(&happened) {
            let Some(next) = state.apply(&calls[id].operation) else { continue };
            // Without an answer and without an effect, it is the same as if it had not happened.
            if next == state && !calls[id].is_answered {
                continue;
            }
            let next = (next, happened.iter().copied().chain([id]).collect());
            if candidates.insert(next.clone()) {
                unvisited.push(next);
            }
        }
    }
    candidates
}
