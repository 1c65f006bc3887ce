//! What streams take of the storage of their accounts and of the server, and of its memory.
//!
//! All shards share those counters, so a stream is charged once per turn and not for each message.

use super::consumers::stated_max_consumers;
use super::table::Streams;
use super::{Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::auth::accounts::load::MemoryCharge;
use crate::jetstream::Server;
use crate::jetstream::accounts::Usage;
use crate::jetstream::api::config::refuse_if;
use crate::jetstream::api::config::stream::{StorageType, StreamConfig};
use crate::jetstream::api::errors::{self, ApiError};
use crate::storage::log::StreamId;

/// Dead letters are taken until a limit is exceeded by one of so many parts of it.
const OVERDRAFT_PARTS: i64 = 16;

/// What a stream or a consumer with this record takes in memory, about. Its configuration is kept in several forms, in which
/// each text of a large one is an allocation.
pub(super) fn memory_of_record(record: Option<&[u8]>) -> usize {
    let record = record.unwrap_or_default();
    let rest = record.get(2048..).unwrap_or_default();
    2048 + 2 * record.len() + 2 * rest.len() + 64 * memchr::memchr_iter(b'"', rest).count()
}

impl Server {
    /// Whether memory lets an account have more subjects, message ids or streams.
    #[inline]
    pub(in crate::jetstream) fn has_room_to_grow(&self, account: AccountNo) -> bool {
        let charged_bytes = || self.accounts.load(account).map_or(0, |load| load.memory_bytes());
        self.budget.has_room_for_account(charged_bytes)
            || charged_bytes() < self.budget.guaranteed_bytes(self.accounts.all().len())
    }

    pub(super) fn has_room_for_consumers(&self, account: AccountNo) -> bool {
        self.budget.has_room_for_consumers() || self.has_room_to_grow(account)
    }
}

/// What an account has been charged for one stream.
#[derive(Debug, Default)]
pub(super) struct Charge {
    /// `None` until the stream is served or restored. It stays when the account loses its right to streams.
    account: Option<AccountNo>,
    is_memory: bool,
    replicas: usize,
    bytes: i64,
    /// Those of them that are in the archive. They count for the account, and not for the server.
    archived: i64,
    memory: MemoryCharge,
    /// The stream may have another size by now.
    is_stale: bool,
}

/// The limits that apply to a stream, of which there is at least one.
pub(super) struct Quota<'a> {
    usage: &'a Usage,
    is_memory: bool,
    server_bytes_max: Option<i64>,
    /// For all replicas together.
    account_bytes_max: Option<i64>,
    replicas: usize,
    /// The account's limit is for the streams with as many replicas only.
    is_of_tier: bool,
}

impl Quota<'_> {
    /// For dead letters, and so for restores. Without it, a queue that has filled the quota could not get rid of the jobs that block it.
    pub(super) fn with_overdraft(self, more_bytes: i64) -> Self {
        let raised = |limit: Option<i64>| limit.map(|max| max.saturating_add(max / OVERDRAFT_PARTS + more_bytes));
        Self {
            server_bytes_max: raised(self.server_bytes_max),
            account_bytes_max: raised(self.account_bytes_max),
            ..self
        }
    }
}

impl Charge {
    pub(super) fn new(account: Option<AccountNo>, config: &StreamConfig) -> Self {
        let is_memory = config.storage == StorageType::Memory;
        Self { account, is_memory, replicas: config.replicas(), ..Self::default() }
    }

    pub(super) fn is_memory(&self) -> bool {
        self.is_memory
    }

    #[inline]
    pub(super) fn has_room_to_grow(&self, server: &Server) -> bool {
        (server.budget.has_room_to_grow() || self.account.is_some_and(|account| server.has_room_to_grow(account)))
            && self.has_room_on_followers()
    }

    #[inline]
    pub(super) fn has_room_on_followers(&self) -> bool {
        self.replicas == 1 || self.memory.load().is_none_or(|load| !load.is_oversized_on_peer())
    }

    pub(super) fn assign_to(&mut self, account: AccountNo) {
        self.account = Some(account);
    }

    /// The stream may have changed in size. Returns whether that is new.
    #[inline]
    pub(super) fn outdate(&mut self) -> bool {
        !std::mem::replace(&mut self.is_stale, true)
    }

    /// Charges for so many bytes in all.
    pub(super) fn set(&mut self, server: &Server, bytes: u64) {
        self.is_stale = false;
        if let Some(account) = self.account.and_then(|account| server.accounts.get(account)) {
            account.usage.add_stored(self.replicas, self.is_memory, self.missing(bytes));
            self.bytes += self.missing(bytes);
        }
        self.set_archived(server, self.archived as u64);
    }

    /// Comes after [`Charge::set`].
    pub(super) fn set_archived(&mut self, server: &Server, bytes: u64) {
        let bytes = bytes.min(self.bytes as u64) as i64;
        server.accounts.add_held(false, std::mem::replace(&mut self.archived, bytes) - bytes);
    }

