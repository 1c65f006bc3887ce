//! The keys at the top level of a configuration file, and those of the `leat` block.

use crate::config::grammar::Map;
use crate::config::keys::{Key, KeyChange, KeyReader, items, read, rows};
use crate::config::{Options, streaming};

/// Sets a field from an integer; as a flag it may not be negative.
macro_rules! number {
    ($kind:ident, $names:expr, $default:expr, $help:expr, $($field:ident).+, $read:expr) => {
        Key::<Options>::$kind($names, $default, $help, |options, number| {
            options.$($field).+ = $read(number)?;
            Ok(())
        })
        .compared(compare!($($field).+))
    };
    ($names:expr, $default:expr, $help:expr, $($field:ident).+, $read:expr) => {
        number!(integer, $names, $default, $help, $($field).+, $read)
    };
}

/// Sets an optional text field.
macro_rules! text {
    ($names:expr, $default:expr, $help:expr, $($field:ident).+) => {
        Key::<Options>::any_text($names, $default, $help, |options, text| options.$($field).+ = Some(text.to_owned()))
        .compared(compare!($($field).+))
    };
}

/// Sets an optional path.
macro_rules! path {
    ($names:expr, $default:expr, $help:expr, $field:ident) => {
        Key::<Options>::path($names, $default, $help, |options, path| options.$field = path).compared(compare!($field))
    };
}

/// Sets a duration field.
macro_rules! time {
    ($names:expr, $default:expr, $help:expr, $field:ident) => {
        Key::<Options>::duration($names, $default, $help, |options, time| options.$field = time)
            .compared(compare!($field))
    };
}

pub(crate) mod access;
pub(crate) mod addresses;
pub(crate) mod cores;
pub(crate) mod features;
pub(crate) mod limits;
pub(crate) mod logging;

/// A section of the sample file.
pub(crate) struct Section {
    pub(crate) title: &'static str,
    pub(crate) keys: &'static [Key<Options>],
}

pub(crate) const SECTIONS: &[Section] = &[
    Section { title: "Addresses", keys: addresses::KEYS },
    Section { title: "Logging", keys: logging::KEYS },
    Section { title: "Limits", keys: limits::KEYS },
    Section { title: "Who may connect", keys: access::KEYS },
    Section { title: "Cores", keys: CORES },
    Section { title: "Streams and other servers", keys: features::KEYS },
];

/// Reads the top level.
pub(crate) fn keys(map: &Map, reader: &mut KeyReader, options: &mut Options) {
    let tables = tables();
    for item in items(map) {
        if !reader.key(&item, &tables, options) {
            let hint = if streaming::is_key(item.key) { STREAMING_HINT } else { "" };
            reader.unknown("", &item, hint);
        }
    }
}

/// Reads the top level of a file that serves NATS Streaming too: a key that does not stand in a table of this server
/// may be one of the `streaming` block.
pub(crate) fn keys_with_streaming(map: &Map, reader: &mut KeyReader, options: &mut Options) {
    let tables = tables();
    for item in items(map) {
        let is_known = reader.key(&item, &tables, options)
            || reader.key(&item, &[streaming::GENERAL], options.streaming.get_or_insert_default());
        if !is_known {
            reader.unknown("", &item, "");
        }
    }
}

fn tables() -> Vec<&'static [Key<Options>]> {
    SECTIONS.iter().map(|section| section.keys).collect()
}

const STREAMING_HINT: &str =
    "; as a setting of NATS Streaming it belongs into the block \"streaming\", or into a file given with -sc";

/// Changed values, in the order of the tables.
pub(crate) fn changes(old: &Options, new: &Options) -> Vec<KeyChange> {
    let keys = SECTIONS.iter().flat_map(|section| section.keys).chain(cores::KEYS).chain(logging::OWN_KEYS);
    keys.filter_map(|key| key.change(old, new)).collect()
}

const CORES: &[Key<Options>] = &[Key::block(
    &["leat"],
    "Settings that the reference server does not have",
    |options, _, map, reader| reader.keys_of("", map, &[cores::KEYS, logging::OWN_KEYS], options),
    || [cores::KEYS, logging::OWN_KEYS].into_iter().flat_map(rows).collect(),
)];

/// A negative number counts as zero.
fn or_zero(number: i64) -> Result<usize, String> {
    Ok(usize::try_from(number).unwrap_or(0))
}

fn u32_value(number: i64) -> Result<u32, String> {
    u32::try_from(number).map_err(|_| format!("{number} is out of range"))
}

/// A size that must fit into the 31 bits the protocol's sizes have.
fn protocol_size(number: i64) -> Result<usize, String> {
    match i32::try_from(number) {
        Ok(size) => read::count(size.into()),
        Err(_) if number > 0 => Err("the value is too big".to_owned()),
        Err(_) => Err(format!("{number} is negative")),
    }
}
