//! Tokens by which operators vouch for accounts, and accounts for users: JWTs that are signed with nkeys.
//!
//! A token is three parts of base64url with points between them: a header, the claims, and an Ed25519 signature over
//! both by the key that the claims name as their issuer. In version 1 of the claims' layout, which `nsc` wrote before
//! 2020, the signature is over the claims only, and some members stand beside `nats` that have moved into it since;
//! such claims are read as if they had been written in the layout of version 2. Whoever has a [`Token`] knows that this
//! issuer said so; whether the issuer is to be trusted, and whether the token is in force, is decided elsewhere
//! ([`crate::auth`]). Checking a signature takes about as long as a shard's turn, so no shard does it.

pub(crate) mod claims;
mod template;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use nkeys::{KeyPair, KeyPairType};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha512_256};

use crate::base::text::without_mark;
use claims::User;
pub(crate) use template::{Values, account_inputs, expand};

/// Longer tokens are refused unread. Those of clients are bounded by `max_control_line` before.
pub(crate) const TOKEN_BYTES_MAX: usize = 1 << 20;
/// The versions of the claims' layout, the newest first.
const VERSIONS: [i64; 2] = [2, 1];

/// Claims of one kind, `nats` in the document of a token.
pub(crate) trait Claims: DeserializeOwned {
    /// What `type` says; empty if it may say anything.
    const KIND: &'static str;
    /// Whose key the subject is.
    const SUBJECT: KeyPairType;
    /// Whose keys may sign.
    const ISSUERS: &'static [KeyPairType];
}

/// A token whose signature fits.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Token<C> {
    /// Public key of whoever has signed.
    pub(crate) issuer: String,
    /// Public key of whom the token is about.
    pub(crate) subject: String,
    /// Whom it is meant for, if it says so.
    pub(crate) audience: String,
    /// A name for people.
    pub(crate) name: String,
    /// Labels such as `team:blue`.
    pub(crate) tags: Vec<String>,
    /// When it was issued, seconds since 1970.
    pub(crate) issued_at: i64,
    /// Seconds since 1970; before, it is not in force.
    pub(crate) not_before: Option<i64>,
    /// Seconds since 1970; then it has expired.
    pub(crate) expires: Option<i64>,
    /// What is claimed.
    pub(crate) claims: C,
    text: String,
}

#[derive(Deserialize)]
struct Header {
    typ: String,
    alg: String,
}

/// The claims that all kinds have in common.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    iss: String,
    sub: String,
    aud: String,
    name: String,
    iat: i64,
    nbf: i64,
    exp: i64,
    nats: Map<String, Value>,
    /// What the claims are about. In version 1 only, as what follows.
    #[serde(rename = "type")]
    kind: String,
    tags: Option<Value>,
    issuer_account: Option<Value>,
}

impl Document {
    /// The version of its layout, if it says one.
    fn version(&self) -> Option<i64> {
        if self.kind.is_empty() { self.nats.get("version").and_then(Value::as_i64) } else { Some(1) }
    }

    /// Members of version 1 get the places that they have in version 2.
    fn migrate(&mut self) {
        if self.kind.is_empty() {
            return;
        }
        // An activation said there what may be imported.
        if let Some(imported) = self.nats.remove("type") {
            self.nats.insert("kind".to_owned(), imported);
        }
        if self.kind == User::KIND {
            for limit in ["subs", "data", "payload"] {
                self.nats.entry(limit).or_insert_with(|| (-1).into());
            }
        }
        self.nats.insert("type".to_owned(), std::mem::take(&mut self.kind).into());
        for (member, value) in [("tags", self.tags.take()), ("issuer_account", self.issuer_account.take())] {
            // In version 1 a member inside means nothing.
            self.nats.remove(member);
            self.nats.extend(value.map(|value| (member.to_owned(), value)));
        }
    }
}

