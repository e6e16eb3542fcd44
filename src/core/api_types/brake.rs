//! The brake in `/v1/status` and `/v1/brake`.

use serde::{Deserialize, Serialize};

use super::count_of;
use super::status::{Problem, ProblemCode, Subject};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum BrakeStatus {
    LostAgents {
        since: String,
        /// When the brake is released at the latest.
        until: String,
        /// Lost agents that have not returned.
        agents_unreachable: usize,
    },
    Restored {
        since: String,
        /// Time of the latest change that the restored state contains.
        state_at: String,
        /// Agents that have not connected since the restore. Their tasks are not compared.
        agents_not_reported: usize,
        differences: Vec<AppDifference>,
        differences_left_out: usize,
    },
}

/// What the release of the brake does to the tasks of an app, or of a run of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppDifference {
    pub app: String,
    /// Whether the state contains the app.
    pub is_known: bool,
    pub stops: usize,
    pub starts: usize,
    /// Those of `stops` that run although the state does not know them.
    #[serde(default)]
    pub unknown: usize,
    /// Instances that take over a volume which the state does not know.
    #[serde(default)]
    pub adopted_volumes: usize,
    /// Instances that start with empty volumes.
    #[serde(default)]
    pub empty_volumes: usize,
    /// Whether an instance starts with an earlier volume than the one that is in use.
    #[serde(default)]
    pub has_newer_volume: bool,
}

impl BrakeStatus {
    /// The brake itself, then the apps that its release changes.
    pub fn problems(&self) -> Vec<Problem> {
        let (since, message) = match self {
            Self::LostAgents { since, until, agents_unreachable } => {
                let agents = count_of(agents_unreachable, "unreachable agent");
                let advice = "if the hosts are down, run 'platformd brake release'";
                (since, format!("the instances of {agents} are not replaced before {until}; {advice}"))
            }
            Self::Restored { since, agents_not_reported, differences, .. } => {
                let advice = if differences.is_empty() {
                    "no differences were found"
                } else {
                    "deploy the changes that the state lacks"
                };
                let mut message =
                    format!("no task starts or stops until 'platformd brake release'; {advice}");
                if *agents_not_reported > 0 {
                    let agents = count_of(agents_not_reported, "agent");
                    message.push_str(&format!("; still waiting for {agents}, whose tasks may differ, too"));
                }
                (since, message)
            }
        };
        let brake = Problem::new(ProblemCode::BrakeOn, Subject::Cluster("brake".to_owned()), message);
        [Problem { since: Some(since.clone()), ..brake }].into_iter().chain(self.differences()).collect()
    }

    pub fn differences(&self) -> Vec<Problem> {
        let Self::Restored { differences, differences_left_out, .. } = self else { return Vec::new() };
        let problem = |subject, message| Problem::new(ProblemCode::AppDiffers, subject, message);
        let more = (*differences_left_out > 0).then(|| {
            problem(Subject::Cluster(count_of(differences_left_out, "more app")), "not listed".to_owned())
        });
        differences
            .iter()
            .map(|it| problem(Subject::App(it.app.clone()), it.describe()))
            .chain(more)
            .collect()
    }
}

impl AppDifference {
    fn describe(&self) -> String {
        let volumes = [
            (self.adopted_volumes > 0)
                .then(|| format!("; it takes over {}", count_of(self.adopted_volumes, "unclaimed volume"))),
            (self.empty_volumes > 0)
                .then(|| format!("; {} would have empty volumes", count_of(self.empty_volumes, "instance"))),
            self.has_newer_volume.then(|| "; it would go back to an earlier volume".to_owned()),
        ];
        volumes.into_iter().flatten().fold(self.describe_tasks(), |all, part| all + &part)
    }

    fn describe_tasks(&self) -> String {
        let (stops, starts) = (count_of(self.stops, "task"), count_of(self.starts, "task"));
        match self {
            Self { is_known: false, .. } => {
                format!("is not in the restored state; the release stops {stops}")
            }
            Self { stops: 0, .. } => {
                format!("runs fewer tasks than the restored state has; the release starts {starts}")
            }
            Self { starts: 0, .. } => {
                format!("runs more tasks than the restored state has; the release stops {stops}")
            }
            Self { starts, .. } => {
                format!(
                    "runs other tasks than the restored state has; the release stops {stops} and starts {starts}"
                )
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentBrake {
    /// `None` if the brake is off.
    pub brake: Option<BrakeStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrakeRelease {
    /// `None` if the brake was off.
    pub released: Option<BrakeStatus>,
}
