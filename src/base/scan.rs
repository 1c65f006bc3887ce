//! Finding a byte in a short text, eight bytes at a time. For a token or a header field that is done before `memchr` has chosen
//! its instructions.

const ONES: u64 = u64::from_le_bytes([1; 8]);

/// Where `byte` first stands in a text from `at` on, or else its end.
#[inline(always)]
pub(crate) fn find_byte(text: &[u8], at: usize, byte: u8) -> usize {
    find_below(text, at, byte, 1)
}

/// The same for a blank or a control character.
#[inline(always)]
pub(crate) fn find_blank(text: &[u8], at: usize) -> usize {
    find_below(text, at, 0, b'!')
}

/// How often `byte` stands in a text.
#[inline(always)]
pub(crate) fn count_byte(text: &[u8], byte: u8) -> usize {
    const LOW_BITS: u64 = ONES * 0x7f;
    let count = |word: &[u8; 8], skipped: usize| {
        let word = u64::from_le_bytes(*word) ^ (ONES * u64::from(byte));
        // Only a zero lacks its highest bit after this addition. The product adds up the marks.
        let marks = (!(((word & LOW_BITS) + LOW_BITS) | word) >> 7) & ONES;
        ((marks >> (8 * skipped)).wrapping_mul(ONES) >> 56) as usize
    };
    let (words, rest) = text.as_chunks();
    let in_rest = match text.last_chunk() {
        Some(last) if !rest.is_empty() => count(last, 8 - rest.len()),
        _ => rest.iter().filter(|it| **it == byte).count(),
    };
    words.iter().fold(in_rest, |sum, word| sum + count(word, 0))
}

/// The first byte that is below `limit` when the bits of `flipped` are flipped.
#[inline(always)]
fn find_below(text: &[u8], mut at: usize, flipped: u8, limit: u8) -> usize {
    let marks = |word: u64| {
        let word = word ^ (ONES * u64::from(flipped));
        // Only a byte below the limit gains its highest bit by this subtraction, or one that comes after such a byte.
        word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7)
    };
    let (words, rest) = text[at..].as_chunks();
    for word in words {
        let marks = marks(u64::from_le_bytes(*word));
        if marks != 0 {
            return at + marks.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let place = match text.last_chunk() {
        _ if rest.is_empty() => 0,
        Some(last) => marks(u64::from_le_bytes(*last) >> (64 - 8 * rest.len())).trailing_zeros() as usize / 8,
        None => rest.iter().take_while(|byte| *byte ^ flipped >= limit).count(),
    };
    text.len().min(at + place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_give_what_bytes_give() {
        const BYTES: &[u8] = b"\0\r !-./\x7f\x80\xa0\xae\xffabcdefgh";
        let mut rng = fastrand::Rng::with_seed(0);
        for _ in 0..20_000 {
            let text = Vec::from_iter((0..rng.usize(..30)).map(|_| BYTES[rng.usize(..BYTES.len())]));
            let at = rng.usize(..=text.len());
            let first = |is_it: fn(u8) -> bool| (at..text.len()).find(|at| is_it(text[*at])).unwrap_or(text.len());
            assert_eq!(find_byte(&text, at, b'.'), first(|byte| byte == b'.'), "{text:?} from {at}");
            assert_eq!(count_byte(&text, b'.'), text.split(|byte| *byte == b'.').count() - 1, "{text:?}");
            assert_eq!(find_blank(&text, at), first(|byte| byte <= b' '), "{text:?} from {at}");
        }
    }
}
