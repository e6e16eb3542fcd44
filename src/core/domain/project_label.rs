//! The names under which users know the apps of a project.

use super::{AppId, RunSpec};

/// Has the name of an app in its Compose file.
pub const SERVICE_LABEL: &str = "compose.service";

const NAME_BYTES_MAX: usize = 128;

impl RunSpec {
    /// The name of `app` in its project: that in its Compose file, or else the last segment of its id. `None` for an app that
    /// neither comes from such a file nor is on a project's network. A label that Compose would refuse as a name is ignored.
    pub fn name_in_project<'a>(&'a self, app: &'a AppId) -> Option<&'a str> {
        let is_name = |name: &&str| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        let label = self.labels.get(SERVICE_LABEL).map(String::as_str).filter(is_name);
        let name = label.or_else(|| app.as_str().rsplit('/').next().filter(|_| self.is_on_project_network()));
        name.filter(|_| app.project().is_some())
    }
}
