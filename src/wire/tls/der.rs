//! DER values as they stand, for where signed bytes must not be encoded anew.

use x509_parser::asn1_rs::{Any, FromDer};

pub(super) const INTEGER: u8 = 0x02;
pub(super) const SEQUENCE: u8 = 0x30;

/// What is inside the value at the beginning.
pub(super) fn contents(der: &[u8]) -> Option<&[u8]> {
    Any::from_der(der).ok().map(|(_, value)| value.data)
}

/// The values inside a constructed one, each with its tag and length.
pub(super) fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut all, mut rest) = (Vec::new(), contents(der)?);
    while !rest.is_empty() {
        let (behind, _) = Any::from_der(rest).ok()?;
        all.push(&rest[..rest.len() - behind.len()]);
        rest = behind;
    }
    Some(all)
}

/// The value with `parts` inside.
pub(super) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let digits: Vec<u8> = contents.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    match contents.len() {
        short @ ..0x80 => [&[tag, short as u8], &contents[..]].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], &digits[..], &contents[..]].concat(),
    }
}
