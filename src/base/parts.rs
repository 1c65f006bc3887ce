//! Putting the parts of a message into one buffer.

/// Appends the parts, one behind the other. Most messages lack some, and copying nothing would still be a call.
#[inline(always)]
pub(crate) fn append_parts<const N: usize>(out: &mut Vec<u8>, parts: [&[u8]; N]) {
    for part in parts {
        if !part.is_empty() {
            out.extend_from_slice(part);
        }
    }
}

/// Appends the first `bytes` of `source`. Where there is room it copies `N` and takes the rest back: a copy of a fixed length is a
/// few instructions, and any other is a call.
#[inline(always)]
pub(crate) fn append_start<const N: usize>(out: &mut Vec<u8>, source: &[u8], bytes: usize) {
    match source.first_chunk::<N>() {
        Some(chunk) if bytes <= N && out.capacity() - out.len() >= N => {
            let end = out.len() + bytes;
            out.extend_from_slice(chunk);
            out.truncate(end);
        }
        _ => out.extend_from_slice(&source[..bytes]),
    }
}
