//! The `jetstream` block of the server, and that of an account.

mod options;

use std::time::Duration;

pub(crate) use options::{Options, REPLICAS_MAX, StorageLimits, TIER, Tiers};

use super::Secret;
use super::access::accounts::Account;
use super::grammar::{Value, ValueNode};
use super::keys::read;
use super::keys::{Comparison, Item, Key, KeyChange, KeyReader, compare, rows, switch};
use super::reload::LogValue;
use super::values::non_empty;

/// Why a key changes nothing.
const ALWAYS_FLUSHED: &str = "whatever is acknowledged has been flushed before";
const META_CHECKPOINTS: &str = "the meta group is checkpointed and cleaned with the log that it is in";
const OWN_QUEUES: &str = "requests wait in the order in which they come, and are bounded by what connections may send";

pub(crate) const KEYS: &[Key<Options>] = &[
    Key::<Options>::boolean(&["enabled", "enable"], "true", "Streams are stored", |options, on| {
        options.is_disabled = !on;
    }),
    Key::<Options>::any_text(
        &["store_dir", "storedir", "store"],
        "leat-jetstream",
        "Directory of the store",
        |options, text| options.store_dir = non_empty(text),
    )
    .compared(compare!(store_dir)),
    Key::<Options>::other(
        &["max_memory_store", "max_mem_store", "max_mem", "max_memory"],
        "size",
        "unlimited",
        "Memory that streams may reserve together; 3/4 of memory_limit if absent. A reload can only raise it",
        |options, item, _| {
            options.max_memory = size(item.node)?;
            options.is_memory_unlimited = options.max_memory.is_none();
            Ok(())
        },
    )
    .compared(Comparison {
        differ: |old, new| (old.max_memory, old.is_memory_unlimited) != (new.max_memory, new.is_memory_unlimited),
        show: |options| show_size(options.max_memory, options.is_memory_unlimited),
    })
    .live(),
    Key::<Options>::other(
        &["max_file_store", "max_file", "max_store", "max_disk"],
        "size",
        "unlimited",
        "Disk space that streams may reserve together; 3/4 of the disk if absent. A reload can only raise it",
        |options, item, _| {
            options.max_storage = size(item.node)?;
            options.is_storage_unlimited = options.max_storage.is_none();
            Ok(())
        },
    )
    .compared(Comparison {
        differ: |old, new| (old.max_storage, old.is_storage_unlimited) != (new.max_storage, new.is_storage_unlimited),
        show: |options| show_size(options.max_storage, options.is_storage_unlimited),
    })
    .live(),
    Key::<Options>::text(
        &["domain"],
        "\"\"",
        "Name by which others reach the streams of this server",
        |options, text| {
            if text.contains(['.', '*', '>', ' ', '\t']) {
                return Err("invalid domain name: may not contain ., * or >".to_owned());
            }
            options.domain = non_empty(text);
            Ok(())
        },
    )
    .compared(compare!(domain)),
    switch!(&["channels"], "false", "Serve channels of NATS Streaming as streams", serves_channels),
    Key::<Options>::boolean(
        &["standalone"],
        "false",
        "Whether a new store is served before it has met others",
        |options, on| {
            options.is_standalone = Some(on);
        },
    )
    .compared(compare!(is_standalone))
    .example(),
    Key::<Options>::block(
        &["limits"],
        "Limits of streams and consumers",
        |options, _, map, reader| reader.keys(map, LIMITS, options),
        || rows(LIMITS),
    ),
    Key::<Options>::boolean(&["strict"], "true", "Refuse requests with unknown members", |options, on| {
        options.is_lenient = !on;
    })
    .compared(compare!(is_lenient, |options| (!options.is_lenient).log_value())),
    Key::<Options>::any_text(
        &["key", "ek", "encryption_key"],
        "\"\"",
        "Key that encrypts what is stored",
        |options, text| options.key = non_empty::<&str>(text).map(Secret::new),
    )
    .compared(compare!(key)),
    Key::<Options>::any_text(
        &["prev_key", "prev_ek", "prev_encryption_key"],
        "\"\"",
        "The key before that one, where the store still has it",
        |options, text| options.previous_key = non_empty::<&str>(text).map(Secret::new),
    )
    .compared(compare!(previous_key)),
    Key::<Options>::text(&["cipher"], "chacha", "chacha or aes", |_, text| match text.to_ascii_lowercase().as_str() {
        "chacha" | "chachapoly" | "aes" => Ok(()),
        _ => Err(format!("Unknown cipher type: \"{}\"", text.escape_debug())),
    })
    .without_effect_because("there is one cipher, AES-256 in XTS mode"),
    Key::<Options>::other(
        &["sync_interval", "sync"],
        "duration or always",
        "always",
        "Time between flushes",
        |_, item, _| match &item.node.value {
            Value::Text(text) if text.eq_ignore_ascii_case("always") => Ok(()),
            _ => read::seconds(item.node).map(drop),
        },
    )
    .without_effect_because(ALWAYS_FLUSHED),
    Key::<Options>::other(
        &["extension_hint"],
        "will_extend or no_extend",
        "\"\"",
        "Whether this leafnode is part of the JetStream of its hub",
        |options, item, reader| {
            match read::text(item.node)?.to_ascii_lowercase().as_str() {
                "" => {}
                hint @ ("will_extend" | "no_extend") => options.extends = Some(hint == "will_extend"),
                _ => reader.notice(item.at, "\"extension_hint\" has no effect: write will_extend or no_extend"),
            }
            Ok(())
        },
    )
    .compared(compare!(extends)),
    Key::<Options>::any_text(
        &["unique_tag"],
        "\"\"",
        "Replicas go to servers that differ in this tag",
        |options, text| options.unique_tag = Some(text.trim().to_lowercase()).filter(|tag| !tag.is_empty()),
    )
    .compared(compare!(unique_tag)),
    number(
        &["max_outstanding_catchup"],
        "Bytes on their way to replicas that catch up",
        "replicas catch up as fast as their links and disks allow",
    ),
    number(&["request_queue_limit"], "Requests that may wait", OWN_QUEUES),
    number(&["info_queue_limit"], "Requests for information that may wait", OWN_QUEUES),
    number(&["max_buffered_size"], "Bytes that may wait for a stream", OWN_QUEUES),
    number(&["max_buffered_msgs"], "Messages that may wait for a stream", OWN_QUEUES),
    number(&["max_concurrent_io"], "Files that are read at the same time", OWN_QUEUES),
    number(&["meta_compact"], "Entries of the meta log before it is compacted", META_CHECKPOINTS),
    number(&["meta_compact_size"], "Bytes of the meta log before it is compacted", META_CHECKPOINTS),
    Key::<Options>::boolean(&["meta_compact_sync"], "false", "Flush the meta log when it is compacted", |_, _| ())
        .without_effect_because(META_CHECKPOINTS),
    Key::<Options>::other(
        &["tpm"],
        "map",
        "{}",
        "Keys held by a TPM; in this version there must be none",
        |options, item, _| match &item.node.value {
            Value::Map(_) => {
                options.has_tpm = true;
                Ok(())
            }
            other => Err(format!("expected tpm to be a map, got {}", other.kind())),
        },
    )
    .compared(compare!(has_tpm)),
];

