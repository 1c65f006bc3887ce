//! Keys of the configuration file, and the reader of maps by tables of keys.
//!
//! Each block of the configuration file has one table. From it come the checks, the typed options and the sample file;
//! a key exists by standing in a table. Reading never stops at the first error: all are collected in a [`KeyReader`].

pub(crate) mod flag;
pub(crate) mod read;

use std::path::PathBuf;
use std::time::Duration;

use crate::config::PortSpec;
use crate::config::grammar::{Map, Position, Value, ValueNode};
use crate::config::keys::flag::FlagNames;
use crate::config::values::{self, duration, non_empty};

/// Compares a field of the `Options` at hand. Messages show its `log_value`, or what a second argument makes of the options.
macro_rules! compare {
    ($($field:ident).+) => {
        compare!($($field).+, |options| $crate::config::reload::LogValue::log_value(&options.$($field).+))
    };
    ($($field:ident).+, $show:expr) => {
        $crate::config::keys::Comparison::<Options> { differ: |old, new| old.$($field).+ != new.$($field).+, show: $show }
    };
}
pub(crate) use compare;

/// Sets a boolean field of the `Options` at hand.
macro_rules! switch {
    ($names:expr, $default:expr, $help:expr, $($field:ident).+) => {
        Key::<Options>::boolean($names, $default, $help, |options, on| options.$($field).+ = on)
            .compared(compare!($($field).+))
    };
}
pub(crate) use switch;

/// Setter from the text of a flag.
type TextSetter<T> = fn(&mut T, &str) -> Result<(), String>;

/// One key of a block whose settings are a `T`.
pub(crate) struct Key<T: 'static> {
    description: KeyDescription,
    kind: Kind<T>,
    /// Comparison of its values when the file is read again. Of keys that share a setting one has it.
    compare: Option<Comparison<T>>,
    /// The reference's name of the setting in messages; the key's own if empty.
    field: &'static str,
    /// Names on the command line; the setting is in the file only if absent.
    pub(crate) spelling: Option<FlagNames>,
    /// Reads the text of the flag, where its notation differs from that of the file.
    set_by_flag: Option<TextSetter<T>>,
}

/// Comparison and text of a key's values.
pub(crate) struct Comparison<T: 'static> {
    pub(crate) differ: fn(&T, &T) -> bool,
    pub(crate) show: fn(&T) -> String,
}

/// Kind of a key's value, with its setter.
enum Kind<T: 'static> {
    Boolean(fn(&mut T, bool)),
    Integer(fn(&mut T, i64) -> Result<(), String>),
    AnyInteger(fn(&mut T, i64)),
    Limit(fn(&mut T, i64) -> Result<(), String>),
    Port(fn(&mut T, PortSpec)),
    Text(fn(&mut T, &str) -> Result<(), String>),
    AnyText(fn(&mut T, &str)),
    Path(fn(&mut T, Option<PathBuf>)),
    Duration(fn(&mut T, Duration)),
    Seconds(fn(&mut T, Duration)),
    Other(&'static str, fn(&mut T, &Item<'_>, &mut KeyReader) -> Result<(), String>),
    Block(fn(&mut T, &Item<'_>, &Map, &mut KeyReader)),
}

/// Time at which a change of the key takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    /// On reload of the configuration.
    Live,
    /// At the next start only.
    Restart,
}

/// Availability of a key in this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// It is honoured, or the start is refused where it cannot be.
    Works,
    /// It is checked and changes nothing. The reason is empty where help and name of the key say enough.
    NoEffect(&'static str),
}

