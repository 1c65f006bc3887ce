//! The figures of a run, as Markdown or JSON: a row for each figure and a column for each server.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use super::report::number;

/// One figure of one server. Less is better in all of them.
pub(crate) struct Row {
    work: String,
    figure: &'static str,
    unit: &'static str,
    value: f64,
    /// The measurement was given up at this value.
    pub(crate) is_lower_bound: bool,
}

pub(crate) struct Table {
    servers: Vec<String>,
    /// Each has the name of its scenario, and the same row of every server.
    lines: Vec<(String, Vec<Row>)>,
}

impl Row {
    pub(crate) fn new(work: &str, figure: &'static str, unit: &'static str, value: f64) -> Row {
        Row { work: work.to_owned(), figure, unit, value, is_lower_bound: false }
    }

    pub(crate) fn time(work: &str, figure: &'static str, time: Duration) -> Row {
        Row::new(work, figure, "ms", time.as_secs_f64() * 1e3)
    }

    pub(crate) fn bytes(work: &str, figure: &'static str, bytes: u64) -> Row {
        Row::new(work, figure, "MiB", bytes as f64 / f64::from(1 << 20))
    }
}

impl Table {
    pub(crate) fn new(servers: Vec<String>) -> Table {
        Table { servers, lines: Vec::new() }
    }

    /// Adds the rows of a scenario, which come server by server.
    pub(crate) fn add(&mut self, scenario: &str, columns: Vec<Vec<Row>>) {
        let mut columns: Vec<_> = columns.into_iter().map(Vec::into_iter).collect();
        while let Some(rows) = columns.iter_mut().map(Iterator::next).collect::<Option<Vec<Row>>>() {
            assert!(rows.iter().all(|row| (&row.work, row.figure) == (&rows[0].work, rows[0].figure)));
            self.lines.push((scenario.to_owned(), rows));
        }
    }

    /// Prints it, unless it is empty.
    pub(crate) fn print(&self, as_json: bool) {
        match self.lines.is_empty() {
            true => {}
            false if as_json => println!("{:#}", self.as_json()),
            false => print!("{self}"),
        }
    }

    fn as_json(&self) -> Value {
        let lines = self.lines.iter().map(|(scenario, rows)| {
            let values: Vec<_> =
                rows.iter().map(|row| json!({"value": row.value, "is_lower_bound": row.is_lower_bound})).collect();
            let Row { work, figure, unit, .. } = &rows[0];
            json!({
                "scenario": scenario, "work": work, "figure": figure, "unit": unit, "values": values,
                "ratio": ratio(rows),
            })
        });
        json!({"servers": self.servers, "rows": lines.collect::<Vec<_>>()})
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_peer = self.servers.len() > 1;
        writeln!(f, "| Work | Figure | {} |{}", self.servers.join(" | "), if has_peer { " Ratio |" } else { "" })?;
        writeln!(f, "|---|---|{}", "--:|".repeat(self.servers.len() + usize::from(has_peer)))?;
        let mut last = None;
        for (scenario, rows) in &self.lines {
            let Row { work, figure, unit, .. } = &rows[0];
            match last.replace((scenario, work)) {
                Some(last) if last == (scenario, work) => write!(f, "| |")?,
                Some((last, _)) if last == scenario => write!(f, "| {work} |")?,
                _ => write!(f, "| **{scenario}**: {work} |")?,
            }
            write!(f, " {figure}, {unit} |")?;
            for row in rows {
                write!(f, " {}{} |", if row.is_lower_bound { "> " } else { "" }, number(row.value))?;
            }
            match ratio(rows) {
                Some(ratio) => writeln!(f, " {} × |", number(ratio))?,
                None if has_peer => writeln!(f, " – |")?,
                None => writeln!(f)?,
            }
        }
        Ok(())
    }
}

/// The first server's figure divided by the peer's, where that means something.
fn ratio(rows: &[Row]) -> Option<f64> {
    let [own, peer] = rows else { return None };
    (peer.value > 0.0 && !own.is_lower_bound && !peer.is_lower_bound).then(|| own.value / peer.value)
}