/// Why a text is no token that can be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    /// Longer than [`TOKEN_BYTES_MAX`].
    #[error("the JWT is longer than {TOKEN_BYTES_MAX} bytes")]
    TooLong,
    /// A part that cannot be read.
    #[error("the {0} of the JWT cannot be read")]
    Malformed(&'static str),
    /// Another type or algorithm than that of nkeys.
    #[error("the JWT is of another type or algorithm than ed25519-nkey")]
    Algorithm,
    /// Claims in a layout of another version.
    #[error("the claims of the JWT are not of version {} or {}", VERSIONS[1], VERSIONS[0])]
    Version,
    /// Claims about something else.
    #[error("the JWT is not about {0}")]
    Kind(&'static str),
    /// A subject or an issuer that is not a key of the kind it has to be.
    #[error("the {0} of the JWT is not a public key of the right kind")]
    Key(&'static str),
    /// The issuer has not signed this.
    #[error("the signature of the JWT does not fit")]
    Signature,
}

impl<C: Claims> Token<C> {
    /// Reads a token and checks its signature.
    ///
    /// # Errors
    /// Whatever is wrong with it; a token that is merely not in force is good.
    pub(crate) fn decode(text: &str) -> Result<Self, TokenError> {
        let text = text.trim_end_matches(['\r', '\n']);
        if text.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLong);
        }
        let (signed, signature) = text.rsplit_once('.').ok_or(TokenError::Malformed("text"))?;
        let (header, encoded) = signed.split_once('.').ok_or(TokenError::Malformed("text"))?;
        let header: Header = json(header, "header")?;
        let is_known = ["ed25519-nkey", "ed25519"].iter().any(|known| header.alg.eq_ignore_ascii_case(known));
        if !header.typ.eq_ignore_ascii_case("jwt") || !is_known {
            return Err(TokenError::Algorithm);
        }
        let mut claims: Value = json(encoded, "payload")?;
        normalise(&mut claims, false)?;
        let unreadable = |_| TokenError::Malformed("payload");
        let mut document: Document = serde_json::from_value(claims).map_err(unreadable)?;
        let version = document.version();
        let signature = decode_base64(signature, "signature")?;
        let issuer = key(&document.iss, C::ISSUERS, "issuer")?;
        let signed = if version == Some(1) { encoded } else { signed };
        issuer.verify(signed.as_bytes(), &signature).map_err(|_| TokenError::Signature)?;
        key(&document.sub, &[C::SUBJECT], "subject")?;

        if !version.is_some_and(|version| VERSIONS.contains(&version)) {
            return Err(TokenError::Version);
        }
        document.migrate();
        let Document { iss, sub, aud, name, iat, nbf, exp, mut nats, .. } = document;
        if !C::KIND.is_empty() && nats.get("type").and_then(Value::as_str) != Some(C::KIND) {
            return Err(TokenError::Kind(C::KIND));
        }
        let tags = nats.remove("tags").map(serde_json::from_value).transpose().map_err(unreadable)?;
        Ok(Self {
            text: text.to_owned(),
            issuer: iss,
            subject: sub,
            audience: aud,
            name,
            tags: tags.unwrap_or_default(),
            issued_at: iat,
            not_before: (nbf > 0).then_some(nbf),
            expires: (exp != 0).then_some(exp),
            claims: serde_json::from_value(Value::Object(nats)).map_err(unreadable)?,
        })
    }

    /// One that nobody has signed, in the place of one that has yet to come.
    pub(crate) fn provisional(issuer: &str, subject: &str, claims: C) -> Self {
        let (audience, name, tags, text) = Default::default();
        let (issuer, subject) = (issuer.to_owned(), subject.to_owned());
        Self { issuer, subject, audience, name, tags, issued_at: 0, not_before: None, expires: None, claims, text }
    }

    /// The token as it was given.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// All that it says, as JSON.
    pub(crate) fn document(&self) -> Option<Value> {
        json(self.text.split('.').nth(1)?, "payload").ok()
    }

    /// Whether it is in force at `now`, seconds since 1970.
    #[must_use]
    pub(crate) fn is_in_force(&self, now: i64) -> bool {
        self.expires.is_none_or(|expires| now < expires) && self.not_before.is_none_or(|begin| begin <= now)
    }

    /// When it begins or ceases to be in force next, seconds since 1970.
    #[must_use]
    pub(crate) fn next_change(&self, now: i64) -> Option<i64> {
        [self.not_before, self.expires].into_iter().flatten().filter(|at| *at > now).min()
    }
}

