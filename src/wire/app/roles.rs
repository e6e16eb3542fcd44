//! Adapts the roles of definitions that were written for other clusters.

use super::super::reader::Fields;
use platformd_core::domain::ANY_ROLE;

/// The role that Marathon has in DC/OS, and that its responses therefore contain. No group can have this name.
const DCOS_ROLE: &str = "slave_public";

/// The only role besides `*` that apps in `group` can have.
fn role_of_group(group: &str) -> Option<&str> {
    group.split('/').find(|segment| !segment.is_empty())
}

pub(crate) fn read_role(fields: &mut Fields) -> String {
    let role = fields.text("role").unwrap_or_else(|| ANY_ROLE.to_owned());
    if role == DCOS_ROLE {
        fields.problems().warn("the role 'slave_public' of DC/OS counts as '*' in", &fields.path_of("role"));
        return ANY_ROLE.to_owned();
    }
    role
}

/// Reads `acceptedResourceRoles` without the roles that an app or pod in `group` cannot have. If none is left, it accepts
/// unreserved resources. Source: Marathon 1.9, `sanitize_accepted_resource_roles`.
pub(crate) fn read_accepted(fields: &mut Fields, role: &str, group: &str) -> Option<Vec<String>> {
    const NAME: &str = "acceptedResourceRoles";
    let given = fields.texts(NAME)?;
    let mut accepted: Vec<String> = Vec::new();
    for other in &given {
        if ![Some(ANY_ROLE), Some(role), role_of_group(group)].contains(&Some(other.as_str())) {
            let shown: String = other.chars().take(32).collect();
            let what = format!("'{shown}' is not the app's role, ignored in");
            fields.problems().warn(&what, &fields.path_of(NAME));
        } else if !accepted.contains(other) {
            accepted.push(other.clone());
        }
    }
    if accepted.is_empty() && !given.is_empty() {
        accepted.push(ANY_ROLE.to_owned());
    }
    Some(accepted)
}
