use proptest::prelude::*;

use super::*;

fn write(key: &str, value: &str) -> KvWrite {
    KvWrite { key: key.to_owned(), value: value.into(), flags: 0 }
}

fn session(id: &str, behavior: SessionBehavior) -> Session {
    Session { behavior, ..Session::new(id) }
}

fn seconds(seconds: i64) -> Timestamp {
    Timestamp::from_millis(seconds * 1000)
}

/// Executes one operation at a log index, which is also the time in seconds.
fn run(kv: &mut KvStore, index: u64, operation: KvOperation) -> Result<KvResult, KvRefusal> {
    let now = seconds(i64::try_from(index).unwrap());
    match kv.execute(&[operation], index, now) {
        Ok(results) => Ok(results.into_iter().next().unwrap()),
        Err(failures) => Err(failures.into_iter().next().unwrap().1),
    }
}

fn lock(key: &str, value: &str, session: &str) -> KvOperation {
    KvOperation::Lock(write(key, value), session.to_owned())
}

fn token(result: &KvResult) -> (u64, u64) {
    (result[0].1.lock_index, result[0].1.fencing_token)
}

#[test]
fn compares_and_sets_by_index() {
    let mut kv = KvStore::default();
    let set = |value: &str, index| KvOperation::SetIfUnchanged(write("a", value), index);
    assert!(run(&mut kv, 2, set("x", 1)).is_err());
    assert!(run(&mut kv, 3, set("x", 0)).is_ok());
    assert_eq!(run(&mut kv, 4, set("y", 0)), Err(KvRefusal::SetStale("a".into())));
    assert!(run(&mut kv, 5, set("y", 3)).is_ok());
    assert_eq!(kv.entries.get("a").map(|entry| (entry.created, entry.modified)), Some((3, 5)));
    assert!(run(&mut kv, 6, KvOperation::DeleteIfUnchanged("a".into(), 3)).is_err());
    assert!(run(&mut kv, 7, KvOperation::DeleteIfUnchanged("a".into(), 5)).is_ok());
    assert!(run(&mut kv, 8, KvOperation::DeleteIfUnchanged("a".into(), 5)).is_ok());
    assert!(kv.entries.is_empty());
}

#[test]
fn keeps_index_when_same_value_is_written() {
    let mut kv = KvStore::default();
    run(&mut kv, 1, KvOperation::Set(write("a", "x"))).unwrap();
    let before = kv.clone();
    run(&mut kv, 2, KvOperation::Set(write("a", "x"))).unwrap();
    assert!(kv == before && kv.entries.changes_since(&before.entries).is_empty());
    run(&mut kv, 3, KvOperation::Set(KvWrite { flags: 1, ..write("a", "x") })).unwrap();
    assert_eq!(kv.index_of_key("a"), 3);
}

#[test]
fn changes_nothing_if_one_operation_fails() {
    let mut kv = KvStore::default();
    let operations = [
        KvOperation::Set(write("a", "x")),
        KvOperation::Get("b".into()),
        KvOperation::CheckMissing("a".into()),
    ];
    let failures = kv.execute(&operations, 1, seconds(1)).unwrap_err();
    let expected = [(1, KvRefusal::Missing("b".into())), (2, KvRefusal::Exists("a".into()))];
    assert_eq!(failures, expected);
    assert!(kv.is_empty());
}

#[test]
fn prefix_index_never_decreases_after_deletions() {
    let mut kv = KvStore::default();
    for (index, key) in [(1, "a/b"), (2, "a/c"), (3, "b")] {
        run(&mut kv, index, KvOperation::Set(write(key, "x"))).unwrap();
    }
    assert_eq!((kv.index_of_prefix("a"), kv.index_of_prefix(""), kv.index_of_prefix("c")), (2, 3, 0));
    run(&mut kv, 4, KvOperation::Delete("a/c".into())).unwrap();
    assert_eq!((kv.index_of_prefix("a/"), kv.index_of_prefix("b"), kv.index_of_key("a/c")), (4, 3, 4));
    run(&mut kv, 5, KvOperation::DeletePrefix("a".into())).unwrap();
    assert_eq!((kv.index_of_prefix("a/b"), kv.index_of_key("a/b"), kv.index_of_key("b")), (5, 5, 3));
    // The store remembers a limited number of deletions.
    for index in 0..u64::try_from(DELETIONS_MAX).unwrap() {
        run(&mut kv, 10 + 2 * index, KvOperation::Set(write("z", "x"))).unwrap();
        run(&mut kv, 11 + 2 * index, KvOperation::Delete("z".into())).unwrap();
    }
    assert!(kv.deletions.len() == DELETIONS_MAX && kv.index_of_prefix("a") >= 5);
    assert_eq!(kv.index_of_key("b"), 3);
}

/// A store with two sessions.
fn with_sessions(behavior: SessionBehavior) -> KvStore {
    let mut kv = KvStore::default();
    ["s1", "s2"].into_iter().for_each(|id| kv.create_session(&session(id, behavior), 1));
    kv
}

fn unlock(key: &str, value: &str, session: &str) -> KvOperation {
    KvOperation::Unlock(write(key, value), session.to_owned())
}

#[test]
fn store_with_only_ended_sessions_is_part_of_snapshots() {
    let mut kv = with_sessions(SessionBehavior::Release);
    kv.end_session("s1", 10, seconds(10));
    kv.end_session("s2", 11, seconds(10));
    assert!(!kv.is_empty() && KvStore::default().is_empty());
}

