//! Records changes of apps. Requests that arrive while a log entry is written are planned one after another, each on
//! the result of the previous one, and go into the next entry together.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::Instant;

use super::stored_images::PendingRemoval;
use super::{ServiceError, StartedDeployment};
use crate::keyring::Keyring;
use platformd_base::env::{self, Clock, random_uuid};
use platformd_base::store::{StateStore, View};
use platformd_core::domain::{DeploymentId, Timestamp, parse_password_file};
use platformd_core::requests::{Change, Request, RequestContext, plan_request, requested_spec};
use platformd_core::state::{
    Applied, ClusterState, Command, Refusal, RequestKey, RequestResult, RequestRow, codec,
};

/// Maximum number of requests that wait to be planned.
const WAITING_MAX: usize = 4_096;

/// Once a log entry reaches this size, no further requests are added to it.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// After this time, no further requests are planned for the same log entry.
const PLANNING_MAX: Duration = Duration::from_millis(20);

/// Maximum number of times that a request is planned again because its plan became outdated before it was recorded.
const PLAN_ATTEMPTS_MAX: u32 = 8;

/// Changes of larger apps are planned on another thread.
const SMALL_INSTANCES_MAX: usize = 100;

type Outcome = Result<StartedDeployment, ServiceError>;

struct WaitingRequest {
    change: Request,
    deployment: DeploymentId,
    /// Number of times that the request was planned again because its plan was outdated.
    attempts: u32,
    outcome: oneshot::Sender<Outcome>,
}

pub(super) struct ChangeQueue {
    store: Arc<dyn StateStore>,
    clock: Arc<dyn Clock>,
    waiting: Mutex<VecDeque<WaitingRequest>>,
    /// First and last service port that is assigned automatically.
    pub(super) service_ports: (u16, u16),
    keyring: Keyring,
    /// Held while a log entry is planned and recorded.
    pub(super) planning_lock: Arc<tokio::sync::Mutex<PendingRemoval>>,
}

impl ChangeQueue {
    pub(super) fn new(store: Arc<dyn StateStore>, clock: Arc<dyn Clock>) -> Self {
        Self {
            store,
            clock,
            waiting: Mutex::default(),
            service_ports: super::SERVICE_PORTS,
            keyring: Keyring::default(),
            planning_lock: Arc::default(),
        }
    }

    pub(super) fn with(self, service_ports: (u16, u16), keyring: Keyring) -> Self {
        Self { service_ports, keyring, ..self }
    }

    pub(super) fn context(&self) -> RequestContext {
        let keyring = self.keyring.clone();
        let password_error = move |state: &ClusterState, name: &str| {
            let sealed = state.secret_value(name, state.secrets.get(name)?.revision)?;
            let value = keyring.open_secret(state, name, sealed).ok()?;
            Some(parse_password_file(value.expose()).err()?.to_string())
        };
        RequestContext {
            now: Timestamp::from_millis(self.clock.now_millis()),
            service_ports: self.service_ports,
            password_error: Box::new(password_error),
        }
    }

    /// Returns once the change is recorded or refused.
    pub(super) async fn record(self: &Arc<Self>, change: Request) -> Outcome {
        let (sender, mut outcome) = oneshot::channel();
        let deployment = DeploymentId::new(random_uuid().hyphenated().to_string());
        self.add(WaitingRequest { change, deployment, attempts: 0, outcome: sender })?;
        loop {
            tokio::select! {
                biased;
                outcome = &mut outcome => {
                    return outcome.unwrap_or_else(|_| Err(ServiceError::OutcomeUnknown("planning failed".into())));
                }
                lock = Arc::clone(&self.planning_lock).lock_owned() => {
                    // Continues if this client disconnects, because the entry may have changes of other clients.
                    let _panicked = env::spawn(Arc::clone(self).record_entry(lock)).await;
                }
            }
        }
    }

    fn add(&self, request: WaitingRequest) -> Result<(), ServiceError> {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= WAITING_MAX {
            return Err(ServiceError::Unavailable(format!("{WAITING_MAX} other changes are waiting")));
        }
        waiting.push_back(request);
        Ok(())
    }

