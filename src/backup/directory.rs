//! What an archive in a directory needs beyond the library. All of it blocks.
//!
//! Its disk may go away at any moment, and leave no directory or an empty one. The library would create all folders of an object there,
//! and report success. Here an upload needs the folder of its stream, so it lands beside the other objects of that or fails.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::names::{DATA, Folder, POINTS};
use crate::io::disk::regular_file::flush_directory;

/// The library lists no file whose name ends with this and digits.
const UNFINISHED: char = '#';

#[derive(Clone)]
pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { root: fs::canonicalize(path)? })
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Fails if it is gone. The library takes it for an empty one then.
    pub(super) fn check(&self) -> io::Result<()> {
        fs::metadata(&self.root).map(drop)
    }

    /// The folder of its source keeps other users out.
    pub(super) fn create_folder(&self, folder: &Folder) -> io::Result<()> {
        create_one(&self.root.join(folder.source.to_string()), 0o700)?;
        create_one(&self.root.join(folder.to_string()), 0o777)
    }

    /// The object is under its name only when it is whole and on disk.
    pub(super) fn write(&self, path: &str, parts: &[Vec<u8>]) -> io::Result<()> {
        let (unfinished, path) = (format!("{path}{UNFINISHED}{}", fastrand::u64(..)), self.root.join(path));
        let (unfinished, parent) = (self.root.join(unfinished), path.parent().expect("it is below the root"));
        if parent.ends_with(DATA) || parent.ends_with(POINTS) {
            create_one(parent, 0o777)?;
        }
        let mut file = File::create_new(&unfinished)?;
        let written = parts.iter().try_for_each(|part| file.write_all(part)).and_then(|()| file.sync_all());
        drop(file);
        written.and_then(|()| fs::rename(&unfinished, &path)).inspect_err(|_| _ = fs::remove_file(&unfinished))?;
        flush_directory(parent)
    }

    /// Links to the object where the file system allows that.
    pub(super) fn copy(&self, from: &str, to: &str) -> io::Result<()> {
        let (original, copy) = (self.root.join(from), self.root.join(to));
        let parent = copy.parent().expect("it is below the root");
        create_one(parent, 0o777)?;
        match fs::hard_link(&original, &copy) {
            Ok(()) => flush_directory(parent),
            Err(_) => self.write(to, &[fs::read(original)?]),
        }
    }

    /// Those are left by kills. One that stays does no harm.
    pub(super) fn delete_unfinished(&self, folder: &Folder, age: Duration) {
        let is_old = |file: &DirEntry| {
            file.metadata().and_then(|it| it.modified()).is_ok_and(|at| at.elapsed().is_ok_and(|it| it >= age))
        };
        let folders = ["", DATA, POINTS].map(|name| self.root.join(format!("{folder}/{name}")));
        let files = folders.iter().flat_map(fs::read_dir).flatten().flatten();
        let unfinished = files.filter(|file| file.file_name().to_string_lossy().contains(UNFINISHED) && is_old(file));
        unfinished.for_each(|file| _ = fs::remove_file(file.path()));
    }
}

/// Unless it is there. Fails if its parent is not.
fn create_one(path: &Path, mode: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| flush_directory(path.parent().expect("it is below the root"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::names::{Protocol, Source};

    #[test]
    fn nothing_is_written_where_the_folder_of_the_stream_is_not() {
        let place = tempfile::tempdir().unwrap();
        let (root, away) = (place.path().join("archive"), place.path().join("away"));
        fs::create_dir(&root).unwrap();
        let directory = Directory::open(&root).unwrap();
        let folder = Folder::new(&Source::new(Protocol::JetStream, &[1; 8]), "A", "S", 1);
        let write = |path: String| directory.write(&path, &[b"one ".to_vec(), b"object".to_vec()]);
        directory.create_folder(&folder).unwrap();
        write(folder.data((1, 1))).unwrap();
        assert_eq!(fs::read(root.join(folder.data((1, 1)))).unwrap(), b"one object");

        fs::rename(&root, away).unwrap();
        assert!(write(folder.data((2, 2))).is_err() && directory.create_folder(&folder).is_err());
        fs::create_dir(&root).unwrap();
        assert!(write(folder.data((2, 2))).is_err() && write(folder.anchor()).is_err());
        assert_eq!(fs::read_dir(root).unwrap().count(), 0);
    }
}
