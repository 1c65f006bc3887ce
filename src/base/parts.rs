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
