//! The heads of files in a tar archive, as far as Go writes them: POSIX.1-2001, with `ustar` and `pax` heads.

/// Heads have this size, and contents are padded to a multiple of it.
pub(super) const BLOCK_BYTES: usize = 512;

/// What a head announces.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Head {
    File {
        name: String,
        bytes: u64,
    },
    /// Attributes of the next file; see [`long_name`].
    Attributes {
        bytes: u64,
    },
    End,
}

impl Head {
    /// `None` if it is damaged, or of something other than a file.
    pub(super) fn read(block: &[u8; BLOCK_BYTES]) -> Option<Self> {
        if *block == [0; BLOCK_BYTES] {
            return Some(Self::End);
        }
        let text = |from: usize, to: usize| str::from_utf8(block[from..to].split(|byte| *byte == 0).next()?).ok();
        let bytes = u64::from_str_radix(text(124, 136)?.trim(), 8).ok()?;
        match block[156] {
            b'x' => Some(Self::Attributes { bytes }),
            b'0' => {
                let (folder, name) = (text(345, 500)?, text(0, 100)?);
                Some(Self::File {
                    name: if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") },
                    bytes,
                })
            }
            _ => None,
        }
    }
}

/// The name of the next file, if it does not fit its head. Each attribute is a line: its length, a blank, and `key=value`.
pub(super) fn long_name(attributes: &[u8]) -> Option<String> {
    let mut lines = str::from_utf8(attributes).ok()?.lines();
    lines.find_map(|line| line.split_once(' ')?.1.strip_prefix("path=")).map(str::to_owned)
}
