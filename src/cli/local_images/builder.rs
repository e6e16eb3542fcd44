//! Decides whether a build can use the builder that `docker buildx use` or `BUILDX_BUILDER` has selected.

use std::path::Path;

use super::engine::Engine;
use crate::compose::convert::Build;
use platformd_base::env::text;
use platformd_core::domain::ImageName;

const DOCKERFILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Builder {
    /// What a plain `docker build` uses.
    Default,
    /// A selected one in a container or on another machine. It cannot read the engine's images.
    External,
    /// The engine's own, although an external one is selected.
    Engine,
}

impl Builder {
    pub(super) async fn selected(engine: Engine) -> Self {
        let setting = std::env::var("DOCKER_BUILDKIT").unwrap_or_default().to_lowercase();
        if engine == Engine::Podman || ["0", "f", "false"].contains(&setting.as_str()) {
            return Self::Default;
        }
        let description = engine.output(&["buildx", "inspect"]).await.unwrap_or_default();
        match description.lines().find_map(|line| line.strip_prefix("Driver:")).map(str::trim) {
            None | Some("docker" | "podman") => Self::Default,
            Some(_) => Self::External,
        }
    }
}

/// The other build whose image this one names. An external builder would take an older one from a registry.
pub(super) fn find_base<'a>(build: &Build, builds: &'a [Build]) -> Option<&'a Build> {
    let recipe = &build.recipe;
    let values = |option: &'static str| recipe.options.iter().filter_map(move |it| it.strip_prefix(option));
    let file = Path::new(&recipe.context).join(values("--file=").next().unwrap_or("Dockerfile"));
    let text = recipe.dockerfile_text.clone().or_else(|| text::read(&file, DOCKERFILE_BYTES_MAX).ok());
    let text = text.unwrap_or_default().to_lowercase();
    let lines = text.lines().filter(|line| {
        matches!(line.split_whitespace().next(), Some("from" | "arg")) || line.contains("from=")
    });
    let words = lines.chain(values("--build-arg=")).chain(values("--build-context="));
    let words = words.flat_map(|line| line.split([' ', '\t', '=', ',', '"', '\'']));
    // Tags are not compared, since they often come from a variable.
    let repository = |word: &str| {
        let name = word.trim_start_matches("docker-image://").split(":$").next()?;
        Some(ImageName::parse(name)?.canonical_repository())
    };
    let named: Vec<_> = words.filter_map(repository).collect();
    let mut others = builds.iter().filter(|other| other.service != build.service);
    others.find(|other| other.tags.iter().filter_map(|tag| repository(tag)).any(|it| named.contains(&it)))
}