const fn number(names: &'static [&'static str], help: &'static str, reason: &'static str) -> Key<Options> {
    Key::<Options>::other(names, "integer", "0", help, |_, item, _| size(item.node).map(drop))
        .without_effect_because(reason)
}

/// A number, or text that is a number with one of four suffixes. Below zero it is no limit.
fn size(node: &ValueNode) -> Result<Option<i64>, String> {
    let bytes = match &node.value {
        Value::Integer(bytes) => *bytes,
        Value::Text(text) => {
            const WRONG: &str = "sizes defined as strings must end in K, M, G, T";
            let shift = match text.bytes().last().map(|last| last.to_ascii_uppercase()) {
                Some(b'K') => 10,
                Some(b'M') => 20,
                Some(b'G') => 30,
                Some(b'T') => 40,
                _ => return Err(WRONG.to_owned()),
            };
            let digits: i64 = text[..text.len() - 1].parse().map_err(|_| WRONG.to_owned())?;
            digits.checked_mul(1 << shift).ok_or("the size is too large")?
        }
        other => return Err(format!("expected a size, got {}", other.kind())),
    };
    Ok(Some(bytes).filter(|bytes| *bytes >= 0))
}

/// A limit; below one it is none.
fn limit(number: i64) -> Option<i64> {
    Some(number).filter(|number| *number > 0)
}

