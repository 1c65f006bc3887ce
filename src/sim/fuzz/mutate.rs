//! Mutations of scripts: extreme values, and lines, JSON fields and headers of other scripts.

use std::ops::Range;

use fastrand::Rng;

const ODD_WORDS: &[&str] = &[
    "",
    "*",
    ">",
    ".",
    "a.>.b",
    "a..b",
    "@",
    "<20>",
    "<00>",
    "<FF>",
    "<>",
    "\\r\\n",
    "\\u0000",
    "é",
    "null",
    "true",
    "false",
    "{}",
    "[]",
    "1e308",
    "0.5",
    "<255*a>",
    "<256*a>",
    "<4000*a>",
    "<64490*a>",
    "<65536*a>",
    "<20000*a.>a",
];
/// Years at the ends of nanosecond time, hours and seconds at the end of a duration, and the simulators' start.
const ODD_NUMBERS: &[i128] = &[1677, 1969, 2262, 9999, 2_562_047, 9_223_372_036, 1_700_000_000_000_000_000];

pub(super) fn mutate(script: &str, corpus: &[String], rng: &mut Rng) -> String {
    let mut lines: Vec<String> = script.split('\n').map(str::to_owned).collect();
    for _ in 0..1 << rng.u8(..4) {
        let (index, other) = (rng.usize(..lines.len()), rng.usize(..lines.len()));
        match rng.u8(..16) {
            0 if lines.len() > 1 => drop(lines.remove(index)),
            1 => lines.insert(index, lines[other].clone()),
            2 => lines.swap(index, other),
            3 | 4 => lines.insert(index + 1, any_line(corpus, rng).to_owned()),
            _ => {
                // A line in the same role is the likeliest to have fields that fit.
                let shared = |line: &&str| line.bytes().zip(lines[index].bytes()).take_while(|(a, b)| a == b).count();
                let donor = (0..6).map(|_| any_line(corpus, rng)).max_by_key(shared).unwrap_or_default();
                if let Some((range, text)) = (0..4).find_map(|_| edit(&lines[index], donor, rng)) {
                    lines[index].replace_range(range, &text);
                }
            }
        }
    }
    lines.join("\n")
}

fn any_line<'a>(corpus: &'a [String], rng: &mut Rng) -> &'a str {
    let lines: Vec<&str> = corpus[rng.usize(..corpus.len())].lines().collect();
    rng.choice(lines).unwrap_or_default()
}

/// A part of `line` and its replacement; `None` if the line has no such part as was drawn.
fn edit(line: &str, donor: &str, rng: &mut Rng) -> Option<(Range<usize>, String)> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    Some(match rng.u8(..12) {
        0..5 => (any_run(line, |byte| byte.is_ascii_digit(), rng)?, any_number(rng).to_string()),
        5 | 6 => (any_run(line, is_word, rng)?, (*rng.choice(ODD_WORDS)?).to_owned()),
        7 => (any_run(line, is_word, rng)?, donor[any_run(donor, is_word, rng)?].to_owned()),
        8 | 9 => {
            let at = any_run(line, |byte| byte == b'}', rng)?.start;
            let field = &donor[any_run(donor, |byte| !b"{,}".contains(&byte), rng)?];
            serde_json::from_str::<serde_json::Value>(&format!("{{{field}}}")).ok()?;
            (at..at, format!(",{field}"))
        }
        10 => {
            let at = line.find(" [").or_else(|| line.rfind(' '))? + 1;
            let header = &donor[any_run(donor, |byte| !b"[]".contains(&byte), rng)?];
            header.contains(": ").then(|| (at..at, format!("[{header}] ")))?
        }
        _ => {
            let start = rng.usize(..=line.len());
            let range = start..start + rng.usize(..3);
            line.get(range.clone())?;
            (range, format!("<{:02X}>", rng.u8(..)))
        }
    })
}

/// One of the longest stretches of bytes that `belongs` accepts. It must treat all non-ASCII bytes alike.
fn any_run(line: &str, belongs: impl Fn(u8) -> bool, rng: &mut Rng) -> Option<Range<usize>> {
    let mut end = 0;
    let runs = line.as_bytes().chunk_by(|a, b| belongs(*a) == belongs(*b)).filter_map(|run| {
        end += run.len();
        belongs(run[0]).then_some(end - run.len()..end)
    });
    rng.choice(runs.collect::<Vec<_>>())
}

fn any_number(rng: &mut Rng) -> i128 {
    let size = match rng.u8(..8) {
        0..3 => rng.i128(0..8),
        3 => ODD_NUMBERS[rng.usize(..ODD_NUMBERS.len())],
        4 => 1 << rng.u8(..64),
        _ => (1 << [8, 16, 31, 32, 62, 63, 63, 64][rng.usize(..8)]) - rng.i128(0..4),
    };
    if rng.u8(..8) == 0 { -size } else { size }
}
