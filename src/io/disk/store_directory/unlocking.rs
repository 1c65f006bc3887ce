//! The key of an encrypted store, and giving one to a store that has none.
//!
//! What is new goes to the copies first and to the directory of the store last. The order of a first encryption is: files
//! with the key, identities that say that the store is encrypted, segments. Wherever it is cut off, either nothing is
//! encrypted yet or the key is there.

use std::path::{Path, PathBuf};

use super::Unusable;
use crate::io::disk::encryption::Keys;
use crate::io::disk::encryption::conversion::encrypt_segments;
use crate::io::disk::encryption::key_file::{KeyFile, StoreKey, open_any};
use crate::io::disk::identity::{Identity, IdentityFile, Named};
use crate::io::disk::log_directory::LogDirectory;
use crate::storage::log::StoreId;

/// A key that may be used.
#[derive(Debug)]
pub(super) struct Unlocked {
    pub(super) key: StoreKey,
    pub(super) file: KeyFile,
}

/// The key of the store in `path`, which is `named` so there and as `copies` say in the directories of its logs. `None`
/// if nothing is encrypted.
pub(super) fn unlock(
    path: &Path,
    named: Named,
    copies: &[(PathBuf, IdentityFile)],
    keys: &Keys,
) -> Result<Option<Unlocked>, Unusable> {
    let says_so = |told: &IdentityFile| matches!(told, IdentityFile::Sound(named) if named.is_encrypted);
    let is_encrypted = named.is_encrypted || copies.iter().any(|(_, told)| says_so(told));
    let Some(text) = &keys.key else {
        return if is_encrypted { Err(Unusable::Locked(path.to_owned())) } else { Ok(None) };
    };
    let directories = || copies.iter().map(|(directory, _)| &**directory).chain([path]);
    let read = |directory: &Path| KeyFile::read(directory).map_err(|error| Unusable::Io(directory.to_owned(), error));
    let files = directories().map(read).collect::<Result<Vec<_>, _>>()?;
    let failed = |error| Unusable::Io(path.to_owned(), error);
    let Unlocked { key, file } = match open_any(files.iter().flatten(), text) {
        Some((key, file)) => Unlocked { key, file: file.clone() },
        None => {
            let previous = keys.previous.as_ref().and_then(|text| open_any(files.iter().flatten(), text));
            let (key, has_plain) = match previous {
                Some((key, file)) => (key, file.has_plain),
                None if !is_encrypted => (StoreKey::random().map_err(failed)?, true),
                None if files.iter().all(Option::is_none) => return Err(Unusable::KeyLost(path.to_owned())),
                None => return Err(Unusable::WrongKey(path.to_owned())),
            };
            let file = key.locked_with(text, has_plain).map_err(failed)?;
            Unlocked { key, file }
        }
    };
    for (directory, old) in directories().zip(&files) {
        if old.as_ref() != Some(&file) {
            file.write(directory).map_err(|error| Unusable::Io(directory.to_owned(), error))?;
        }
    }
    if !named.is_encrypted || !copies.iter().all(|(_, told)| says_so(told)) {
        let identity = Identity::new(Named { is_encrypted: true, ..named });
        directories().try_for_each(|directory| identity.write(directory))?;
    }
    Ok(Some(Unlocked { key, file }))
}

impl Unlocked {
    /// Encrypts the segments that are not encrypted yet.
    pub(super) fn encrypt_plain(&mut self, path: &Path, logs: &[LogDirectory], store: StoreId) -> Result<(), Unusable> {
        for log in logs {
            let encrypted = log.cipher().map_or(Ok(()), |cipher| encrypt_segments(log, cipher, store));
            encrypted.map_err(|error| Unusable::Io(log.path().to_owned(), error))?;
        }
        self.file = self.file.clone().without_plain();
        for directory in logs.iter().map(LogDirectory::path).chain([path]) {
            self.file.write(directory).map_err(|error| Unusable::Io(directory.to_owned(), error))?;
        }
        Ok(())
    }
}
