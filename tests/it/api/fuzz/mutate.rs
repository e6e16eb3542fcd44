//! Changes JSON by its structure, and other input by its bytes.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

const INPUT_BYTES_MAX: usize = 16 * 1024;

/// Separated by spaces.
const TOKENS: &str = "0 1 -1 0.5 1e308 1e-9 59 65535 65536 2147483647 4294967296 9223372036854775807 18446744073709551616 \
    NaN inf / // .. . , ; : = == != - + * ? # @ % %2F \\ ( ) [ ] { } \" ' | ^ $ \0 \n \r\n \t \u{feff} \u{a0} é ß İ 🚀 \
    ms h d g L W in notin \\w \\pL (?i) (?x) {99} null true";

pub struct Mutator {
    pub random: StdRng,
    tokens: Vec<&'static str>,
    /// The fields of all samples, with their values.
    fields: Vec<(String, Vec<Value>)>,
}

impl Mutator {
    pub fn new<'a>(random: StdRng, samples: impl Iterator<Item = &'a Vec<u8>>) -> Self {
        let mut fields: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        let mut open: Vec<Value> = samples.filter_map(|sample| serde_json::from_slice(sample).ok()).collect();
        while let Some(value) = open.pop() {
            open.extend(value.as_array().into_iter().flatten().cloned());
            for (name, value) in value.as_object().into_iter().flatten() {
                fields.entry(name.clone()).or_default().push(value.clone());
                open.push(value.clone());
            }
        }
        Self {
            random,
            tokens: TOKENS.split(' ').chain([" "]).collect(),
            fields: fields.into_iter().collect(),
        }
    }

    /// Changes `input` one to three times, at times with parts of `other`.
    pub fn mutate(&mut self, input: &[u8], other: &[u8]) -> Vec<u8> {
        let mut bytes = input.to_vec();
        for _ in 0..[1, 1, 2, 3][self.below(4)] {
            match serde_json::from_slice::<Value>(&bytes) {
                Ok(mut value) if (value.is_object() || value.is_array()) && self.below(10) > 0 => {
                    self.change_value(&mut value, &serde_json::from_slice(other).unwrap_or_default());
                    bytes = value.to_string().into_bytes();
                }
                _ => self.change_bytes(&mut bytes, other),
            }
        }
        bytes.truncate(INPUT_BYTES_MAX);
        bytes
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end.max(1))
    }

    fn token(&mut self) -> &'static str {
        let at = self.below(self.tokens.len());
        self.tokens[at]
    }

    fn change_bytes(&mut self, bytes: &mut Vec<u8>, other: &[u8]) {
        let start = self.below(bytes.len() + 1);
        let end = (start + self.below(6)).min(bytes.len());
        let new = match self.below(8) {
            0 => Vec::new(),
            1 => vec![self.random.random()],
            2 => vec![self.random.random_range(b'0'..=b'9')],
            3 => bytes[start..end].repeat([2, 3, 20, 300][self.below(4)]),
            4 => other.iter().skip(self.below(other.len())).take(self.below(30)).copied().collect(),
            5 => [self.token().as_bytes(), &bytes[start..end]].concat(),
            _ => self.token().into(),
        };
        bytes.splice(start..end, new);
    }

    /// `other` is the value at the same path in another sample.
    fn change_value(&mut self, value: &mut Value, other: &Value) {
        let (descends, kind) = (self.below(4) > 0, self.below(6));
        match value {
            Value::Object(map) if descends && !map.is_empty() => {
                let at = self.below(map.len());
                let (name, inner) = map.iter_mut().nth(at).unwrap();
                self.change_value(inner, &other[name.as_str()]);
            }
            Value::Array(items) if descends && !items.is_empty() => {
                let at = self.below(items.len());
                self.change_value(&mut items[at], &other[0]);
            }
            Value::Object(map) if kind == 0 => {
                let name = map.keys().nth(self.below(map.len())).cloned();
                map.remove(&name.unwrap_or_default());
            }
            Value::Object(map) if kind < 4 && other.is_object() => {
                let fields = other.as_object().unwrap();
                let field = fields.iter().nth(self.below(fields.len()));
                map.extend(field.map(|(name, value)| (name.clone(), value.clone())));
            }
            Value::Object(map) if kind < 5 => {
                let at = self.below(self.fields.len());
                let (name, values) = &self.fields[at];
                map.insert(name.clone(), values[self.random.random_range(0..values.len())].clone());
            }
            Value::Array(items) if kind < 4 && !items.is_empty() => {
                items.extend(vec![items[0].clone(); [1, 1, 2, 40][kind]]);
            }
            Value::String(text) if kind < 5 => {
                let mut bytes = std::mem::take(text).into_bytes();
                self.change_bytes(&mut bytes, other.as_str().unwrap_or_default().as_bytes());
                *text = String::from_utf8_lossy(&bytes).into_owned();
            }
            Value::Number(_) if kind < 5 => {
                let number = self.below(13);
                *value = serde_json::from_str(self.tokens[number]).unwrap();
            }
            Value::Bool(flag) if kind < 5 => *flag = !*flag,
            _ => {
                let token = self.token();
                let choices = [
                    json!(null),
                    json!([]),
                    json!({}),
                    json!(""),
                    json!(token),
                    json!([value]),
                    other.clone(),
                ];
                *value = choices[self.below(choices.len())].clone();
            }
        }
    }
}