/// A token with these claims, an object, which `issuer` signs now.
pub(crate) fn encode(issuer: &KeyPair, mut claims: Value) -> String {
    claims["iss"] = issuer.public_key().into();
    claims["iat"] = unix_seconds(SystemTime::now()).into();
    claims["jti"] = BASE32_NOPAD.encode(&Sha512_256::digest(claims.to_string())).into();
    let parts = [r#"{"typ":"JWT","alg":"ed25519-nkey"}"#, &claims.to_string()];
    let signed = parts.map(|part| BASE64URL_NOPAD.encode(part.as_bytes())).join(".");
    let signature = issuer.sign(signed.as_bytes()).expect("the issuer's pair has its seed");
    format!("{signed}.{}", BASE64URL_NOPAD.encode(&signature))
}

/// The token in a file as tools and people write it: between decorations, with any ends of lines.
///
/// # Errors
/// The file is UTF-16 text.
pub(crate) fn in_file(content: &[u8]) -> Result<Option<&str>, &'static str> {
    let words = without_mark(content)?.split(u8::is_ascii_whitespace);
    Ok(words.filter_map(|word| str::from_utf8(word).ok()).find(|word| looks_like_token(word)))
}

/// Whether a text has the form of a token.
pub(crate) fn looks_like_token(text: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    text.starts_with("ey") && text.split('.').count() == 3 && text.split('.').all(is_part)
}

/// Seconds since 1970.
#[must_use]
pub(crate) fn unix_seconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// The moment that `seconds` since 1970 name; the end of time if it is not within reach.
#[must_use]
pub(crate) fn moment(seconds: i64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

/// A public key of one of `kinds`.
fn key(text: &str, kinds: &[KeyPairType], whose: &'static str) -> Result<KeyPair, TokenError> {
    let key = KeyPair::from_public_key(text).ok().filter(|key| kinds.contains(&key.key_pair_type()));
    key.ok_or(TokenError::Key(whose))
}

/// Whether `text` is a public key of this kind.
#[must_use]
pub(crate) fn is_key(text: &str, kind: &KeyPairType) -> bool {
    key(text, std::slice::from_ref(kind), "key").is_ok()
}

fn decode_base64(text: &str, part: &'static str) -> Result<Vec<u8>, TokenError> {
    BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| TokenError::Malformed(part))
}

fn json<T: DeserializeOwned>(text: &str, part: &'static str) -> Result<T, TokenError> {
    serde_json::from_slice(&decode_base64(text, part)?).map_err(|_| TokenError::Malformed(part))
}

/// Removes members without a value, since issuers write what is empty in either way, and puts names in lower case, since
/// nats-server obeys a `Deny` too. A name may come once. The keys of a map are data.
/// The depth is bounded by the parser.
fn normalise(value: &mut Value, is_map: bool) -> Result<(), TokenError> {
    match value {
        Value::Object(members) => {
            for (mut name, mut member) in std::mem::take(members).into_iter().filter(|(_, member)| !member.is_null()) {
                if !is_map {
                    name.make_ascii_lowercase();
                }
                normalise(&mut member, !is_map && matches!(&*name, "revocations" | "mappings" | "tiered_limits"))?;
                if members.insert(name, member).is_some() {
                    return Err(TokenError::Malformed("payload"));
                }
            }
            Ok(())
        }
        Value::Array(items) => items.iter_mut().try_for_each(|item| normalise(item, false)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
