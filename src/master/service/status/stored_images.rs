//! Stored images that masters lack.

use std::collections::BTreeSet;
use std::time::Duration;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::{Digest, RunSpec, Timestamp};
use platformd_core::state::{ClusterState, StoredImage};

const PROBLEMS_MAX: usize = 20;
/// A master that was not needed for the majority has this long to copy a new image.
const COPY_TIME: Duration = Duration::from_secs(120);

/// The blobs of recorded images that a master does not have.
#[derive(Clone, Debug)]
pub struct LackingBlobs {
    /// The address of its API.
    pub master: String,
    pub blobs: BTreeSet<Digest>,
}

impl LackingBlobs {
    pub fn lacks(&self, image: &StoredImage) -> bool {
        image.blobs().any(|blob| self.blobs.contains(&blob.digest))
    }
}

pub(super) fn problems(state: &ClusterState, masters: &[LackingBlobs], now: Timestamp) -> Vec<Problem> {
    if masters.iter().all(|master| master.blobs.is_empty()) {
        return Vec::new();
    }
    let is_lost = |image: &StoredImage| {
        image.blobs().any(|blob| masters.iter().all(|it| it.blobs.contains(&blob.digest)))
    };
    let lost = |(subject, spec): (Subject, &RunSpec)| {
        let image =
            spec.stored_images().find(|it| state.stored_images.get(*it).is_some_and(|row| is_lost(row)))?;
        let message = format!(
            "no reachable master has its image {image}, so it starts only on agents that have it; deploy it again, or \
             push it with 'platformd images push'"
        );
        Some(Problem::new(ProblemCode::ImageMissing, subject, message))
    };
    let apps = state
        .apps
        .iter()
        .filter_map(|(id, _)| Some((Subject::App(id.to_string()), &state.current(id)?.spec)));
    let jobs = state.jobs.values().map(|job| (Subject::Job(job.id.to_string()), &job.definition.spec));
    let behind = |master: &LackingBlobs| {
        let mut images = state.stored_images.iter().filter(|(_, image)| {
            now.since(image.pushed_at) >= COPY_TIME && master.lacks(image) && !is_lost(image)
        });
        let (first, _) = images.next()?;
        let more = Some(images.count()).filter(|count| *count > 0).map(|count| format!(" and {count} more"));
        let message = format!(
            "has not copied {first}{} yet; remove no other master until it has, and check its disk and its log",
            more.unwrap_or_default()
        );
        Some(Problem::new(ProblemCode::MasterLacksImages, Subject::Master(master.master.clone()), message))
    };
    apps.chain(jobs).filter_map(lost).take(PROBLEMS_MAX).chain(masters.iter().filter_map(behind)).collect()
}
