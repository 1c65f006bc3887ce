//! Numbers of variable length: seven bits a byte, lowest first, the top bit says that more follow (LEB128).
//!
//! Signed numbers are folded first (zigzag), so that small ones of either sign are short. The records of the log, of
//! streams and of consumers are made of these numbers, and of strings with their length in front.

/// Longest encoding of a `u64`.
pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// Writes `value` at `at` of `out`; returns where the next field begins.
///
/// # Panics
/// If `out` is too short; [`VARINT_BYTES_MAX`] bytes always suffice.
#[inline]
pub(crate) fn put_at(out: &mut [u8], mut at: usize, value: u64) -> usize {
    encode(value, |byte| {
        out[at] = byte;
        at += 1;
    });
    at
}

#[inline]
fn encode(mut value: u64, mut put: impl FnMut(u8)) {
    while value >= 0x80 {
        put(value as u8 | 0x80);
        value >>= 7;
    }
    put(value as u8);
}

/// Bytes of the encoding of `value`.
#[inline]
#[must_use]
pub(crate) const fn encoded_bytes(value: u64) -> usize {
    // Seven bits each; zero takes one. For up to 64 bits, 9/64 is as good as 1/7.
    ((value | 1).ilog2() as usize * 9 + 73) / 64
}

/// Appends `value` to `out`.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, value: u64) {
    encode(value, |byte| out.push(byte));
}

/// Appends a number that may be negative to `out`.
pub(crate) fn put_signed(out: &mut Vec<u8>, value: i64) {
    put(out, fold(value));
}

/// Appends the length of `bytes`, and `bytes`, to `out`.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes a number off the front of `bytes`. `None` if they end within it or it exceeds 64 bits.
#[inline]
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut reader = Reader::new(bytes);
    let value = reader.number().ok()?;
    *bytes = reader.rest;
    Some(value)
}

