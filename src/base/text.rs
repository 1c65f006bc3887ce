//! Text files as people save them.
/// Byte-order mark, which some editors write in front of UTF-8 text.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// The text in a file, without the byte-order mark that some editors put in front. What follows may hold anything; the
/// reader of the format judges it.
///
/// # Errors
/// If the text has two bytes for each character: what to say behind the name of the file.
pub(crate) fn without_mark(bytes: &[u8]) -> Result<&[u8], &'static str> {
    match bytes {
        // The marks, and what Latin text without a mark looks like.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=255, 0, 1..=255, 0, ..] | [0, 1..=255, 0, 1..=255, ..] => {
            Err("the file is UTF-16 text; save it as UTF-8")
        }
        _ => Ok(bytes.strip_prefix(MARK).unwrap_or(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mark is no text, and two bytes for each character are recognised with and without one.
    #[test]
    fn marks() {
        let utf16 =
            |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };
        assert_eq!(without_mark(b"\xef\xbb\xbfport: 1"), Ok(&b"port: 1"[..]));
        for bytes in [&b""[..], b"a", b"\xef\xbb", b"caf\xe9", b"\0\0\0\0", b"-----BEGIN"] {
            assert_eq!(without_mark(bytes), Ok(bytes));
        }
        for text in ["\u{feff}", "\u{feff}port: 1", "port: 1"] {
            for bytes in [utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)] {
                assert_eq!(without_mark(&bytes), Err("the file is UTF-16 text; save it as UTF-8"), "{bytes:?}");
            }
        }
    }
}
