//! Look-up in the block of headers of a message: a status line, then one `Name: value` per line.

use crate::base::scan::find_byte;

/// The largest block that a stream stores.
pub(crate) const HEADERS_MAX: usize = 65_535;

/// Value of a field: that of the first one with exactly this name.
pub(crate) fn header_value<'a>(headers: &'a [u8], name: &str) -> Option<&'a [u8]> {
    header_fields(headers).find(|(known, _)| *known == name.as_bytes()).map(|(_, value)| value)
}

/// Names and values, in order.
#[inline]
pub(crate) fn header_fields(headers: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let behind_status = || headers.get(find_byte(headers, 0, b'\n') + 1..).unwrap_or_default();
    let mut rest = headers.strip_prefix(b"NATS/1.0\r\n").unwrap_or_else(behind_status);
    std::iter::from_fn(move || {
        while rest != b"\r\n" {
            let (line, after) = rest.split_at(find_byte(rest, 0, b'\n'));
            rest = after.get(1..)?;
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            if let (name, [_colon, value @ ..]) = line.split_at(find_byte(line, 0, b':')) {
                let blanks = value.iter().take_while(|byte| **byte == b' ').count();
                return Some((name, &value[blanks..]));
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn fields_are_the_whole_lines_with_a_colon(text in "(NATS/1\\.0\r\n)?([ab: \r]{0,20}\r?\n?){0,5}(\r\n)?") {
            let lines = text.split_inclusive('\n').skip(1).filter_map(|line| line.strip_suffix('\n'));
            let fields = lines.filter_map(|line| line.strip_suffix('\r').unwrap_or(line).split_once(':'));
            let fields = fields.map(|(name, value)| (name.as_bytes(), value.trim_start_matches(' ').as_bytes()));
            prop_assert!(super::header_fields(text.as_bytes()).eq(fields));
        }
    }
}
