//! JSON as the reference reads it: names of members in whatever case, `null` for what is not there, and unknown members
//! refused where a request is strict.

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use serde_json::{Map, Value};

/// A struct that clients send as an object. Its members are the fields of its derived `Deserialize`, so none may be flattened.
pub(crate) trait Document: DeserializeOwned {
    /// The members that hold documents, and those that are accepted although they are no fields.
    const SPECIAL: &[(&str, Inner)] = &[];
}

/// [`tidy`] for the type of a member.
type Tidy = fn(Value, bool) -> Result<Value, String>;

/// What a member holds.
#[derive(Clone, Copy)]
pub(crate) enum Inner {
    /// No object, or one with any members.
    Any,
    Object(Tidy),
    /// A list of objects.
    Objects(Tidy),
}

/// Reads an object; an empty text and `null` are one without members.
///
/// # Errors
/// Why it cannot be read, in words for whoever sent it.
pub(crate) fn read<T: Document>(bytes: &[u8], is_strict: bool) -> Result<T, String> {
    let value = tidy::<T>(parse_body(bytes)?, is_strict)?;
    serde_json::from_value(value).map_err(|error| format!("json: cannot unmarshal: {error}"))
}

/// The same with some members alone, whatever is wrong with the others.
pub(crate) fn read_only<T: Document>(bytes: &[u8], members: &[&str]) -> Option<T> {
    let Value::Object(mut object) = parse_body(bytes).ok()? else { return None };
    object.retain(|name, _| members.iter().any(|member| name.eq_ignore_ascii_case(member)));
    serde_json::from_value(tidy::<T>(object.into(), false).ok()?).ok()
}

/// Whether a body says nothing: no bytes, or an object without members.
pub(crate) fn is_empty(bytes: &[u8]) -> bool {
    bytes.trim_ascii().is_empty() || matches!(parse(bytes), Ok(Value::Object(object)) if object.is_empty())
}

/// The body of a request that may have none: what does not begin as JSON does counts as none.
pub(crate) fn optional(bytes: &[u8]) -> &[u8] {
    if matches!(bytes.trim_ascii_start().first(), Some(b'{' | b'[')) { bytes } else { b"" }
}

/// What is not UTF-8 is read as the character that stands for what cannot be read.
fn parse(bytes: &[u8]) -> Result<Value, String> {
    serde_json::from_str(&String::from_utf8_lossy(bytes))
        .map_err(|error| if error.is_eof() { "unexpected end of JSON input".to_owned() } else { error.to_string() })
}

fn parse_body(bytes: &[u8]) -> Result<Value, String> {
    let value = if bytes.is_empty() { Value::Null } else { parse(bytes)? };
    Ok(if value.is_null() { Map::new().into() } else { value })
}

/// Spells the members of an object as `T` does, and drops those that are `null` or unknown.
pub(super) fn tidy<T: Document>(value: Value, is_strict: bool) -> Result<Value, String> {
    let Value::Object(object) = value else { return Err("json: cannot unmarshal into an object".to_owned()) };
    let fields = fields_of::<T>().iter().map(|field| (*field, Inner::Any));
    let members = T::SPECIAL.iter().copied().chain(fields);
    let mut tidied = Map::new();
    for (name, value) in object {
        let Some((known, inner)) = members.clone().find(|(known, _)| known.eq_ignore_ascii_case(&name)) else {
            if is_strict {
                return Err(format!("json: unknown field {name:?}"));
            }
            continue;
        };
        let value = match (value, inner) {
            (Value::Null, _) => continue,
            (value, Inner::Any) => value,
            (value, Inner::Object(tidy)) => tidy(value, is_strict)?,
            (Value::Array(list), Inner::Objects(tidy)) => {
                Value::Array(list.into_iter().map(|value| tidy(value, is_strict)).collect::<Result<_, _>>()?)
            }
            (_, Inner::Objects(_)) => return Err(format!("json: cannot unmarshal into a list: {name}")),
        };
        tidied.insert(known.to_owned(), value);
    }
    Ok(tidied.into())
}

type Fields = &'static [&'static str];

/// A struct names its fields to its deserializer. This one notes them and gives up.
fn fields_of<T: Document>() -> Fields {
    struct Probe<'a>(&'a mut Fields);

    impl<'de> Deserializer<'de> for Probe<'_> {
        type Error = Error;

        fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: Fields, _: V) -> Result<V::Value, Error> {
            *self.0 = fields;
            Err(Error::custom(""))
        }

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            unreachable!("a document is a struct without flattened fields")
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut fields = Fields::default();
    _ = T::deserialize(Probe(&mut fields));
    fields
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Part {
        #[serde(skip_serializing_if = "Option::is_none")]
        x: Option<u8>,
    }

    impl Document for Part {}

    #[derive(Serialize, Deserialize)]
    struct Outer {
        inner: Option<Part>,
        list: Option<Vec<Part>>,
        name: Option<String>,
    }

    impl Document for Outer {
        const SPECIAL: &[(&str, Inner)] =
            &[("inner", Inner::Object(tidy::<Part>)), ("list", Inner::Objects(tidy::<Part>))];
    }

    fn read_map(text: &str, is_strict: bool) -> Result<Map<String, Value>, String> {
        let outer = serde_json::to_value(read::<Outer>(text.as_bytes(), is_strict)?).unwrap();
        Ok(outer.as_object().unwrap().clone().into_iter().filter(|(_, value)| !value.is_null()).collect())
    }

    #[test]
    fn one_member_is_read_whatever_the_others_are() {
        let outer: Outer = read_only(br#"{"NAME": "a", "inner": 1}"#, &["name"]).unwrap();
        assert_eq!(outer.name.as_deref(), Some("a"));
    }

    #[test]
    fn members_are_found_in_any_case_and_null_is_nothing() {
        let read = read_map(r#"{"NAME": "a", "inner": {"x": 2}, "list": [{"X": null}, {"x": 1}]}"#, true).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), r#"{"inner":{"x":2},"list":[{},{"x":1}],"name":"a"}"#);
        assert_eq!(read_map("", true).unwrap().len(), 0);
        assert_eq!(read_map("null", true).unwrap().len(), 0);
    }

    #[test]
    fn unknown_members_are_refused_by_name() {
        assert_eq!(read_map(r#"{"bogus": 1}"#, true).unwrap_err(), "json: unknown field \"bogus\"");
        assert_eq!(read_map(r#"{"inner": {"y": 1}}"#, true).unwrap_err(), "json: unknown field \"y\"");
        assert_eq!(read_map(r#"{"bogus": 1}"#, false).unwrap().len(), 0);
        for text in ["{", "[]", r#"{"inner": []}"#, r#"{"inner": 1}"#, r#"{"list": {}}"#, r#"{"list": [1]}"#] {
            assert!(read_map(text, false).is_err(), "{text}");
        }
    }

    #[test]
    fn bodies_that_say_nothing() {
        for (text, says_nothing) in [("", true), (" {} ", true), ("{\"a\":1}", false), ("x", false)] {
            assert_eq!(is_empty(text.as_bytes()), says_nothing, "{text}");
        }
        assert_eq!((optional(b"x"), optional(b" {}")), (&b""[..], &b" {}"[..]));
    }
}
