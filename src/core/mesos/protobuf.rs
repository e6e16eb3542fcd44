//! Reads and writes messages as protobuf, with prost's wire format.

use bytes::Buf as _;
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field,
};

use super::schema::{Content, DecodeError, Field, Input, MapEntry, Message, View};

pub(super) fn read(mut bytes: &[u8], message: &mut dyn Message) -> Result<(), DecodeError> {
    let schema = message.schema();
    let mut present = 0_u64;
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).map_err(DecodeError::new)?;
        let info = schema.iter().find(|info| info.number == number);
        let Some((info, field)) = info.zip(message.field_mut(number)) else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).map_err(DecodeError::new)?;
            continue;
        };
        let merged = take(wire_type, &mut bytes).and_then(|input| field.merge(input));
        present |= u64::from(merged.map_err(|error| error.within(info))?) << number;
    }
    match schema.iter().find(|info| info.is_required && present & (1 << info.number) == 0) {
        Some(info) => Err(DecodeError::missing(info)),
        None => Ok(()),
    }
}

fn take<'a>(wire_type: WireType, bytes: &mut &'a [u8]) -> Result<Input<'a>, DecodeError> {
    match wire_type {
        WireType::Varint => decode_varint(bytes).map(Input::Varint).map_err(DecodeError::new),
        WireType::SixtyFourBit => bytes.try_get_u64_le().map(Input::Fixed64).map_err(DecodeError::new),
        WireType::LengthDelimited => {
            let length = prost::decode_length_delimiter(&mut *bytes).map_err(DecodeError::new)?;
            bytes
                .split_off(..length)
                .map(Input::Delimited)
                .ok_or_else(|| DecodeError::new("the input ends early"))
        }
        _ => Err(DecodeError::new("wrong wire type")),
    }
}

pub(super) fn write_field(number: u32, field: &impl Field, out: &mut Vec<u8>) {
    match field.content() {
        Content::Absent => {}
        Content::One(view) => write_value(number, view, out),
        Content::List(views) => views.into_iter().for_each(|view| write_value(number, view, out)),
        Content::Map(entries) => {
            for (key, value) in entries {
                let entry = MapEntry { key: key.clone(), value: value.clone() };
                write_value(number, View::Message(&entry), out);
            }
        }
    }
}

fn write_value(number: u32, view: View<'_>, out: &mut Vec<u8>) {
    match view {
        View::Bool(value) => write_value(number, View::Unsigned(value.into()), out),
        View::Signed(value) => write_value(number, View::Unsigned(value.cast_unsigned()), out),
        View::Unsigned(value) | View::Enum(value, _) => {
            encode_key(number, WireType::Varint, out);
            encode_varint(value, out);
        }
        View::Double(value) => prost::encoding::double::encode(number, &value, out),
        View::Text(text) => write_value(number, View::Bytes(text.as_bytes()), out),
        View::Bytes(bytes) => {
            encode_key(number, WireType::LengthDelimited, out);
            encode_varint(bytes.len() as u64, out);
            out.extend_from_slice(bytes);
        }
        View::Message(message) => {
            encode_key(number, WireType::LengthDelimited, out);
            // The length is known only afterwards, and mostly takes one byte.
            let start = out.len();
            out.push(0);
            message.write_protobuf(out);
            let length = out.len() - start - 1;
            match u8::try_from(length).ok().filter(|length| *length < 0x80).zip(out.get_mut(start)) {
                Some((length, byte)) => *byte = length,
                None => {
                    let mut varint = Vec::new();
                    encode_varint(length as u64, &mut varint);
                    out.splice(start..=start, varint);
                }
            }
        }
    }
}
