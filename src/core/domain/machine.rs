//! What masters and agents report about their machines.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::agent_conditions::CONDITION_CHARS_MAX;
use super::agent_limits::NAME_BYTES_MAX;
use super::image_volume::{IMAGE_VOLUMES_MAX, ImageVolume};
use super::machine_ports::MachinePorts;
use super::machine_usage::MachineUsage;
use super::{Setting, condition_message};

/// More than any release has.
const PROBLEMS_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineReport {
    /// The host name that the kernel has.
    pub name: String,
    /// Why settings do not work on the machine, by their names.
    pub problems: BTreeMap<String, String>,
    /// Only agents report it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_restic: bool,
    /// Only agents with a proxy report them.
    #[serde(skip_serializing_if = "MachinePorts::is_empty")]
    pub ports: MachinePorts,
    /// Only agents report them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub image_volumes: Vec<ImageVolume>,
    /// Only agents report it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_low_on_memory: bool,
}

/// The name of a machine, if `host` says less: others reach it by an address, and it is not this machine.
pub fn name_for_address<'a>(name: Option<&'a str>, host: &str) -> Option<&'a str> {
    name.filter(|_| host.parse().is_ok_and(|address: std::net::IpAddr| !address.is_loopback()))
}

impl MachineReport {
    pub fn set_problem(&mut self, setting: Setting, problem: Option<&str>) {
        match problem {
            Some(problem) => self.problems.insert(setting.name().to_owned(), condition_message(problem)),
            None => self.problems.remove(setting.name()),
        };
    }

    /// Why the containers of projects may not reach each other, or are not isolated.
    pub fn set_project_problem(&mut self, problem: &str) {
        self.problems.insert("the network of projects".to_owned(), condition_message(problem));
    }

    pub fn is_within_limits(&self) -> bool {
        let is_valid = |(name, text): (&String, &String)| {
            name.len() <= NAME_BYTES_MAX && text.chars().count() <= CONDITION_CHARS_MAX
        };
        self.name.len() <= NAME_BYTES_MAX
            && self.problems.len() <= PROBLEMS_MAX
            && self.ports.is_within_limits()
            && self.problems.iter().all(is_valid)
            && self.image_volumes.len() <= IMAGE_VOLUMES_MAX
            && self.image_volumes.iter().all(ImageVolume::is_within_limits)
    }
}

/// What a master tells the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MasterReport {
    pub machine: MachineReport,
    /// The settings that it has as flags, each with its [`Setting::summary`].
    pub own_settings: BTreeMap<String, String>,
    /// Whether its API has a certificate from `--tls-cert`.
    pub has_own_certificate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Arc<MachineUsage>>,
}