/// Takes a number for a limit; nothing below one changes it.
fn at_least_one(limit: &mut usize, number: i64) {
    *limit = usize::try_from(number).ok().filter(|number| *number > 0).unwrap_or(*limit);
}

const BATCH: &[Key<Options>] = &[
    Key::<Options>::any_integer(
        &["max_inflight_per_stream"],
        "50",
        "Batches of a stream that are not complete",
        |options, number| at_least_one(&mut options.batch.max_per_stream, number),
    )
    .compared(compare!(batch.max_per_stream)),
    Key::<Options>::any_integer(&["max_inflight_total"], "1000", "Those of all streams", |options, number| {
        at_least_one(&mut options.batch.max_of_server, number)
    })
    .compared(compare!(batch.max_of_server)),
    Key::<Options>::any_integer(&["max_msgs"], "1000", "Messages of a batch", |options, number| {
        at_least_one(&mut options.batch.max_messages, number)
    })
    .compared(compare!(batch.max_messages)),
    Key::<Options>::duration(
        &["timeout"],
        "10s",
        "How long the next message of a batch may take",
        |options, time: Duration| {
            let timeout = i64::try_from(time.as_nanos()).ok().filter(|timeout| *timeout > 0);
            options.batch.timeout = timeout.unwrap_or(options.batch.timeout);
        },
    )
    .compared(compare!(batch.timeout, |options| show_nanos(Some(options.batch.timeout)))),
];

const LIMITS: &[Key<Options>] = &[
    Key::<Options>::any_integer(
        &["max_ack_pending"],
        "-1",
        "Unacknowledged messages of a consumer",
        |options, number| options.max_ack_pending = limit(number),
    )
    .compared(compare!(max_ack_pending)),
    Key::<Options>::any_integer(&["max_ha_assets"], "-1", "Replicated streams on this server", |options, number| {
        options.max_ha_assets = limit(number)
    })
    .compared(compare!(max_ha_assets)),
    Key::<Options>::any_integer(&["max_request_batch"], "-1", "Messages asked for at once", |options, number| {
        options.max_request_batch = limit(number)
    })
    .compared(compare!(max_request_batch)),
    Key::<Options>::any_integer(
        &["default_max_consumers"],
        "1000",
        "Consumers of a stream where neither it nor its account has a limit; -1 for no limit",
        |options, number| options.default_max_consumers = Some(number.max(-1)).filter(|number| *number != 0),
    )
    .compared(compare!(default_max_consumers, |options| options.default_max_consumers().to_string())),
    Key::<Options>::duration(
        &["duplicate_window"],
        "unlimited",
        "Longest window of duplicate detection",
        |options, time: Duration| options.duplicate_window = i64::try_from(time.as_nanos()).ok(),
    )
    .compared(compare!(duplicate_window, |options| show_nanos(options.duplicate_window))),
    Key::<Options>::block(
        &["batch"],
        "Limits of atomic batches",
        |options, _, map, reader| reader.keys(map, BATCH, options),
        || rows(BATCH),
    ),
];

/// Reads the value of the key: whether there are streams, or a block about them.
pub(crate) fn server(server: &mut super::Options, item: &Item<'_>, reader: &mut KeyReader) -> Result<(), String> {
    let options = &mut server.jetstream;
    match &item.node.value {
        Value::Map(map) => {
            let mut block = options.take().unwrap_or_default();
            reader.keys(map, KEYS, &mut block);
            let may_extend = block.is_disabled && block.extends.unwrap_or(block.domain.is_some());
            server.disabled_js_domain = may_extend.then(|| block.domain.clone().unwrap_or_default());
            *options = Some(block).filter(|block| !block.is_disabled);
        }
        _ => *options = enabled(item)?.then(|| options.take().unwrap_or_default()),
    }
    Ok(())
}

