//! Compose's numbers and booleans: `010` is eight, `1.10` is `1.1`, and `yes` and `22:22` are text.

use serde_json::Number;

use crate::compose::project::{Node, Value};

pub(super) fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// The value of a scalar without quotes, unless it is text.
pub(super) fn plain(text: &str) -> Option<Value> {
    match text {
        _ if is_null(text) => Some(Value::Null),
        "true" | "True" | "TRUE" => Some(Value::Bool(true)),
        "false" | "False" | "FALSE" => Some(Value::Bool(false)),
        _ if text.starts_with(|it: char| it.is_ascii_digit() || it == '+' || it == '-') => {
            let digits = text.replace('_', "");
            integer(&digits).map(Value::Number).or_else(|| decimal(&digits))
        }
        _ if text.starts_with('.') => decimal(text),
        _ => None,
    }
}

fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ => (if unsigned.starts_with('0') { 8 } else { 10 }, unsigned),
    };
    let size = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Number::from_i128(if text.starts_with('-') { -size } else { size })
}

/// Infinity and NaN are no numbers.
pub(super) fn decimal(text: &str) -> Option<Value> {
    Number::from_f64(text.parse().ok()?).map(Value::Number)
}

/// Text where Compose expects a boolean.
pub(super) fn boolean(text: &str) -> Option<Value> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "y" | "yes" | "on" => Some(Value::Bool(true)),
        "false" | "n" | "no" | "off" => Some(Value::Bool(false)),
        _ => None,
    }
}

/// The text of a scalar. Fractions are written as in Go: `1.0` is `1`, and `0.00001` is `1e-05`.
pub(super) fn to_text(node: &Node) -> Option<String> {
    let fraction = match &node.value {
        Value::Number(number) if number.is_f64() => number.as_f64()?,
        _ => return node.to_text(),
    };
    let scientific = format!("{fraction:e}");
    let (digits, exponent) = scientific.split_once('e')?;
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => fraction.to_string(),
        exponent => format!("{digits}e{exponent:+03}"),
    })
}
