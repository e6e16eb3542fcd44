//! Tests of both encodings. The protobuf bytes come from Google's library with Mesos' own definitions.

use serde_json::json;

use super::scheduler::{Call, CallType, Event, EventType};
use super::*;

fn from_json<M: Message + Default>(value: &serde_json::Value) -> Result<M, DecodeError> {
    Encoding::Json.decode(value.to_string().as_bytes())
}

fn task() -> TaskInfo {
    from_json(&json!({
        "name": "n", "task_id": {"value": "t"}, "agent_id": {"value": "a"}, "data": "AAH/\n", "unknown": [1],
        "resources": [
            {"name": "cpus", "type": "SCALAR", "scalar": {"value": "0.5"}},
            {"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": 31000.0, "end": "31001"}]}},
        ],
        "command": {"value": "x".repeat(130), "user": null}, "kill_policy": {"grace_period": {"nanoseconds": -3}},
        "limits": {"cpus": {"value": "Infinity"}},
    }))
    .unwrap()
}

#[test]
fn reads_lenient_json_and_writes_defaults() {
    assert_eq!(
        serde_json::to_value(Json(&task())).unwrap(),
        json!({
            "name": "n", "task_id": {"value": "t"}, "agent_id": {"value": "a"}, "data": "AAH/",
            "resources": [
                {"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.5}},
                {"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": 31000, "end": 31001}]}},
            ],
            "command": {"value": "x".repeat(130), "shell": true}, "kill_policy": {"grace_period": {"nanoseconds": -3}},
            "limits": {"cpus": {"value": "Infinity"}},
        })
    );
}

#[test]
fn writes_and_reads_the_bytes_of_protobuf() {
    let head = "0a016e12030a01741a030a016122130a046370757310001a0909000000000000e03f22150a05706f\
                7274731001220a0a080898f2011099f20132030001ff3a87011a8201";
    let tail = "3001620d0a0b08fdffffffffffffffff017a110a0463707573120909000000000000f07f";
    let expected = [head, &"78".repeat(130), tail].concat();
    let bytes = Encoding::Protobuf.encode(&task());
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat(), expected);
    // Field 40 is unknown.
    assert_eq!(Encoding::Protobuf.decode(&[&bytes, [0xc0, 0x02, 0x07].as_slice()].concat()), Ok(task()));
}

#[test]
fn writes_lengths_of_one_two_and_three_bytes() {
    for length in (120..135).chain(16_375..16_390) {
        let (value, mut id, mut expected) = ("x".repeat(length), Vec::new(), Vec::new());
        prost::encoding::string::encode(1, &value, &mut id);
        prost::encoding::bytes::encode(1, &id, &mut expected);
        prost::encoding::uint64::encode(2, &CallType::Teardown.number(), &mut expected);
        let call =
            Call { framework_id: Some(Id::new(value)), r#type: Some(CallType::Teardown), ..Call::default() };
        assert_eq!(Encoding::Protobuf.encode(&call), expected, "{length}");
    }
}

#[test]
fn survives_every_truncated_or_changed_byte() {
    let bytes = Encoding::Protobuf.encode(&task());
    let mut refused = 0;
    for at in 0..bytes.len() {
        refused += usize::from(Encoding::Protobuf.decode::<TaskInfo>(&bytes[..at]).is_err());
        for byte in [0x00, 0x0b, 0x7f, 0xff] {
            let mut changed = bytes.clone();
            changed[at] = byte;
            if let Ok(task) = Encoding::Protobuf.decode::<TaskInfo>(&changed) {
                assert_eq!(Encoding::Protobuf.decode(&Encoding::Protobuf.encode(&task)), Ok(task));
            }
        }
    }
    // Only a cut between two fields, after the required ones, leaves a message.
    assert_eq!(bytes.len() - refused, 6);
}

#[test]
fn names_the_field_that_is_wrong() {
    let error = |call| from_json::<Call>(&call).unwrap_err().to_string();
    assert_eq!(
        error(json!({"subscribe": {"framework_info": {"user": "u"}}})),
        "subscribe.framework_info.name: required field is missing, or has an unknown value"
    );
    assert_eq!(
        error(json!({"decline": {"offer_ids": {"value": "o"}}})),
        "decline.offer_ids: expected an array"
    );
    assert_eq!(error(json!({"framework_id": "f"})), "framework_id: expected an object");
    let error = Encoding::Protobuf.decode::<Call>(&[0x0a, 0x00]).unwrap_err();
    assert!(error.to_string().starts_with("framework_id.value: required"), "{error}");
}

#[test]
fn ignores_unknown_values_of_optional_enums() {
    assert_eq!(from_json::<Call>(&json!({"type": "NEW"})).unwrap().r#type, None);
    assert_eq!(from_json::<Call>(&json!({"type": "REVIVE"})).unwrap().r#type, Some(CallType::Revive));
    assert!(from_json::<TaskStatus>(&json!({"task_id": {"value": "t"}, "state": "NEW"})).is_err());
}

#[test]
fn negotiates_the_encoding() {
    let accept = |header| Encoding::from_accept(header).map_err(|error| error.status());
    assert_eq!(accept(None), Ok(Encoding::Json));
    assert_eq!(accept(Some("text/html, */*;q=0.1")), Ok(Encoding::Json));
    assert_eq!(accept(Some("application/x-protobuf")), Ok(Encoding::Protobuf));
    assert_eq!(accept(Some("*/*, application/json; q=0")), Ok(Encoding::Protobuf));
    assert_eq!(accept(Some("text/html")), Err(406));
    let content = |header| Encoding::from_content_type(header).map_err(|error| error.status());
    assert_eq!(content(Some("application/json; charset=utf-8")), Ok(Encoding::Json));
    assert_eq!((content(None), content(Some("text/plain"))), (Err(400), Err(415)));
}

#[test]
fn frames_events() {
    let record = Encoding::Json.record(&Event::new(EventType::Heartbeat));
    assert_eq!(record, b"20\n{\"type\":\"HEARTBEAT\"}");
    assert_eq!(split_record(b"2\nab1"), Some((b"ab".as_slice(), b"1".as_slice())));
    assert_eq!(split_record(b"3\nab"), None);
}
