//! Joins the parts in which output is stored into lines.
//!
//! Docker stores a long line in parts of 16 KiB. A process may write a line in several steps, also across the rotation of
//! its file.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{OutputLine, OutputRange, OutputStream};
use platformd_core::domain::Timestamp;

/// Longer lines are cut. Loki refuses lines above twice this size by default.
const LINE_BYTES_MAX: usize = 128 << 10;

/// Parts are read from this long before `since`, because some engines give each part of a line its own time.
const SINCE_MARGIN: Duration = Duration::from_secs(60);

/// Longest character in UTF-8.
const CHARACTER_BYTES_MAX: usize = 4;

/// Joins the parts of stdout, or those of stderr.
#[derive(Default)]
pub(super) struct LineJoiner {
    /// Time, stream and text of a line whose end has not been seen yet.
    unfinished: Option<(Option<Timestamp>, bool, BytesMut)>,
}

impl LineJoiner {
    /// Adds the line that `part` completes to `lines`. Cuts a line that is longer than [`LINE_BYTES_MAX`] into several, all
    /// with the time of its first part.
    pub(super) fn push(&mut self, part: OutputLine, lines: &mut VecDeque<OutputLine>) {
        let is_complete = part.text.ends_with(b"\n");
        let bytes_max = LINE_BYTES_MAX + usize::from(is_complete);
        if is_complete && self.unfinished.is_none() && part.text.len() <= bytes_max {
            return lines.push_back(part);
        }
        let (at, is_stderr, text) = self.unfinished.get_or_insert((part.at, part.is_stderr, BytesMut::new()));
        text.extend_from_slice(&part.text);
        while text.len() > bytes_max {
            let starts_character = |end: &usize| text.get(*end).is_some_and(|byte| byte & 0xc0 != 0x80);
            let end = (0..=LINE_BYTES_MAX).rev().take(CHARACTER_BYTES_MAX).find(starts_character);
            let text = text.split_to(end.unwrap_or(LINE_BYTES_MAX)).freeze();
            lines.push_back(OutputLine { at: *at, is_stderr: *is_stderr, text });
        }
        if is_complete {
            lines.extend(self.finish());
        }
    }

    /// Takes the last line, if it has no line break.
    pub(super) fn finish(&mut self) -> Option<OutputLine> {
        let (at, is_stderr, text) = self.unfinished.take().filter(|(.., text)| !text.is_empty())?;
        Some(OutputLine { at, is_stderr, text: text.freeze() })
    }
}

/// The lines in `range`. `read_parts` returns the parts in a range, whose `tail` counts parts.
pub(super) async fn read_lines(
    read_parts: impl Fn(OutputRange) -> OutputStream,
    range: OutputRange,
) -> OutputStream {
    let margin = i64::try_from(SINCE_MARGIN.as_millis()).unwrap_or_default();
    let since =
        range.since.map(|since| Timestamp::from_millis(since.as_millis().saturating_sub(margin).max(0)));
    let (tail, mut surplus) = match range.tail {
        Some(lines) => find_tail(&read_parts, lines, since).await,
        None => (None, 0),
    };
    let select = move |mut lines: Vec<OutputLine>| {
        let skipped = lines.len().min(surplus);
        surplus -= skipped;
        lines.drain(..skipped);
        lines.retain(|line| line.at.is_none() || line.at >= range.since);
        lines
    };
    let lines = join(read_parts(OutputRange { follow: range.follow, tail, since })).map_ok(select);
    end_after_tail(lines.boxed(), range)
}

/// Omits the lines that were written after the beginning of the tail was found, unless `range` follows the output.
pub(super) fn end_after_tail(output: OutputStream, range: OutputRange) -> OutputStream {
    let Some(tail) = range.tail.filter(|_| !range.follow) else { return output };
    let next = |(mut output, left): (OutputStream, usize)| async move {
        if left == 0 {
            return io::Result::Ok(None);
        }
        let Some(mut lines) = output.try_next().await? else { return Ok(None) };
        lines.truncate(left);
        let left = left - lines.len();
        Ok(Some((lines, (output, left))))
    };
    stream::try_unfold((output, usize::try_from(tail).unwrap_or(usize::MAX)), next).boxed()
}

