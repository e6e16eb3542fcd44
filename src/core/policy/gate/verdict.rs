//! The answers of the gate, and what users read about them. The scheduler quotes these sentences, so they cannot stand in
//! `responses`.

use crate::domain::{AppId, AppVersion};
use crate::state::ClusterState;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Open,
    Wait(Wait),
    Blocked(Blocked),
}

/// Ends by itself. It names the first cause, which may be behind other migrations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// For the success of a migration that runs, or is about to.
    Migration(AppId),
    /// For an app to be ready.
    Dependency(AppId),
    /// For the end of a run.
    Run(AppId),
    /// For the upgrade of the last master.
    Level,
}

/// Needs a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocked {
    Failed(AppId),
    /// A migration or its database.
    Stopped(AppId),
    /// The deployment of the migration has ended before its run.
    NotAsked(AppId),
    /// The migration has gone back to before the version that is needed.
    Behind(AppId),
    /// A later definition of the migration has run on the data.
    Overtaken(AppId),
}

impl From<Wait> for Verdict {
    fn from(wait: Wait) -> Self {
        Self::Wait(wait)
    }
}

impl From<Blocked> for Verdict {
    fn from(blocked: Blocked) -> Self {
        Self::Blocked(blocked)
    }
}

impl Verdict {
    pub fn is_open(&self) -> bool {
        *self == Self::Open
    }

    pub fn is_blocked(&self) -> bool {
        matches!(self, Self::Blocked(_))
    }

    pub(super) fn or(self, next: impl FnOnce() -> Self) -> Self {
        if self.is_open() { next() } else { self }
    }

    /// The first that blocks, or else the first that waits.
    pub(super) fn worst(verdicts: impl Iterator<Item = Self>) -> Self {
        let mut worst = Self::Open;
        for verdict in verdicts {
            if verdict.is_blocked() {
                return verdict;
            }
            worst = worst.or(|| verdict);
        }
        worst
    }

    pub fn cause(&self) -> Option<&AppId> {
        match self {
            Self::Open | Self::Wait(Wait::Level) => None,
            Self::Wait(Wait::Migration(app) | Wait::Dependency(app) | Wait::Run(app))
            | Self::Blocked(
                Blocked::Failed(app)
                | Blocked::Stopped(app)
                | Blocked::NotAsked(app)
                | Blocked::Behind(app)
                | Blocked::Overtaken(app),
            ) => Some(app),
        }
    }

    /// A sentence about `app` without its subject, such as `waits for its migration /shop/migrate`.
    pub fn describe(&self, state: &ClusterState, app: &AppId) -> Option<String> {
        let cause = self.cause().unwrap_or(app);
        // A chain may lead out of the reader's scope.
        let is_known = cause == app
            || (cause.parent() == app.parent() && app.project().is_some())
            || state.current(app).is_some_and(|it| it.spec.dependencies.contains(cause.as_str()));
        let is_migration = state.current(cause).is_some_and(AppVersion::is_migration);
        let name = match (is_known, is_migration) {
            (true, true) => format!("its migration {cause}"),
            (true, false) => cause.to_string(),
            (false, true) => "a migration in another group".to_owned(),
            (false, false) => "an app in another group".to_owned(),
        };
        let run = |command: &str, effect: &str| match is_known {
            true => format!("'platformd {command} {cause}' {effect}"),
            false => format!("ask those who may change it to {command} it"),
        };
        let (problem, remedy) = match self {
            Self::Open => return None,
            Self::Wait(Wait::Level) => {
                return Some(
                    "waits until all masters run this release; 'platformd status' names the others"
                        .to_owned(),
                );
            }
            Self::Wait(Wait::Migration(_)) => return Some(format!("waits for {name}")),
            Self::Wait(Wait::Dependency(_)) => {
                return Some(format!("waits for {name}, which is not ready yet"));
            }
            Self::Wait(Wait::Run(_)) if cause == app => {
                return Some("waits for its earlier run to end".to_owned());
            }
            Self::Wait(Wait::Run(_)) => {
                let name = name.replacen("its ", "the ", 1);
                return Some(format!(
                    "waits for the run of {name} to end; {}",
                    run("stop --force", "aborts it")
                ));
            }
            Self::Blocked(Blocked::Failed(_)) => {
                ("has failed", "it runs again at the next deploy".to_owned())
            }
            Self::Blocked(Blocked::Stopped(_)) if !state.apps.contains(cause) => {
                ("is deleted", "deploy it again".to_owned())
            }
            // Started alone, it could lack its own dependencies.
            Self::Blocked(Blocked::Stopped(_)) if is_known && is_in_stopped_project(state, cause) => {
                ("is stopped", format!("'platformd start {}' starts the project", cause.parent()))
            }
            Self::Blocked(Blocked::Stopped(_)) => ("is stopped", run("start", "starts it")),
            Self::Blocked(Blocked::NotAsked(_)) => {
                ("has not run, since its deployment has ended first", "it runs at the next deploy".to_owned())
            }
            Self::Blocked(Blocked::Behind(_)) => {
                let way_back =
                    state.way_back(app).map(|_| format!(", or go back with 'platformd rollback {app}'"));
                (
                    "has gone back to an earlier version",
                    format!("deploy both again{}", way_back.unwrap_or_default()),
                )
            }
            Self::Blocked(Blocked::Overtaken(_)) => (
                "is older than the version that has last run on its data",
                format!("deploy a later one, or check the data, and {}", run("restart", "runs this one")),
            ),
        };
        Some(if cause == app {
            format!("{problem}; {remedy}")
        } else {
            format!("cannot start, since {name} {problem}; {remedy}")
        })
    }
}

fn is_in_stopped_project(state: &ClusterState, app: &AppId) -> bool {
    let members = state.apps_in_group(app.parent()).filter_map(|it| state.current(it));
    app.project().is_some() && members.filter(|it| it.spec.instances == 0).nth(1).is_some()
}

/// What the gate and the way back of writers enforce. The model check removes each in turn, and must then find a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    DataIdentity,
    OnlySuccess,
    Needs,
    ReadyDependencies,
    OneRun,
    NoOlderRun,
    DatabaseStays,
    WriterStays,
    BlockedFails,
}

#[cfg(any(test, feature = "testkit"))]
thread_local! {
    static REMOVED: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

impl Rule {
    #[cfg(any(test, feature = "testkit"))]
    pub fn remove_on_this_thread(rule: Option<Self>) {
        REMOVED.set(rule);
    }

    #[cfg(any(test, feature = "testkit"))]
    pub(crate) fn holds(self) -> bool {
        REMOVED.get() != Some(self)
    }

    #[cfg(not(any(test, feature = "testkit")))]
    #[expect(clippy::unused_self, reason = "only tests remove a rule")]
    pub(crate) fn holds(self) -> bool {
        true
    }
}
