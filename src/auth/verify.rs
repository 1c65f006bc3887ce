//! Proofs of identity that take long to check: password hashes, signatures, tokens.
//!
//! A bcrypt hash is made to cost about a tenth of a second. So shards hand a [`Check`] to a thread of its own, and the
//! client waits for the outcome, and nobody else does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::SystemTime;

use data_encoding::{BASE64, BASE64URL_NOPAD};

use super::access_table::AccountNo;
use super::callout::Callout;
use super::grant::Grant;
use super::proxies::ProxyProof;
use super::user_token::{Objection, Presented};
use crate::config::Secret;
use crate::wire::errors::{CloseReason, ProxyFault};

/// A login that is not decided yet.
#[derive(Debug)]
pub struct Check {
    task: Task,
    /// For the service of an auth callout, if it comes to that.
    callout: Option<Box<Callout>>,
    proxy: Option<Box<ProxyProof>>,
    presence: Presence,
}

/// The outcome of a [`Check`].
pub type Decision = Result<Grant, Refusal>;

/// Takes a [`Decision`] to the connection that waits for it.
pub(crate) type Conclude = Box<dyn FnOnce(Decision) + Send>;

/// Why a [`Check`] lets nobody in.
#[derive(Clone, Debug)]
pub enum Refusal {
    /// The access table does not allow it. A later one is asked again.
    ByTable,
    /// The resolver has not found the account.
    UnknownAccount,
    /// The connection has not come through a trusted proxy. This account is told.
    ByProxy(AccountNo, ProxyFault),
    /// The service in this account has not consented, for this reason.
    ByCallout {
        /// The account of the service.
        account: AccountNo,
        /// For the log and that account.
        reason: String,
        /// Who the service was told that the client is.
        user: Option<String>,
    },
}

impl Refusal {
    /// The account that is told, why the connection ends, and what more there is to say.
    pub(crate) fn outcome(&self) -> (AccountNo, CloseReason, Option<String>) {
        match self {
            Self::ByCallout { account, reason, .. } => {
                (*account, CloseReason::AuthorizationViolation, Some(reason.clone()))
            }
            Self::ByProxy(account, fault) => (*account, CloseReason::Proxy(*fault), None),
            Self::ByTable | Self::UnknownAccount => (AccountNo::DEFAULT, CloseReason::AuthorizationViolation, None),
        }
    }
}

/// Whether a client still waits for the verdict about its login: what its shard tells those who compute it.
#[derive(Clone, Debug, Default)]
pub struct Presence(Arc<AtomicU8>);

const LEAVING: u8 = 1;
const GONE: u8 = 2;
const BEGUN: u8 = 4;

impl Presence {
    /// The client will send nothing more. It may be no longer there; but what it has sent behind CONNECT counts.
    pub(crate) fn set_leaving(&self) {
        self.0.fetch_or(LEAVING, Ordering::Relaxed);
    }

    /// The connection is closed.
    pub(crate) fn set_gone(&self) {
        self.0.fetch_or(GONE, Ordering::Relaxed);
    }

    /// Others are waiting more than this client.
    #[must_use]
    pub(crate) fn is_leaving(&self) -> bool {
        self.has(LEAVING)
    }

    /// Nobody waits for the verdict.
    #[must_use]
    pub(crate) fn is_gone(&self) -> bool {
        self.has(GONE)
    }

    /// The verdict is being computed.
    pub(crate) fn set_begun(&self) {
        self.0.fetch_or(BEGUN, Ordering::Relaxed);
    }

    /// The verdict will not be long: nobody is waited for any more.
    #[must_use]
    pub(crate) fn has_begun(&self) -> bool {
        self.has(BEGUN)
    }

    fn has(&self, bit: u8) -> bool {
        self.0.load(Ordering::Relaxed) & bit != 0
    }
}

#[derive(Debug)]
pub(super) enum Task {
    /// The client may be this if the proof holds.
    Proof(Grant, Proof),
    /// A token says what the client may be.
    Token(Box<Presented>),
    /// Only a service can say it.
    Callout,
    /// The credentials have been judged; only the proxy has not.
    Decided(Decision),
}

/// Why somebody would be who he says.
#[derive(Debug)]
pub(super) enum Proof {
    /// He knows the password of a bcrypt hash.
    Password { hash: String, given: Secret },
    /// He has signed the nonce with the key that belongs to his public nkey. The signature is text in base64, in either
    /// of its alphabets.
    Signature { nkey: String, nonce: String, signature: String },
}

impl Check {
    pub(super) fn new(task: Task) -> Self {
        Self { task, callout: None, proxy: None, presence: Presence::default() }
    }

    /// A service is asked if the proof does not hold, or if the account of the token has one.
    pub(super) fn or_ask(self, callout: Option<Box<Callout>>) -> Self {
        Self { callout, ..self }
    }

    /// Nothing else is looked at unless that proof holds, if there is one.
    pub(super) fn through(self, proxy: Option<Box<ProxyProof>>) -> Self {
        Self { proxy, ..self }
    }

    /// What the client may be if its proof holds.
    pub(super) fn grant(&self) -> Option<&Grant> {
        match &self.task {
            Task::Proof(grant, _) => Some(grant),
            Task::Decided(decision) => decision.as_ref().ok(),
            Task::Token(_) | Task::Callout => None,
        }
    }

    /// To be told, and asked, whether the client still waits.
    #[must_use]
    pub(crate) fn presence(&self) -> &Presence {
        &self.presence
    }

