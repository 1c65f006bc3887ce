//! Distinguished names: those of certificates, and those that users are named after.
//!
//! Both are compared as nats-server does it. It knows the attributes of [`KNOWN`]. A name of these alone is compared
//! attribute by attribute, so that order, spaces and escapes do not matter. Of a name with others, such as the
//! `emailAddress` that `openssl req` asks for, the known ones are written down in an order of their own, and a user has
//! to be called exactly that.

use std::fmt;
use std::fmt::Write as _;

use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::X509Name;

/// Attributes with short names. The order is that in which they are written down, the last one first.
const KNOWN: &[(&str, &str)] = &[
    ("2.5.4.6", "C"),
    ("2.5.4.8", "ST"),
    ("2.5.4.7", "L"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.17", "POSTALCODE"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.3", "CN"),
    ("2.5.4.5", "SERIALNUMBER"),
    ("0.9.2342.19200300.100.1.25", DC),
];
/// Known, but written down apart from the others.
const DC: &str = "DC";
/// Of these a name has one; the last one counts.
const SINGLE: &[&str] = &["CN", "SERIALNUMBER"];

/// A distinguished name: relative names in the order of the certificate, each one or more attributes of type and value.
/// Types are short names if the attribute is known and its value is text, and numbers with dots otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subject(pub(crate) Vec<Vec<(String, String)>>);

/// What two distinguished names have in common that differ in order alone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SubjectKey(Vec<(usize, Vec<(String, String)>)>);

impl Subject {
    /// The name in a certificate.
    pub(super) fn of(name: &X509Name<'_>) -> Self {
        let relatives = name.iter_rdn().map(|relative| {
            let attributes = relative.iter().map(|attribute| {
                let oid = attribute.attr_type().to_id_string();
                let known = KNOWN.iter().find(|(number, _)| *number == oid);
                match (text(attribute.attr_value()), known) {
                    (Some(value), Some((_, short))) => ((*short).to_owned(), value),
                    (Some(value), None) => (oid, value),
                    (None, _) => (oid, String::from_utf8_lossy(attribute.as_slice()).into_owned()),
                }
            });
            attributes.collect()
        });
        Self(relatives.collect())
    }

    /// Reads a name as people write it (RFC 4514), the last relative name first. `None` if it is no such name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut relatives = Vec::new();
        let mut relative = Vec::new();
        let mut rest = text;
        loop {
            let (kind, end, behind) = part(rest)?;
            if kind.is_empty() || end != Some('=') || behind.starts_with('#') {
                return None;
            }
            let (value, end, behind) = part(behind)?;
            relative.push((kind.to_ascii_uppercase(), value));
            rest = behind;
            match end {
                Some('+') => continue,
                Some('=') => return None,
                _ => relatives.push(std::mem::take(&mut relative)),
            }
            if end.is_none() {
                relatives.reverse();
                return Some(Self(relatives));
            }
        }
    }

    /// What it is found by, whatever the order of its parts; `None` if it has an attribute that is not known.
    pub(crate) fn key(&self) -> Option<SubjectKey> {
        let is_known = |(kind, _): &(String, String)| KNOWN.iter().any(|(_, short)| short == kind);
        if self.0.is_empty() || !self.0.iter().flatten().all(is_known) {
            return None;
        }
        let relative = |attributes: &Vec<(String, String)>| {
            let mut sorted = attributes.clone();
            sorted.sort_unstable();
            sorted.dedup();
            (attributes.len(), sorted)
        };
        let mut relatives: Vec<_> = self.0.iter().map(relative).collect();
        relatives.sort_unstable();
        Some(SubjectKey(relatives))
    }

    /// The known attributes as text, first with the domain components, if there are any, and then without them. A user
    /// can be called either.
    pub(crate) fn summaries(&self) -> Vec<String> {
        let summary = Self(self.known()).joined();
        let domain = self.0.iter().flatten().filter(|(kind, _)| kind == DC);
        let domain: String = domain.map(|(_, value)| format!(",{DC}={value}")).collect();
        let with_domain = (!domain.is_empty()).then(|| format!("{summary}{domain}"));
        with_domain.into_iter().chain((!summary.is_empty()).then_some(summary)).collect()
    }

    /// The known attributes but domain components, one relative name for each type.
    fn known(&self) -> Vec<Vec<(String, String)>> {
        let of_type = |short: &str| {
            let mut same: Vec<_> = self.0.iter().flatten().filter(|(kind, _)| kind == short).cloned().collect();
            if SINGLE.contains(&short) {
                same.drain(..same.len().saturating_sub(1));
            }
            same
        };
        let types = KNOWN.iter().map(|(_, short)| *short).filter(|short| *short != DC);
        types.map(of_type).filter(|same| !same.is_empty()).collect()
    }

    /// As text, the last relative name first.
    fn joined(&self) -> String {
        let mut text = String::new();
        for (i, relative) in self.0.iter().rev().enumerate() {
            for (j, (kind, value)) in relative.iter().enumerate() {
                match (i, j) {
                    (0, 0) => {}
                    (_, 0) => text.push(','),
                    _ => text.push('+'),
                }
                let _ = match KNOWN.iter().find(|(_, short)| short == kind) {
                    Some((_, short)) if *short != DC => write!(text, "{short}={}", escaped(value)),
                    Some((oid, _)) => write!(text, "{oid}=#{}", encoded(value)),
                    None => write!(text, "{kind}=#{}", encoded(value)),
                };
            }
        }
        text
    }
}

