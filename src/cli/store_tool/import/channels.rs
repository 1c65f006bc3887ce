//! Channels of a stopped nats-streaming-server come into a store.
//!
//! They are written by the engines themselves, as no protocol of that server could: messages keep their sequence numbers
//! and times, subscriptions and groups their positions. Clients that were connected are known, and go on when they find the
//! new server in place of the old one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::channel_files::{self, ClientInfo, Payloads, SubState, Subscription, seem_encrypted};
use super::report::{Event, Report};
use super::stream::Damages;
use super::{Destination, Failure, found};
use crate::cli::store_tool::describe::count;
use crate::cli::store_tool::reading::Notices;
use crate::config::Secret;
use crate::io::disk::engine::Engine;
use crate::io::disk::store_directory::StoreDirectory;
use crate::server::persistence::KEY_OF_STREAMING;
use crate::server::store_options;
use crate::storage::log::{LogId, StreamId};
use crate::storage::shared::Places;
use crate::storage::stream::{Inbound, Numbering, RefusalReason, SUBJECT_BYTES_MAX, Stamp};
use crate::streaming::{ImportedGroup, ImportedMember, Importer, stored_at, stored_subject};

/// A log of the store, and what takes channels into it.
pub(crate) struct ChannelLog {
    engine: Engine,
    importer: Importer,
}

/// All logs of a store.
pub(crate) struct ChannelLogs {
    logs: Vec<ChannelLog>,
    /// The channels that the store had.
    known: BTreeMap<String, LogId>,
    places: Places,
}

impl ChannelLogs {
    pub(super) fn open(to: &Destination, cluster_id: &str) -> Result<Self, String> {
        let count = u16::try_from(to.server.cores.len()).unwrap_or(u16::MAX);
        let directory =
            Arc::new(StoreDirectory::open_with(&to.path, count, &to.keys).map_err(|error| error.to_string())?);
        let (mut logs, mut known) = (Vec::new(), BTreeMap::new());
        for log in (0..directory.logs().len()).map(|log| LogId(log as u16)) {
            let opened = Engine::open_log(&directory, log, store_options(&to.server));
            let (mut engine, _) = opened.map_err(|error| error.to_string())?;
            let (now, store) = engine.parts();
            let importer = Importer::open(now, log, store, cluster_id).map_err(|error| error.to_string())?;
            known.extend(importer.channels().map(|name| (name.to_owned(), log)));
            logs.push(ChannelLog { engine, importer });
        }
        let hashes = known.iter().map(|(name, log)| (Places::hash(name.as_bytes()), *log));
        Ok(Self { places: Places::new(logs.len() as u16, 1, hashes), logs, known })
    }

    pub(crate) fn has(&self, channel: &str) -> bool {
        self.known.contains_key(channel)
    }

    pub(crate) fn log_of(&mut self, channel: &str) -> &mut ChannelLog {
        let (_, LogId(log)) = self.places.of(channel.as_bytes());
        &mut self.logs[usize::from(log)]
    }

    /// Flushes all.
    pub(crate) fn close(self) -> Result<(), String> {
        self.logs
            .into_iter()
            .try_for_each(|log| log.engine.stop(&mut Notices::default()).map(drop).map_err(|it| it.to_string()))
    }
}

/// Takes all channels in `from` into a store, and tells of each. `key` is that of their payloads.
///
/// # Errors
/// One of the two cannot be used, or `report` ends the import.
pub(super) fn import(
    from: &Path,
    key: Option<&Secret>,
    to: &Destination,
    report: &mut dyn Report,
) -> Result<(), Failure> {
    let channels = found::channels(from).map_err(|error| error.to_string())?;
    if let Some(key) = key {
        check_key(key, &channels)?;
    }
    let cluster_id = match channel_files::server_info(from) {
        Ok(info) => info.cluster_id,
        Err(why) => {
            report.tell(
                Event::Damage,
                format_args!("{why}; the cluster ID is that of the first server with this store"),
            )?;
            String::new()
        }
    };
    let mut logs = ChannelLogs::open(to, &cluster_id)?;
    let mut damages = Damages::default();
    let clients = channel_files::clients(from, &mut damages);
    report.damages(&damages)?;
    if let Some(ChannelLog { engine, importer }) = logs.logs.first_mut() {
        let (now, store) = engine.parts();
        for ClientInfo { id, hb_inbox, conn_id } in clients.values() {
            importer.add_client(now, store, id, hb_inbox, conn_id);
        }
    }
    for (name, folder) in &channels {
        // A channel is in a store whole or not at all.
        if to.progress.is_some() && logs.has(name) {
            continue;
        }
        let mut damages = Damages::default();
        let taken = logs.log_of(name).take(name, folder, key, &clients, &mut damages);
        report.damages(&damages)?;
        let name = name.escape_debug();
        match taken {
            Ok(what) => report.tell(Event::Taken, format_args!("channel {name}: {what}"))?,
            Err(why) => report.tell(Event::LeftOut, format_args!("channel {name}: left out: {why}"))?,
        }
    }
    Ok(logs.close()?)
}