    /// Plans waiting requests and records them in one log entry.
    async fn record_entry(self: Arc<Self>, mut lock: OwnedMutexGuard<PendingRemoval>) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        if let Err(error) = lock.settle(&*self.store).await {
            for request in waiting {
                let _client_may_have_left = request.outcome.send(Err(error.clone()));
            }
            return;
        }
        let (view, context) = (self.store.snapshot(), self.context());
        let is_quick = waiting.len() <= 1 && waiting.iter().all(|it| is_small(&view, &it.change.change));
        let plan = move || plan_entry(&view, &context, waiting);
        let PlannedEntry { commands, requests, mut rest } =
            if is_quick { plan() } else { env::blocking(plan).await };
        let applied = if commands.is_empty() {
            Ok(Applied::default())
        } else {
            self.store.propose(commands, None).await.map_err(ServiceError::from)
        };
        let mut next = VecDeque::new();
        for PlannedRequest { mut request, command, outcome } in requests {
            let outcome = match (&applied, command) {
                // Refused requests get this error too: their refusal may be based on a change in the failed entry.
                (Err(error), _) => Err(error.clone()),
                (Ok(_), None) => outcome,
                (Ok(applied), Some(command)) => match applied.refusal_of(command) {
                    Some(refusal) if should_replan(refusal) && request.attempts < PLAN_ATTEMPTS_MAX => {
                        request.attempts += 1;
                        next.push_back(request);
                        continue;
                    }
                    Some(refusal) => Err(refusal.clone().into()),
                    None => match applied.earlier_result_of(command) {
                        Some(row) => earlier_deployment(row),
                        None => outcome.map(|started| StartedDeployment { index: applied.index, ..started }),
                    },
                },
            };
            let _client_may_have_left = request.outcome.send(outcome);
        }
        next.append(&mut rest);
        let mut waiting = self.waiting.lock();
        next.append(&mut waiting);
        *waiting = next;
    }
}

/// Whether planning a change takes about as long as waking another thread.
fn is_small(state: &ClusterState, change: &Change) -> bool {
    let Change::Apps(apps) = change else { return false };
    let [(app, edit)] = apps.as_slice() else { return false };
    requested_spec(edit).is_some_and(|spec| spec.patterns().next().is_none())
        && state.app_instances(app).nth(SMALL_INSTANCES_MAX).is_none()
}

pub(super) fn idempotent_result(
    state: &ClusterState,
    request: Option<&RequestKey>,
) -> Result<Option<StartedDeployment>, ServiceError> {
    let Some(request) = request else { return Ok(None) };
    let Some(row) = state.requests.get(&request.key) else { return Ok(None) };
    if row.digest != request.digest {
        return Err(ServiceError::IdempotencyKeyReused);
    }
    earlier_deployment(row).map(Some)
}

/// The deployment that an earlier request with the same idempotency key has started.
fn earlier_deployment(row: &RequestRow) -> Result<StartedDeployment, ServiceError> {
    match row.result.clone() {
        RequestResult::Deployment { id: deployment, version, created } => Ok(StartedDeployment {
            deployment,
            version,
            created,
            index: row.index,
            app: None,
            warnings: Vec::new(),
            unfinished: Vec::new(),
        }),
        RequestResult::Run(_) => Err(ServiceError::IdempotencyKeyReused),
    }
}

/// Whether a new plan for the current state may succeed.
fn should_replan(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::VersionConflict { .. }
            | Refusal::GroupsChanged
            | Refusal::ServicePortTaken { .. }
            | Refusal::HostTaken(_)
            | Refusal::KeyChanged(_)
    )
}

#[derive(Default)]
struct PlannedEntry {
    commands: Vec<Command>,
    requests: Vec<PlannedRequest>,
    /// Requests for later entries.
    rest: VecDeque<WaitingRequest>,
}

struct PlannedRequest {
    request: WaitingRequest,
    /// Position of its `StartDeployment` in the entry. `None` if the request added no command and `outcome` is final.
    command: Option<usize>,
    outcome: Outcome,
}

