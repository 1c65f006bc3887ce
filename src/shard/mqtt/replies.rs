//! Answers of NATS to requests with correlation data, which come to a [reply subject](crate::wire::mqtt::reply) of the link.

use ring::hmac;
use ring::rand::SystemRandom;

use super::publish::Parts;
use super::{Inbox, MqttHandler};
use crate::auth::AccountNo;
use crate::base::subject::matches;
use crate::shard::Local;
use crate::shard::routing::deliver::Publisher;
use crate::shard::slots::ConnSlot;
use crate::wire::message::Message;
use crate::wire::mqtt::properties::with_correlation;
use crate::wire::mqtt::reply::{self, Requester};

impl MqttHandler<'_> {
    /// The reply subject for a request; `None` if it would be too long.
    pub(super) fn reply_subject(&mut self, slot: ConnSlot, request: Parts<'_>, correlation: &[u8]) -> Option<Vec<u8>> {
        let (account, cid) = (self.shard.local.conns[slot].account, self.shard.local.conns[slot].cid);
        let link = self.shard.local.mqtt.link(account);
        let new_key = || hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).expect("the kernel has chance");
        let requester = Requester { cid, correlation: correlation.to_vec(), subject: request.reply };
        let (id, reply) = (link.id, requester.reply_subject(link.id, link.reply_key.get_or_insert_with(new_key)));
        self.listen_for_link(account, account, Inbox::Replies, || reply::pattern(id).into_bytes());
        Some(reply).filter(|reply| self.shard.config.fits_control_line(request.subject.len() + reply.len()))
    }
}

impl Local {
    /// Delivers an answer to its requester, if that has subscribed to its response topic and may have it.
    pub(super) fn deliver_reply(
        &mut self,
        account: AccountNo,
        answer: &Message<'_>,
        publisher: &Publisher,
    ) -> Option<()> {
        let link = self.mqtt.link(account);
        let Requester { cid, correlation, subject } = Requester::of(answer.subject, link.reply_key.as_ref()?)?;
        let subs = &self.conns[*link.by_cid.get(&cid)?].subs;
        let sub = *subs.iter().find(|sub| matches(&self.subs[**sub].subject, subject))?;
        let (headers, payload) = answer.body()[..answer.size()].split_at(answer.header_bytes);
        let parts =
            Parts { subject, reply: answer.reply(), headers: &with_correlation(headers, &correlation), payload };
        self.deliver_to_all(&[sub], &parts.to_message(&mut Vec::new()), publisher);
        Some(())
    }
}
