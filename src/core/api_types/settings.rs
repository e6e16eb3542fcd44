//! `/v1/settings` and `/v1/registries`

use serde::{Deserialize, Serialize};

use crate::domain::Setting;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SettingList {
    /// Includes those without a value.
    pub settings: Vec<SettingInfo>,
}

impl SettingList {
    pub fn value(&self, setting: Setting) -> Option<&str> {
        self.settings.iter().find(|it| it.name == setting.name())?.value.as_deref()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SettingInfo {
    pub name: String,
    /// The user and the password in a URL are replaced by asterisks.
    pub value: Option<String>,
    /// Describes what applies without a value.
    pub default: String,
    pub changed_at: Option<String>,
    pub changed_by: Option<String>,
    /// The API addresses of the masters that have a flag of this name.
    pub overridden_on: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingRequest {
    pub value: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryList {
    pub registries: Vec<RegistryInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RegistryInfo {
    pub registry: String,
    pub username: String,
    pub changed_at: String,
    pub changed_by: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistryRequest {
    pub username: String,
    pub password: String,
}