impl<T> Key<T> {
    const fn new(names: &'static [&'static str], default: &'static str, help: &'static str, kind: Kind<T>) -> Self {
        let what = match kind {
            Kind::Boolean(_) => "boolean",
            Kind::Integer(_) | Kind::AnyInteger(_) | Kind::Limit(_) | Kind::Port(_) => "integer",
            Kind::Text(_) | Kind::AnyText(_) | Kind::Path(_) => "string",
            Kind::Duration(_) => "duration",
            Kind::Seconds(_) => "seconds or duration",
            Kind::Other(what, _) => what,
            Kind::Block(_) => "map",
        };
        let description = KeyDescription {
            names,
            what,
            is_block: matches!(kind, Kind::Block(_)),
            default,
            is_example: false,
            help,
            reload: Reload::Restart,
            status: Status::Works,
            inner: Vec::new,
        };
        Self { description, kind, compare: None, field: "", spelling: None, set_by_flag: None }
    }

    /// `true false yes no on off`.
    pub(crate) const fn boolean(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, bool),
    ) -> Self {
        Self::new(names, default, help, Kind::Boolean(set))
    }

    /// A whole number, possibly with a suffix.
    pub(crate) const fn integer(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, i64) -> Result<(), String>,
    ) -> Self {
        Self::new(names, default, help, Kind::Integer(set))
    }

    /// As [`Key::integer`], for a setter that refuses none.
    pub(crate) const fn any_integer(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, i64),
    ) -> Self {
        Self::new(names, default, help, Kind::AnyInteger(set))
    }

    /// A limit: an integer that may be negative, also on the command line.
    pub(crate) const fn limit(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, i64) -> Result<(), String>,
    ) -> Self {
        Self::new(names, default, help, Kind::Limit(set))
    }

    /// A port; -1 asks for a random one.
    pub(crate) const fn port(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, PortSpec),
    ) -> Self {
        Self::new(names, default, help, Kind::Port(set))
    }

    /// A path. The empty text means none in the file, and is refused on the command line.
    pub(crate) const fn path(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, Option<PathBuf>),
    ) -> Self {
        Self::new(names, default, help, Kind::Path(set))
    }

    /// Text of which none is refused.
    pub(crate) const fn any_text(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, &str),
    ) -> Self {
        Self::new(names, default, help, Kind::AnyText(set))
    }

    /// Text that the setter checks.
    pub(crate) const fn text(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, &str) -> Result<(), String>,
    ) -> Self {
        Self::new(names, default, help, Kind::Text(set))
    }

    /// A duration with its unit. A bare number means seconds and is warned about.
    pub(crate) const fn duration(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, Duration),
    ) -> Self {
        Self::new(names, default, help, Kind::Duration(set))
    }

    /// A number of seconds or a duration with its unit.
    pub(crate) const fn seconds(
        names: &'static [&'static str],
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, Duration),
    ) -> Self {
        Self::new(names, default, help, Kind::Seconds(set))
    }

    /// Anything else; `what` names it in the sample.
    pub(crate) const fn other(
        names: &'static [&'static str],
        what: &'static str,
        default: &'static str,
        help: &'static str,
        set: fn(&mut T, &Item<'_>, &mut KeyReader) -> Result<(), String>,
    ) -> Self {
        Self::new(names, default, help, Kind::Other(what, set))
    }

    /// A map whose keys `rows` lists.
    pub(crate) const fn block(
        names: &'static [&'static str],
        help: &'static str,
        read: fn(&mut T, &Item<'_>, &Map, &mut KeyReader),
        rows: fn() -> Vec<KeyDescription>,
    ) -> Self {
        Self::new(names, "", help, Kind::Block(read)).entries(rows)
    }

    /// Sets the keys inside, where a value is a list of maps or has several forms.
    pub(crate) const fn entries(mut self, rows: fn() -> Vec<KeyDescription>) -> Self {
        self.description.inner = rows;
        self
    }

    /// Marks a key that a reload can change.
    pub(crate) const fn live(mut self) -> Self {
        self.description.reload = Reload::Live;
        self
    }

    /// Sets the comparison of values.
    pub(crate) const fn compared(mut self, compare: Comparison<T>) -> Self {
        self.compare = Some(compare);
        self
    }

    /// Names the setting in messages.
    pub(crate) const fn field(mut self, name: &'static str) -> Self {
        self.field = name;
        self
    }

    /// True if a reload changes the key's value from `old` to `new`, and the key may be changed so.
    pub(crate) fn change(&self, old: &T, new: &T) -> Option<KeyChange> {
        let compare = self.compare.as_ref().filter(|compare| (compare.differ)(old, new))?;
        Some(KeyChange {
            key: self.description.names[0],
            field: if self.field.is_empty() { self.description.names[0] } else { self.field },
            reload: self.description.reload,
            old: (compare.show)(old),
            new: (compare.show)(new),
        })
    }

    /// Marks a key that changes nothing.
    pub(crate) const fn without_effect(self) -> Self {
        self.without_effect_because("")
    }

    /// Marks a key that changes nothing, and tells those why who give it as a flag.
    pub(crate) const fn without_effect_because(mut self, reason: &'static str) -> Self {
        self.description.status = Status::NoEffect(reason);
        self
    }

    /// Marks a key that is shown with an example, because nothing is its default.
    pub(crate) const fn example(mut self) -> Self {
        self.description.is_example = true;
        self
    }

    /// Makes the setting a flag, called as the key and by these short names. `value` stands for its value in help.
    pub(crate) const fn flag(mut self, short: &'static [&'static str], value: &'static str) -> Self {
        self.spelling = Some(FlagNames { names: short, has_name_of_key: true, value });
        self
    }

    /// Makes the setting a flag with other names than the key has.
    pub(crate) const fn flag_named(mut self, names: &'static [&'static str], value: &'static str) -> Self {
        self.spelling = Some(FlagNames { names, has_name_of_key: false, value });
        self
    }

    /// As [`Key::flag`], for a flag that needs no value.
    pub(crate) const fn switch(self, short: &'static [&'static str]) -> Self {
        self.flag(short, "")
    }

    /// As [`Key::flag_named`], for a flag that needs no value.
    pub(crate) const fn switch_named(self, names: &'static [&'static str]) -> Self {
        self.flag_named(names, "")
    }

    /// Sets the reader of the flag's text, where its notation differs from that of the file.
    pub(crate) const fn flag_set_by(mut self, set: TextSetter<T>) -> Self {
        self.set_by_flag = Some(set);
        self
    }

    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.description.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    fn apply(&self, target: &mut T, item: &Item<'_>, reader: &mut KeyReader) -> Result<(), String> {
        let named = |what: String| format!("field \"{}\": {what}", item.key);
        match &self.kind {
            Kind::Boolean(set) => set(target, read::boolean(item.node).map_err(named)?),
            Kind::Integer(set) | Kind::Limit(set) => {
                read::integer(item.node).and_then(|number| set(target, number)).map_err(named)?
            }
            Kind::AnyInteger(set) => set(target, read::integer(item.node).map_err(named)?),
            Kind::Port(set) => set(target, read::integer(item.node).and_then(read::port).map_err(named)?),
            Kind::Text(set) => set(target, read::text(item.node).map_err(named)?)?,
            Kind::AnyText(set) => set(target, read::text(item.node).map_err(named)?),
            Kind::Path(set) => set(target, non_empty(read::text(item.node).map_err(named)?)),
            Kind::Seconds(set) => set(target, read::seconds(item.node).map_err(named)?),
            Kind::Other(_, set) => set(target, item, reader)?,
            Kind::Duration(set) => {
                if matches!(item.node.value, Value::Integer(_) | Value::Float(_)) {
                    let what = format!(
                        "invalid use of field \"{0}\": {0} should be converted to a duration such as \"2s\" or \"1m\"",
                        item.key
                    );
                    reader.warn(item.at, what);
                }
                set(target, read::seconds(item.node).map_err(named)?);
            }
            Kind::Block(read) => match &item.node.value {
                Value::Map(map) => read(target, item, map, reader),
                other => return Err(format!("expected {} to be a map, got {}", item.key, other.kind())),
            },
        }
        Ok(())
    }

    /// Sets the value that the flag has.
    pub(crate) fn set_text(&self, target: &mut T, text: &str) -> Result<(), String> {
        if let Some(set) = self.set_by_flag {
            return set(target, text);
        }
        match &self.kind {
            Kind::Boolean(set) => set(target, values::boolean(text)?),
            Kind::Integer(_) | Kind::AnyInteger(_) if text.starts_with('-') => return Err("negative".to_owned()),
            Kind::Integer(set) | Kind::Limit(set) => set(target, values::integer(text)?)?,
            Kind::AnyInteger(set) => set(target, values::integer(text)?),
            Kind::Port(set) => set(target, values::port(text)?),
            Kind::Text(set) => set(target, text)?,
            Kind::AnyText(set) => set(target, text),
            Kind::Path(_) if text.is_empty() => return Err("an empty path".to_owned()),
            Kind::Path(set) => set(target, Some(PathBuf::from(text))),
            Kind::Duration(set) | Kind::Seconds(set) => set(target, duration::parse(text)?),
            Kind::Other(..) | Kind::Block(_) => unreachable!("{:?} is no flag", self.description.names),
        }
        Ok(())
    }
}

