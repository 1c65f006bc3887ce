//! Whether what is written over stays in its place. A file that has its space can be written on a full disk only then.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// What a file system does when written data is written over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overwrites {
    /// It stays in its place.
    InPlace,
    /// It stays in its place in files that were asked for it while they were empty.
    InPlaceIfAsked,
    /// It goes to new space, on this kind of file system.
    Elsewhere(&'static str),
}

/// File systems that write nothing in place by themselves, by the number that `statfs` tells.
const COPYING: [(u64, &str); 4] =
    [(0x9123_683E, "btrfs"), (0x2FC1_2FC1, "zfs"), (0xCA45_1A4E, "bcachefs"), (0x3434, "nilfs2")];

/// The attribute that `chattr +C` sets.
const NO_COPY: libc::c_int = 0x0080_0000;

impl Overwrites {
    /// Finds it out with an empty file.
    pub(crate) fn of(probe: &File) -> Self {
        Self::judge(kind(probe), || stay_in_place(probe).is_ok_and(|stays| stays))
    }

    fn judge(kind: Option<u64>, stays_if_asked: impl FnOnce() -> bool) -> Self {
        // Others copy at most what a clone of the file shares with it.
        let Some((_, name)) = COPYING.into_iter().find(|(number, _)| Some(*number) == kind) else {
            return Self::InPlace;
        };
        if stays_if_asked() { Self::InPlaceIfAsked } else { Self::Elsewhere(name) }
    }
}

/// The number of the file system that a file is on.
pub(crate) fn kind(file: &File) -> Option<u64> {
    // SAFETY: `statfs` is plain data, for which zeros are a value.
    let mut stats: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is that of an open file, and the place for the answer outlives the call.
    let outcome = unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut stats) };
    // The number has 32 bits, with or without a sign.
    (outcome == 0).then_some(stats.f_type as u64 & 0xFFFF_FFFF)
}

/// Asks that what is written over in this file stays in its place. Returns whether it does: a file with content keeps
/// to what it was.
///
/// # Errors
/// When the file system knows nothing of it.
pub(crate) fn stay_in_place(file: &File) -> io::Result<bool> {
    let attributes = attributes(file)?;
    if attributes & NO_COPY != 0 {
        return Ok(true);
    }
    let wanted = attributes | NO_COPY;
    // SAFETY: the descriptor is that of an open file, and the value outlives the call.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const wanted) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(self::attributes(file)? & NO_COPY != 0)
}

fn attributes(file: &File) -> io::Result<libc::c_int> {
    let mut attributes: libc::c_int = 0;
    // SAFETY: the descriptor is that of an open file, and the place for the answer outlives the call.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut attributes) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_copies_is_asked_not_to() {
        let judge = |kind, stays| Overwrites::judge(kind, || stays);
        let (ext4, xfs, tmpfs) = (0xEF53, 0x5846_5342, 0x0102_1994);
        for kind in [Some(ext4), Some(xfs), Some(tmpfs), None] {
            assert_eq!(judge(kind, false), Overwrites::InPlace);
        }
        assert_eq!(judge(Some(0x9123_683E), true), Overwrites::InPlaceIfAsked);
        assert_eq!(judge(Some(0x9123_683E), false), Overwrites::Elsewhere("btrfs"));
        assert_eq!(judge(Some(0x2FC1_2FC1), false), Overwrites::Elsewhere("zfs"));
    }
}
