//! Scalars without quotes: booleans, numbers, date-times, variables, and plain text.

use jiff::civil::DateTime;

use super::Value;
use crate::config::values::multiplier;

/// Classified scalar.
#[derive(Debug, PartialEq)]
pub(super) enum Scalar<'a> {
    /// A value by itself.
    Value(Value),
    /// A reference to the variable of this name.
    Variable(&'a str),
    /// Text whose escapes are still to be undone.
    Text,
}

/// Begins a bcrypt hash, which is therefore no variable.
const BCRYPT: &str = "$2a$";

/// Begin bcrypt hashes that the reference takes for variables.
const OTHER_BCRYPT: [&str; 3] = ["$2b$", "$2x$", "$2y$"];

/// Error and hint. The word itself may be half of a password and is not shown.
type Refusal = (&'static str, &'static str);

/// Classifies a scalar without quotes.
pub(super) fn classify(word: &str) -> Result<Scalar<'_>, Refusal> {
    if let Some(value) = boolean(word) {
        return Ok(Scalar::Value(Value::Boolean(value)));
    }
    if OTHER_BCRYPT.iter().any(|prefix| word.starts_with(prefix)) {
        return Err(("a bcrypt hash of this kind would be read as a variable", "quote it"));
    }
    if let Some(name) = word.strip_prefix('$')
        && !name.is_empty()
        && !word.starts_with(BCRYPT)
    {
        return Ok(Scalar::Variable(name));
    }
    if word.starts_with('.') {
        return Err(("a value cannot begin with a point", "quote it if it is text, or write 0.5"));
    }
    let unsigned = word.strip_prefix('-').unwrap_or(word);
    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    if digits == 0 {
        return if unsigned.len() < word.len() {
            Err(("a value that begins with a minus must be a number", "quote it if it is text"))
        } else {
            Ok(Scalar::Text)
        };
    }
    let (whole, tail) = unsigned.split_at(digits);
    match tail.chars().next() {
        None => integer(word, 1),
        Some('.') => decimal(word, &tail[1..]),
        Some('-') if unsigned.len() == word.len() => date_time(word),
        Some(_) => match multiplier(tail) {
            Some(factor) => integer(&word[..word.len() - unsigned.len() + whole.len()], factor),
            None => Ok(Scalar::Text),
        },
    }
}

fn boolean(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

fn integer(number: &str, factor: i64) -> Result<Scalar<'_>, Refusal> {
    match number.parse::<i64>().ok().and_then(|number| number.checked_mul(factor)) {
        Some(number) => Ok(Scalar::Value(Value::Integer(number))),
        None => Err(("the integer is out of range", "quote it if it is text")),
    }
}

/// `fraction` is what follows the first point. Addresses such as `10.0.0.1:4222` are text.
fn decimal<'a>(word: &'a str, fraction: &str) -> Result<Scalar<'a>, Refusal> {
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
    match fraction[digits..].chars().next() {
        _ if digits == 0 => Err(("a number needs a digit after its point", "quote it if it is text")),
        None => match word.parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Scalar::Value(Value::Float(number))),
            _ => Err(("the number is out of range", "quote it if it is text")),
        },
        Some('.' | ':') => Ok(Scalar::Text),
        Some(_) => Err(("the value is neither a number nor an address", "quote durations and other text")),
    }
}

fn date_time(word: &str) -> Result<Scalar<'_>, Refusal> {
    if is_date_time(word) {
        return Ok(Scalar::Value(Value::DateTime(word.to_owned())));
    }
    Err((
        "the value is not a date and time such as 2006-01-02T15:04:05Z",
        "quote text that begins with digits and a minus",
    ))
}

fn is_date_time(word: &str) -> bool {
    const SHAPE: &[u8] = b"0000-00-00T00:00:00Z";
    let shaped = word.len() == SHAPE.len()
        && word
            .bytes()
            .zip(SHAPE)
            .all(|(byte, shape)| if *shape == b'0' { byte.is_ascii_digit() } else { byte == *shape });
    if !shaped {
        return false;
    }
    let number = |from: usize, to: usize| word[from..to].parse::<i16>().unwrap_or(i16::MAX);
    let small = |from: usize| number(from, from + 2) as i8;
    DateTime::new(number(0, 4), small(5), small(8), small(11), small(14), small(17), 0).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word means one thing, and what looks like a number but is none says so.
    #[test]
    fn words() {
        let integer = |number| Some(Scalar::Value(Value::Integer(number)));
        let cases: &[(&str, Option<Scalar<'_>>)] = &[
            ("TRUE", Some(Scalar::Value(Value::Boolean(true)))),
            ("Off", Some(Scalar::Value(Value::Boolean(false)))),
            ("trueish", Some(Scalar::Text)),
            ("0", integer(0)),
            ("-1", integer(-1)),
            ("00012", integer(12)),
            ("1k", integer(1000)),
            ("1Ki", integer(1024)),
            ("64KB", integer(65536)),
            ("-5kib", integer(-5120)),
            ("2m", integer(2_000_000)),
            ("1b", Some(Scalar::Text)),
            ("1kk", Some(Scalar::Text)),
            ("0x10", Some(Scalar::Text)),
            ("1e3", Some(Scalar::Text)),
            ("1_000", Some(Scalar::Text)),
            ("5s", Some(Scalar::Text)),
            ("50%", Some(Scalar::Text)),
            ("9223372036854775807", integer(i64::MAX)),
            ("9223372036854775808", None),
            ("10E", None),
            ("1.5", Some(Scalar::Value(Value::Float(1.5)))),
            ("-1.5", Some(Scalar::Value(Value::Float(-1.5)))),
            ("1.", None),
            (".5", None),
            ("-", None),
            ("-x", None),
            ("1.5h", None),
            ("1.2.3.4", Some(Scalar::Text)),
            ("127.0.0.1:4222", Some(Scalar::Text)),
            ("2016-01-02T15:04:05Z", Some(Scalar::Value(Value::DateTime("2016-01-02T15:04:05Z".to_owned())))),
            ("2016-13-02T15:04:05Z", None),
            ("2016-02-30T15:04:05Z", None),
            ("2016-01-02T25:04:05Z", None),
            ("2016-01-02", None),
            ("123-abc", None),
            ("$NAME", Some(Scalar::Variable("NAME"))),
            ("$2b$10$x", None),
            ("$2a$10$x", Some(Scalar::Text)),
            ("$", Some(Scalar::Text)),
            ("a$b", Some(Scalar::Text)),
            ("*", Some(Scalar::Text)),
            ("é", Some(Scalar::Text)),
        ];
        for (word, expected) in cases {
            assert_eq!(classify(word).ok().as_ref(), expected.as_ref(), "{word}");
        }
    }
}
