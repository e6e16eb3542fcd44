//! An expired image that is deleted and named by a new definition at the same time.

use tokio::time::sleep;

use super::stalled_log::Log;
use super::*;
use crate::service::{Caller, ClusterService, Edit, JobError, ServiceError, WriteOptions};
use platformd_base::store::PROPOSE_TIMEOUT;
use platformd_core::domain::stored_image::StoredImageName;
use platformd_core::domain::{
    Architecture, Blob, Digest, JobDefinition, JobId, Level, RestartPolicy, Strategy,
};
use platformd_core::planner::stored_images::UNNAMED_RETENTION;
use platformd_core::state::JobContent;

#[derive(Clone, Copy, Debug)]
enum Request {
    App,
    Job,
    Collection,
    /// Of another image.
    Push,
}

fn image(path: &str) -> (String, Blob) {
    let digest = Digest::of(path.as_bytes());
    let name = StoredImageName::new(&AppId::parse(path).unwrap(), Architecture::Amd64, digest).unwrap();
    (name.to_string(), Blob { digest, bytes: 1 })
}

async fn send(service: Arc<ClusterService>, request: Request) -> Result<(), JobError> {
    let (app, caller) = (an_app("/web").bridged(&image("/old").0, &[]), Caller::default());
    match request {
        Request::App => {
            let edits = vec![(app.id(), Edit::Create(Box::new(app.spec())))];
            service.edit_apps(edits, WriteOptions::default()).await?;
        }
        Request::Job => {
            let (document, restart) = ("{}".to_owned(), RestartPolicy::Never);
            let definition =
                Arc::new(JobDefinition { document, spec: app.spec(), restart, dependencies: vec![] });
            let content = JobContent { definition, schedules: vec![] };
            service.create_job(&caller, &JobId::parse("dump").unwrap(), content).await?;
        }
        Request::Collection => service.remove_unused_images().await?,
        Request::Push => {
            let (name, config) = image("/new");
            service.store_image(&caller, name, config, vec![]).await?;
        }
    }
    Ok(())
}

/// The second request arrives `delay` after the first one, and the log stalls until both have arrived. Returns the result of
/// the second one, and whether the image is named and stored.
async fn race(first: Request, second: Request, delay: Duration) -> (Result<(), JobError>, (bool, bool)) {
    let clock = Arc::new(ManualClock::at(1_000));
    let store = Arc::new(InMemoryStore::new(clock.clone()));
    let (name, config) = image("/old");
    let push = Command::StoreImage { name: name.clone(), config, layers: vec![] };
    store.record(vec![Command::RaiseLevel { level: Level::LATEST }, push]);
    clock.advance(UNNAMED_RETENTION + SECOND);
    let log = Arc::new(Log::new(Arc::clone(&store)));
    let service = Arc::new(ClusterService::new(log.clone(), clock, Strategy::default()));

    log.stall();
    let first = spawn(send(Arc::clone(&service), first));
    sleep(SECOND).await;
    if log.has_uncommitted(|it| matches!(it, Command::RemoveImages { images } if images.is_empty())) {
        log.commit();
        log.stall();
    }
    sleep(delay).await;
    let second = spawn(send(service, second));
    sleep(SECOND).await;
    log.commit();
    assert_eq!(first.await.unwrap().is_ok(), delay < PROPOSE_TIMEOUT);
    let (result, state) = (second.await.unwrap(), store.snapshot());
    (result, (state.needed_images().contains(&name), state.stored_images.contains(name.as_str())))
}

fn cases() -> impl Iterator<Item = (Request, Request, Duration)> {
    let pairs = [Request::App, Request::Job]
        .into_iter()
        .flat_map(|it| [(it, Request::Collection), (it, Request::Push)]);
    pairs.flat_map(|(user, remover)| [SECOND, 2 * PROPOSE_TIMEOUT].map(|delay| (user, remover, delay)))
}

#[tokio::test(start_paused = true)]
async fn keeps_an_image_that_an_uncommitted_definition_names() {
    for case @ (user, remover, delay) in cases() {
        assert_eq!(race(user, remover, delay).await, (Ok(()), (true, true)), "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn refuses_an_image_whose_removal_is_uncommitted() {
    for case @ (user, remover, delay) in cases() {
        let (result, named_and_stored) = race(remover, user, delay).await;
        assert_eq!(named_and_stored, (false, false), "{case:?}");
        let Err(JobError::Service(ServiceError::Invalid(message))) = result else {
            panic!("{case:?}: {result:?}")
        };
        assert!(message.starts_with("The masters do not have the image"), "{case:?}: {message}");
    }
}
