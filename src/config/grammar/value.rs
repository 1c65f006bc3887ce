//! Values of a configuration file, before keys give them a meaning.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use indexmap::IndexMap;

/// A place in a configuration file. Lines and columns count from one; columns are characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The file, as the command line or the `include` spelled it.
    pub(crate) file: Arc<Path>,
    /// The line.
    pub(crate) line: u32,
    /// The column.
    pub(crate) column: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file.display(), self.line, self.column)
    }
}

/// A value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    /// Text: bare, quoted, or a block.
    Text(String),
    /// A whole number, its suffix multiplied in.
    Integer(i64),
    /// A number with a decimal point.
    Float(f64),
    /// `true false yes no on off`.
    Boolean(bool),
    /// A date and time in UTC, as written: `2006-01-02T15:04:05Z`.
    DateTime(String),
    /// `[ … ]`
    Array(Vec<ValueNode>),
    /// `{ … }`
    Map(Map),
}

impl Value {
    /// Name of the value's kind, for messages.
    #[must_use]
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Text(_) => "a string",
            Self::Integer(_) => "an integer",
            Self::Float(_) => "a number with a decimal point",
            Self::Boolean(_) => "a boolean",
            Self::DateTime(_) => "a date and time",
            Self::Array(_) => "an array",
            Self::Map(_) => "a map",
        }
    }
}

/// A value and where it begins. What a variable stands for keeps the place at which it was written.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ValueNode {
    /// The value.
    pub(crate) value: Value,
    /// Its first character.
    pub(crate) at: Position,
}

impl ValueNode {
    /// Number of values in this one, itself included.
    pub(super) fn size(&self) -> usize {
        1 + match &self.value {
            Value::Array(items) => items.iter().map(Self::size).sum(),
            Value::Map(map) => map.entries().map(|(_, entry)| entry.node.size()).sum(),
            _ => 0,
        }
    }
}

/// One key of a map.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    /// The value.
    pub(crate) node: ValueNode,
    /// Position of the key.
    pub(crate) key_at: Position,
    /// True if a variable refers to it: such a key may have a name that means nothing otherwise.
    pub(crate) is_variable: bool,
}

/// Keys and values in the order of the file. Spellings that differ in letter case are different keys here.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Map(IndexMap<String, Entry>);

impl Map {
    /// All keys.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.0.iter().map(|(key, entry)| (key.as_str(), entry))
    }

    /// True if there are no keys.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A repeated key takes the later value, and keeps its place in the order.
    pub(super) fn insert(&mut self, key: String, mut entry: Entry) {
        if let Some(earlier) = self.0.get(&key) {
            entry.is_variable |= earlier.is_variable;
        }
        self.0.insert(key, entry);
    }

    /// Adds the entries of `other`, as if they stood here.
    pub(super) fn merge(&mut self, other: Self) {
        for (key, entry) in other.0 {
            self.insert(key, entry);
        }
    }

    /// Value of the variable `name`, if this map defines it.
    pub(super) fn resolve(&mut self, name: &str) -> Option<&ValueNode> {
        let entry = self.0.get_mut(name)?;
        entry.is_variable = true;
        Some(&entry.node)
    }
}
