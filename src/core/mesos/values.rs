//! Reads the basic types. In Mesos' JSON, numbers and booleans may also be strings, and bytes are base64.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use serde_json::Value as JsonValue;

use super::schema::{DecodeError, Input, Read, Value, View};

pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

fn found<T>(value: Option<T>, expected: &str) -> Read<T> {
    value.map(Some).ok_or_else(|| DecodeError::expected(expected))
}

fn parse<T: FromStr>(input: Input<'_>) -> Option<T> {
    match input {
        Input::Json(JsonValue::String(text)) => text.parse().ok(),
        _ => None,
    }
}

/// Clients that compute with floats send integers such as `31000.0` or `3e9`.
fn json_integer<T: FromStr>(input: Input<'_>) -> Option<T> {
    match input {
        Input::Json(JsonValue::Number(number)) if number.is_f64() => {
            number.as_f64()?.trunc().to_string().parse().ok()
        }
        Input::Json(JsonValue::Number(number)) => number.to_string().parse().ok(),
        _ => parse(input),
    }
}

macro_rules! integers {
    ($($type:ty: $view:ident, $from_varint:expr;)*) => {$(
        impl Value for $type {
            fn view(&self) -> View<'_> {
                View::$view((*self).into())
            }

            fn read(input: Input<'_>) -> Read<Self> {
                let value = match input {
                    Input::Varint(number) => $from_varint(number),
                    _ => json_integer(input),
                };
                found(value, concat!("an integer that fits ", stringify!($type)))
            }
        }
    )*};
}

integers! {
    u32: Unsigned, |number| u32::try_from(number).ok();
    u64: Unsigned, Some;
    i32: Signed, |number: u64| i32::try_from(number.cast_signed()).ok();
    i64: Signed, |number: u64| Some(number.cast_signed());
}

impl Value for bool {
    fn view(&self) -> View<'_> {
        View::Bool(*self)
    }

    fn read(input: Input<'_>) -> Read<Self> {
        let value = match input {
            Input::Varint(number) => Some(number != 0),
            Input::Json(JsonValue::Bool(value)) => Some(*value),
            _ => parse(input),
        };
        found(value, "true or false")
    }
}

impl Value for f64 {
    fn view(&self) -> View<'_> {
        View::Double(*self)
    }

    fn read(input: Input<'_>) -> Read<Self> {
        let value = match input {
            Input::Fixed64(bits) => Some(f64::from_bits(bits)),
            Input::Json(JsonValue::Number(number)) => number.as_f64(),
            _ => parse(input),
        };
        // Without NaN, every decoded message is equal to itself.
        found(value.filter(|number| !number.is_nan()), "a number")
    }
}

impl Value for String {
    fn view(&self) -> View<'_> {
        View::Text(self)
    }

    fn read(input: Input<'_>) -> Read<Self> {
        let value = match input {
            Input::Delimited(bytes) => str::from_utf8(bytes).ok().map(str::to_owned),
            Input::Json(JsonValue::String(text)) => Some(text.clone()),
            _ => None,
        };
        found(value, "a string")
    }
}

impl Value for Bytes {
    fn view(&self) -> View<'_> {
        View::Bytes(self)
    }

    fn read(input: Input<'_>) -> Read<Self> {
        let value = match input {
            Input::Delimited(bytes) => Some(Bytes::copy_from_slice(bytes)),
            Input::Json(JsonValue::String(text)) => {
                // Some encoders break lines.
                let digits: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
                BASE64.decode(digits).ok().map(Bytes::from)
            }
            _ => None,
        };
        found(value, "bytes, which are base64 in JSON")
    }
}
