//! The fingerprint of a configuration.
//!
//! It is the SHA-256 of the values as one line of JSON with sorted keys, written as the reference writes it, so that
//! both servers show the same digest for the same file. Comments, order and quoting do not change it; what variables
//! and included files contribute does.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use super::{Map, Value};

/// The digest, `sha256:` and 64 hexadecimal digits.
#[must_use]
pub(crate) fn digest(map: &Map) -> String {
    let mut line = map_json(map) + "\n";
    // Go by default writes JSON that could stand in HTML. These characters occur only in strings.
    for c in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        line = line.replace(c, &format!("\\u{:04x}", u32::from(c)));
    }
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(line)))
}

fn map_json(map: &Map) -> String {
    let mut entries: Vec<_> = map.entries().collect();
    entries.sort_unstable_by_key(|(key, _)| *key);
    let members = entries.iter().map(|(key, entry)| format!("{}:{}", quoted(key), json(&entry.node.value)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

fn json(value: &Value) -> String {
    match value {
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(value) => value.to_string(),
        Value::Text(text) | Value::DateTime(text) => quoted(text),
        Value::Map(map) => map_json(map),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(|item| json(&item.value))).join(",")),
    }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
