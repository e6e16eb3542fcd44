//! Runs of jobs whose agent is lost.

use platformd::domain::TaskState;
use platformd::state::TaskRow;
use serde_json::json;

use super::leader::Leader;

/// Returns when the first run of a job that forbids concurrent runs is placed, with a log index before that.
async fn place_first_run() -> (Leader, TaskRow, u64) {
    let leader = Leader::start().await;
    let job = json!({
        "id": "tick", "run": {"cmd": "work", "cpus": 0.1, "mem": 32, "disk": 0},
        "schedules": [{"id": "s", "cron": "* * * * *", "concurrencyPolicy": "FORBID"}],
    });
    leader.api.post("/v1/jobs", job).await.expect_status(201);
    let index = leader.api.state().index;
    for _ in 0..100 {
        leader.step().await;
        if let Some(task) = leader.tasks(TaskState::Staging).pop() {
            return (leader, task, index);
        }
    }
    panic!("no run was placed");
}

#[tokio::test(start_paused = true)]
async fn places_run_elsewhere_if_its_launch_was_never_sent() {
    let (leader, lost, index_before) = place_first_run().await;
    leader.disconnect(&lost.agent, index_before);
    leader.pass(63).await;
    let running = leader.tasks(TaskState::Running);
    assert!(matches!(&running[..], [task] if task.agent != lost.agent), "{running:?}");
    leader.end_tasks(TaskState::Finished);
    let summary = leader.api.state().jobs.values().next().unwrap().summary;
    assert_eq!((summary.succeeded, summary.failed), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn waits_for_run_whose_launch_was_sent_and_says_so() {
    let (leader, lost, _) = place_first_run().await;
    leader.disconnect(&lost.agent, leader.api.state().index);
    leader.pass(130).await;
    assert_eq!(leader.tasks(TaskState::Running), []);

    let history = leader.api.get("/v1/jobs/tick/history").await.json();
    let reason = history["runs"][0]["reason"].as_str().unwrap();
    assert!(reason.contains("may still run; it counts as failed at 2020-09-13T12:33:0"), "{reason}");
    let skipped = |at: &str| json!({"scheduledFor": at, "reason": "an earlier run has not ended"});
    assert_eq!(
        history["skipped"],
        json!([skipped("2020-09-13T12:29:00.000Z"), skipped("2020-09-13T12:28:00.000Z")])
    );
    let status = leader.api.get("/v1/status").await.json();
    let problem =
        status["problems"].as_array().unwrap().iter().find(|problem| problem["job"] == "tick").unwrap();
    assert!(
        problem["message"].as_str().unwrap().ends_with("scheduled times are skipped until then"),
        "{problem}"
    );

    leader.pass(300).await;
    assert_eq!(leader.api.state().jobs.values().next().unwrap().summary.failed, 1);
    assert_eq!(leader.tasks(TaskState::Running).len(), 1, "a later time runs");
}
