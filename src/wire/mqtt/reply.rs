//! The reply subject of a request with correlation data.
//!
//! A responder of NATS copies no headers into its answer, so the reply subject has all that the answer needs to reach its
//! requester: `_INBOX.mqtt.<link>.<signature>.<cid>.c<correlation data>.<subject of the response topic>`. Nothing is remembered
//! meanwhile. The signature keeps others from making up subjects on which they may not publish.

use data_encoding::BASE64URL_NOPAD;
use ring::hmac;

const PREFIX: &str = "_INBOX.mqtt.";
const SIGNATURE_BYTES: usize = 12;

/// Whom an answer is for, and as what.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Requester<'a> {
    pub(crate) cid: u64,
    pub(crate) correlation: Vec<u8>,
    pub(crate) subject: &'a [u8],
}

/// What matches all reply subjects of a link.
pub(crate) fn pattern(link: u64) -> String {
    format!("{PREFIX}{link:x}.>")
}

fn signature(key: &hmac::Key, signed: &[u8]) -> String {
    BASE64URL_NOPAD.encode(&hmac::sign(key, signed).as_ref()[..SIGNATURE_BYTES])
}

/// The first tokens of a subject, and then its rest.
fn tokens<const N: usize>(subject: &[u8]) -> Option<[&[u8]; N]> {
    Vec::from_iter(subject.splitn(N, |byte| *byte == b'.')).try_into().ok()
}

impl<'a> Requester<'a> {
    pub(crate) fn reply_subject(&self, link: u64, key: &hmac::Key) -> Vec<u8> {
        let start = format!("{}.c{}.", self.cid, BASE64URL_NOPAD.encode(&self.correlation));
        let signed = [start.as_bytes(), self.subject].concat();
        [format!("{PREFIX}{link:x}.{}.", signature(key, &signed)).as_bytes(), &signed].concat()
    }

    /// `None` unless the subject was made with this key.
    pub(crate) fn of(reply: &'a [u8], key: &hmac::Key) -> Option<Self> {
        let [_, given, signed] = tokens(reply.strip_prefix(PREFIX.as_bytes())?)?;
        // Comparing keyed hashes of the two tells nothing of the right one by its time.
        let right = hmac::sign(key, signature(key, signed).as_bytes());
        hmac::verify(key, given, right.as_ref()).ok()?;
        let [cid, correlation, subject] = tokens(signed)?;
        let correlation = BASE64URL_NOPAD.decode(correlation.get(1..)?).ok()?;
        Some(Self { cid: str::from_utf8(cid).ok()?.parse().ok()?, correlation, subject })
    }
}

/// Where a responder of MQTT is to answer a message with this reply subject. It copies the correlation data itself.
#[inline]
pub(crate) fn response_subject(reply: &[u8]) -> &[u8] {
    reply.strip_prefix(PREFIX.as_bytes()).and_then(tokens).map_or(reply, |[_, _, _, _, subject]| subject)
}