    /// Moves to the tier of a configuration, if that is another one. It has to be [set](Self::set) anew then.
    pub(super) fn rescale(&mut self, server: &Server, config: &StreamConfig) {
        if self.replicas != config.replicas() {
            self.set(server, 0);
            self.replicas = config.replicas();
        }
    }

    pub(super) fn set_memory(&mut self, server: &Server, bytes: usize) {
        self.memory.set(bytes, || server.accounts.load(self.account?));
    }

    fn missing(&self, bytes: u64) -> i64 {
        i64::try_from(bytes).unwrap_or(i64::MAX) - self.bytes
    }

    /// # Errors
    /// The account has lost the tier of the stream.
    #[inline]
    pub(super) fn quota<'a>(&self, server: &'a Server) -> Result<Option<Quota<'a>>, ApiError> {
        let Some(account) = self.account.and_then(|account| server.accounts.get(account)) else { return Ok(None) };
        let (is_memory, replicas, is_of_tier) = (self.is_memory, self.replicas, !account.tiers.is_empty());
        let limits = account.limits_for(replicas);
        if is_of_tier && limits.is_none() {
            return Err(errors::NO_TIER);
        }
        let server_bytes_max = if is_memory { server.options.max_memory } else { server.options.max_storage };
        let of_account = limits.map(|limits| if is_memory { limits.max_memory } else { limits.max_storage });
        let account_bytes_max = of_account.filter(|max| *max >= 0);
        if server_bytes_max.or(account_bytes_max).is_none() {
            return Ok(None);
        }
        let account_bytes_max =
            account_bytes_max.map(|max| if is_of_tier { max.saturating_mul(replicas as i64) } else { max });
        Ok(Some(Quota { usage: &account.usage, is_memory, server_bytes_max, account_bytes_max, replicas, is_of_tier }))
    }
}

/// What the server has been charged for a replica that follows. Storage of accounts counts where their streams are led.
#[derive(Debug, Default)]
pub(super) struct Held {
    is_memory: bool,
    bytes: i64,
    memory: MemoryCharge,
    is_stale: bool,
}

impl Held {
    pub(super) fn outdate(&mut self) -> bool {
        !std::mem::replace(&mut self.is_stale, true)
    }

    pub(super) fn set(&mut self, server: &Server, is_memory: bool, bytes: u64) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        server.accounts.add_held(is_memory, bytes - self.bytes);
        (self.is_memory, self.bytes, self.is_stale) = (is_memory, bytes, false);
    }

    pub(super) fn set_memory(&mut self, server: &Server, account: Option<&str>, bytes: usize) {
        self.memory.set(bytes, || server.accounts.load(server.accounts.number_of(account?)?));
    }

    /// The replica leads now, or is gone.
    pub(super) fn release(&mut self, server: &Server) {
        self.set(server, self.is_memory, 0);
        self.memory = MemoryCharge::default();
    }
}

impl Streams {
    /// Whether the account of a store of MQTT may have so many sessions there, and so many bytes of records that it is not charged for.
    pub(super) fn check_room_for_sessions(
        &mut self,
        context: &Context<'_>,
        of: StreamId,
        sessions: usize,
        bytes: usize,
    ) -> Result<(), ApiError> {
        let StreamEntry { charge, config, .. } = &self[of];
        let limit = charge.account.and_then(|account| stated_max_consumers(context.server, account, config));
        refuse_if(limit.is_some_and(|max| sessions as i64 > max), errors::RESOURCES_EXCEEDED)?;
        refuse_if(!charge.has_room_to_grow(context.server), errors::INSUFFICIENT_RESOURCES)?;
        let quota = charge.quota(context.server)?;
        quota.map_or(Ok(()), |quota| self.check_quota(context, of, &quota, std::iter::once(bytes)))
    }

    /// Whether server and account have room for messages of these sizes. The server takes the one that exceeds its limit, and none
    /// after that.
    pub(super) fn check_quota(
        &mut self,
        context: &Context<'_>,
        of: StreamId,
        quota: &Quota<'_>,
        sizes: impl Iterator<Item = usize>,
    ) -> Result<(), ApiError> {
        self.charge_others(context, of);
        let uncharged = self[of].charge.missing(context.draft(of).bytes());
        let (before_last, all) = sizes.fold((uncharged, uncharged), |(_, sum), size| (sum, sum + size as i64));
        let Quota { usage, is_memory, server_bytes_max, account_bytes_max, replicas, is_of_tier } = *quota;
        if server_bytes_max.is_some_and(|max| usage.stored_by_all(is_memory) + before_last > max) {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        let stored = || usage.stored_in_cluster(is_of_tier.then_some(replicas), is_memory);
        if account_bytes_max.is_some_and(|max| stored().saturating_add(all * replicas as i64) > max) {
            return Err(errors::RESOURCES_EXCEEDED);
        }
        Ok(())
    }
}

impl Home {
    /// A stream that is served has another number of replicas, and so counts in another tier.
    pub(super) fn rescale(&mut self, context: &mut Context<'_>, of: StreamId) {
        let entry = &mut self.streams[of];
        entry.charge.rescale(context.server, &entry.config);
        self.consumer_handler().rescale_consumers(context, of);
    }
}
