//! Stores a definition without the fields that have their default.
//!
//! Each task of a framework has a definition of its own, in which it sets only a few fields.

use std::sync::LazyLock;

use serde::ser::{Serialize, SerializeMap as _, Serializer};

use super::{AppId, AppVersion, RunSpec, SpecVersion};

static DEFAULT: LazyLock<RunSpec> = LazyLock::new(RunSpec::default);

#[derive(serde::Serialize)]
struct SparseVersion<'a> {
    app: &'a AppId,
    spec: SparseSpec<'a>,
    last_scaling: &'a SpecVersion,
    last_config_change: &'a SpecVersion,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys_index: Option<&'a u64>,
}

struct SparseSpec<'a>(&'a RunSpec);

/// The result is read like any other [`AppVersion`].
pub(super) fn serialize<S: Serializer>(version: &AppVersion, serializer: S) -> Result<S::Ok, S::Error> {
    let AppVersion { app, spec, last_scaling, last_config_change, keys_index } = version;
    let keys_index = Some(keys_index).filter(|index| **index != 0);
    SparseVersion { app, spec: SparseSpec(spec), last_scaling, last_config_change, keys_index }
        .serialize(serializer)
}

impl Serialize for SparseSpec<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let default = &*DEFAULT;
        // A new field does not compile until it is listed.
        macro_rules! fields {
            ($($field:ident)*) => {{
                let RunSpec { $($field),* } = self.0;
                let count = [$(*$field != default.$field),*].into_iter().filter(|is_set| *is_set).count();
                let mut map = serializer.serialize_map(Some(count))?;
                $(if *$field != default.$field {
                    map.serialize_entry(stringify!($field), $field)?;
                })*
                map.end()
            }};
        }
        fields!(
            cmd args user env env_secrets secrets secret_revisions env_keys fetch instances cpus mem disk gpus limits
            executor constraints placement accepted_resource_roles role container networks port_definitions
            require_ports backoff health_checks readiness_checks dependencies upgrade labels kill_grace kill_selection
            unreachable tty residency pod checks_name_host port_origins completion like has_console backup lifecycle
        )
    }
}