    /// Computes the decision, and gives it to `conclude`: at once, or on another thread when the resolver or a service
    /// has answered or had its time.
    pub(crate) fn decide(self, conclude: impl FnOnce(Decision) + Send + 'static) {
        let Self { task, callout, proxy, presence } = self;
        let proxy = match proxy.map(|proof| proof.signer()) {
            Some(None) => return conclude(Err(Refusal::ByProxy(AccountNo::DEFAULT, ProxyFault::NotTrusted))),
            signer => signer.flatten(),
        };
        let conclude = move |mut decision: Decision| {
            if let Ok(grant) = &mut decision {
                grant.basis.proxy = proxy;
            }
            conclude(decision);
        };
        let callout = match task {
            Task::Decided(decision) => return conclude(decision),
            Task::Proof(grant, proof) if proof.holds() => return conclude(Ok(grant)),
            Task::Proof(..) | Task::Callout => callout,
            Task::Token(presented) => match presented.decide(SystemTime::now()) {
                Ok(grant) => return conclude(Ok(grant)),
                Err(Objection::NeedsCallout(grant)) => callout.map(|callout| callout.behind(&grant)),
                Err(Objection::UnknownAccount(key, wanted)) => {
                    // The table that has the account is a later one.
                    let refusal = |is_found| if is_found { Refusal::ByTable } else { Refusal::UnknownAccount };
                    return wanted.add(&key, Some(Box::new(move |is_found| conclude(Err(refusal(is_found))))));
                }
                Err(Objection::Refused(reason)) => {
                    tracing::debug!("A login with a JWT is refused: {reason}");
                    None
                }
            },
        };
        match callout {
            Some(callout) => callout.ask(presence, Box::new(conclude)),
            None => conclude(Err(Refusal::ByTable)),
        }
    }

    /// The decision about a login that waits for nobody.
    #[cfg(test)]
    pub(crate) fn decide_now(self) -> Decision {
        let (sender, decision) = crossbeam_channel::bounded(1);
        self.decide(move |decision| _ = sender.send(decision));
        decision.try_recv().expect("there is neither a resolver nor a service")
    }
}

impl Proof {
    fn holds(&self) -> bool {
        match self {
            Self::Password { hash, given } => bcrypt::verify(given.expose(), hash).unwrap_or(false),
            Self::Signature { nkey, nonce, signature } => holds_signature(nkey, nonce, signature),
        }
    }
}

/// Whether whoever has the public key `nkey` has signed the nonce.
pub(super) fn holds_signature(nkey: &str, nonce: &str, signature: &str) -> bool {
    let text = signature.as_bytes();
    let bytes = BASE64URL_NOPAD.decode(text).or_else(|_| BASE64.decode(text));
    let (Ok(bytes), Ok(key)) = (bytes, nkeys::KeyPair::from_public_key(nkey)) else { return false };
    !nonce.is_empty() && key.verify(nonce.as_bytes(), &bytes).is_ok()
}

/// Compares without leaking through timing where the strings differ.
pub(crate) fn equal(a: &str, b: &str) -> bool {
    let mut difference = a.len() ^ b.len();
    for n in 0..a.len().max(b.len()) {
        let byte = |text: &str| usize::from(text.as_bytes().get(n).copied().unwrap_or(0));
        difference |= byte(a) ^ byte(b);
    }
    std::hint::black_box(difference) == 0
}

/// A text to be signed, of 15 characters; `None` if the kernel has no random bytes.
pub(crate) fn nonce() -> Option<String> {
    let mut bytes = [0; 11];
    // The generator of the standard library's hash maps is not made for secrets; the kernel's is.
    getrandom::fill(&mut bytes).ok()?;
    Some(data_encoding::BASE64URL_NOPAD.encode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_and_their_hashes() {
        let hash = bcrypt::hash("s3cr3t", 4).unwrap();
        let holds =
            |hash: &str, given: &str| Proof::Password { hash: hash.to_owned(), given: Secret::new(given) }.holds();
        assert!(
            Secret::new(hash.as_str()).is_bcrypt()
                && holds(&hash, "s3cr3t")
                && !holds(&hash, "s3cr3T")
                && !holds(&hash, "")
        );
        for version in ["$2a$", "$2x$", "$2y$"] {
            assert!(holds(&hash.replacen("$2b$", version, 1), "s3cr3t"), "{version}");
        }
        assert!(!holds("$2b$nonsense", "s3cr3t"));
    }

    #[test]
    fn signatures_of_the_nonce() {
        let pair = nkeys::KeyPair::new_user();
        let signature = pair.sign(b"the-nonce").unwrap();
        let holds = |nkey: String, nonce: &str, signature: String| {
            Proof::Signature { nkey, nonce: nonce.to_owned(), signature }.holds()
        };
        let texts = [BASE64.encode(&signature), BASE64URL_NOPAD.encode(&signature)];
        for text in texts {
            assert!(holds(pair.public_key(), "the-nonce", text.clone()));
            assert!(!holds(pair.public_key(), "another-nonce", text.clone()));
            assert!(!holds(pair.public_key(), "", text.clone()));
            assert!(!holds(nkeys::KeyPair::new_user().public_key(), "the-nonce", text.clone()));
            assert!(!holds("UNSENSE".into(), "the-nonce", text));
        }
        assert!(!holds(pair.public_key(), "the-nonce", "not base64".into()));
    }
}
