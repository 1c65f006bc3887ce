//! A configuration as a whole: the first file and those it includes.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::parser::Parser;
use super::scanner::error_at;
use super::{GrammarError, Map, Position};
use crate::base::text;

/// Largest file that is read.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Files that may be open at once, each included by the one before.
pub(super) const INCLUDE_DEPTH_MAX: usize = 16;
/// Values in a configuration, those that variables copy included.
pub(super) const VALUES_MAX: usize = 1 << 20;

/// A parsed configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Document {
    /// Everything at the top level.
    pub(crate) root: Map,
    /// Closing braces that close nothing, are allowed, and may show that a map above has ended too early.
    pub(crate) surplus_braces: Vec<Position>,
}

/// State that the files of a configuration share while they are read.
pub(super) struct ParseState<'s> {
    /// The files that led here, each included by the one before.
    pub(super) open: Vec<PathBuf>,
    /// Values that may still be read.
    pub(super) budget: usize,
    /// See [`Document`].
    pub(super) surplus_braces: Vec<Position>,
    pub(super) sources: &'s dyn Sources,
}

/// Source of files and environment variables.
pub trait Sources {
    /// The bytes of a file, at most a few MiB.
    ///
    /// # Errors
    /// When the file cannot be read.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The text of an environment variable.
    fn environment(&self, name: &str) -> Option<String>;
}

/// The file system and the environment of this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct System;

impl Sources for System {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        use std::io::Read as _;

        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("more than {FILE_BYTES_MAX} bytes")));
        }
        Ok(bytes)
    }

    fn environment(&self, name: &str) -> Option<String> {
        // A name with `=` or NUL cannot be in the environment, and asking for it is allowed.
        std::env::var(name).ok()
    }
}

/// Reads a configuration file and what it includes.
///
/// # Errors
/// The first place at which a file is not well-formed.
pub(crate) fn parse(path: &Path, sources: &dyn Sources) -> Result<Document, GrammarError> {
    let bytes = sources.read(path).map_err(|error| unusable(format!("open {}: {error}", path.display())))?;
    let mut progress = ParseState { open: Vec::new(), budget: VALUES_MAX, surplus_braces: Vec::new(), sources };
    let root = parse_bytes(path, &bytes, &mut progress)?;
    Ok(Document { root, surplus_braces: progress.surplus_braces })
}

fn unusable(what: String) -> GrammarError {
    GrammarError { at: None, what, hint: None, is_syntax: false }
}

/// Reads the bytes of one file.
pub(super) fn parse_bytes(path: &Path, bytes: &[u8], progress: &mut ParseState<'_>) -> Result<Map, GrammarError> {
    let file: Arc<Path> = Arc::from(path);
    let start = || Position { file: file.clone(), line: 1, column: 1 };
    let bytes = text::without_mark(bytes).map_err(|what| error_at(start(), what))?;
    let (text, unreadable) = readable(bytes);
    progress.open.push(path.to_owned());
    let map = Parser::new(file, &text, &unreadable, progress).file()?;
    progress.open.pop();
    Ok(map)
}

/// The text, with a character in the place of bytes that are not UTF-8, and the offsets of these characters.
fn readable(bytes: &[u8]) -> (Cow<'_, str>, Vec<usize>) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return (text.into(), Vec::new());
    }
    let (mut text, mut unreadable) = (String::with_capacity(bytes.len()), Vec::new());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        if !chunk.invalid().is_empty() {
            unreadable.push(text.len());
            text.push(char::REPLACEMENT_CHARACTER);
        }
    }
    (text.into(), unreadable)
}
