//! The grammar of configuration files: text in, a tree of values with their places out.
//!
//! ```text
//! file    := { item [ "}" ] | "{" file "}" } [ "}" ]
//! item    := pair | include | comment
//! pair    := key separator value end
//! include := "include" blank path end
//! separator := ":" | "=" | blank
//! end     := "," | ";" | before "}" | [ NUL, at the top level ] ( newline | comment | end of the file )
//! comment := ( "#" | "//" ) to the end of the line
//! value   := map | array | quoted | block | number | boolean | date-time | variable | bare
//! map     := "{" { item } "}"
//! array   := "[" { value ( "," | newline ) } "]"
//! block   := "(" text newline ")" newline
//! ```
//!
//! Owns everything that can be said without knowing a single key: quoting, number suffixes, variables, included files.
//! Any bytes give either a [`document::Document`] or one [`GrammarError`]; nesting, included files and the size that
//! variables can multiply to are bounded.

mod digest;
mod document;
mod parser;
mod scanner;
#[cfg(test)]
mod tests;
mod value;
mod words;

pub(crate) use digest::digest;
pub(crate) use document::{Sources, System, parse};
pub(super) use parser::SURPLUS_BRACE;
pub(crate) use value::{Entry, Map, Position, Value, ValueNode};

use std::fmt;

/// Syntax error with its position and a hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrammarError {
    /// The place; none if the file could not be read at all.
    pub(crate) at: Option<Position>,
    /// Message.
    pub(crate) what: String,
    /// Correction that the author probably needs.
    pub(crate) hint: Option<&'static str>,
    /// The text itself is wrong, not what it refers to.
    pub(crate) is_syntax: bool,
}

impl fmt::Display for GrammarError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.at {
            write!(f, "{at}: ")?;
        }
        f.write_str(&self.what)?;
        if let Some(hint) = self.hint {
            write!(f, " ({hint})")?;
        }
        match &self.at {
            // The reference's words, which scripts look for.
            Some(at) if self.is_syntax => write!(f, " [Parse error on line {}]", at.line),
            _ => Ok(()),
        }
    }
}

impl std::error::Error for GrammarError {}
