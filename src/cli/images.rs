//! Shows the digests that the versions of an app run, and the progress of its pulls.

use std::collections::BTreeSet;

use crate::client::http::{MasterClient, get};
use platformd_core::api_types::images::{ImageList, Pull, VersionImage};
use platformd_core::domain::AppId;

/// Hexadecimal digits of a digest in lists, as in `docker images`.
const SHORT_DIGEST_CHARS: usize = 12;

/// The response of `GET /v1/images` for one app.
#[derive(Default)]
pub(crate) struct Images(pub(crate) ImageList);

impl Images {
    /// Empty if the request fails.
    pub(crate) async fn get(master: &MasterClient, app: &AppId) -> Self {
        Self(get(master, &format!("/v1/images?app={app}")).await.unwrap_or_default())
    }

    fn with_digest<'a>(&'a self, version: &'a str) -> impl Iterator<Item = (&'a VersionImage, &'a str)> {
        let images = self.0.images.iter().filter(move |it| it.version == version);
        images.filter_map(|it| Some((it, it.digest.as_deref()?)))
    }

    /// One line for each image of a version that has a digest.
    pub(crate) fn describe_digests(&self, version: &str) -> Vec<String> {
        let has_several = self.with_digest(version).count() > 1;
        let describe = |(it, digest): (&VersionImage, &str)| {
            let image = if has_several { format!(" ({})", it.image) } else { String::new() };
            let note = if it.is_pinned { "" } else { ", of the first instance; each start pulls the tag" };
            format!("{digest}{image}{note}")
        };
        self.with_digest(version).map(describe).collect()
    }

    /// `@` and the beginning of each digest of a version.
    pub(crate) fn short_digests(&self, version: &str) -> String {
        let digests = self.with_digest(version).filter_map(|(_, digest)| digest.rsplit(':').next());
        digests.map(|hex| format!(" @{hex:.SHORT_DIGEST_CHARS$}")).collect()
    }
}

/// Describes the pull that has the most left to do. Unless `is_exact`, the text changes only with each tenth.
pub(crate) fn describe_pull(pulls: &[Pull], is_exact: bool) -> Option<String> {
    let pull = pulls.iter().max_by_key(|it| it.total_bytes.saturating_sub(it.downloaded_bytes))?;
    let others = pulls.iter().map(|it| &it.hostname).collect::<BTreeSet<_>>().len() - 1;
    let others = if others > 0 { format!(" and {others} more") } else { String::new() };
    let (image, host, total) = (&pull.image, &pull.hostname, pull.total_bytes);
    let (what, done) = if pull.downloaded_bytes < total {
        ("pulling", pull.downloaded_bytes)
    } else {
        ("extracting", pull.extracted_bytes)
    };
    let Some(percent) = done.saturating_mul(100).checked_div(total) else {
        return Some(format!("pulling {image} on {host}{others}"));
    };
    let percent = if is_exact { percent.min(100) } else { percent.min(100) / 10 * 10 };
    Some(format!("{what} {image} on {host}{others}: {percent}% of {} MiB", total.div_ceil(1 << 20)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn describes_slowest_pull() {
        let describe = |pulls: &[(&str, u64, u64)], is_exact| {
            let pull = |(host, done, total): &(&str, u64, u64)| json!({"image": "web:1", "hostname": host, "downloadedBytes": done << 20, "totalBytes": total << 20});
            let pulls: Vec<Pull> = crate::client::json::from(pulls.iter().map(pull).collect());
            describe_pull(&pulls, is_exact)
        };
        assert_eq!(describe(&[], true), None);
        assert_eq!(describe(&[("a", 0, 0)], true).unwrap(), "pulling web:1 on a");
        assert_eq!(describe(&[("a", 94, 200)], true).unwrap(), "pulling web:1 on a: 47% of 200 MiB");
        let two = describe(&[("a", 94, 200), ("b", 200, 200)], false).unwrap();
        assert_eq!(two, "pulling web:1 on a and 1 more: 40% of 200 MiB");
        assert_eq!(describe(&[("a", 9, 9)], true).unwrap(), "extracting web:1 on a: 0% of 9 MiB");
    }
}
