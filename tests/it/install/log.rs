//! The commands about joins: their stored form, and what `apply` decides.

use platformd::domain::{AgentId, Timestamp};
use platformd::state::joins::{
    JOIN_TOKENS_MAX, JoinCommand, JoinRefusal, JoinRole, JoinTokenRow, JoiningMachine, Joins,
};
use platformd::state::{ClusterState, Command, LogEntry, Refusal, apply, codec};

const CREATED: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const EXPIRES: Timestamp = Timestamp::from_millis(1_767_229_200_000);

fn create(digest: &str, role: JoinRole) -> JoinCommand {
    let (name, created_by) = (format!("join-{digest}"), Some("ann".into()));
    let token =
        JoinTokenRow { name, role, created_at: CREATED, created_by, expires_at: EXPIRES, last_use: None };
    JoinCommand::CreateToken { digest: digest.into(), token }
}

fn use_token(digest: &str, role: JoinRole, [agent, key, proof]: [&str; 3]) -> JoinCommand {
    let (agent, hostname) = (AgentId::new(agent), format!("{agent}.example"));
    let machine =
        JoiningMachine { role, agent, hostname, public_key: key.into(), proof_digest: proof.into() };
    JoinCommand::UseToken { digest: digest.into(), machine }
}

fn entry(at: Timestamp, commands: impl IntoIterator<Item = JoinCommand>) -> LogEntry {
    LogEntry { at, commands: commands.into_iter().map(|command| Command::Join(Box::new(command))).collect() }
}

#[test]
fn reads_stored_commands_and_state() {
    let written = entry(
        CREATED,
        [
            create("m", JoinRole::Master),
            create("a", JoinRole::Agent),
            use_token("m", JoinRole::Master, ["one", "key-1", "proof-1"]),
            use_token("a", JoinRole::Agent, ["two", "key-2", "proof-2"]),
            JoinCommand::RevokeToken { digest: "a".into() },
            JoinCommand::RevokeAgentKey { agent: AgentId::new("two") },
        ],
    );
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, 1, &written).refusals, []);
    assert!(state.joins.has_key("key-1") && !state.joins.has_key("key-2"));
    let stored = include_bytes!("../golden/log/entry-joins.bin");
    assert_eq!(codec::decode::<LogEntry>("log entry", stored).unwrap(), written);
    let stored = include_bytes!("../golden/log/state-joins.bin");
    assert_eq!(codec::decode::<Joins>("state", stored).unwrap(), state.joins);
}

#[test]
fn decides_expiry_and_single_use_in_the_log() {
    let mut state = ClusterState::default();
    let mut refusal = |at, command| {
        let index = state.index + 1;
        match apply(&mut state, index, &entry(at, [command])).refusal() {
            Some(Refusal::Join(refusal)) => Some(refusal.clone()),
            other => other.map(|other| panic!("{other}")),
        }
    };
    let as_master = |machine| use_token("m", JoinRole::Master, machine);
    let as_agent = |machine| use_token("a", JoinRole::Agent, machine);
    for (command, expected) in [
        (create("m", JoinRole::Master), None),
        (create("a", JoinRole::Agent), None),
        (as_master(["one", "key-1", "proof-1"]), None),
        (as_master(["one", "key-1", "proof-1"]), None),
        (as_master(["two", "key-2", "proof-2"]), Some(JoinRefusal::Used(CREATED))),
        (as_master(["one", "key-1", "guessed"]), Some(JoinRefusal::Used(CREATED))),
        (as_agent(["one", "key-2", "proof-2"]), Some(JoinRefusal::AgentIdTaken(AgentId::new("one")))),
        (as_agent(["two", "key-1", "proof-2"]), Some(JoinRefusal::KeyTaken)),
        (as_agent(["two", "key-2", "proof-2"]), None),
        (JoinCommand::RevokeAgentKey { agent: AgentId::new("one") }, None),
        (as_master(["one", "key-1", "proof-1"]), Some(JoinRefusal::UnknownToken)),
    ] {
        assert_eq!(refusal(CREATED, command.clone()), expected, "{command:?}");
    }
    for number in 1..JOIN_TOKENS_MAX {
        assert_eq!(refusal(CREATED, create(&number.to_string(), JoinRole::Agent)), None);
    }
    assert_eq!(refusal(CREATED, create("more", JoinRole::Agent)), Some(JoinRefusal::TooManyTokens));
    assert_eq!(
        refusal(EXPIRES, as_agent(["three", "key-3", "proof-3"])),
        Some(JoinRefusal::Expired(EXPIRES))
    );
    assert_eq!(refusal(EXPIRES, create("more", JoinRole::Agent)), None);
    assert_eq!(state.joins.tokens().len(), 1);
}
