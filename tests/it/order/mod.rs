//! The gate for migrations and data, without the API.

mod limits;
mod model;

use platformd::policy::gate::Rule;

use self::model::explore;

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
    for (rule, bounds, expected) in [
        (Rule::DataIdentity, (1, 0), "starts without its schema"),
        (Rule::OnlySuccess, (1, 1), "starts without its schema"),
        (Rule::Needs, (1, 0), "starts without its schema"),
        (Rule::ReadyDependencies, (1, 0), "runs without its database"),
        (Rule::OneRun, (2, 0), "two runs overlap"),
        (Rule::NoOlderRun, (2, 1), "goes back unasked"),
        (Rule::DatabaseStays, (2, 0), "the database stops under a run"),
        (Rule::WriterStays, (1, 1), "db goes back unasked"),
        (Rule::BlockedFails, (1, 1), "a deployment waits in vain"),
    ] {
        Rule::remove_on_this_thread(Some(rule));
        let fault = explore(bounds).expect_err(&format!("no fault without {rule:?}"));
        println!("without {rule:?}: {fault}");
        assert!(fault.contains(expected), "without {rule:?}: {fault}");
    }
}