/// Nothing is taken, and no store encrypted, with a key that opens nothing.
fn check_key(key: &Secret, channels: &[(String, PathBuf)]) -> Result<(), Failure> {
    for (name, folder) in channels {
        let Ok(slices) = channel_files::slices(folder) else { continue };
        let first = first_payloads(&slices);
        if let [one, next] = &first[..]
            && seem_encrypted(one, next)
        {
            let fits = Payloads::new(key, name).open(&mut one.clone()).is_some();
            return fits.then_some(()).ok_or_else(|| format!("the key in {KEY_OF_STREAMING} does not fit").into());
        }
    }
    Ok(())
}

impl ChannelLog {
    /// See [`Importer::begin`].
    pub(crate) fn begin(&mut self, name: &str) -> Result<StreamId, String> {
        let (now, store) = self.engine.parts();
        self.importer.begin(now, store, name)
    }

    /// All messages of a channel have come, and these are its subscriptions.
    pub(crate) fn end(&mut self, name: &str, of: StreamId, groups: &[ImportedGroup]) -> Result<(), String> {
        let (now, store) = self.engine.parts();
        groups
            .iter()
            .try_for_each(|group| self.importer.add(now, store, of, group))
            .map_err(|invalid| invalid.to_string())?;
        self.importer.end(now, store, name, of);
        Ok(())
    }

    /// Returns what the channel has brought, in words.
    fn take(
        &mut self,
        name: &str,
        folder: &Path,
        key: Option<&Secret>,
        clients: &BTreeMap<String, ClientInfo>,
        damages: &mut Damages,
    ) -> Result<String, String> {
        let slices = channel_files::slices(folder).map_err(|error| error.to_string())?;
        if key.is_none() && matches!(&first_payloads(&slices)[..], [one, next] if seem_encrypted(one, next)) {
            return Err(format!("it is encrypted; set {KEY_OF_STREAMING} in the environment to its key"));
        }
        let of = self.begin(name)?;
        let (subject, payloads) = (stored_subject(name), key.map(|key| Payloads::new(key, name)));
        let (mut messages, mut failure, mut unreadable) = (0, None, 0_u64);
        for slice in slices {
            let mut refused = 0;
            let outcome = channel_files::messages(&slice, damages, &mut |message| {
                let mut decrypted = payloads.as_ref().map(|_| message.data.to_vec()).unwrap_or_default();
                let data = match &payloads {
                    None => Some(message.data),
                    Some(payloads) => payloads.open(&mut decrypted),
                };
                let Some(payload) = data else {
                    unreadable += 1;
                    return true;
                };
                let numbering =
                    Numbering::Restored(Stamp { seq: message.sequence, time: stored_at(message.timestamp) });
                let (subject, reply) = (subject.as_bytes(), message.reply);
                match self.store(of, &Inbound { subject, reply, payload, numbering, ..Inbound::default() }) {
                    Ok(true) => messages += 1,
                    Ok(false) => refused += 1,
                    Err(why) => failure = Some(why),
                }
                failure.is_none()
            });
            if let Err(error) = outcome {
                damages.add(&slice, error);
            }
            if refused > 0 {
                let why = "the sequence number is out of order or range, or the reply subject is too long";
                damages.add(&slice, format_args!("{} left out: {why}", count(refused, "message")));
            }
            if let Some(why) = failure {
                return Err(why);
            }
        }
        if unreadable > 0 {
            let key = format!("the key in {KEY_OF_STREAMING} does not fit");
            damages.omit(folder, format_args!("{} cannot be decrypted: {key}", count(unreadable, "message")));
        }
        let groups = groups(channel_files::subscriptions(folder, damages), clients);
        self.end(name, of, &groups)?;
        let durables = groups.iter().filter(|group| !group.durable.is_empty()).count();
        // These end with the connections of their clients.
        let others = (groups.len() - durables) as u64;
        let others = if others == 0 { String::new() } else { format!(", {} of clients", count(others, "other")) };
        Ok(format!("{}, {}{others}", count(messages, "message"), count(durables as u64, "durable subscription")))
    }

