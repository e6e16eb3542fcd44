//! Validates the Docker parameters of a definition that is submitted.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use super::shortened;
use crate::domain::container::parameter::DockerParameter;
use crate::domain::{RunSpec, Violation};

/// Violations for the parameters of `new` that no agent can use. Those of the `stored` versions are accepted, so that
/// these can still be scaled, changed and restored.
pub fn docker_parameters<'a>(stored: impl IntoIterator<Item = &'a RunSpec>, new: &RunSpec) -> Vec<Violation> {
    let stored = LazyCell::new(|| stored.into_iter().flat_map(parameters).collect::<BTreeSet<_>>());
    let violation = |(at, parameter): (usize, &(String, String))| {
        let (key, value) = parameter;
        let error = DockerParameter::parse(key, value).err().filter(|_| !stored.contains(parameter))?;
        let path = format!("/container/docker/parameters({at})");
        Some(Violation::new(path, format!("'{}' {error}", shortened(key))))
    };
    parameters(new).iter().enumerate().filter_map(violation).take(VIOLATIONS_MAX).collect()
}

/// Each message may list all supported keys.
const VIOLATIONS_MAX: usize = 16;

fn parameters(spec: &RunSpec) -> &[(String, String)] {
    let docker = spec.container.as_ref().and_then(|container| container.docker.as_ref());
    docker.map_or(&[], |docker| &docker.parameters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Container, DockerImage};

    fn spec(keys: &[&str]) -> RunSpec {
        let parameters = keys.iter().map(|key| ((*key).to_owned(), "x".to_owned())).collect();
        let docker = Some(DockerImage { parameters, ..DockerImage::default() });
        RunSpec { container: Some(Container { docker, ..Container::default() }), ..RunSpec::default() }
    }

    #[test]
    fn rejects_only_parameters_that_stored_definition_lacks() {
        let paths = |stored: Option<&RunSpec>, keys: &[&str]| -> Vec<String> {
            docker_parameters(stored, &spec(keys)).into_iter().map(|violation| violation.path).collect()
        };
        let stored = spec(&["rm"]);
        assert_eq!(paths(None, &["hostname", "rm"]), ["/container/docker/parameters(1)"]);
        assert_eq!(paths(Some(&stored), &["hostname", "rm"]), [""; 0]);
        assert_eq!(paths(Some(&stored), &["name", "rm"]), ["/container/docker/parameters(0)"]);
    }
}
