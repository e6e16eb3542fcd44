//! Deployment plans.

use serde::{Deserialize, Serialize};

use super::{AppId, InstanceId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Run one after another.
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Run at the same time, each for one app. Sorted by app id.
    pub actions: Vec<Action>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    pub app: AppId,
    pub kind: ActionKind,
    /// Instances that a scale-down removes first.
    #[serde(default, alias = "sentenced")]
    pub tasks_to_kill: Vec<InstanceId>,
}

/// Marathon's deployment actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActionKind {
    /// Does nothing. Kept because clients expect it.
    Start,
    /// Removes all instances.
    Stop,
    /// Changes the number of instances to the number in the definition.
    Scale,
    /// Replaces all instances within the limits of the upgrade strategy.
    Restart,
}

impl ActionKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Start => "StartApplication",
            Self::Stop => "StopApplication",
            Self::Scale => "ScaleApplication",
            Self::Restart => "RestartApplication",
        }
    }
}

impl Step {
    /// Apps whose instances are replaced.
    pub fn upgraded_apps(&self) -> impl Iterator<Item = &AppId> {
        let restarts = self.actions.iter().filter(|action| action.kind == ActionKind::Restart);
        restarts.map(|action| &action.app)
    }
}

impl Plan {
    /// Apps whose instances are replaced.
    pub fn upgraded_apps(&self) -> impl Iterator<Item = &AppId> {
        self.steps.iter().flat_map(Step::upgraded_apps)
    }

    /// Sorted and without duplicates.
    pub fn affected_apps(&self) -> Vec<AppId> {
        let mut apps: Vec<AppId> =
            self.steps.iter().flat_map(|step| &step.actions).map(|action| action.app.clone()).collect();
        apps.sort();
        apps.dedup();
        apps
    }
}