/// A value that is another one when the file is read again.
pub(crate) struct KeyChange {
    /// The key's first name.
    pub(crate) key: &'static str,
    /// The setting's name in messages.
    pub(crate) field: &'static str,
    pub(crate) reload: Reload,
    pub(crate) old: String,
    pub(crate) new: String,
}

/// Description of a key, for the sample file and for help.
#[derive(Clone, Copy)]
pub(crate) struct KeyDescription {
    pub(crate) names: &'static [&'static str],
    pub(crate) what: &'static str,
    pub(crate) default: &'static str,
    /// `default` is an example: there is no default that could be written.
    pub(crate) is_example: bool,
    pub(crate) help: &'static str,
    pub(crate) reload: Reload,
    pub(crate) status: Status,
    /// True if the value is a map and nothing else.
    pub(crate) is_block: bool,
    /// The keys inside.
    pub(crate) inner: fn() -> Vec<KeyDescription>,
}

/// All keys of a table.
pub(crate) fn rows<T>(keys: &[Key<T>]) -> Vec<KeyDescription> {
    keys.iter().map(|key| key.description).collect()
}

/// A key as it stands in a file.
pub(crate) struct Item<'a> {
    /// The spelling of the file.
    pub(crate) key: &'a str,
    /// Position of the key.
    pub(crate) at: &'a Position,
    /// The value.
    pub(crate) node: &'a ValueNode,
    /// A variable refers to it.
    is_variable: bool,
}

