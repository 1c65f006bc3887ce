//! Integers of any length, kept as the digits that counters are stored with.
//!
//! A binary integer would be converted for each message, which takes quadratic time: 6 ms for 65,000 digits. Here an
//! addition costs no more than storing its result.

use std::fmt;
use std::ops::{AddAssign, Neg};

/// An integer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::jetstream::home) struct Decimal {
    /// Never for zero.
    is_negative: bool,
    /// ASCII, the most significant first, without leading zeros; none for zero.
    digits: Vec<u8>,
}

impl Decimal {
    /// Reads digits after an optional sign.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let digits = text.strip_prefix(b"+").or(text.strip_prefix(b"-")).unwrap_or(text);
        if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let mut number = Self { is_negative: text[0] == b'-', digits: digits.to_vec() };
        number.trim();
        Some(number)
    }

    fn trim(&mut self) {
        self.digits.drain(..self.digits.iter().take_while(|digit| **digit == b'0').count());
        self.is_negative &= !self.digits.is_empty();
    }
}

impl AddAssign for Decimal {
    fn add_assign(&mut self, mut other: Self) {
        // The one of greater magnitude gives the sign, and is changed in place.
        if (self.digits.len(), &self.digits) < (other.digits.len(), &other.digits) {
            std::mem::swap(self, &mut other);
        }
        let sign = if self.is_negative == other.is_negative { 1 } else { -1 };
        let mut carry = 0;
        for digit in self.digits.iter_mut().rev() {
            let change = match other.digits.pop() {
                Some(other) => sign * (other - b'0').cast_signed(),
                None if carry == 0 => break,
                None => 0,
            };
            let sum = (*digit - b'0').cast_signed() + change + carry;
            (*digit, carry) = (b'0' + sum.rem_euclid(10).cast_unsigned(), sum.div_euclid(10));
        }
        if carry > 0 {
            self.digits.insert(0, b'1');
        }
        self.trim();
    }
}

impl Neg for Decimal {
    type Output = Self;

    fn neg(self) -> Self {
        Self { is_negative: !self.is_negative && !self.digits.is_empty(), ..self }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = std::str::from_utf8(&self.digits).expect("digits are ASCII");
        write!(f, "{}{}", if self.is_negative { "-" } else { "" }, if digits.is_empty() { "0" } else { digits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_and_differences_are_those_of_machine_integers() {
        let magnitudes = [0, 1, 9, 10, 11, 99, 100, 999, 1001, 90_909, 10_i128.pow(30), 10_i128.pow(30) - 1];
        let numbers = || magnitudes.into_iter().flat_map(|number| [number, -number]);
        let decimal = |number: i128| Decimal::parse(number.to_string().as_bytes()).unwrap();
        for (a, b) in numbers().flat_map(|a| numbers().map(move |b| (a, b))) {
            let mut sum = decimal(a);
            sum += decimal(b);
            assert_eq!(sum.to_string(), (a + b).to_string(), "{a} + {b}");
            sum += -decimal(b);
            assert_eq!(sum, decimal(a), "{a} + {b} - {b}");
        }
    }

    #[test]
    fn texts() {
        let read = |text: &str| Decimal::parse(text.as_bytes()).map(|number| number.to_string());
        assert_eq!(["+007", "-0", "-010"].map(|text| read(text).unwrap()), ["7", "0", "-10"]);
        assert_eq!(["", "-", "+-1", "1.0", " 1"].map(read), [None, None, None, None, None]);
    }
}
