//! Refuses definitions that name a stored image which does not exist.

use super::RequestError;
use crate::domain::RunSpec;
use crate::state::ClusterState;

/// A definition may keep the images of the `current` one, so that it can still be scaled.
///
/// # Errors
/// `Invalid`, with the first missing image.
pub fn check_stored_images(
    state: &ClusterState,
    current: Option<&RunSpec>,
    spec: &RunSpec,
) -> Result<(), RequestError> {
    let is_kept = |image: &str| current.is_some_and(|it| it.stored_images().any(|own| own == image));
    match spec.stored_images().find(|image| !state.stored_images.contains(*image) && !is_kept(image)) {
        Some(image) => Err(RequestError::Invalid(format!(
            "The masters do not have the image {image}: it was never pushed, or was deleted for its age or to make room. \
             Push it with 'platformd images push', or deploy its source again."
        ))),
        None => Ok(()),
    }
}
