//! Tables, and texts for their cells.

use std::fmt::Display;
use std::time::Duration;

use super::lists::OutputFormat;
use super::screen::{Screen, truncate};
use super::terminal::escape_line;
pub use platformd_core::api_types::count_of;
use platformd_core::domain::Timestamp;

/// Enough for an IPv4 address.
const NAME_WIDTH_MIN: usize = 15;
/// Enough for `...`.
const CELL_WIDTH_MIN: usize = 3;

pub(crate) struct Column<T> {
    title: &'static str,
    width: Width,
    /// Text for one row at the current time. An empty one is shown as `-`.
    cell: fn(&T, Timestamp) -> String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Width {
    Full,
    /// Like `Full`, but colored according to the status in the cell.
    Status,
    /// Truncated if the table would be wider than the terminal.
    Shrinks,
    /// Like `Shrinks`, but hidden if no row has a text in it.
    UnlessEmpty,
    /// Hidden by `-o wide`.
    NarrowOnly,
    /// Shown by `-o wide` only.
    WideOnly,
}

pub(crate) const fn column<T>(
    title: &'static str,
    width: Width,
    cell: fn(&T, Timestamp) -> String,
) -> Column<T> {
    Column { title, width, cell }
}

/// Formats rows in the given order. The caller must handle `OutputFormat::Json`.
pub(crate) fn format_table<'a, T: 'a>(
    rows: impl IntoIterator<Item = &'a T>,
    columns: &[Column<T>],
    now: Timestamp,
    format: OutputFormat,
    screen: &Screen,
) -> String {
    let is_wide = format == OutputFormat::Wide;
    let hidden = if is_wide { Width::NarrowOnly } else { Width::WideOnly };
    let rows: Vec<&T> = rows.into_iter().collect();
    let is_unused = |it: &Column<T>| {
        it.width == Width::UnlessEmpty && rows.iter().all(|row| (it.cell)(row, now).is_empty())
    };
    let shown: Vec<&Column<T>> = columns.iter().filter(|it| it.width != hidden && !is_unused(it)).collect();
    let mut table: Vec<Vec<String>> = vec![shown.iter().map(|column| column.title.to_owned()).collect()];
    table.extend(
        rows.into_iter()
            .map(|row| shown.iter().map(|column| escape_line(or_dash(&(column.cell)(row, now)))).collect()),
    );
    let mut widths: Vec<usize> = (0..shown.len())
        .map(|at| table.iter().filter_map(|row| row.get(at)).map(|cell| cell.chars().count()).max())
        .map(Option::unwrap_or_default)
        .collect();
    if let Some(screen_width) = screen.width.filter(|_| !is_wide) {
        shrink(&mut widths, &shown, screen_width);
    }
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).zip(&shown).map(|((cell, width), column)| {
            let cell = format!("{:width$}", truncate(cell, *width));
            if column.width == Width::Status { screen.color_status(&cell) } else { cell }
        });
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    table.iter().map(line).collect()
}

/// Shrinks the widest column that may shrink, until the table fits. The first column names the row, so it stays readable
/// even if lines wrap.
fn shrink<T>(widths: &mut [usize], columns: &[&Column<T>], screen_width: usize) {
    let gaps = 2 * widths.len().saturating_sub(1);
    while widths.iter().sum::<usize>() + gaps > screen_width {
        let shrinking = widths.iter_mut().zip(columns).enumerate().filter_map(|(at, (width, column))| {
            let min = if at == 0 { NAME_WIDTH_MIN } else { CELL_WIDTH_MIN };
            (matches!(column.width, Width::Shrinks | Width::UnlessEmpty) && *width > min).then_some(width)
        });
        let Some(widest) = shrinking.max_by_key(|width| **width) else { return };
        *widest -= 1;
    }
}

pub(crate) fn or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// The text of each item, with `separator` between them.
pub(crate) fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Time since `from`.
pub(crate) fn age(from: &str, now: Timestamp) -> String {
    Timestamp::parse(from).map_or("-".to_owned(), |from| rounded(now.since(from)))
}

/// A duration in the largest unit that gives at least 2: `90s`, `45m`, `36h`, `12d`.
pub fn rounded(duration: Duration) -> String {
    let (length, unit) = unit_of(duration);
    format!("{}{unit}", duration.as_secs() / length)
}

/// Like [`rounded`], which rounds down. A moment after 7 days have begun, they are still `7d`.
pub(crate) fn rounded_to_nearest(duration: Duration) -> String {
    let (length, _) = unit_of(duration);
    rounded(duration.saturating_add(Duration::from_secs(length / 2)))
}

fn unit_of(duration: Duration) -> (u64, char) {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    units.into_iter().find(|(length, _)| duration.as_secs() >= 2 * length).unwrap_or((1, 's'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_age_in_largest_useful_unit() {
        let start = Timestamp::parse("2026-01-01T00:45:10Z").unwrap();
        let check = |seconds: u64, wanted: &str| {
            assert_eq!(age("2026-01-01T00:45:10Z", start.plus(Duration::from_secs(seconds))), wanted);
        };
        check(0, "0s");
        check(119, "119s");
        check(120, "2m");
        check(3 * 3_600, "3h");
        check(50 * 3_600, "2d");
        assert_eq!(age("-", start), "-");
    }
}
