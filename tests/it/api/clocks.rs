//! Clocks of masters that jump or differ.

use platformd::domain::{Level, TaskState, Timestamp};
use platformd::state::{ClusterState, Command, LogEntry, StartedTimes, apply};
use serde_json::{Value, json};

use super::leader::Leader;
use super::test_api::{START_MILLIS, TestApi};

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

async fn with_app() -> Leader {
    let leader = Leader::start().await;
    let app = json!({"id": "/web", "cmd": "serve", "backoffSeconds": 4, "backoffFactor": 1});
    leader.api.post("/v2/apps", app).await.expect_status(201);
    leader.pass(10).await;
    leader
}

/// Also makes the leader notice a jump, and records its time in the state.
async fn write(leader: &Leader) {
    leader.api.put("/v1/kv/time", json!(leader.now().as_millis())).await.expect_status(200);
}

async fn be_a_day_ahead_for_3_seconds(leader: &Leader) {
    leader.jump(DAY);
    write(leader).await;
    leader.pass(3).await;
    leader.jump(-DAY);
}

async fn expect_restart_after_backoff(leader: &Leader) {
    assert_eq!(leader.end_tasks(TaskState::Failed), 1);
    leader.pass(2).await;
    assert_eq!(leader.tasks(TaskState::Running).len(), 0);
    // The backoff of 4 s, a second until the jump is noticed, and one for the start.
    leader.pass(4).await;
    assert_eq!(leader.tasks(TaskState::Running).len(), 1);
}

async fn create_job(leader: &Leader, id: &str, fields: Value) {
    let mut job = json!({"id": id, "run": {"cmd": "work", "cpus": 0.1, "mem": 32, "disk": 0}});
    job.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    leader.api.post("/v1/jobs", job).await.expect_status(201);
}

async fn with_schedule(cron: &str) -> Leader {
    let leader = Leader::start().await;
    create_job(&leader, "tick", json!({"schedules": [{"id": "s", "cron": cron}]})).await;
    leader
}

/// Lets minutes pass in which all runs succeed.
async fn run_jobs(leader: &Leader, minutes: u64) {
    for _ in 0..minutes * 12 {
        leader.pass(5).await;
        leader.end_tasks(TaskState::Finished);
    }
}

