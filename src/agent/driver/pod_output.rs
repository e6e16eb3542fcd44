//! Merges the output of the containers of a pod by time.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use futures_util::future::select_all;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use tokio::time::timeout;

use super::{OutputLine, OutputRange, OutputStream};

/// Maximum wait for a container's existing output. After that, the merge no longer holds back other containers' lines
/// for it.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Each stream in `outputs` must already be limited to `range`.
pub(super) fn merge(outputs: Vec<OutputStream>, range: OutputRange) -> OutputStream {
    let source = |output| Source { output, lines: VecDeque::new(), has_ended: false, is_live: false };
    let sources: Vec<Source> = outputs.into_iter().map(source).collect();
    let merged = stream::try_unfold(sources, |mut sources| async move {
        let lines = next_lines(&mut sources).await?;
        Ok((!lines.is_empty()).then_some((lines, sources)))
    });
    let Some(tail) = range.tail.filter(|_| !range.follow) else { return merged.boxed() };
    let last = async move {
        let mut lines = merged.try_concat().await?;
        lines.drain(..lines.len().saturating_sub(usize::try_from(tail).unwrap_or(usize::MAX)));
        Ok(lines)
    };
    stream::once(last).boxed()
}

struct Source {
    output: OutputStream,
    /// Read but not returned yet.
    lines: VecDeque<OutputLine>,
    has_ended: bool,
    /// Whether the existing output has been read, so that only new lines can follow.
    is_live: bool,
}

impl Source {
    async fn read(&mut self) -> io::Result<()> {
        match self.output.next().await.transpose()? {
            Some(lines) => self.lines.extend(lines),
            None => self.has_ended = true,
        }
        Ok(())
    }
}

/// Returns an empty vector once all sources have ended.
async fn next_lines(sources: &mut [Source]) -> io::Result<Vec<OutputLine>> {
    loop {
        let has_lines = sources.iter().any(|source| !source.lines.is_empty());
        let may_precede = |source: &&mut Source| {
            source.lines.is_empty() && !source.has_ended && !(has_lines && source.is_live)
        };
        let reads: Vec<_> =
            sources.iter_mut().filter(may_precede).map(|source| source.read().boxed()).collect();
        if reads.is_empty() {
            break;
        }
        let read = select_all(reads).map(|(result, ..)| result);
        if !has_lines {
            read.await?;
        } else if let Ok(result) = timeout(READ_TIMEOUT, read).await {
            result?;
        } else {
            let silent = sources.iter_mut().filter(|source| source.lines.is_empty());
            silent.for_each(|source| source.is_live = true);
        }
    }
    let mut merged = Vec::new();
    let with_lines = |source: &&mut Source| !source.lines.is_empty();
    while let Some(next) =
        sources.iter_mut().filter(with_lines).min_by_key(|source| source.lines.front().map(|line| line.at))
    {
        merged.extend(next.lines.pop_front());
        if next.lines.is_empty() && !next.has_ended {
            break; // Its next line may precede those of the others.
        }
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use platformd_core::domain::Timestamp;

    fn line(at: i64) -> OutputLine {
        let text = Bytes::from(format!("{at}\n"));
        OutputLine { at: Some(Timestamp::from_millis(at)), is_stderr: false, text }
    }

    fn output(groups: &[&[i64]]) -> OutputStream {
        let groups: Vec<_> =
            groups.iter().map(|group| Ok(group.iter().copied().map(line).collect())).collect();
        stream::iter(groups).boxed()
    }

    async fn read(outputs: Vec<OutputStream>, range: OutputRange) -> Vec<i64> {
        let lines = merge(outputs, range).try_concat().await.unwrap();
        lines.iter().filter_map(|line| line.at).map(Timestamp::as_millis).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn orders_lines_of_containers_by_time() {
        let outputs = || vec![output(&[&[1, 4], &[5], &[9]]), output(&[]), output(&[&[2], &[3, 6, 7], &[8]])];
        assert_eq!(read(outputs(), OutputRange::default()).await, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        let tail = OutputRange { tail: Some(3), ..OutputRange::default() };
        assert_eq!(read(outputs(), tail).await, [7, 8, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn returns_new_lines_while_another_container_is_silent() {
        let silent = stream::pending().boxed();
        let mut merged = merge(vec![silent, output(&[&[1], &[2]])], OutputRange::default());
        for expected in [1, 2] {
            assert_eq!(merged.next().await.unwrap().unwrap(), [line(expected)]);
        }
    }
}
