//! The resolver in the system account: requests to `$SYS.REQ.CLAIMS`, and what it asks other servers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::System;
use super::subjects::{Topic, token};
use crate::config::access::operators::AccountToken;
use crate::config::access::resolver::Kind;
use crate::resolver::{Question, Rejection, Resolver, check_push};
use crate::shard::system::{Mail, Senders};
use crate::wire::jwt::Token;
use crate::wire::jwt::claims::{Account, Deletion};

const PACK: &str = "$SYS.REQ.CLAIMS.PACK";
/// For so long the answers of other servers are stored between two requests, and answers to pushes are held back while
/// further requests wait.
const GATHER_TIME: Duration = Duration::from_millis(50);

/// What a subscription of the resolver is for.
#[derive(Clone, Copy)]
pub(super) enum Claims {
    /// A push; the account is named by the token of the subject at this index, if there is one.
    Update(Option<usize>),
    List,
    Delete,
    Lookup,
    Pack,
    /// The same for this server alone. Only Leats have it.
    PackOfServer,
    LookupAnswer,
    PackAnswer,
}

/// Answers that say that an account has changed, and so wait until that is true.
#[derive(Default)]
pub(super) struct HeldAnswers {
    /// Reply subject and document.
    answers: Vec<(Vec<u8>, Value)>,
    since: Option<Instant>,
}

/// The subjects that a resolver of the server with this id listens to.
pub(super) fn subscriptions(kind: Option<Kind>, id: &str) -> impl Iterator<Item = (String, Topic)> {
    let (has_directory, is_full) = (kind.is_some(), matches!(kind, Some(Kind::Full { .. })));
    let all = [
        (true, "$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE".to_owned(), Claims::Update(Some(3))),
        (true, "$SYS.ACCOUNT.*.CLAIMS.UPDATE".to_owned(), Claims::Update(Some(2))),
        (has_directory, "$SYS.REQ.CLAIMS.UPDATE".to_owned(), Claims::Update(None)),
        (has_directory, "$SYS.REQ.CLAIMS.LIST".to_owned(), Claims::List),
        (has_directory, "$SYS.REQ.CLAIMS.DELETE".to_owned(), Claims::Delete),
        (has_directory, lookup_inbox(id, "*"), Claims::LookupAnswer),
        (is_full, lookup_subject("*"), Claims::Lookup),
        (is_full, PACK.to_owned(), Claims::Pack),
        (is_full, pack_of_server(id), Claims::PackOfServer),
        (is_full, pack_inbox(id), Claims::PackAnswer),
    ];
    all.into_iter().filter(|(applies, ..)| *applies).map(|(_, pattern, what)| (pattern, Topic::Claims(what)))
}

fn lookup_subject(key: &str) -> String {
    format!("$SYS.REQ.ACCOUNT.{key}.CLAIMS.LOOKUP")
}

fn lookup_inbox(id: &str, key: &str) -> String {
    format!("$SYS._INBOX.{id}.LOOKUP.{key}")
}

fn pack_of_server(id: &str) -> String {
    format!("$SYS.REQ.SERVER.{id}.CLAIMS.PACK")
}

fn pack_inbox(id: &str) -> String {
    format!("$SYS._INBOX.{id}.CLAIMS.PACK")
}

impl Claims {
    pub(super) fn senders(self) -> Senders {
        match self {
            Self::LookupAnswer | Self::PackAnswer => Senders::Resolvers,
            Self::Pack => Senders::AnybodyInGroup("responder"),
            Self::Update(_) | Self::List | Self::Delete | Self::Lookup | Self::PackOfServer => Senders::Anybody,
        }
    }
}

impl System {
    /// Acts on a message for the resolver.
    pub(super) fn handle_claims(&mut self, what: Claims, mail: &Mail) {
        let text = String::from_utf8_lossy(&mail.payload);
        let named = if let Claims::Update(Some(index)) = what { Some(token(&mail.subject, index)) } else { None };
        let Some(resolver) = &mut self.resolver else {
            let answer = update(None, named, text.trim(), |token| self.push_to_memory(token));
            return self.answer_change(&mail.reply, answer, false);
        };
        match what {
            Claims::Update(_) => {
                // Logins to a new account wait by themselves until it is in force.
                let mut changes_account = false;
                let answer = update(resolver.kind(), named, text.trim(), |token| {
                    changes_account = resolver.get(&token.subject).is_some();
                    resolver.push(token)
                });
                self.answer_change(&mail.reply, answer, changes_account);
            }
            Claims::Delete => {
                let answer = delete(resolver, text.trim());
                self.answer_change(&mail.reply, answer, true);
            }
            Claims::LookupAnswer => resolver.hear_lookup(&token(&mail.subject, 4), &mail.payload, self.servers.count()),
            Claims::PackAnswer => resolver.hear_pack(&mail.payload),
            _ if mail.reply.is_empty() => {}
            Claims::List => {
                let keys = json!({"data": Vec::from_iter(resolver.all(false))});
                self.answer_change(&mail.reply, keys, false);
            }
            Claims::Lookup => {
                let found = resolver.get(&token(&mail.subject, 3)).unwrap_or_default();
                self.send(&mail.reply, b"", b"", found.as_bytes());
            }
            Claims::Pack | Claims::PackOfServer => {
                let differs = mail.payload != resolver.hash();
                let all = Vec::from_iter(resolver.all(!mail.payload.is_empty()).filter(|_| differs).map(str::to_owned));
                for line in Vec::from_iter(all.iter().filter_map(|key| Some(format!("{key}|{}", resolver.get(key)?)))) {
                    self.send(&mail.reply, b"", b"", line.as_bytes());
                }
                self.send(&mail.reply, b"", b"", b"");
            }
        }
    }

