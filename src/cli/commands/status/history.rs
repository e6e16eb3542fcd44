//! The versions that `status APP` lists, from which users choose one for `rollback --to`.

use crate::apps::{self, api_path};
use crate::client::http::{MasterClient, get};
use crate::client::json::Json;
use crate::client::marathon::App;
use crate::definitions::changed_fields;
use crate::images::Images;
use crate::output::screen::truncate;
use crate::output::table::{age, join};
use crate::output::terminal::escape_line;
use crate::{ExitError, OutputFormat};
use platformd_core::api_types::definitions::VersionList;
use platformd_core::domain::{AppId, Timestamp};

/// Maximum number of versions that are listed by default, and with `-o wide`. Each costs a request.
const VERSIONS_MAX: usize = 5;
const WIDE_VERSIONS_MAX: usize = 50;
/// Maximum width of the image or command that is shown next to a version.
const COMMAND_WIDTH: usize = 50;

pub(super) struct ListedVersion {
    pub(super) version: String,
    pub(super) definition: Json,
    pub(super) is_unsuccessful: bool,
}

pub(super) struct VersionHistory {
    /// The latest first.
    pub(super) listed: Vec<ListedVersion>,
    /// The definition before the last of them.
    pub(super) predecessor: Option<Json>,
    /// The number of earlier versions.
    pub(super) left_out: usize,
}

impl VersionHistory {
    pub(super) async fn get(
        master: &MasterClient,
        id: &AppId,
        format: OutputFormat,
    ) -> Result<Self, ExitError> {
        let limit = if format == OutputFormat::Wide { WIDE_VERSIONS_MAX } else { VERSIONS_MAX };
        let versions = apps::versions(master, id).await?;
        let left_out = versions.len().saturating_sub(limit);
        let recorded: VersionList = get(master, &format!("/v1/versions?app={id}")).await.unwrap_or_default();
        let mut listed = Vec::new();
        for version in versions.into_iter().take(limit + 1) {
            // Empty if the version has been deleted meanwhile.
            let definition =
                get(master, &format!("{}/versions/{version}", api_path(id))).await.unwrap_or_default();
            let is_unsuccessful = recorded
                .versions
                .iter()
                .any(|it| it.version == version && it.is_unsuccessful && !it.has_worked);
            listed.push(ListedVersion { version, definition, is_unsuccessful });
        }
        let predecessor = if left_out > 0 { listed.pop().map(|earlier| earlier.definition) } else { None };
        Ok(Self { listed, predecessor, left_out })
    }

    pub(super) fn lines(&self, images: &Images, now: Timestamp, format: OutputFormat) -> Vec<String> {
        let mut lines = Vec::new();
        for (at, ListedVersion { version, definition, is_unsuccessful }) in self.listed.iter().enumerate() {
            let command = escape_line(&definition.decode_or_default::<App>().image_or_command());
            let mut line = format!(
                "{version} ({} ago)  {}{}",
                age(version, now),
                truncate(&command, COMMAND_WIDTH),
                images.short_digests(version)
            );
            let earlier = self.listed.get(at + 1).map(|earlier| &earlier.definition);
            if let Some(earlier) = earlier.or(self.predecessor.as_ref()) {
                let changed = changed_fields(earlier, definition);
                if !changed.is_empty() {
                    line.push_str(&format!("  (changed: {})", join(changed, ", ")));
                }
            }
            if *is_unsuccessful {
                line.push_str("  (failed or cancelled)");
            }
            lines.push(line);
        }
        if self.left_out > 0 {
            let advice = if format == OutputFormat::Wide { "" } else { "; -o wide lists more" };
            lines.push(format!("and {} earlier{advice}", self.left_out));
        }
        lines
    }
}
