//! Disk pressure and an unavailable container runtime.

use super::*;

#[test]
fn reports_agent_conditions_on_change_and_on_registration() {
    let mut agent = TestAgent::new();
    let pressure = || Input::DiskChecked(Some("disk\npressure".to_owned()));
    agent.check(pressure(), &[r#"conditions ["disk pressure"]"#]);
    agent.check(pressure(), &[]);
    let unavailable = Input::RuntimeChecked(Some("docker does not answer".to_owned()));
    agent.check(unavailable, &[r#"conditions ["disk pressure", "docker does not answer"]"#]);
    agent.check(Input::DiskChecked(None), &[r#"conditions ["docker does not answer"]"#]);
    agent.check(Input::Disconnected, &[]);
    agent.check(Input::RuntimeChecked(None), &[]);
    agent.check(pressure(), &[]);
    agent.check(Input::Connected, &["register 0 tasks"]);
    let welcome = a_welcome(a_fence(5, 200));
    agent.check(Input::MessageReceived(welcome), &[r#"conditions ["disk pressure"]"#]);
}

#[test]
fn rejects_new_tasks_under_disk_pressure_but_adopts_existing_ones() {
    let mut agent = TestAgent::with_running_task(a_launch("a"));
    agent.input(Input::TasksListed(Ok(vec![a_handle("a"), a_handle("orphan")])));
    agent.input(Input::DiskChecked(Some("disk pressure".to_owned())));
    let run = agent.run(a_launch("b"));
    agent.check(run, &["save b Dropped", "send b.1 Dropped", "after 5s ResendStatuses"]);
    assert_eq!(agent.saved.last().unwrap().status.message, "rejected by the agent: disk pressure");
    let run = agent.run(a_launch("orphan"));
    agent.check(
        run,
        &["save orphan Staging", "start orphan, ports unchecked", "after 1s ReportSlowStart(orphan)"],
    );
    let stop = agent.stop("a");
    agent.check(stop, &["save a Killing", "send a.2 Killing", "stop a within 3s"]);
    agent.input(Input::DiskChecked(None));
    let run = agent.run(a_launch("c"));
    agent.check(run, &["save c Staging", "start c", "after 1s ReportSlowStart(c)"]);
}