/// Finds a number of parts that contains the last `count` lines (`None` for all parts), and the number of earlier lines in
/// them.
async fn find_tail(
    read_parts: &impl Fn(OutputRange) -> OutputStream,
    count: u32,
    since: Option<Timestamp>,
) -> (Option<u32>, usize) {
    // The first line of both stdout and stderr may lack its beginning.
    let needed = count.saturating_add(2);
    let mut tail = needed;
    loop {
        let (mut joiners, mut joined) = (Joiners::default(), VecDeque::new());
        let (mut parts, mut lines) = (0_u32, 0_usize);
        let mut output = read_parts(OutputRange { follow: false, tail: Some(tail), since });
        while let Some(group) = output.next().await {
            // After an error, the read that follows fails as well, and reports it.
            let Ok(group) = group else { return (Some(count), 0) };
            for part in group {
                parts = parts.saturating_add(1);
                joiners.push(part, &mut joined);
                lines += joined.drain(..).count();
            }
        }
        lines += joiners.finish().len();
        let surplus = lines.saturating_sub(usize::try_from(count).unwrap_or(usize::MAX));
        if parts < tail || tail == u32::MAX {
            return (None, surplus);
        }
        if lines >= usize::try_from(needed).unwrap_or(usize::MAX) {
            return (Some(tail), surplus);
        }
        tail = tail.saturating_mul(4);
    }
}

#[derive(Default)]
struct Joiners {
    stdout: LineJoiner,
    stderr: LineJoiner,
}

impl Joiners {
    fn push(&mut self, part: OutputLine, lines: &mut VecDeque<OutputLine>) {
        if part.is_stderr { &mut self.stderr } else { &mut self.stdout }.push(part, lines);
    }

    fn finish(mut self) -> Vec<OutputLine> {
        [self.stdout.finish(), self.stderr.finish()].into_iter().flatten().collect()
    }
}

fn join(parts: OutputStream) -> OutputStream {
    let next = |state: Option<(OutputStream, Joiners)>| async move {
        let Some((mut parts, mut joiners)) = state else { return Ok(None) };
        let Some(group) = parts.try_next().await? else {
            let last = joiners.finish();
            return io::Result::Ok((!last.is_empty()).then_some((last, None)));
        };
        let mut lines = VecDeque::new();
        group.into_iter().for_each(|part| joiners.push(part, &mut lines));
        Ok(Some((lines.into(), Some((parts, joiners)))))
    };
    stream::try_unfold(Some((parts, Joiners::default())), next).boxed()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn part(at: i64, is_stderr: bool, text: &str) -> OutputLine {
        OutputLine { at: Some(Timestamp::from_millis(at)), is_stderr, text: Bytes::from(text.to_owned()) }
    }

    async fn read(parts: &[OutputLine], range: OutputRange) -> Vec<String> {
        let read_parts = |range: OutputRange| {
            let skipped = range.tail.map_or(0, |tail| parts.len().saturating_sub(tail as usize));
            let groups: Vec<_> = parts[skipped..].iter().map(|part| Ok(vec![part.clone()])).collect();
            stream::iter(groups).boxed()
        };
        let lines = read_lines(read_parts, range).await.try_concat().await.unwrap();
        lines.into_iter().map(|line| String::from_utf8(line.text.to_vec()).unwrap()).collect()
    }

    #[tokio::test]
    async fn counts_lines_and_not_parts() {
        let mut parts = vec![part(1, false, "first\n"); 30];
        parts.extend(vec![part(2, false, "a"); 20]);
        parts.extend([part(3, true, "b"), part(4, false, "\n"), part(5, true, "b\n"), part(6, false, "end")]);
        let mut expected = vec!["first\n".to_owned(); 30];
        expected.extend([format!("{}\n", "a".repeat(20)), "bb\n".to_owned(), "end".to_owned()]);
        assert_eq!(read(&parts, OutputRange::default()).await, expected);
        for tail in (0..40).chain([u32::MAX]) {
            let range = OutputRange { tail: Some(tail), ..OutputRange::default() };
            assert_eq!(
                read(&parts, range).await,
                expected[33_usize.saturating_sub(tail as usize)..],
                "{tail}"
            );
        }
        let since = OutputRange { since: Some(Timestamp::from_millis(3)), ..OutputRange::default() };
        assert_eq!(read(&parts, since).await, ["bb\n", "end"]);
    }

    #[tokio::test]
    async fn cuts_only_lines_above_the_limit_and_never_a_character() {
        let longest = "x".repeat(LINE_BYTES_MAX);
        let lines = read(&[part(1, false, &longest), part(1, false, "\n")], OutputRange::default()).await;
        assert_eq!(lines, [format!("{longest}\n")]);
        let longer = format!("{}\n", "€".repeat(LINE_BYTES_MAX));
        let lines = read(&[part(1, false, &longer)], OutputRange::default()).await;
        assert_eq!((lines.len(), lines.concat()), (4, longer));
    }

    #[tokio::test]
    async fn tail_omits_later_lines_unless_it_follows() {
        for (follow, expected) in [(false, 1), (true, 2)] {
            // The output has one more line each time it is read.
            let written = std::cell::Cell::new(0);
            let read_parts = |_| {
                written.set(written.get() + 1);
                stream::iter((0..written.get()).map(|at| Ok(vec![part(at, false, "tick\n")]))).boxed()
            };
            let output = read_lines(read_parts, OutputRange { follow, tail: Some(1), since: None }).await;
            assert_eq!(output.try_concat().await.unwrap().len(), expected);
        }
    }
}
