//! Look-up in the block of headers of a message: a status line, then one `Name: value` per line.

/// Value of a field: that of the first one with exactly this name.
pub(crate) fn header_value<'a>(headers: &'a [u8], name: &str) -> Option<&'a [u8]> {
    header_fields(headers).find(|(known, _)| *known == name.as_bytes()).map(|(_, value)| value)
}

/// Names and values, in order.
pub(crate) fn header_fields(headers: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = headers;
    let lines = std::iter::from_fn(move || {
        let end = memchr::memchr(b'\n', rest)? + 1;
        let line;
        (line, rest) = rest.split_at(end);
        Some(&line[..end - 1])
    });
    lines.skip(1).filter_map(|line| {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let at = memchr::memchr(b':', line)?;
        let value = &line[at + 1..];
        let begin = value.iter().position(|byte| *byte != b' ').unwrap_or(value.len());
        Some((&line[..at], &value[begin..]))
    })
}
