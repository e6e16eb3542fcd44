//! `platformd files`: lists and prints files in the sandbox of an instance.

use serde::Deserialize;

use super::exec::find_task;
use super::logs::print_stream;
use crate::client::http::{MasterClient, encode_segment, get_stream};
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table};
use crate::output::{now, print};
use crate::{ExitError, OutputFormat};

#[derive(Deserialize)]
struct Directory {
    entries: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    name: String,
    is_directory: bool,
    bytes: u64,
    modified_at: String,
}

const COLUMNS: &[Column<Entry>] = &[
    column("NAME", Width::Full, |entry, _| {
        format!("{}{}", entry.name, if entry.is_directory { "/" } else { "" })
    }),
    column("BYTES", Width::Full, |entry, _| entry.bytes.to_string()),
    column("CHANGED", Width::Full, |entry, now| age(&entry.modified_at, now)),
];

pub(crate) async fn files(master: &MasterClient, name: &str, path: &str) -> Result<(), ExitError> {
    let task = find_task(master, name).await?;
    let url = format!("/v1/tasks/{}/files?path={}", encode_segment(&task), encode_segment(path));
    let stream = get_stream(master, &url).await?;
    if !stream.is_json() {
        return print_stream(master, stream).await;
    }
    let Directory { entries } = stream.read(master).await?.into_result(master)?;
    print(&format_table(&entries, COLUMNS, now(), OutputFormat::Table, &Screen::stdout()))
}