/// As `/connz` shows it: the known attributes, and behind them the others by number, with their encoded values.
impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_other = |(kind, _): &&(String, String)| kind == DC || !KNOWN.iter().any(|(_, short)| short == kind);
        let others = self.0.iter().flatten().filter(is_other).map(|other| vec![other.clone()]);
        f.write_str(&Self(others.chain(self.known()).collect()).joined())
    }
}

/// The text before the next separator, without its escapes and the spaces around it; the separator, and what follows.
fn part(text: &str) -> Option<(String, Option<char>, &str)> {
    let mut bytes = Vec::new();
    // Spaces that are written with an escape are part of the text.
    let mut kept = 0;
    let mut chars = text.char_indices();
    let mut end = (None, "");
    while let Some((at, char)) = chars.next() {
        match char {
            '=' | ',' | '+' => {
                end = (Some(char), &text[at + 1..]);
                break;
            }
            '\\' => {
                let (_, next) = chars.next()?;
                if " \"#+,;<=>\\".contains(next) {
                    bytes.push(next as u8);
                } else {
                    let digits = [next, chars.next()?.1].map(|digit| digit.to_digit(16));
                    let [Some(high), Some(low)] = digits else { return None };
                    bytes.push((high << 4 | low) as u8);
                }
                kept = bytes.len();
            }
            ' ' if bytes.is_empty() => {}
            _ => {
                bytes.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
                if char != ' ' {
                    kept = bytes.len();
                }
            }
        }
    }
    bytes.truncate(kept);
    Some((String::from_utf8(bytes).ok()?, end.0, end.1))
}

/// A value of one of the types for text.
fn text(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::NumericString | Tag::Ia5String => {
            std::str::from_utf8(value.data).ok().map(str::to_owned)
        }
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, rest) = value.data.as_chunks::<2>();
            let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
            rest.is_empty().then(|| String::from_utf16(&units).ok()).flatten()
        }
        _ => None,
    }
}

fn escaped(value: &str) -> String {
    let last = value.len().saturating_sub(1);
    let mut text = String::with_capacity(value.len());
    for (at, char) in value.char_indices() {
        let special = match char {
            ',' | '+' | '"' | '\\' | '<' | '>' | ';' => true,
            ' ' => at == 0 || at == last,
            '#' => at == 0,
            _ => false,
        };
        if special {
            text.push('\\');
        }
        text.push(char);
    }
    text
}

