//! Text and numbers as a report shows them. What comes from servers and users must stay text on a published page.

/// One line without characters that XML forbids, or that turn the direction of the text around them.
pub(super) fn plain(text: &str) -> String {
    let is_unsafe = |c: char| {
        c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}')
    };
    text.replace(is_unsafe, " ").trim().to_owned()
}

/// Text that Markdown shows as it is, inside a line or a cell of a table.
pub(super) fn markdown(text: &str) -> String {
    let mut escaped = String::new();
    for c in plain(text).chars() {
        if "\\`*_[]<>|&~#$".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    // GitHub makes links of bare addresses.
    escaped.replace("://", "\\://").replace("www.", "www\\.")
}

/// At most so many characters.
pub(super) fn shortened(text: &str, most: usize) -> String {
    if text.chars().count() <= most { text.to_owned() } else { text.chars().take(most - 1).chain(['…']).collect() }
}

/// Leaves out absolute paths, which servers put into their errors.
pub(super) fn without_paths(text: &str) -> String {
    let is_border = |c: char| c.is_whitespace() || "\"'`()=,".contains(c);
    let without = |piece: &str| {
        let word = piece.trim_end_matches(is_border).trim_end_matches(':');
        let is_path = word.starts_with('/') && word.len() > 2;
        if is_path { format!("…{}", &piece[word.len()..]) } else { piece.to_owned() }
    };
    text.split_inclusive(is_border).map(without).collect()
}

/// Three significant digits.
pub(super) fn figure(value: f64) -> String {
    // The 1.0005 keeps 9.996 from becoming 10.00.
    let decimals = if value > 0.0 { (2.0 - (value * 1.0005).log10().floor()).max(0.0) as usize } else { 0 };
    format!("{value:.decimals$}")
}

/// A rate, in thousands or millions.
pub(super) fn rate(value: f64) -> String {
    match value {
        999_500.0.. => format!("{} M", figure(value / 1e6)),
        999.5.. => format!("{} k", figure(value / 1e3)),
        _ => figure(value),
    }
}

/// A time that is given in microseconds.
pub(super) fn time(micros: f64) -> String {
    match micros {
        999_500.0.. => format!("{} s", figure(micros / 1e6)),
        999.5.. => format!("{} ms", figure(micros / 1e3)),
        0.9995.. => format!("{} µs", figure(micros)),
        _ => format!("{} ns", figure(micros * 1e3)),
    }
}

/// What one of the functions above has made of a round number, without the zeros after the point.
pub(super) fn round(text: &str) -> String {
    let (number, unit) = text.split_at(text.find(' ').unwrap_or(text.len()));
    let number = if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number };
    format!("{number}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_digits_and_a_unit() {
        assert_eq!([0.0, 0.04567, 9.996, 171.4].map(figure), ["0", "0.0457", "10.0", "171"]);
        assert_eq!([12.0, 999.6, 189_505.0, 33_374_185.0].map(rate), ["12.0", "1.00 k", "190 k", "33.4 M"]);
        assert_eq!([0.03, 22.56, 2929.0, 2e6].map(time), ["30.0 ns", "22.6 µs", "2.93 ms", "2.00 s"]);
        assert_eq!(["1.00 M", "100 µs", "0.500", "10.0"].map(round), ["1 M", "100 µs", "0.5", "10"]);
    }

    #[test]
    fn markup_stays_text() {
        assert_eq!(markdown("a|b\n<i>[c](http://d)\u{202e}"), r"a\|b \<i\>\[c\](http\://d)");
    }

    #[test]
    fn paths_are_left_out() {
        assert_eq!(without_paths("open /srv/js/1.blk: no space, \"/tmp\""), "open …: no space, \"…\"");
        assert_eq!(without_paths("nats://h:1: request/reply 5 /s"), "nats://h:1: request/reply 5 /s");
    }
}
