//! The reply subjects of deliveries. Each differs from the one before in a few digits, and only those are written.

/// Deliveries, stream sequence, consumer sequence, time, and messages pending.
type Numbers = [u64; 5];

/// The last reply subject: a head, and numbers with dots between them.
#[derive(Debug, Default)]
pub(super) struct ReplyTemplate {
    text: Vec<u8>,
    head_bytes: usize,
    /// Each number, and where its digits begin and end.
    fields: [(u64, usize, usize); 5],
}

impl ReplyTemplate {
    pub(super) fn set_head(&mut self, head: &[u8]) {
        if self.text[..self.head_bytes] != *head {
            head.clone_into(&mut self.text);
            self.head_bytes = head.len();
        }
    }

    /// The subject with these numbers.
    #[inline]
    pub(super) fn with(&mut self, numbers: Numbers) -> &[u8] {
        let is_patched = self.text.len() > self.head_bytes
            && self.fields.iter_mut().zip(&numbers).all(|((old, start, end), &new)| {
                *old == new || patch(&mut self.text[*start..*end], std::mem::replace(old, new), new)
            });
        if !is_patched {
            self.write(numbers);
        }
        &self.text
    }

    fn write(&mut self, numbers: Numbers) {
        self.text.truncate(self.head_bytes);
        for (field, number) in self.fields.iter_mut().zip(numbers) {
            let start = self.text.len();
            self.text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            *field = (number, start, self.text.len());
            self.text.push(b'.');
        }
        self.text.pop();
    }
}

/// Turns the digits of `old` into those of `new`. Returns `false`, with the digits spoilt, if their counts differ.
#[inline(always)]
fn patch(digits: &mut [u8], mut old: u64, mut new: u64) -> bool {
    if let Some(last) = digits.last_mut()
        && (new.checked_sub(old) == Some(1) && *last < b'9' || old.checked_sub(new) == Some(1) && *last > b'0')
    {
        *last = last.wrapping_add(new.wrapping_sub(old) as u8);
        return true;
    }
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (new % 10) as u8;
        (old, new) = (old / 10, new / 10);
        if old == new || new == 0 {
            break;
        }
    }
    old == new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patched_subject_equals_a_formatted_one() {
        let (mut rng, mut template, mut numbers) = (fastrand::Rng::with_seed(1), ReplyTemplate::default(), [0_u64; 5]);
        for round in 0..20_000 {
            let number = &mut numbers[rng.usize(..5)];
            *number = match rng.u8(..8) {
                0 => rng.u64(..) >> rng.u32(..64),
                1 => 10_u64.pow(rng.u32(..20)),
                _ => number.wrapping_add_signed(rng.i64(-2..=2)),
            };
            let head = format!("$JS.ACK.S.{}.", round / 100);
            template.set_head(head.as_bytes());
            assert_eq!(template.with(numbers), (head + &numbers.map(|it| it.to_string()).join(".")).as_bytes());
        }
    }
}