/// Day, hour and minute of the scheduled times in a list of the history, in the order in which they were handled.
async fn scheduled_times(leader: &Leader, list: &str) -> Vec<String> {
    let history = leader.api.get("/v1/jobs/tick/history").await.json();
    let items = history[list].as_array().unwrap().iter().rev();
    items.map(|item| item["scheduledFor"].as_str().unwrap().get(8..16).unwrap().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn restarts_instance_after_clock_was_ahead_and_keeps_versions_increasing() {
    let leader = with_app().await;
    leader.jump(DAY);
    let ahead = leader.api.put("/v2/apps/other", json!({"cmd": "a", "instances": 0})).await.json();
    leader.pass(3).await;
    leader.jump(-DAY);
    expect_restart_after_backoff(&leader).await;

    let later = leader.api.put("/v2/apps/other", json!({"cmd": "b"})).await.expect_status(200).json();
    assert!(later["version"].as_str().unwrap() > ahead["version"].as_str().unwrap(), "{ahead} {later}");
    let events = leader.api.get("/v1/events?kind=cluster").await.text;
    assert_eq!(events.matches("time_corrected").count(), 1, "{events}");
}

#[tokio::test(start_paused = true)]
async fn restarts_instance_after_clock_went_back() {
    let leader = with_app().await;
    leader.jump(-HOUR);
    expect_restart_after_backoff(&leader).await;
    expect_restart_after_backoff(&leader).await;
}

#[tokio::test(start_paused = true)]
async fn ends_lock_delay_after_its_length_when_clock_went_back() {
    let leader = Leader::start().await;
    let mut sessions = Vec::new();
    for _ in 0..2 {
        let created = leader.api.put("/v1/session/create", json!({"LockDelay": "15s"})).await.json();
        sessions.push(created["ID"].as_str().unwrap().to_owned());
    }
    let acquire = async |session: &str| {
        leader.api.put(&format!("/v1/kv/lock?acquire={session}"), json!(1)).await.json() == json!(true)
    };
    assert!(acquire(&sessions[0]).await);
    leader.api.ask("PUT", &format!("/v1/session/destroy/{}", sessions[0]), &[]).await.expect_status(200);
    leader.jump(-HOUR);
    leader.pass(14).await;
    assert!(!acquire(&sessions[1]).await);
    leader.pass(3).await;
    assert!(acquire(&sessions[1]).await);
}

#[tokio::test(start_paused = true)]
async fn keeps_deadline_of_upgrade_through_jumps() {
    let leader = with_app().await;
    // No agent has room for the new version.
    let change = json!({"cpus": 100, "upgradeStrategy": {"deadlineSeconds": 30}});
    leader.api.put("/v2/apps/web", change).await.expect_status(200);
    leader.pass(1).await;
    be_a_day_ahead_for_3_seconds(&leader).await;
    let cpus = async || leader.api.get("/v2/apps/web").await.json()["app"]["cpus"].as_f64();
    leader.pass(20).await;
    assert_eq!(cpus().await, Some(100.0));
    leader.pass(20).await;
    assert_eq!(cpus().await, Some(1.0), "it is rolled back");
}

#[tokio::test(start_paused = true)]
async fn follows_corrected_clock_and_runs_no_time_twice() {
    let leader = with_schedule("* * * * *").await;
    run_jobs(&leader, 1).await;
    be_a_day_ahead_for_3_seconds(&leader).await;
    leader.end_tasks(TaskState::Finished);
    run_jobs(&leader, 2).await;
    assert_eq!(scheduled_times(&leader, "runs").await, ["13T12:27", "14T12:27", "13T12:28", "13T12:29"]);

    // The next day comes, and passes the time that has run early.
    leader.jump(DAY - 180);
    write(&leader).await;
    run_jobs(&leader, 2).await;
    assert_eq!(scheduled_times(&leader, "runs").await[4..], ["14T12:26", "14T12:28"]);
    assert_eq!(scheduled_times(&leader, "skipped").await, ["13T12:30"]);
}

#[tokio::test(start_paused = true)]
async fn repeats_no_time_that_has_left_the_history() {
    let leader = with_schedule("* * * * *").await;
    for _ in 0..110 {
        leader.jump(59);
        write(&leader).await;
        leader.pass(1).await;
        leader.end_tasks(TaskState::Finished);
    }
    let runs = || leader.api.state().jobs.values().next().unwrap().summary.succeeded;
    assert_eq!(runs(), 110);
    leader.jump(-110 * 60);
    run_jobs(&leader, 3).await;
    assert_eq!(runs(), 110);
    leader.jump(107 * 60);
    write(&leader).await;
    run_jobs(&leader, 1).await;
    assert_eq!(runs(), 111);
}

#[tokio::test(start_paused = true)]
async fn runs_time_that_was_skipped_while_clock_was_ahead() {
    let leader = with_schedule("0 3 * * *").await;
    leader.jump(DAY);
    write(&leader).await;
    leader.pass(3).await;
    assert_eq!(scheduled_times(&leader, "skipped").await, ["14T03:00"]);
    leader.jump(-DAY);
    leader.pass(2).await;
    assert_eq!(scheduled_times(&leader, "skipped").await, [""; 0]);
    leader.api.clock.set(Timestamp::parse("2020-09-14T02:59:30Z").unwrap().as_millis());
    write(&leader).await;
    run_jobs(&leader, 1).await;
    assert_eq!(scheduled_times(&leader, "runs").await, ["14T03:00"]);
}

#[tokio::test(start_paused = true)]
async fn starts_dependent_job_once_for_each_success_when_clock_went_back() {
    let leader = Leader::start().await;
    create_job(&leader, "first", json!({})).await;
    create_job(&leader, "second", json!({"dependencies": [{"id": "first"}]})).await;
    for round in 1..=2 {
        leader.api.post("/v1/jobs/first/runs", json!({})).await.expect_status(201);
        run_jobs(&leader, 1).await;
        leader.jump(-HOUR);
        run_jobs(&leader, 1).await;
        let successes: Vec<u64> = leader.api.state().jobs.values().map(|job| job.summary.succeeded).collect();
        assert_eq!(successes, [round, round]);
    }
}

#[test]
fn keeps_large_gaps_between_started_times() {
    let at = Timestamp::from_millis;
    let mut times = StartedTimes::default();
    times.insert(at(0), at(0));
    (1_000..1_100).for_each(|n| times.insert(at(2 * n), at(2 * n)));
    assert!((1_000..1_100).all(|n| times.range_of(at(2 * n)).is_some()));
    assert!(times.range_of(at(2_001)).is_some(), "the number of ranges is limited");
    assert_eq!((times.range_of(at(0)), times.range_of(at(1_000))), (Some((at(0), at(0))), None));
}

#[tokio::test]
async fn names_master_whose_clock_differs_from_the_others() {
    let api = TestApi::default();
    let clock =
        |master: &str, offset: i64| (master.to_owned(), Timestamp::from_millis(START_MILLIS + offset));
    *api.fakes.clocks.lock().unwrap() =
        vec![clock("m1:80", -3_600_000), clock("m2:80", 0), clock("m3:80", 900)];
    let message = "its clock is 3600 s behind that of m2:80; synchronize the clocks of all masters";
    assert_eq!(
        api.get("/v1/status").await.json()["problems"],
        json!([{"code": "clock_skew", "master": "m1:80", "message": message}])
    );
}

#[test]
fn clock_that_is_set_back_does_not_prolong_the_previous_peer_key() {
    let at = |minute: i64| Timestamp::from_seconds(minute * 60);
    // Logs of the earlier level are replayed as they were.
    for (level, removed_at) in [(Level::V0_3, 100), (Level::V0_4, 85)] {
        let mut state = ClusterState::default();
        apply(&mut state, 1, &LogEntry { at: at(120), commands: vec![Command::RaiseLevel { level }] });
        state.agent_removals = Some((1, at(100)));
        apply(&mut state, 2, &LogEntry { at: at(120), commands: vec![Command::CorrectTime { to: at(105) }] });
        assert_eq!(state.agent_removals, Some((1, at(removed_at))));
    }
}
