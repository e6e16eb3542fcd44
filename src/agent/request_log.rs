//! Reads the requests that the proxy of this host has logged.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::past_lines::{PastLine, Selection, Source, modified_at};
use platformd_core::protocol::logs::NO_SUBJECT;
use platformd_core::protocol::request_files::{DELETED, OTHERS, PROBLEMS, ROTATED, StoredRequest};

/// The lines of a file across its rotations. It has further ones after `None` if the file grows.
struct Lines {
    path: PathBuf,
    open: Option<BufReader<File>>,
    /// The proxy may be in the middle of a write.
    unfinished: Vec<u8>,
}

impl Lines {
    fn read_line(&mut self) -> Option<Vec<u8>> {
        self.open.as_mut()?.read_until(b'\n', &mut self.unfinished).ok()?;
        self.unfinished.ends_with(b"\n").then(|| std::mem::take(&mut self.unfinished))
    }
}

impl Iterator for Lines {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(line) = self.read_line() {
            return Some(line);
        }
        let inode = |file: &File| file.metadata().ok().map(|it| it.ino());
        let current = File::open(&self.path).ok()?;
        if self.open.as_ref().is_some_and(|open| inode(open.get_ref()) == inode(&current)) {
            return None;
        }
        // The old file may have grown just before its rotation.
        self.read_line().or_else(|| {
            (self.open, self.unfinished) = (Some(BufReader::new(current)), Vec::new());
            self.read_line()
        })
    }
}

/// Blocks. With `is_for_sink`, it has only the requests of apps that ask for the log sink.
pub(crate) fn sources(dir: &Path, selection: &Selection, is_for_sink: bool) -> Vec<Source> {
    let source = |(name, what): (&str, &str)| -> Source {
        let (path, selection) = (dir.join(name), selection.clone());
        let time_within = |file: &Path| modified_at(file).filter(|at| selection.filter.begins_before(*at));
        let deleted = time_within(&path.with_extension(DELETED));
        let note = deleted.map(|at| {
            PastLine::new(at, NO_SUBJECT, format!("[earlier {what} requests of one machine were deleted]"))
        });
        let rotated = path.with_extension(ROTATED);
        let open = time_within(&rotated).and_then(|_| File::open(rotated).ok()).map(BufReader::new);
        let mut lines = Lines { path, open, unfinished: Vec::new() }.filter_map(move |line| {
            let request = StoredRequest::parse(&line).filter(|it| it.is_for_sink || !is_for_sink)?;
            let is_wanted = match request.app {
                NO_SUBJECT => selection.filter.begins_before(request.at),
                app => {
                    selection.has_app(app)
                        && selection.filter.matches(Some(request.at), request.text.as_bytes())
                }
            };
            is_wanted.then(|| PastLine::new(request.at, request.app, request.text.to_owned()))
        });
        let mut note = note.filter(|_| !is_for_sink);
        Box::new(std::iter::from_fn(move || note.take().or_else(|| lines.next())))
    };
    [(PROBLEMS, "failed and slow"), (OTHERS, "successful")].map(source).into()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn follows_one_group_through_half_lines_and_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(PROBLEMS);
        let append = |text: &str| {
            File::options()
                .create(true)
                .append(true)
                .open(&path)
                .unwrap()
                .write_all(text.as_bytes())
                .unwrap();
        };
        let selection = Selection { path: "/shop".to_owned(), filter: Default::default() };
        let open = |is_for_sink| sources(dir.path(), &selection, is_for_sink).remove(0);
        let read = |lines: &mut Source| lines.flat_map(|line| line.text).collect::<Vec<u8>>();
        let mut lines = open(false);
        assert_eq!(read(&mut lines), b"");
        append("1 /shop/web - a\n2 /shopping s other\n3 /shop/w");
        assert_eq!(read(&mut lines), b"a\n");
        append("eb s b\n");
        std::fs::rename(&path, path.with_extension(ROTATED)).unwrap();
        append("4 /shop/web - c\n");
        assert_eq!(read(&mut lines), b"b\nc\n");
        assert_eq!(read(&mut open(true)), b"b\n");
    }
}
