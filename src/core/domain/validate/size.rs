//! Checks that bound the cost of validating a definition.

use super::{SPEC_BYTES_MAX, shortened};
use crate::domain::{Pattern, RunSpec, Violation};

/// The message for a definition of `bytes`, which are more than [`SPEC_BYTES_MAX`].
pub fn too_large(bytes: usize) -> String {
    format!("must not be larger than {SPEC_BYTES_MAX} bytes, is {bytes}")
}

pub(super) fn encoded_size(spec: &RunSpec) -> Option<Violation> {
    let bytes = rmp_serde::to_vec_named(spec).map_or(usize::MAX, |bytes| bytes.len());
    (bytes > SPEC_BYTES_MAX).then(|| Violation::new("/", too_large(bytes)))
}

/// Refuses the first of these new patterns that would take long to compile. Call this before [`super::run_spec`].
pub fn costly_pattern<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Option<Violation> {
    patterns.into_iter().find_map(|text| {
        let error = Pattern::check_cost(text).err()?;
        Some(Violation::new("/", format!("the regular expression '{}' {error}", shortened(text))))
    })
}
