//! Tells the links of MQTT whether an account may have a store of sessions.
//!
//! A link acknowledges without storing when it hears that there is none. So the configuration of this server does not settle that:
//! in a rolling change, or on an edge, the servers that have the stream may give the account the JetStream that this one denies it.
//! And a new store is [delayed](stream::DELAY_MARK) if a link may have heard that, or a refusal to create it.

use std::collections::HashMap;

use prost::Message as _;

use super::{Assignment, Cluster, MetaContext, Mode, TAG};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::jetstream::Server;
use crate::jetstream::relay::Passed;
use crate::shard::service::{Letter, Outbox, Subscription};
use crate::wire::mqtt::link::{Question, STREAM, Verdict, lookup_subject};
use crate::wire::mqtt::stream;

/// Of a new store, unless its creator's configuration names a number.
const REPLICAS_MAX: usize = 3;
/// The reply subject of a request whose answer is not needed. No filter with a leading wildcard gets it.
const UNHEARD: &[u8] = b"$MQTT.sys.unheard";

/// Begins to take lookups, in the system account.
pub(in crate::jetstream) fn listen_for_lookups(server: &Server, account: AccountNo, out: &mut Outbox) {
    for pattern in [Some(&*server.id), None].map(lookup_subject) {
        out.subscribe(&Subscription { account, pattern, tag: TAG, of_own_shard: false });
    }
}

/// By account: when a link that could be cut off has last asked.
#[derive(Debug, Default)]
pub(super) struct Lookups(HashMap<String, Tick>);

impl Lookups {
    fn is_recent(&self, now: Tick, account: &str) -> bool {
        self.0.get(account).is_some_and(|at| now - *at < stream::DELAY_NS)
    }

    fn note(&mut self, now: Tick, account: &str) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, at| now - *at < stream::DELAY_NS);
            self.0.reserve(self.0.len());
        }
        self.0.insert(account.to_owned(), now);
    }
}

impl Cluster {
    /// Stays silent where it cannot tell. The link then waits, and asks again.
    pub(super) fn answer_lookup(&mut self, context: &mut MetaContext<'_>, passed: Passed<'_>) {
        let Ok(Question { account, replicas, asked_at }) = Question::decode(passed.payload) else { return };
        let (any, now, is_alone) = (lookup_subject(None), context.now.tick(), self.membership.mode == Mode::Standalone);
        let (is_from_afar, was_asked) = (passed.subject == any, self.requests.lookups.is_recent(now, &account));
        if is_from_afar || !is_alone {
            self.requests.lookups.note(now, &account);
        }
        let is_asked = !is_from_afar || self.answers_for_all(context);
        let (accounts, stream) = (&context.server.accounts, self.directory.find(&account, STREAM));
        let granted = accounts.with_streams(&account);
        // A volume may be new or restored, and a store may be created while this server is cut off.
        let knows_stores = is_alone || self.is_current(context.now, context.log);
        let is_absent = knows_stores && stream.is_none_or(|stream| !self.may_be_served(stream));
        if !is_asked || granted.is_none() && !is_absent || passed.reply.is_empty() {
            return;
        }
        let config = match context.catalog.filter(|_| is_alone) {
            Some(catalog) => catalog.config_of(&account, STREAM),
            None => stream.map(|stream| &stream.config),
        };
        let lacks_store = knows_stores && config.is_none_or(|config| !config.is_session_store());
        let mut post = |letter: Letter<'_>, payload: &[u8]| {
            context.out.post(&Letter { payload_bytes: payload.len(), ..letter }, |out| out.extend_from_slice(payload));
        };
        if lacks_store && !is_alone && self.leader.is_none() {
            // The meta leader has to hear of each denial, and it alone lets a store be created.
            let reply = if granted.is_some() { passed.reply } else { UNHEARD };
            if !is_from_afar {
                post(Letter { reply, ..Letter::request(passed.account, &any) }, passed.payload);
            }
            if granted.is_some() {
                return;
            }
        }
        let grants = |id| id == self.peers.me || self.peers.hello(id).is_some_and(|it| it.accounts.contains(&account));
        let is_delayed = was_asked || !self.directory.members().all(|(id, _)| grants(*id));
        let is_near = |id: &_| self.membership.cluster_of(*id) == self.membership.cluster_name;
        let near = || self.directory.voters().into_iter().filter(is_near).count().clamp(1, REPLICAS_MAX) as u32;
        let (replicas, knows_account) = (replicas.unwrap_or_else(near), accounts.number_of(&account).is_some());
        let has_jetstream = granted.is_some();
        let verdict = Verdict { has_jetstream, replicas, knows_account, lacks_store, is_delayed, asked_at };
        post(Letter::to(passed.account, passed.reply), &verdict.encode_to_vec());
        // The link asks for the same, and so hears of a refusal. But the API may be out of its reach.
        if let Some(account) = granted.filter(|_| knows_stores && config.is_none() && (is_from_afar || !is_alone)) {
            let call = format!("$JS.API.STREAM.CREATE.{STREAM}");
            let request = Letter { reply: UNHEARD, ..Letter::request(account, call.as_bytes()) };
            post(request, stream::config(replicas.into(), is_delayed).to_string().as_bytes());
        }
    }

    /// It is not if a majority of its servers can be reached, and none of them has JetStream for its account.
    fn may_be_served(&self, stream: &Assignment) -> bool {
        2 * self.peers.online(stream.voters()) <= stream.voters().len()
            || stream.servers.iter().any(|id| self.peers.serves(*id, stream))
    }
}