#[test]
fn lock_has_one_holder() {
    let mut kv = with_sessions(SessionBehavior::Release);
    assert_eq!(run(&mut kv, 2, lock("l", "", "s3")), Err(KvRefusal::UnknownSession("s3".into())));
    run(&mut kv, 3, lock("l", "a", "s1")).unwrap();
    assert_eq!(run(&mut kv, 4, lock("l", "b", "s2")), Err(KvRefusal::Locked("l".into())));
    assert_eq!(run(&mut kv, 5, unlock("l", "e", "s2")), Err(KvRefusal::NotHolder("l".into())));
    run(&mut kv, 6, unlock("l", "e", "s1")).unwrap();
    run(&mut kv, 7, lock("l", "b", "s2")).unwrap();
    assert_eq!(kv.broken_invariants(), [""; 0]);
}

#[test]
fn lock_counter_never_decreases_while_key_exists() {
    let mut kv = with_sessions(SessionBehavior::Release);
    let operations = [
        (lock("l", "a", "s1"), 1),
        (KvOperation::Set(write("l", "plain")), 1),
        (unlock("l", "b", "s1"), 1),
        (lock("l", "c", "s2"), 2),
        (KvOperation::Set(write("l", "plain")), 2),
    ];
    for (index, (operation, expected)) in (2..).zip(operations) {
        run(&mut kv, index, operation).unwrap();
        assert_eq!(kv.entries.get("l").map(|entry| entry.lock_index), Some(expected), "at index {index}");
    }
}

#[test]
fn fencing_token_is_log_index_of_acquisition_even_after_key_was_deleted() {
    let mut kv = with_sessions(SessionBehavior::Release);
    assert_eq!(token(&run(&mut kv, 3, lock("l", "a", "s1")).unwrap()), (1, 3));
    assert_eq!(token(&run(&mut kv, 4, lock("l", "b", "s1")).unwrap()), (1, 3), "locked again by its holder");
    run(&mut kv, 5, KvOperation::Delete("l".into())).unwrap();
    assert_eq!(
        token(&run(&mut kv, 6, lock("l", "b", "s1")).unwrap()),
        (1, 6),
        "only the counter starts again"
    );
}

#[test]
fn lock_delay_after_end_of_session_survives_snapshots() {
    for behavior in [SessionBehavior::Release, SessionBehavior::Delete] {
        let mut kv = with_sessions(behavior);
        run(&mut kv, 2, lock("l", "a", "s1")).unwrap();
        kv.end_session("s1", 10, seconds(10));
        assert_eq!(kv.entries.contains("l"), behavior == SessionBehavior::Release);
        assert_eq!(kv.index_of_key("l"), 10);
        let mut kv: KvStore = crate::state::codec::decode("kv", &crate::state::codec::encode(&kv)).unwrap();
        assert_eq!(run(&mut kv, 24, lock("l", "b", "s2")), Err(KvRefusal::LockDelayed("l".into())));
        assert!(run(&mut kv.clone(), 25, lock("l", "b", "s2")).is_ok());
        assert!(!kv.has_garbage(seconds(24)) && kv.has_garbage(seconds(25)));
        kv.collect_garbage(seconds(25));
        assert!(kv.lock_delays.is_empty());
    }
}

fn any_operation() -> impl Strategy<Value = KvOperation> {
    let key = || prop::sample::select(vec!["a", "a/b", "a/c", "b"]).prop_map(str::to_owned);
    let session = || prop::sample::select(vec!["s1", "s2", "s3"]).prop_map(str::to_owned);
    let any_write = || (key(), 0..3_u64).prop_map(|(key, flags)| KvWrite { key, value: vec![1], flags });
    prop_oneof![
        any_write().prop_map(KvOperation::Set),
        (any_write(), 0..20_u64).prop_map(|(write, index)| KvOperation::SetIfUnchanged(write, index)),
        (any_write(), session()).prop_map(|(write, session)| KvOperation::Lock(write, session)),
        (any_write(), session()).prop_map(|(write, session)| KvOperation::Unlock(write, session)),
        key().prop_map(KvOperation::Delete),
        key().prop_map(KvOperation::DeletePrefix),
    ]
}

proptest! {
    #[test]
    fn keeps_invariants(steps in prop::collection::vec((any_operation(), 0..6_u8), 1..80)) {
        let mut kv = KvStore::default();
        let (mut index, mut last_index, mut tokens) = (0, 0, std::collections::BTreeMap::new());
        for (operation, session_step) in steps {
            index += 1;
            match session_step {
                0 => kv.create_session(&session("s1", SessionBehavior::Delete), index),
                1 => kv.create_session(&session("s2", SessionBehavior::Release), index),
                2 => kv.end_session("s1", index, seconds(0)),
                3 => kv.end_session("s2", index, seconds(0)),
                _ => {}
            }
            let is_lock = matches!(operation, KvOperation::Lock(..));
            if let (Ok(result), true) = (kv.execute(&[operation], index, seconds(100)), is_lock) {
                let (key, entry) = &result[0][0];
                let before = tokens.insert(key.clone(), entry.fencing_token).unwrap_or(0);
                prop_assert!(entry.fencing_token > 0 && entry.fencing_token >= before);
            }
            prop_assert_eq!(kv.broken_invariants(), Vec::<String>::new());
            prop_assert!(kv.index_of_prefix("a") >= last_index);
            last_index = kv.index_of_prefix("a");
        }
    }
}