/// The DER encoding of a text, in hexadecimal digits.
fn encoded(value: &str) -> String {
    let is_printable = |byte: u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&byte);
    let tag = if value.bytes().all(is_printable) { 0x13 } else { 0x0c };
    data_encoding::HEXLOWER.encode(&super::der::encode(tag, &[value.as_bytes()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(parts: &[(&str, &str)]) -> Subject {
        Subject(parts.iter().map(|(kind, value)| vec![((*kind).to_owned(), (*value).to_owned())]).collect())
    }

    #[test]
    fn names_that_people_write() {
        let joe = subject(&[("C", "DE"), ("O", "Acme, Inc"), ("CN", "joe")]);
        for text in ["CN=joe,O=Acme\\, Inc,C=DE", " cn = joe , o=Acme\\2c Inc,  C=DE ", "CN=jo\\65,O=Acme\\, Inc,C=DE"]
        {
            assert_eq!(Subject::parse(text).as_ref(), Some(&joe), "{text}");
        }
        assert_eq!(Subject::parse("CN=\\ joe\\ ,O=x").unwrap(), subject(&[("O", "x"), ("CN", " joe ")]));
        let several = Subject::parse("OU=a+OU=b,CN=x").unwrap();
        assert_eq!(several.0[1].len(), 2);
        for other in ["", "joe", "joe@example.org", "CN=joe,", "CN", "=joe", "CN=#0c01", "CN=a=b", "CN=a\\", "CN=a\\zz"]
        {
            assert_eq!(Subject::parse(other), None, "{other}");
        }
    }

    #[test]
    fn order_does_not_matter() {
        let key = |text: &str| Subject::parse(text).unwrap().key().unwrap();
        assert_eq!(key("CN=a,O=b"), key("O=b, cn=a"));
        assert_eq!(key("OU=a+OU=b,CN=x"), key("CN=x,OU=b+OU=a"));
        assert_ne!(key("OU=a+OU=b,CN=x"), key("CN=x,OU=b,OU=a"));
        assert_ne!(key("CN=a,O=b"), key("CN=A,O=b"));
        assert_eq!(Subject::parse("CN=a,UID=b").unwrap().key(), None);
        assert_eq!(Subject::default().key(), None);
    }

    /// The summaries are what nats-server writes of the same names.
    #[test]
    fn summaries_and_what_is_shown() {
        let email = "1.2.840.113549.1.9.1";
        let joe = subject(&[("CN", "old"), ("CN", "joe"), ("O", "Acme"), (email, "j@a.b"), ("OU", "x"), ("OU", "y")]);
        assert_eq!(joe.summaries(), ["CN=joe,OU=x+OU=y,O=Acme"]);
        assert_eq!(joe.to_string(), format!("CN=joe,OU=x+OU=y,O=Acme,{email}=#0c056a40612e62"));
        let all = "C=DE ST=S1 ST=S2 L=L1 L=L2 O=O1 O=O2 OU=U1 OU=U2 STREET=T1 STREET=T2 POSTALCODE=P1 POSTALCODE=P2 \
                   SERIALNUMBER=N1 SERIALNUMBER=N2 CN=old CN=joe UID=u";
        let all: Vec<_> = all.split(' ').filter_map(|part| part.split_once('=')).collect();
        let written = "SERIALNUMBER=N2,CN=joe,OU=U1+OU=U2,O=O1+O=O2,POSTALCODE=P1+POSTALCODE=P2,STREET=T1+STREET=T2,\
                       L=L1+L=L2,ST=S1+ST=S2,C=DE";
        assert_eq!(subject(&all).summaries(), [written]);
        let domain = subject(&[("DC", "org"), ("DC", "acme"), ("CN", "joe")]);
        assert_eq!(domain.summaries(), ["CN=joe,DC=org,DC=acme", "CN=joe"]);
        assert_eq!(subject(&[(email, "j@a.b")]).summaries(), [""; 0]);
        assert_eq!(encoded(&"x".repeat(300))[..8], *"1382012c");
    }
}