/// The keys of a map.
pub(crate) fn items(map: &Map) -> impl Iterator<Item = Item<'_>> {
    map.entries().map(|(key, entry)| Item { key, at: &entry.key_at, node: &entry.node, is_variable: entry.is_variable })
}

/// Something to tell about a place in a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {what}")]
pub struct Diagnostic {
    /// The place.
    pub(crate) at: Position,
    /// Message.
    pub(crate) what: String,
}

/// Reader of maps by tables of keys. It collects errors, warnings and notices.
#[derive(Debug, Default)]
pub(crate) struct KeyReader {
    /// Errors: the configuration cannot be used.
    pub(crate) errors: Vec<Diagnostic>,
    /// Warnings: a test of the configuration fails for them, and a start does not.
    pub(crate) warnings: Vec<Diagnostic>,
    /// What may be a mistake, and why there are errors.
    pub(crate) doubts: Vec<Diagnostic>,
    /// Keys without effect.
    pub(crate) notices: Vec<Diagnostic>,
}

impl KeyReader {
    pub(crate) fn error(&mut self, at: &Position, what: impl Into<String>) {
        self.errors.push(Diagnostic { at: at.clone(), what: what.into() });
    }

    pub(crate) fn warn(&mut self, at: &Position, what: impl Into<String>) {
        self.warnings.push(Diagnostic { at: at.clone(), what: what.into() });
    }

    pub(crate) fn notice(&mut self, at: &Position, what: impl Into<String>) {
        self.notices.push(Diagnostic { at: at.clone(), what: what.into() });
    }

    /// Reads a map by a table.
    pub(crate) fn keys<T>(&mut self, map: &Map, keys: &[Key<T>], target: &mut T) {
        self.keys_of("", map, &[keys], target);
    }

    /// The defaults, changed by the keys of a map.
    pub(crate) fn block<T: Default>(&mut self, map: &Map, keys: &[Key<T>]) -> T {
        let mut block = T::default();
        self.keys(map, keys, &mut block);
        block
    }

    /// The same; nothing if there were errors, which have been noted.
    pub(crate) fn valid_block<T: Default>(&mut self, map: &Map, keys: &[Key<T>]) -> Option<T> {
        let errors = self.errors.len();
        Some(self.block(map, keys)).filter(|_| self.errors.len() == errors)
    }

    /// Reads an array entry by entry; an error of one does not hide those of the others.
    pub(crate) fn entries<T>(
        &mut self,
        nodes: &[ValueNode],
        read: impl Fn(&ValueNode, &mut Self) -> Result<Option<T>, String>,
    ) -> Vec<T> {
        let mut list = Vec::new();
        for node in nodes {
            match read(node, self) {
                Ok(entry) => list.extend(entry),
                Err(what) => self.error(&node.at, what),
            }
        }
        list
    }

    /// Reads a map by tables that belong together; `context` begins the message about an unknown key.
    pub(crate) fn keys_of<T>(&mut self, context: &str, map: &Map, tables: &[&[Key<T>]], target: &mut T) {
        for item in items(map) {
            if !self.key(&item, tables, target) {
                self.unknown(context, &item, "");
            }
        }
    }

    /// Reads one key by tables that belong together. Whether it stands in one of them.
    pub(crate) fn key<T>(&mut self, item: &Item<'_>, tables: &[&[Key<T>]], target: &mut T) -> bool {
        let Some(key) = tables.iter().copied().flatten().find(|key| key.is_called(item.key)) else {
            return false;
        };
        if let Err(what) = key.apply(target, item, self) {
            self.error(item.at, what);
        }
        self.note(key.description.status, item);
        true
    }

    /// Reports a key that stands in no table, unless a variable refers to it: such a key may have any name.
    pub(crate) fn unknown(&mut self, context: &str, item: &Item<'_>, hint: &str) {
        if !item.is_variable {
            self.error(item.at, format!("{context}unknown field \"{}\"{hint}", item.key.escape_debug()));
        }
    }

    fn note(&mut self, status: Status, item: &Item<'_>) {
        if matches!(status, Status::NoEffect(_)) && !is_off(&item.node.value) {
            self.notice(item.at, format!("\"{}\" has no effect in this version", item.key));
        }
    }
}

/// True if a value says that something is not wanted.
fn is_off(value: &Value) -> bool {
    match value {
        Value::Boolean(on) => !on,
        Value::Text(text) => matches!(text.as_str(), "disabled" | "false"),
        _ => false,
    }
}
