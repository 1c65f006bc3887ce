//! Fuzz targets of the two importers; [`crate::sim::fuzz`] says how they run.
//!
//! A script describes files with valid checksums. Then these lines damage the files that it has described:
//!
//! | Line | Meaning |
//! |---|---|
//! | `flip FILE OFFSET BIT` | |
//! | `cut FILE LENGTH` | |
//! | `append FILE BYTES` | |

mod jetstream;
mod streaming;

use std::collections::BTreeMap;
use std::fs;

use tempfile::TempDir;

use crate::sim::fuzz::notation::{bytes, number, words};

/// Contents by relative path. No text of a script becomes part of a path.
#[derive(Clone, Default, PartialEq)]
struct Files(BTreeMap<String, Vec<u8>>);

impl Files {
    fn file(&mut self, path: &str) -> &mut Vec<u8> {
        self.0.entry(path.to_owned()).or_default()
    }

    fn damaged(&self, script: &str) -> Self {
        let mut files = self.clone();
        for [verb, path, rest] in script.lines().map(words) {
            let Some(file) = files.0.get_mut(path).filter(|file| !file.is_empty()) else { continue };
            let [offset, bit] = words(rest).map(number);
            let offset = offset as usize % file.len();
            match verb {
                "flip" => file[offset] ^= 1 << (bit % 8),
                "cut" => file.truncate(offset),
                "append" => file.extend(bytes(rest)),
                _ => {}
            }
        }
        files
    }

    /// Whether `other` differs in one byte at most. Such damage cannot be mistaken for a write that a crash has torn.
    fn is_almost(&self, other: &Self) -> bool {
        let pairs = self.0.values().flatten().zip(other.0.values().flatten());
        self.0.values().map(Vec::len).eq(other.0.values().map(Vec::len)) && pairs.filter(|(a, b)| a != b).count() <= 1
    }

    fn write(&self) -> TempDir {
        let directory = TempDir::new().unwrap();
        for (path, content) in &self.0 {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        directory
    }
}
