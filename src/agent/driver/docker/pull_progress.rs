//! Follows the messages of one pull, and gives up only if it makes no progress.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard::models::CreateImageInfo;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::engine::CallError;
use super::engine_images::PullMessages;
use platformd_core::domain::image::is_image_digest;

/// A pull fails after this time without progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Images have at most 127 layers.
const LAYERS_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Progress {
    layers: BTreeMap<String, Layer>,
    /// Whether the engine has sent anything. By then it has resolved the tag.
    pub(super) has_begun: bool,
    pub(super) digest: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Layer {
    is_downloading: bool,
    downloaded: u64,
    total: u64,
    extracted: u64,
}

impl Progress {
    /// Bytes that are downloaded, known to be needed, and extracted.
    pub(super) fn bytes(&self) -> (u64, u64, u64) {
        let sum = |part: fn(&Layer) -> u64| self.layers.values().map(part).fold(0, u64::saturating_add);
        (sum(|layer| layer.downloaded), sum(|layer| layer.total), sum(|layer| layer.extracted))
    }

    /// A load from the masters counts as one layer.
    pub(super) fn begin_load(&mut self, total: u64) {
        self.layers = BTreeMap::from([(String::new(), Layer { total, ..Layer::default() })]);
    }

    pub(super) fn add_loaded(&mut self, bytes: u64) {
        self.layers.values_mut().for_each(|layer| layer.downloaded += bytes);
    }

    /// The engine downloads only a few layers at a time, and sends nothing about those that wait.
    fn is_queued(&self) -> bool {
        !self.layers.is_empty() && !self.layers.values().any(|layer| layer.is_downloading)
    }

    /// Returns whether the message shows progress. Some engines repeat their last message while nothing happens.
    fn record(&mut self, message: CreateImageInfo) -> bool {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let status = message.status.unwrap_or_default();
        if let Some(digest) = status.strip_prefix("Digest: ").filter(|digest| is_image_digest(digest)) {
            self.digest = Some(digest.to_owned());
        }
        let is_layer = |id: &String| {
            !status.starts_with("Pulling from")
                && (self.layers.len() < LAYERS_MAX || self.layers.contains_key(id))
        };
        let Some(id) = message.id.filter(is_layer) else { return is_first };
        let detail = message.progress_detail.unwrap_or_default();
        let [current, total] = [detail.current, detail.total].map(|it| it.unwrap_or(0).max(0).unsigned_abs());
        let before = self.layers.get(&id).copied();
        let layer = self.layers.entry(id).or_default();
        layer.is_downloading = status == "Downloading";
        match status.as_str() {
            "Downloading" => (layer.downloaded, layer.total) = (current, total.max(current)),
            "Extracting" => (layer.downloaded, layer.extracted) = (layer.total, current),
            "Download complete" => layer.downloaded = layer.total,
            "Pull complete" => (layer.downloaded, layer.extracted) = (layer.total, layer.total),
            _ => {}
        }
        before != Some(*layer)
    }
}

/// Reads the messages of a pull until it ends. `any_progress_at` is shared by all pulls from the engine.
pub(super) async fn follow(
    mut messages: PullMessages<'_>,
    progress: &Mutex<Progress>,
    any_progress_at: &Mutex<Instant>,
) -> Result<(), CallError> {
    let mut progress_at = Instant::now();
    loop {
        match timeout_at(progress_at + STALL_TIMEOUT, messages.next()).await {
            Ok(None) => return Ok(()),
            Ok(Some(message)) => {
                if progress.lock().record(message?) {
                    progress_at = Instant::now();
                    *any_progress_at.lock() = progress_at;
                }
            }
            Err(_) => {
                let others_at = *any_progress_at.lock();
                if others_at <= progress_at || !progress.lock().is_queued() {
                    return Err(CallError::NoResponse(format!("no progress for {STALL_TIMEOUT:?}")));
                }
                progress_at = others_at;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;
    use futures_util::stream;
    use tokio::time::sleep;

    use super::*;

    /// One message about a layer of 100 bytes after each pause.
    fn messages(pause: Duration, steps: Vec<(&'static str, i64)>) -> PullMessages<'static> {
        let message = move |(status, current): (&'static str, i64)| async move {
            sleep(pause).await;
            Ok(CreateImageInfo {
                id: Some("layer".to_owned()),
                status: Some(status.to_owned()),
                progress_detail: Some(ProgressDetail { current: Some(current), total: Some(100) }),
                ..CreateImageInfo::default()
            })
        };
        stream::iter(steps).then(message).boxed()
    }

    fn download() -> PullMessages<'static> {
        messages(Duration::from_secs(60), (1..=90).map(|bytes| ("Downloading", bytes)).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn lets_slow_pull_run_for_more_than_an_hour() {
        let progress = Mutex::default();
        follow(download(), &progress, &Mutex::new(Instant::now())).await.unwrap();
        assert_eq!(progress.lock().bytes(), (90, 100, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn fails_stalled_pull_but_not_one_that_waits_for_others() {
        let (shared, progress) = (Mutex::new(Instant::now()), [(); 3].map(|()| Mutex::default()));
        let stalled = messages(Duration::from_secs(7), vec![("Downloading", 5); 1_000]);
        let waiting = messages(Duration::ZERO, vec![("Waiting", 0)]);
        let waiting = waiting.chain(messages(Duration::from_secs(3_600), vec![("Pull complete", 0)])).boxed();
        let (slow, stalled, waiting) = tokio::join!(
            follow(download(), &progress[0], &shared),
            follow(stalled, &progress[1], &shared),
            follow(waiting, &progress[2], &shared),
        );
        assert!(slow.is_ok() && waiting.is_ok(), "{slow:?} {waiting:?}");
        assert!(matches!(stalled, Err(CallError::NoResponse(text)) if text == "no progress for 120s"));
    }
}
