//! Tests of the in-memory driver.

use std::sync::Arc;

use platformd::agent::driver::fake::FakeMachine;
use platformd::agent::driver::{DriverError, TaskDriver};
use platformd::domain::{Exit, TaskLaunch};

use super::suite::{self, TestRuntime, driver_suite};

struct Fake(Arc<FakeMachine>);

impl TestRuntime for Fake {
    fn driver(&self) -> Arc<dyn TaskDriver> {
        Arc::new(self.0.driver())
    }

    fn launch(&self, shell_command: &str) -> TaskLaunch {
        suite::a_launch(shell_command)
    }

    fn has_output(&self) -> bool {
        false
    }
}

fn runtime() -> std::future::Ready<Option<Fake>> {
    std::future::ready(Some(Fake(FakeMachine::new())))
}

driver_suite!(runtime());

#[tokio::test]
async fn starts_task_once_and_ends_it_on_request() {
    let machine = FakeMachine::new();
    let driver: Arc<dyn TaskDriver> = Arc::new(machine.driver());
    let launch = suite::a_launch("serve");
    let handle = suite::start(&driver, &launch).await;
    suite::start(&driver, &launch).await;
    assert_eq!((machine.starts(&launch.task), machine.running().len()), (1, 1));
    machine.end(&launch.task, Exit { code: Some(3), ..Exit::default() }, "done");
    assert_eq!(suite::wait_for_end(&driver, &handle).await.exit.code, Some(3));
    assert!(machine.running().is_empty());
}

#[tokio::test]
async fn loses_tasks_on_reboot_but_not_on_outage() {
    let machine = FakeMachine::new();
    let driver: Arc<dyn TaskDriver> = Arc::new(machine.driver());
    let handle = suite::start(&driver, &suite::a_launch("serve")).await;
    machine.set_unavailable(true);
    assert!(matches!(driver.list().await, Err(DriverError::Unavailable { .. })));
    assert_eq!(machine.running().len(), 1);
    machine.set_unavailable(false);
    machine.reboot();
    assert!(matches!(driver.wait(&handle).await, Err(DriverError::Missing)));
}