/// Plans requests in order until the entry is full.
fn plan_entry(view: &View, context: &RequestContext, waiting: VecDeque<WaitingRequest>) -> PlannedEntry {
    let (mut state, started_at) = (ClusterState::clone(view), Instant::now());
    let mut entry = PlannedEntry { rest: waiting, ..PlannedEntry::default() };
    let mut bytes = 0;
    while bytes < ENTRY_BYTES_MAX && started_at.elapsed() < PLANNING_MAX {
        let Some(request) = entry.rest.pop_front() else { break };
        if request.outcome.is_closed() {
            continue; // The client has disconnected.
        }
        let sets_secrets = request.change.change.sets_secrets(&state);
        let (command, outcome) = match idempotent_result(&state, request.change.key.as_ref()) {
            Ok(Some(earlier)) if earlier.index > view.index => {
                // Repeats a request in this entry, whose index is not known yet.
                entry.rest.push_front(request);
                break;
            }
            Ok(Some(earlier)) => (None, Ok(earlier)),
            Err(error) => (None, Err(error)),
            Ok(None) => match plan_request(&mut state, &request.change, &request.deployment, context) {
                Ok((commands, started)) => {
                    let command = entry.commands.len();
                    bytes += commands.iter().map(codec::command_bytes).sum::<usize>();
                    entry.commands.extend(commands);
                    (Some(command), Ok(started))
                }
                Err(error) => (None, Err(error.into())),
            },
        };
        // The revisions of secrets are the index of this entry, to which later requests could not refer.
        let is_last = command.is_some() && sets_secrets;
        entry.requests.push(PlannedRequest { request, command, outcome });
        if is_last {
            break;
        }
    }
    entry
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use futures_util::future::{BoxFuture, FutureExt, join_all};
    use tokio::sync::watch;

    use super::*;
    use crate::service::{Edit, WriteOptions};
    use platformd_base::env::ManualClock;
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_base::store::{Leadership, ProposeError, ReadError};
    use platformd_core::testkit::{AppBuilder, TestCluster, an_app};

    /// A store in which another change is recorded just before a proposal.
    struct TestStore {
        inner: InMemoryStore,
        concurrent_commands: Mutex<Vec<Command>>,
    }

    impl StateStore for TestStore {
        fn snapshot(&self) -> View {
            self.inner.snapshot()
        }

        fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
            self.inner.consistent_snapshot()
        }

        fn propose(
            &self,
            commands: Vec<Command>,
            term: Option<u64>,
        ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
            let concurrent_commands = std::mem::take(&mut *self.concurrent_commands.lock());
            if !concurrent_commands.is_empty() {
                assert_eq!(self.inner.record(concurrent_commands).refusals, []);
            }
            self.inner.propose(commands, term)
        }

        fn applied_index(&self) -> watch::Receiver<u64> {
            self.inner.applied_index()
        }

        fn leadership(&self) -> watch::Receiver<Leadership> {
            self.inner.leadership()
        }
    }

    fn queue() -> (Arc<ChangeQueue>, Arc<TestStore>) {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(1_000));
        let inner = InMemoryStore::new(Arc::clone(&clock)).with_initial_state(TestCluster::default().state);
        let store = Arc::new(TestStore { inner, concurrent_commands: Mutex::default() });
        (Arc::new(ChangeQueue::new(Arc::clone(&store) as Arc<dyn StateStore>, clock)), store)
    }

    fn change(app: &AppBuilder, edit: Edit) -> Request {
        let options = WriteOptions::default();
        let change = Change::Apps(vec![(app.id(), edit)]);
        options.into_request(change)
    }

    fn create(app: &AppBuilder) -> Request {
        change(app, Edit::Create(Box::new(app.clone().spec())))
    }

    /// Queues all requests before the first one is planned.
    async fn record_together(queue: &Arc<ChangeQueue>, requests: Vec<Request>) -> Vec<Outcome> {
        let lock = Arc::clone(&queue.planning_lock).lock_owned().await;
        let count = requests.len();
        let release = async {
            while queue.waiting.lock().len() < count {
                tokio::task::yield_now().await;
            }
            drop(lock);
        };
        let outcomes = join_all(requests.into_iter().map(|request| queue.record(request)));
        futures_util::future::join(outcomes, release).await.0
    }

    #[tokio::test(start_paused = true)]
    async fn records_waiting_changes_in_one_entry() {
        let (queue, store) = queue();
        let apps: Vec<AppBuilder> = (0..100).map(|n| an_app(&format!("/{n}")).instances(0)).collect();
        let requests = apps.iter().map(|app| create(&app.clone().exact_ports(&[0]))).collect();
        let outcomes = record_together(&queue, requests).await;
        assert!(outcomes.iter().all(|outcome| outcome.as_ref().is_ok_and(|started| started.index == 1)));
        let state = store.snapshot();
        assert_eq!((state.index, state.apps.len(), state.used_service_ports().count()), (1, 100, 100));
        assert!(state.deployments.is_empty(), "deployments without instances end at once");
    }

    #[tokio::test(start_paused = true)]
    async fn plans_each_change_on_the_result_of_the_previous_one() {
        let (queue, store) = queue();
        let (idle, running) = (an_app("/idle").instances(0), an_app("/running"));
        let requests = vec![
            create(&idle),
            create(&idle),
            change(&idle, Edit::Scale(2)),
            create(&running),
            change(&running, Edit::Scale(2)),
            change(&an_app("/missing"), Edit::Remove),
        ];
        let outcomes = record_together(&queue, requests).await;
        let deployment = outcomes[3].as_ref().unwrap().deployment.clone();
        let errors: Vec<Option<ServiceError>> = outcomes.into_iter().map(Result::err).collect();
        let not_found = ServiceError::NotFound("App '/missing' does not exist".into());
        assert_eq!(
            errors,
            [
                None,
                Some(ServiceError::AppExists(idle.id())),
                None,
                None,
                Some(ServiceError::Locked(vec![deployment])),
                Some(not_found)
            ]
        );
        let state = store.snapshot();
        assert_eq!((state.index, state.current(&idle.id()).unwrap().spec.instances), (1, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn returns_first_result_for_repeated_request_in_same_entry() {
        let (queue, _) = queue();
        let repeated = |digest: &str| {
            let mut request = create(&an_app("/web"));
            let key = RequestKey { key: "key".into(), digest: digest.into() };
            request.key = Some(key);
            request
        };
        let outcomes = record_together(&queue, vec![repeated("a"), repeated("a"), repeated("b")]).await;
        let [Ok(first), Ok(second), Err(other)] = outcomes.as_slice() else { panic!("{outcomes:?}") };
        assert_eq!((&first.deployment, first.index), (&second.deployment, second.index));
        assert_eq!(other, &ServiceError::IdempotencyKeyReused);
    }

    #[tokio::test(start_paused = true)]
    async fn replans_only_changes_that_conflict_with_concurrent_change() {
        let (queue, store) = queue();
        let (web, db) = (an_app("/web").exact_ports(&[0]), an_app("/db").exact_ports(&[0]));
        let other = an_app("/other").exact_ports(&[10_000]);
        *store.concurrent_commands.lock() = vec![other.put(&store.snapshot(), DeploymentId::new("other"))];
        let outcomes = record_together(&queue, vec![create(&web), create(&db)]).await;
        let indexes: Vec<u64> = outcomes.into_iter().map(|outcome| outcome.unwrap().index).collect();
        assert_eq!(indexes, [3, 2]);
        let state = store.snapshot();
        let port = |app: &AppBuilder| state.current(&app.id()).unwrap().spec.service_ports()[0];
        assert_eq!([&other, &db, &web].map(port), [10_000, 10_001, 10_002]);
    }

    #[tokio::test(start_paused = true)]
    async fn records_changes_of_others_when_a_client_disconnects() {
        let (queue, store) = queue();
        let lock = Arc::clone(&queue.planning_lock).lock_owned().await;
        let (web, db) = (create(&an_app("/web")), create(&an_app("/db")));
        let (mut first, mut second) = (Box::pin(queue.record(web)), Box::pin(queue.record(db)));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        drop(lock);
        assert!(first.as_mut().now_or_never().is_none(), "plans both changes");
        drop(first);
        assert!(second.await.is_ok());
        assert_eq!(store.snapshot().apps.len(), 1, "the disconnected client's change was not planned yet");
    }
}
