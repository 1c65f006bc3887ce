//! From a configuration file to options.

use std::path::Path;

use crate::config::Options;
use crate::config::access::authorization::UniqueUsers;
use crate::config::grammar::{self, GrammarError, Map, Position, SURPLUS_BRACE, Sources};
use crate::config::keys::{Diagnostic, KeyReader};
use crate::config::server;

/// Content of a configuration file.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The options, defaults where the file says nothing.
    pub(crate) options: Options,
    /// Warnings: a test of the file fails for them, a start only logs them.
    pub(crate) warnings: Vec<Diagnostic>,
    /// What may be a mistake, and keys that have no effect in this version.
    pub(crate) notices: Vec<Diagnostic>,
    /// The file has no keys at all.
    pub(crate) is_empty: bool,
}

/// Error of a configuration file. Shown as one line for each error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// It is not well-formed, or cannot be read.
    #[error(transparent)]
    Grammar(GrammarError),
    /// It is well-formed and wrong.
    #[error("{}", .0.iter().map(Diagnostic::to_string).collect::<Vec<_>>().join("\n"))]
    Diagnostics(Vec<Diagnostic>),
}

/// Reads a configuration file.
///
/// # Errors
/// The first error of its grammar, or else all errors of its keys.
pub fn load(path: &Path, sources: &dyn Sources) -> Result<Loaded, ConfigError> {
    let (mut reader, mut options) = Default::default();
    let root = parse(path, sources, &mut reader)?;
    server::keys(&root, &mut reader, &mut options);
    finish(path, &root, reader, options)
}

/// Reads a file with settings of NATS Streaming, and the configuration file that stands beside it.
///
/// If there is none, or the same one, the file serves for both. The settings stand in its block `streaming`, or else at
/// its top level, where a key of the server itself keeps its meaning. If there is another one, nothing but the settings
/// of NATS Streaming is taken from the file, and none of them from the other one.
///
/// # Errors
/// The first error of the files' grammar, or else all errors of their keys.
pub fn load_with_streaming(
    config: Option<&Path>,
    streaming: &Path,
    sources: &dyn Sources,
) -> Result<Loaded, ConfigError> {
    let (mut reader, mut options): (KeyReader, Options) = Default::default();
    let path = config.unwrap_or(streaming);
    let root = parse(path, sources, &mut reader)?;
    if path != streaming {
        server::keys(&root, &mut reader, &mut options);
        let own = options.streaming.insert(Default::default());
        let settings = parse(streaming, sources, &mut reader)?;
        super::streaming::file(&settings, &mut reader, own);
    } else if super::streaming::has_block(&root) {
        server::keys(&root, &mut reader, &mut options);
    } else {
        options.streaming = Some(Default::default());
        server::keys_with_streaming(&root, &mut reader, &mut options);
    }
    finish(path, &root, reader, options)
}

fn parse(path: &Path, sources: &dyn Sources, reader: &mut KeyReader) -> Result<Map, ConfigError> {
    let document = grammar::parse(path, sources).map_err(ConfigError::Grammar)?;
    for at in &document.surplus_braces {
        reader.doubts.push(Diagnostic { at: at.clone(), what: SURPLUS_BRACE.to_owned() });
    }
    Ok(document.root)
}

fn finish(path: &Path, root: &Map, mut reader: KeyReader, mut options: Options) -> Result<Loaded, ConfigError> {
    check_together(root, &options, &mut reader);
    if !reader.errors.is_empty() {
        // What is only dubious may be why.
        return Err(ConfigError::Diagnostics([reader.doubts, reader.warnings, reader.errors].concat()));
    }
    options.config_file = Some(path.to_owned());
    options.config_digest = grammar::digest(root);
    let notices = [reader.doubts, reader.notices].concat();
    Ok(Loaded { options, warnings: reader.warnings, notices, is_empty: root.is_empty() })
}

/// Rules between keys of different blocks.
fn check_together(root: &Map, options: &Options, reader: &mut KeyReader) {
    let access = &options.access;
    let mut distinct = UniqueUsers::default();
    if let Some(at) = place(root, "authorization") {
        distinct.check(&access.users, at, reader);
    }
    let Some(at) = place(root, "accounts") else {
        return;
    };
    for account in &access.accounts {
        distinct.check(&account.users, at, reader);
    }
    let has_users = access.accounts.iter().any(|account| !account.users.is_empty());
    if has_users && options.user.is_some() {
        reader.error(at, "Can not have a single user/pass and accounts");
    }
    if has_users && options.auth_token.is_some() {
        reader.error(at, "Can not have a token and accounts");
    }
}

fn place<'a>(root: &'a Map, key: &str) -> Option<&'a Position> {
    root.entries().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, entry)| &entry.key_at)
}
