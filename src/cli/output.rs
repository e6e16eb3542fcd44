//! Formats responses for the terminal.

pub(super) mod explain;
pub(super) mod failure;
pub(super) mod lists;
mod print;
pub mod screen;
pub mod table;
pub mod terminal;
pub(super) mod versions;

pub use self::print::{print, print_bytes, print_note};
use platformd_base::env::{Clock as _, SystemClock};
use platformd_core::domain::Timestamp;

/// The time from which ages in the output are counted.
pub fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}
