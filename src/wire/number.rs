//! Writes amounts as JSON numbers, whole ones without a fraction.

use serde_json::{Number, Value};

use platformd_core::domain::{Millionths, Scalar};

/// For example `1` or `0.5`.
pub fn scalar(amount: Scalar) -> Value {
    fraction(amount.thousandths(), 1000, amount.to_f64())
}

/// For example `1` or `1.15`.
pub fn millionths(amount: Millionths) -> Value {
    fraction(amount.0, 1_000_000, amount.to_f64())
}

fn fraction(parts: u64, parts_per_unit: u64, decimal: f64) -> Value {
    if parts.is_multiple_of(parts_per_unit) {
        return Value::from(parts / parts_per_unit);
    }
    Number::from_f64(decimal).map_or(Value::Null, Value::Number)
}
