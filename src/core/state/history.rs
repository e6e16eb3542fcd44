//! The latest events, numbered by log index and position.
//!
//! Readers keep an [`EventId`] as their cursor, on any master: the same log gives the same events and ids. Snapshots contain
//! the notable events only. A master that starts from a snapshot does not have the earlier routine events.

use std::collections::BTreeSet;
use std::fmt;
use std::iter::Peekable;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::event::AppEventKind;
use super::{Event, Table};
use crate::domain::{AgentId, AppId, JobId, TaskId, Timestamp};

/// Limit for changes by users, deployments and problems. This many events take a few MiB.
pub const NOTABLE_EVENTS_MAX: usize = 10_000;

/// Limit for routine events, such as task launches. This many events take 20 MiB and cover about one second of launches
/// at the maximum rate.
pub const ROUTINE_EVENTS_MAX: usize = 50_000;

/// Log index of an event, and its position in the log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventId {
    pub index: u64,
    pub position: u32,
}

impl EventId {
    /// A cursor that points after all events of the log entry at `index`.
    pub fn end_of(index: u64) -> Self {
        Self { index, position: u32::MAX }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.index, self.position)
    }
}

impl FromStr for EventId {
    type Err = std::num::ParseIntError;

    /// Parses `index-position`, or an index for the end of its entry.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('-') {
            Some((index, position)) => Ok(Self { index: index.parse()?, position: position.parse()? }),
            None => Ok(Self::end_of(text.parse()?)),
        }
    }
}

/// An event in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastEvent<'a> {
    pub id: EventId,
    pub at: Timestamp,
    pub event: &'a Event,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    notable: Ring,
    #[serde(skip)]
    routine: Ring,
    /// Log index of the latest events, or of the snapshot that contained this history.
    #[serde(skip)]
    latest_index: u64,
    /// Set in the copy for a scope, which answers only questions about one app, task or job.
    #[serde(skip)]
    hides_lists: bool,
}

/// Ignores routine events, which differ between masters that started from different snapshots.
impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.notable == other.notable
    }
}

/// A bounded number of events, by log index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Ring {
    entries: Table<u64, EntryEvents>,
    count: usize,
    /// Log index up to which events are missing.
    missing_until: u64,
}

/// Events of one log entry with their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct EntryEvents {
    at: Timestamp,
    events: Vec<(u32, Event)>,
}

impl Ring {
    fn add(&mut self, index: u64, at: Timestamp, events: Vec<(u32, Event)>, max: usize) {
        if events.is_empty() {
            return;
        }
        self.count += events.len();
        self.entries.insert(index, EntryEvents { at, events });
        while self.count > max && self.entries.len() > 1 {
            let Some(oldest) = self.entries.iter().next().map(|(index, _)| *index) else { return };
            self.count -= self.entries.remove(&oldest).map_or(0, |entry| entry.events.len());
            self.missing_until = oldest;
        }
    }

    fn after(&self, cursor: EventId) -> impl Iterator<Item = PastEvent<'_>> {
        let entries = self.entries.range_from(&cursor.index);
        let events = entries.flat_map(|(&index, entry)| {
            entry.events.iter().map(move |(position, event)| PastEvent {
                id: EventId { index, position: *position },
                at: entry.at,
                event,
            })
        });
        events.skip_while(move |past| past.id <= cursor)
    }
}

impl History {
    pub(super) fn add(&mut self, index: u64, at: Timestamp, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        self.latest_index = index;
        let numbered = (0..).zip(events.iter().cloned());
        let (notable, routine) = numbered.partition(|(_, event)| event.is_notable());
        self.notable.add(index, at, notable, NOTABLE_EVENTS_MAX);
        self.routine.add(index, at, routine, ROUTINE_EVENTS_MAX);
    }

    /// Notes that only notable events are known up to `index`, where a snapshot was taken.
    pub(super) fn mark_restored_at(&mut self, index: u64) {
        self.routine.missing_until = self.routine.missing_until.max(index);
        self.latest_index = index;
    }

    pub(super) fn without_lists(&self) -> Self {
        Self { hides_lists: true, ..self.clone() }
    }

    /// Events after a cursor, oldest first.
    pub fn after(&self, cursor: EventId) -> impl Iterator<Item = PastEvent<'_>> {
        self.merged(cursor).take_while(|_| !self.hides_lists)
    }

    fn merged(&self, cursor: EventId) -> impl Iterator<Item = PastEvent<'_>> {
        Merged {
            notable: self.notable.after(cursor).peekable(),
            routine: self.routine.after(cursor).peekable(),
        }
    }

    /// The tasks of this app that ran and ended last, for whatever reason: those since the change of the app that preceded
    /// the latest end, with one task per instance, latest first. Ignores a deleted app of the same name.
    pub fn last_ended_tasks(&self, app: &AppId) -> Vec<&TaskId> {
        let (mut ended, mut has_changed) = (Vec::new(), false);
        for past in self.merged(EventId::default()) {
            match past.event {
                Event::App(event) if event.app == *app => {
                    has_changed = true;
                    if event.change == AppEventKind::Created {
                        ended.clear();
                    }
                }
                Event::Instance(event) if event.app == *app && event.change.ends_run() => {
                    if std::mem::take(&mut has_changed) {
                        ended.clear();
                    }
                    ended.extend(event.task.as_ref().map(|task| (&event.instance, &task.id)));
                }
                _ => {}
            }
        }
        let mut seen = BTreeSet::new();
        ended.into_iter().rev().filter(|(instance, _)| seen.insert(*instance)).map(|(_, task)| task).collect()
    }

    /// The agent on which a task was placed.
    pub fn agent_of_task(&self, task: &TaskId) -> Option<&AgentId> {
        self.merged(EventId::default()).find_map(|past| match past.event {
            Event::Instance(event) => event.task.as_ref().filter(|it| it.id == *task).map(|it| &it.agent),
            _ => None,
        })
    }

    /// Like [`History::after`], without routine events.
    pub fn notable_after(&self, cursor: EventId) -> impl Iterator<Item = PastEvent<'_>> {
        self.notable.after(cursor).take_while(|_| !self.hides_lists)
    }

    /// The notable events of a job, and the corrections of the time between them.
    pub fn of_job<'a>(&'a self, job: &'a JobId) -> impl Iterator<Item = &'a Event> {
        self.notable.after(EventId::default()).map(|past| past.event).filter(move |event| match event {
            Event::Job(event) => event.job == *job,
            event => matches!(event, Event::TimeCorrected { .. }),
        })
    }

    /// Log index of the latest events. Readers need not look for new events until this index changes.
    pub fn latest_index(&self) -> u64 {
        self.latest_index
    }

    /// Log index after which no event is missing.
    pub fn complete_after(&self) -> u64 {
        self.routine.missing_until.max(self.notable.missing_until)
    }
}

/// Merges notable and routine events in id order.
struct Merged<A: Iterator, B: Iterator> {
    notable: Peekable<A>,
    routine: Peekable<B>,
}

impl<'a, A, B> Iterator for Merged<A, B>
where
    A: Iterator<Item = PastEvent<'a>>,
    B: Iterator<Item = PastEvent<'a>>,
{
    type Item = PastEvent<'a>;

    fn next(&mut self) -> Option<PastEvent<'a>> {
        let is_routine_next = match (self.notable.peek(), self.routine.peek()) {
            (Some(notable), Some(routine)) => routine.id < notable.id,
            (notable, _) => notable.is_none(),
        };
        if is_routine_next { self.routine.next() } else { self.notable.next() }
    }
}
