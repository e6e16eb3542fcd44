//! Reads the kept output of all ended tasks of an app or a group, with notes where some is missing.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::iter::once;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use super::{Entry, app_part, decode_entry, secrets};
use crate::driver::deletion_note;
use crate::past_lines::{PastLine, Selection, Source, modified_at};
use crate::secret_mask::SecretMask;
use platformd_core::domain::{AppId, Timestamp};
use platformd_core::protocol::logs::{LineFilter, NO_SUBJECT};

/// Of one response. Each is an open file.
const TASKS_MAX: usize = 200;
/// The apps for which a deletion is remembered.
const DELETIONS_MAX: usize = 1_000;

/// Has an empty file for each app, whose time is the end of the latest deleted output.
fn deletions_dir(dir: &Path) -> PathBuf {
    dir.with_extension("deleted")
}

/// `None` for jobs and frameworks.
fn app_of(file: &Path) -> Option<AppId> {
    AppId::parse(&app_part(file).replace('_', "/")).ok()
}

/// The latest first.
fn files(dir: &Path, is_wanted: impl Fn(&AppId) -> bool) -> Vec<(Timestamp, AppId, PathBuf)> {
    let describe = |path: PathBuf| {
        let app = app_of(&path).filter(&is_wanted)?;
        Some((modified_at(&path)?, app, path))
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.filter_map(|entry| describe(entry.path())).collect();
    files.sort_by_key(|(at, ..)| Reverse(*at));
    files
}

pub(super) fn record_deletion(dir: &Path, file: &Path, ended_at: SystemTime) -> io::Result<()> {
    let (dir, Some(app)) = (deletions_dir(dir), app_of(file)) else { return Ok(()) };
    let marker = dir.join(app.joined_with_underscores());
    let known = marker.metadata().and_then(|it| it.modified()).ok();
    if known.is_none() {
        fs::create_dir_all(&dir)?;
        files(&dir, |_| true).iter().skip(DELETIONS_MAX).try_for_each(|(.., path)| fs::remove_file(path))?;
    }
    File::create(marker)?.set_modified(known.map_or(ended_at, |known| known.max(ended_at)))
}

pub(super) fn entries(file: &Path) -> io::Result<impl Iterator<Item = Entry> + use<>> {
    let lines = BufReader::new(File::open(file)?).split(b'\n').map_while(Result::ok);
    Ok(lines.filter_map(|mut line| {
        line.push(b'\n');
        decode_entry(&line.into())
    }))
}

fn source(file: &Path, ended_at: Timestamp, filter: LineFilter, is_masked: bool) -> Source {
    let subject: Arc<str> = file.file_name().unwrap_or_default().to_string_lossy().into();
    let Some(mask) =
        (if is_masked { secrets::of_file(file).map(|it| it.mask()) } else { Some(SecretMask::Nothing) })
    else {
        return Box::new(once(PastLine::new(ended_at, &subject, "[only a deployer may read this output]")));
    };
    let entries = match entries(file) {
        Ok(entries) => entries,
        Err(error) => {
            return Box::new(once(PastLine::new(ended_at, &subject, format!("[no output: {error}]"))));
        }
    };
    Box::new(entries.filter_map(move |entry| match entry {
        Entry::Line(line) => {
            let (at, text) = (line.at.unwrap_or(ended_at), mask.apply(line.text));
            filter.matches(line.at, &text).then(|| PastLine { at, subject: Arc::clone(&subject), text })
        }
        Entry::MissingBefore(at) => {
            filter.begins_before(at).then(|| PastLine::new(at, &subject, deletion_note(at)))
        }
        Entry::MissingAfter(at) => Some(PastLine::new(at, &subject, "[later output could not be saved]")),
    }))
}

/// Blocks.
pub(crate) fn sources(dir: &Path, selection: &Selection, is_masked: bool) -> Vec<Source> {
    let filter = &selection.filter;
    let select = |dir: &Path| {
        files(dir, |app| selection.has_app(app.as_str()))
            .into_iter()
            .filter(|(at, ..)| filter.begins_before(*at))
    };
    let mut sources: Vec<Source> = Vec::new();
    for (ended_at, _, file) in select(dir) {
        let mut lines = source(&file, ended_at, filter.clone(), is_masked);
        let Some(first) = lines.next() else { continue };
        if sources.len() >= TASKS_MAX {
            let note = format!(
                "[only {TASKS_MAX} ended tasks are shown; ask for earlier ones with --until {ended_at}]"
            );
            sources.push(Box::new(once(PastLine::new(ended_at, NO_SUBJECT, note))));
            break;
        }
        sources.push(Box::new(once(first).chain(lines)));
    }
    for (at, app, _) in select(&deletions_dir(dir)) {
        sources.push(Box::new(once(PastLine::new(at, app.as_str(), deletion_note(at)))));
    }
    sources
}