    /// Stores a message when there is room. Returns whether it was: numbers only rise.
    pub(crate) fn store(&mut self, of: StreamId, message: &Inbound<'_>) -> Result<bool, String> {
        if message.reply.len() > SUBJECT_BYTES_MAX {
            return Ok(false);
        }
        loop {
            let (now, store) = self.engine.parts();
            let applied = store.publish(now, of, message);
            let is_full = matches!(&applied, Err(refused) if refused.why == RefusalReason::Full);
            if is_full || !store.has_room() {
                let gone_on = self.engine.run(&mut Notices::default(), |engine, _| {
                    let log = engine.store().log();
                    engine.store().has_room() || log.is_full() || log.fault().is_some()
                });
                gone_on.map_err(|error| error.to_string())?;
                let log = self.engine.store().log();
                if let Some(fault) = log.fault() {
                    return Err(fault.to_string());
                }
                if log.is_full() {
                    return Err("no space left on the device".to_owned());
                }
            }
            if !is_full {
                return Ok(applied.is_ok());
            }
        }
    }
}

/// The first two messages of a channel, which tell whether payloads have to be decrypted.
fn first_payloads(slices: &[PathBuf]) -> Vec<Vec<u8>> {
    let mut first: Vec<Vec<u8>> = Vec::new();
    for slice in slices {
        let read = channel_files::messages(slice, &mut Damages::default(), &mut |message| {
            first.push(message.data.to_vec());
            first.len() < 2
        });
        if read.is_ok_and(|all| !all) {
            break;
        }
    }
    first
}

/// Subscriptions as the engines know them: the members of a group are one. What is not durable goes on if its client is
/// there.
fn groups(subscriptions: Vec<Subscription>, clients: &BTreeMap<String, ClientInfo>) -> Vec<ImportedGroup> {
    let mut named: BTreeMap<(String, String, String), ImportedGroup> = BTreeMap::new();
    let mut alone = Vec::new();
    for Subscription { state, pending } in subscriptions {
        let SubState { client_id, durable_name, q_group, inbox, ack_inbox, last_sent, .. } = state;
        // A durable group has both names in one.
        let (durable, queue) = match q_group.split_once(':').filter(|_| state.is_durable || durable_name.is_empty()) {
            Some((durable, queue)) => (durable.to_owned(), queue.to_owned()),
            None => (durable_name, q_group),
        };
        let [max_in_flight, ack_wait_secs] = [state.max_in_flight, state.ack_wait_in_secs].map(i32::unsigned_abs);
        let is_there = !state.is_closed && !inbox.is_empty() && clients.contains_key(&client_id);
        if durable.is_empty() && !is_there {
            continue;
        }
        let owner = if queue.is_empty() && !durable.is_empty() { client_id.clone() } else { String::new() };
        let group = if durable.is_empty() && queue.is_empty() {
            alone.push(ImportedGroup::default());
            alone.last_mut().expect("just added")
        } else {
            named.entry((owner.clone(), durable.clone(), queue.clone())).or_default()
        };
        (group.client_id, group.durable, group.queue) = (owner, durable, queue);
        group.ack_wait_secs = group.ack_wait_secs.max(ack_wait_secs);
        group.last_sent = group.last_sent.max(last_sent);
        group.pending.extend(pending);
        if is_there {
            group.members.push(ImportedMember { client_id, inbox, ack_inbox, max_in_flight, ack_wait_secs });
        }
    }
    named.into_values().chain(alone).collect()
}