/// Reads that of an account.
pub(crate) fn account(account: &mut Account, item: &Item<'_>, reader: &mut KeyReader) -> Result<(), String> {
    let mut block = AccountBlock { is_enabled: true, limits: StorageLimits::default() };
    match &item.node.value {
        Value::Map(map) => reader.keys(map, ACCOUNT, &mut block),
        _ => block.is_enabled = enabled(item)?,
    }
    account.storage = block.is_enabled.then_some(block.limits);
    Ok(())
}

/// A boolean, `enabled` or `disabled`.
fn enabled(item: &Item<'_>) -> Result<bool, String> {
    match &item.node.value {
        Value::Boolean(on) => Ok(*on),
        Value::Text(text) => match text.to_ascii_lowercase().as_str() {
            "enabled" | "enable" => Ok(true),
            "disabled" | "disable" => Ok(false),
            _ => Err(format!("Expected 'enabled' or 'disabled' for string value, got '{}'", text.escape_debug())),
        },
        other => Err(format!("Expected map, bool or string to define JetStream, got {}", other.kind())),
    }
}

/// The keys of the block whose values differ.
pub(super) fn changes(old: &Options, new: &Options) -> impl Iterator<Item = KeyChange> {
    KEYS.iter().chain(LIMITS).chain(BATCH).filter_map(|key| key.change(old, new))
}

fn show_size(bytes: Option<i64>, is_unlimited: bool) -> String {
    if bytes.is_some() || is_unlimited { bytes.log_value() } else { "default".to_owned() }
}

fn show_nanos(nanos: Option<i64>) -> String {
    nanos.map(|nanos| Duration::from_nanos(nanos.unsigned_abs())).log_value()
}

/// Whether a name may be that of a stream or a consumer.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_bad = |byte: u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | 0x0c | b'.' | b'*' | b'>' | b'/' | b'\\');
    !name.is_empty() && !name.bytes().any(is_bad)
}

impl LogValue for Option<bool> {
    fn log_value(&self) -> String {
        self.map(|on| on.to_string()).unwrap_or_default()
    }
}

impl LogValue for Option<i64> {
    fn log_value(&self) -> String {
        self.unwrap_or(-1).to_string()
    }
}

impl LogValue for Option<Secret> {
    fn log_value(&self) -> String {
        self.as_ref().map(|secret| format!("{secret:?}")).unwrap_or_default()
    }
}

pub(crate) struct AccountBlock {
    is_enabled: bool,
    limits: StorageLimits,
}

/// Sets a limit of an account.
macro_rules! account_limit {
    ($names:expr, $help:expr, $field:ident) => {
        Key::<AccountBlock>::any_integer($names, "-1", $help, |block, number| block.limits.$field = number.max(-1))
    };
}

pub(crate) const ACCOUNT: &[Key<AccountBlock>] = &[
    Key::<AccountBlock>::boolean(&["enabled"], "true", "Streams are stored", |block, on| block.is_enabled = on),
    account_limit!(&["max_memory", "max_mem", "mem", "memory"], "Memory for streams", max_memory),
    account_limit!(&["max_store", "max_file", "max_disk", "store", "disk"], "Disk space for streams", max_storage),
    account_limit!(&["max_streams", "streams"], "Streams", max_streams),
    account_limit!(&["max_consumers", "consumers"], "Consumers", max_consumers),
    Key::<AccountBlock>::boolean(
        &["max_bytes_required", "max_stream_bytes", "max_bytes"],
        "false",
        "Streams must have a size limit",
        |block, on| block.limits.max_bytes_required = on,
    ),
    account_limit!(
        &["memory_max_stream_bytes", "mem_max_stream_bytes"],
        "Largest stream in memory",
        memory_max_stream_bytes
    ),
    account_limit!(
        &["disk_max_stream_bytes", "store_max_stream_bytes"],
        "Largest stream on disk",
        storage_max_stream_bytes
    ),
    account_limit!(&["max_ack_pending"], "Unacknowledged messages of a consumer", max_ack_pending),
    Key::<AccountBlock>::text(
        &["cluster_traffic"],
        "system",
        "Account whose routes replicas use: system or owner",
        |_, text| match text {
            "system" | "owner" => Ok(()),
            _ => Err(format!("Expected 'system' or 'owner' for \"cluster_traffic\", got {}", text.escape_debug())),
        },
    )
    .without_effect_because("replicas have connections of their own, which no account uses"),
];
