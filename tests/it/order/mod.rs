//! The gate for migrations and data, without the API.

mod limits;
mod model;

use platformd::policy::gate::Rule;

use self::model::Step::{Break, DeployDatabase, Purge, Reboot, Restart, Stop};
use self::model::{explore, explore_only};

#[test]
fn no_order_of_commands_and_faults_harms_the_data_or_waits_in_vain() {
    // `cargo sim -- --model 3,1` takes larger bounds.
    for bounds in [(2, 0), (1, 1)] {
        let states = explore(bounds).unwrap_or_else(|fault| panic!("{fault}"));
        assert!(states > 400, "only {states} states");
    }
}

#[test]
fn the_model_fails_without_any_one_rule() {
    for (rule, steps, bounds, expected) in [
        (Rule::DataIdentity, &[Purge][..], (1, 0), "starts without its schema"),
        (Rule::OnlySuccess, &[Purge, Reboot], (1, 1), "starts without its schema"),
        (Rule::Needs, &[Purge], (1, 0), "starts without its schema"),
        (Rule::ReadyDependencies, &[Purge], (1, 0), "runs without its database"),
        (Rule::OneRun, &[Purge, Restart("migrate")], (2, 0), "two runs overlap"),
        (Rule::NoOlderRun, &[Purge, DeployDatabase, Reboot], (2, 1), "goes back unasked"),
        (Rule::DatabaseStays, &[Purge, Stop("db")], (2, 0), "the database stops under a run"),
        (Rule::WriterStays, &[DeployDatabase, Break("db")], (1, 1), "db goes back unasked"),
        (Rule::BlockedFails, &[Restart("migrate"), Reboot], (1, 1), "a deployment waits in vain"),
    ] {
        Rule::remove_on_this_thread(Some(rule));
        let fault = explore_only(steps, bounds).expect_err(&format!("no fault without {rule:?}"));
        println!("without {rule:?}: {fault}");
        assert!(fault.contains(expected), "without {rule:?}: {fault}");
    }
}
