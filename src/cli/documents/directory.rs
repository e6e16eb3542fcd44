//! The files in `platformd/` of a repository: apps, pods, groups, jobs and autoscaling policies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{Documents, Scope, invalid, other_formats};
use crate::compose::convert::id_segment;
use crate::{ExitError, exit_code};
use platformd_core::api_types::definitions::{DeployRequest, Warning};
use platformd_core::api_types::error::ErrorBody;
use platformd_core::domain::AppId;

const SUBDIRECTORY: &str = "platformd";
const FILES_MAX: usize = 256;
const VALUES: &str = "/values";

#[derive(Default)]
pub struct Directory {
    documents: Documents,
    /// The path of each value in the request.
    paths: Vec<String>,
}

fn list_of(value: &Value) -> &'static str {
    match value.get("autoscale") {
        Some(_) => "autoscaling",
        None if other_formats::job_problem(value).is_some() => "jobs",
        None => "definitions",
    }
}

fn files_in(dir: &Path) -> Result<Vec<PathBuf>, ExitError> {
    let name = dir.display().to_string();
    let entries = dir.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = entries.map_err(|error| invalid(&name, &error.to_string()))?;
    files.retain(|file| {
        let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let extension = file.extension().unwrap_or_default();
        !is_hidden && ["json", "yaml", "yml"].iter().any(|known| extension.eq_ignore_ascii_case(known))
    });
    files.sort();
    if files.len() > FILES_MAX {
        return Err(invalid(
            &name,
            &format!("has more than {FILES_MAX} files; put several definitions into one"),
        ));
    }
    Ok(files)
}

impl Directory {
    /// Empty unless the first of `arguments` is a directory with such files. `project` is the group of its Compose file,
    /// which is the first definition of the request.
    pub fn read(arguments: &[PathBuf], project: Option<&AppId>) -> Result<Self, ExitError> {
        let Some(dir) = arguments.first().map(|dir| dir.join(SUBDIRECTORY)).filter(|dir| dir.is_dir()) else {
            return Ok(Self::default());
        };
        let mut documents = Documents::of_definitions(&files_in(&dir)?)?;
        documents.refuse(|value| {
            (value.get("autoscale").is_some() && value.get("id").is_some())
                .then_some("a policy has no \"id\"; put a line with --- between it and the other definition")
        })?;
        let (mut paths, mut lists) = (Vec::new(), Vec::from_iter(project.map(|_| "definitions")));
        for value in &mut documents.values {
            let list = list_of(value);
            paths.push(format!("/{list}({})", lists.iter().filter(|it| **it == list).count()));
            lists.push(list);
            project.into_iter().for_each(|project| move_into(project, list, value));
        }
        Ok(Self { documents, paths })
    }

    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    pub fn warnings(&self) -> &[String] {
        &self.documents.warnings
    }

    pub fn add_to(&self, mut request: DeployRequest) -> DeployRequest {
        for value in &self.documents.values {
            match list_of(value) {
                "jobs" => request.jobs.push(value.clone()),
                "autoscaling" => request.autoscaling.push(value.clone()),
                _ => request.definitions.push(value.clone()),
            }
        }
        request
    }

    /// The ids of the apps, pods and groups at the top of the files.
    pub fn ids(&self) -> BTreeSet<AppId> {
        let definitions = self.documents.values.iter().filter(|value| list_of(value) == "definitions");
        definitions.filter_map(|value| AppId::parse(value.get("id")?.as_str()?).ok()).collect()
    }

    /// `None` if `path` in the request is not from these files.
    fn own_path(&self, path: &str) -> Option<String> {
        let mut paths = self.paths.iter().enumerate();
        paths.find_map(|(index, start)| Some(format!("{VALUES}({index}){}", path.strip_prefix(start)?)))
    }

    /// Removes the warnings that are about these files, and returns them with their places.
    pub fn take_warnings(&self, warnings: &mut Vec<Warning>) -> Vec<String> {
        let own = warnings.iter().filter_map(|warning| self.describe(warning)).collect();
        warnings.retain(|warning| self.own_path(&warning.path).is_none());
        own
    }

    fn describe(&self, Warning { path, message, .. }: &Warning) -> Option<String> {
        let warning = Warning::new(self.own_path(path)?, message.clone());
        self.documents.describe_warnings(&[warning], Scope::List(VALUES)).pop()
    }

    /// Fails if the body of a response with status 422 has errors in these files.
    pub fn check(&self, body: &ErrorBody) -> Result<(), ExitError> {
        let fields = body.invalid_fields().iter();
        let own =
            fields.filter_map(|it| Some(json!({ "path": self.own_path(&it.path)?, "errors": it.errors })));
        let details: Vec<Value> = own.collect();
        if details.is_empty() {
            return Ok(());
        }
        Err(self.documents.refusal(exit_code::USAGE, &json!({ "details": details }), Scope::List(VALUES)))
    }
}

/// Short names belong to the project, so that `--name` moves them along with its services.
fn move_into(project: &AppId, list: &str, value: &mut Value) {
    let app = |name: Option<&mut Value>| {
        if let Some(Value::String(name)) =
            name.filter(|name| name.as_str().is_some_and(|it| !it.starts_with('/')))
        {
            *name = match list {
                "definitions" => format!("{project}/{name}"),
                // As on the command line: `shop/web`, or a service as the Compose file names it.
                _ if name.contains('/') => format!("/{name}"),
                _ => format!("{project}/{}", id_segment(name)),
            };
        }
    };
    let job = |name: Option<&mut Value>| {
        if let Some(Value::String(name)) =
            name.filter(|name| name.as_str().is_some_and(|it| !it.contains('.')))
        {
            *name = format!("{}.{name}", project.as_str().trim_start_matches('/').replace('/', "."));
        }
    };
    match list {
        "autoscaling" => app(value.get_mut("autoscale")),
        "jobs" => {
            job(value.get_mut("id"));
            app(value.pointer_mut("/run/like"));
            let dependencies = value.get_mut("dependencies").and_then(Value::as_array_mut);
            dependencies.into_iter().flatten().for_each(|dependency| job(dependency.get_mut("id")));
        }
        _ => app(value.get_mut("id")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_values_into_the_request_and_finds_their_lines() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join(SUBDIRECTORY);
        std::fs::create_dir(&dir).unwrap();
        let jobs = "id: clean\nrun:\n  like: My_Web\n---\nautoscale: /other\nmax: 2\n";
        for (name, text) in
            [("b.yaml", jobs), ("a.json", r#"{"id": "extra"}"#), (".a.json", "?"), ("README.md", "?")]
        {
            std::fs::write(dir.join(name), text).unwrap();
        }
        let directory =
            Directory::read(&[root.path().into()], Some(&AppId::parse("/team/shop").unwrap())).unwrap();
        let request = directory.add_to(DeployRequest::default());
        assert_eq!(request.definitions, [json!({"id": "/team/shop/extra"})]);
        assert_eq!(request.jobs, [json!({"id": "team.shop.clean", "run": {"like": "/team/shop/my-web"}})]);
        assert_eq!(request.autoscaling, [json!({"autoscale": "/other", "max": 2})]);
        let place = |path: &str| directory.describe(&Warning::new(path.to_owned(), "!".to_owned()));
        assert!(place("/autoscaling(0)/max").unwrap().ends_with("b.yaml:6: !"));
        assert!(place("/definitions(1)").unwrap().ends_with("a.json:1: !"));
        assert_eq!(place("/definitions(0)/apps(0)"), None);
    }
}