/// Folds a signed number: 0, -1, 1, -2 … become 0, 1, 2, 3 …
#[inline]
#[must_use]
pub(crate) fn fold(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

/// The reverse of [`fold`].
#[inline]
#[must_use]
pub(crate) fn unfold(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

/// Why a [`Reader`] cannot go on. Whoever reads converts it to an error that names the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// The bytes end too early.
    Short,
    /// A number is too large for its type.
    TooLarge,
    /// More bytes follow the last field.
    Long,
}

/// Reads the fields of a record in order. Every length is checked against the bytes that are left, so damage never
/// causes a large allocation. After an error the reader is of no more use.
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads `bytes` from their beginning.
    #[inline]
    #[must_use]
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The bytes that are still to be read.
    #[inline]
    #[must_use]
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// # Errors
    /// The bytes end within the number, or it exceeds 64 bits.
    #[inline]
    pub(crate) fn number(&mut self) -> Result<u64, ReadError> {
        match self.rest.split_first() {
            Some((&first, rest)) if first < 0x80 => {
                self.rest = rest;
                Ok(first.into())
            }
            _ => self.long_number(),
        }
    }

    /// As [`Reader::number`], for hot loops: one or two bytes take no call, and the reader can stay in registers.
    #[inline(always)]
    pub(crate) fn number_inline(&mut self) -> Result<u64, ReadError> {
        let value;
        (value, self.rest) = match self.rest {
            [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
            [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
            rest => Self::split_long_number(rest)?,
        };
        Ok(value)
    }

    #[cold]
    #[inline(never)]
    fn split_long_number(bytes: &'a [u8]) -> Result<(u64, &'a [u8]), ReadError> {
        let mut reader = Self::new(bytes);
        Ok((reader.long_number()?, reader.rest))
    }

    fn long_number(&mut self) -> Result<u64, ReadError> {
        let mut value = 0;
        for (index, &byte) in self.rest.iter().enumerate().take(VARINT_BYTES_MAX) {
            // The tenth byte holds the highest bit alone.
            if index == VARINT_BYTES_MAX - 1 && byte > 1 {
                return Err(ReadError::TooLarge);
            }
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.rest = &self.rest[index + 1..];
                return Ok(value);
            }
        }
        Err(ReadError::Short)
    }

    /// A number written by [`put_signed`].
    ///
    /// # Errors
    /// As [`Reader::number`].
    #[inline]
    pub(crate) fn signed(&mut self) -> Result<i64, ReadError> {
        self.number().map(unfold)
    }

    /// A number of at most 32 bits.
    ///
    /// # Errors
    /// As [`Reader::number`], or it is greater.
    #[inline]
    pub(crate) fn small(&mut self) -> Result<u32, ReadError> {
        u32::try_from(self.number()?).map_err(|_| ReadError::TooLarge)
    }

    /// How many things follow that take at least a byte each.
    ///
    /// # Errors
    /// As [`Reader::number`], or fewer bytes are left.
    #[inline]
    pub(crate) fn count(&mut self) -> Result<usize, ReadError> {
        let count = self.number()?;
        if count > self.rest.len() as u64 { Err(ReadError::Short) } else { Ok(count as usize) }
    }

    /// The next `count` bytes.
    ///
    /// # Errors
    /// Fewer are left.
    #[inline]
    pub(crate) fn slice(&mut self, count: u64) -> Result<&'a [u8], ReadError> {
        let count = usize::try_from(count).map_err(|_| ReadError::Short)?;
        let (bytes, rest) = self.rest.split_at_checked(count).ok_or(ReadError::Short)?;
        self.rest = rest;
        Ok(bytes)
    }

    /// A string written by [`put_bytes`].
    ///
    /// # Errors
    /// As [`Reader::number`], or the string is not all there.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], ReadError> {
        let count = self.number()?;
        self.slice(count)
    }

    /// The next `N` bytes.
    ///
    /// # Errors
    /// Fewer are left.
    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let (array, rest) = self.rest.split_first_chunk::<N>().ok_or(ReadError::Short)?;
        self.rest = rest;
        Ok(*array)
    }

    /// Nothing may follow.
    ///
    /// # Errors
    /// Something does.
    pub(crate) fn end(&self) -> Result<(), ReadError> {
        if self.rest.is_empty() { Ok(()) } else { Err(ReadError::Long) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_encodings() {
        for (value, bytes) in [
            (0, &[0][..]),
            (127, &[0x7f]),
            (128, &[0x80, 1]),
            (300, &[0xac, 2]),
            (u64::MAX, &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]),
        ] {
            let mut out = Vec::new();
            put(&mut out, value);
            assert_eq!(out, bytes);
        }
        assert_eq!([0, -1, 1, i64::MIN].map(fold), [0, 1, 2, u64::MAX]);
    }

    #[test]
    fn refuses_what_ends_early_or_is_too_large() {
        for (bytes, error) in [
            (&[][..], ReadError::Short),
            (&[0x80], ReadError::Short),
            (&[0xff; 9], ReadError::Short),
            (&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2], ReadError::TooLarge),
            // A longer form of a small number, too: each number has ten bytes at most.
            (&[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x81, 0], ReadError::TooLarge),
            (&[0xff; 20], ReadError::TooLarge),
        ] {
            assert_eq!(Reader::new(bytes).number(), Err(error), "{bytes:x?}");
            let mut rest = bytes;
            assert_eq!((take(&mut rest), rest), (None, bytes));
        }
    }

    #[test]
    fn lengths_are_checked_against_what_is_left() {
        assert_eq!(Reader::new(&[3, 1, 2]).count(), Err(ReadError::Short));
        assert_eq!(Reader::new(&[2, 1, 2]).count(), Ok(2));
        assert_eq!(Reader::new(&[3, 1, 2]).bytes(), Err(ReadError::Short));
        assert_eq!(Reader::new(&[2, 1, 2]).bytes(), Ok(&[1, 2][..]));
        assert_eq!(Reader::new(&[1, 2]).array::<3>(), Err(ReadError::Short));
        assert_eq!(Reader::new(&[1, 2]).slice(u64::MAX), Err(ReadError::Short));
        assert_eq!(Reader::new(&[0x80, 0x80, 0x80, 0x80, 0x10]).small(), Err(ReadError::TooLarge));
        assert_eq!(Reader::new(&[0]).end(), Err(ReadError::Long));
    }

    proptest! {
        #[test]
        fn both_ways_read_the_same_number(bytes in prop::collection::vec(any::<u8>(), 0..12)) {
            let (mut one, mut other) = (Reader::new(&bytes), Reader::new(&bytes));
            prop_assert_eq!((one.number(), one.rest()), (other.number_inline(), other.rest()));
        }

        #[test]
        fn comes_back(value: u64, signed: i64, text: Vec<u8>, shift in 0..64_u32) {
            let value = value >> shift;
            let mut out = Vec::new();
            put(&mut out, value);
            prop_assert_eq!(out.len(), encoded_bytes(value));
            put_signed(&mut out, signed);
            put_bytes(&mut out, &text);
            let mut reader = Reader::new(&out);
            prop_assert_eq!((reader.number(), reader.signed(), reader.bytes()), (Ok(value), Ok(signed), Ok(&text[..])));
            prop_assert_eq!(reader.end(), Ok(()));
            let mut cut = Reader::new(&out[..out.len() - 1]);
            prop_assert_eq!((cut.number(), cut.signed(), cut.bytes()), (Ok(value), Ok(signed), Err(ReadError::Short)));
        }
    }
}