    /// Puts a JWT in force in place of one of `resolver_preload`. Gives `false` if that lacks the account.
    fn push_to_memory(&mut self, token: AccountToken) -> Result<bool, Rejection> {
        let Some(in_force) = self.facts.access.token(&token.subject) else { return Ok(false) };
        check_push(&self.facts.options, &token, in_force)?;
        let is_in_force = self.broker.set_accounts(Arc::new([(token.subject.as_str().into(), token)].into()));
        self.follow_accounts();
        Ok(is_in_force)
    }

    fn follow_accounts(&mut self) {
        self.facts = Arc::new(self.reporter.source.facts());
        self.review_audience();
    }

    fn answer_change(&mut self, reply: &[u8], mut answer: Value, is_held: bool) {
        if is_held {
            self.held.answers.push((reply.to_vec(), answer));
            self.held.since.get_or_insert_with(Instant::now);
        } else if !reply.is_empty() {
            answer["server"] = json!(self.origin());
            self.publish(reply, &answer);
        }
    }

    /// Lets the resolver do what is due, and puts its accounts in force.
    pub(super) fn resolve(&mut self) {
        let (mailbox, begin) = (self.mailbox.clone(), Instant::now());
        while let Some(mail) = mailbox.jwts.pop() {
            self.handle(&mail);
            if begin.elapsed() > GATHER_TIME {
                break;
            }
        }
        let Some(resolver) = &mut self.resolver else { return };
        let questions = resolver.turn(self.servers.count() > 0);
        let is_due = |since: &mut Instant| mailbox.requests.waiting().is_empty() || since.elapsed() > GATHER_TIME;
        let (is_awaited, mut has_changed) = (self.held.since.take_if(is_due).is_some(), false);
        resolver.apply_changes(is_awaited, |tokens| {
            has_changed = self.broker.set_accounts(tokens);
            has_changed
        });
        if has_changed {
            self.follow_accounts();
        }
        if is_awaited {
            // The shard of each request has to have told the others of the subscription to its answer.
            self.await_turns();
            for (reply, answer) in std::mem::take(&mut self.held.answers) {
                self.answer_change(&reply, answer, false);
            }
        }
        let id = self.facts.server_id.clone();
        for question in questions {
            match question {
                Question::Lookup(key) => {
                    self.send(lookup_subject(&key).as_bytes(), lookup_inbox(&id, &key).as_bytes(), b"", b"");
                }
                Question::Pack(hash) => {
                    // The queue group is served in this cluster, all of which may have missed a push.
                    let far = Vec::from_iter(self.servers.ids().filter(|id| !self.schedule.has_route_to(id)));
                    for subject in fastrand::choice(far).map(pack_of_server).into_iter().chain([PACK.to_owned()]) {
                        self.send(subject.as_bytes(), pack_inbox(&id).as_bytes(), b"", &hash);
                    }
                }
            }
        }
    }
}

/// The answer to a push.
fn update(
    kind: Option<Kind>,
    named: Option<String>,
    jwt: &str,
    push: impl FnOnce(AccountToken) -> Result<bool, Rejection>,
) -> Value {
    let cache = if matches!(kind, Some(Kind::Cache { .. })) { " cache" } else { "" };
    let failed = format!("jwt update{cache} resulted in error");
    let token = match (Token::<Account>::decode(jwt), named) {
        (Err(error), _) => return failure(Some("n/a"), &failed, &error),
        (Ok(token), Some(named)) if token.subject != named => {
            return failure(Some(&named), &failed, &"subject does not match jwt content");
        }
        (Ok(token), _) => Arc::new(token),
    };
    let key = token.subject.clone();
    match push(token) {
        Ok(true) => success(Some(&key), &format!("jwt updated{cache}")),
        Ok(false) => success(Some(&key), &format!("jwt update{cache} skipped")),
        Err(rejection @ Rejection::Invalid(_)) => failure(Some(&key), "jwt validation failed", &rejection),
        Err(rejection) => failure(Some(&key), &failed, &rejection),
    }
}

fn delete(resolver: &mut Resolver, jwt: &str) -> Value {
    let failed = |by: &str| format!("delete accounts request by {by} failed");
    let request = match Token::<Deletion>::decode(jwt) {
        Ok(request) => request,
        Err(error) => return failure(None, &failed(""), &error),
    };
    match resolver.delete(&request) {
        Err(reason) => failure(None, &failed(&request.subject), &reason),
        Ok((named, errors)) => match errors.first() {
            None => success(None, &format!("deleted {named} accounts")),
            Some(error) => {
                failure(None, &format!("deleted {} accounts, failed for {}", named - errors.len(), errors.len()), error)
            }
        },
    }
}

fn success(account: Option<&str>, message: &str) -> Value {
    tracing::debug!("{message}{}", account.map(|key| format!(" - {key}")).unwrap_or_default());
    json!({"data": about(account, json!({"code": 200, "message": message}))})
}

fn failure(account: Option<&str>, what: &str, why: &dyn std::fmt::Display) -> Value {
    let line = format!("{what}{} - {why}", account.map(|key| format!(" - {key}")).unwrap_or_default());
    tracing::error!("{}", line.escape_debug());
    json!({"error": about(account, json!({"code": 500, "description": format!("{what} - {why}")}))})
}

fn about(account: Option<&str>, mut document: Value) -> Value {
    if let Some(key) = account {
        document["account"] = key.into();
    }
    document
}
