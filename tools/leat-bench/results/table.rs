//! The figures of a run, as Markdown or JSON: a row for each figure and a column for each server.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use super::report::number;
use super::stats::Spread;
use crate::failure::Failure;

/// One figure of one server.
#[derive(Clone)]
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
    scenarios: Vec<Scenario>,
}

/// What one server has yielded in a scenario.
#[derive(Default)]
pub(crate) struct Column {
    /// A figure that has been measured in several rounds is shown as their median.
    pub(crate) rows: Vec<Row>,
    /// Why further rows are missing.
    pub(crate) failure: Option<Failure>,
}

struct Scenario {
    name: String,
    /// One for each server.
    columns: Vec<Column>,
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

    fn is_like(&self, other: &Row) -> bool {
        (&self.work, self.figure) == (&other.work, other.figure)
    }
}

impl Table {
    pub(crate) fn new(servers: Vec<String>) -> Table {
        Table { servers, scenarios: Vec::new() }
    }

    /// Adds the rows of a scenario, which come server by server.
    pub(crate) fn add(&mut self, scenario: &str, columns: Vec<Vec<Row>>) {
        self.add_columns(scenario, columns.into_iter().map(|rows| Column { rows, failure: None }).collect());
    }

    /// The same where servers may have failed, or lack some figures.
    pub(crate) fn add_columns(&mut self, scenario: &str, columns: Vec<Column>) {
        assert_eq!(columns.len(), self.servers.len());
        self.scenarios.push(Scenario { name: scenario.to_owned(), columns });
    }

    /// Prints it, unless it is empty.
    pub(crate) fn print(&self, as_json: bool) {
        match self.scenarios.is_empty() {
            true => {}
            false if as_json => println!("{:#}", self.as_json()),
            false => print!("{self}"),
        }
    }

    fn as_json(&self) -> Value {
        let mut lines = Vec::new();
        for scenario in &self.scenarios {
            for heading @ Row { work, figure, unit, .. } in scenario.headings() {
                let cells = scenario.cells(heading);
                let value = |row: &Row| json!({"value": row.value, "is_lower_bound": row.is_lower_bound});
                let (values, ratios) = (Vec::from_iter(cells.iter().map(|it| it.as_ref().map(value))), ratios(&cells));
                lines.push(json!({
                    "scenario": scenario.name, "work": work, "figure": figure, "unit": unit, "values": values,
                    "ratio": ratios.first(), "ratios": ratios,
                }));
            }
        }
        let failures = self.failures().map(
            |(scenario, server, failure)| json!({"scenario": scenario, "server": server, "reason": failure.to_string()}),
        );
        json!({"servers": self.servers, "rows": lines, "failures": Value::from_iter(failures)})
    }

    /// Each with its scenario and its server.
    fn failures(&self) -> impl Iterator<Item = (&String, &String, &Failure)> {
        self.scenarios.iter().flat_map(|Scenario { name, columns }| {
            let all = self.servers.iter().zip(columns);
            all.filter_map(move |(server, column)| Some((name, server, column.failure.as_ref()?)))
        })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| Work | Figure | {} |", self.servers.join(" | "))?;
        match &self.servers[1..] {
            [_] => write!(f, " Ratio |")?,
            peers => peers.iter().try_for_each(|peer| write!(f, " Ratio to {peer} |"))?,
        }
        writeln!(f, "\n|---|---|{}", "--:|".repeat(2 * self.servers.len() - 1))?;
        self.scenarios.iter().try_for_each(|scenario| write!(f, "{scenario}"))?;
        for (scenario, server, failure) in self.failures() {
            writeln!(f, "\n**{scenario}** has failed on {server}: {failure}")?;
        }
        Ok(())
    }
}

impl Scenario {
    /// One row for each figure that any server has.
    fn headings(&self) -> Vec<&Row> {
        let mut headings: Vec<&Row> = Vec::new();
        for column in &self.columns {
            // A figure that the servers before have lacked comes behind its predecessor.
            let mut next = 0;
            for row in &column.rows {
                next = 1 + headings.iter().position(|heading| heading.is_like(row)).unwrap_or_else(|| {
                    headings.insert(next, row);
                    next
                });
            }
        }
        headings
    }

    /// That figure of each server.
    fn cells(&self, heading: &Row) -> Vec<Option<Row>> {
        let median = |column: &Column| {
            let rounds = || column.rows.iter().filter(|row| row.is_like(heading));
            let value = Spread::of(&Vec::from_iter(rounds().map(|row| row.value)))?.median;
            Some(Row { value, is_lower_bound: rounds().any(|row| row.is_lower_bound), ..heading.clone() })
        };
        self.columns.iter().map(median).collect()
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut last = None;
        for heading @ Row { work, figure, unit, .. } in self.headings() {
            match last.replace(work) {
                Some(last) if last == work => write!(f, "| |")?,
                Some(_) => write!(f, "| {work} |")?,
                None => write!(f, "| **{}**: {work} |", self.name)?,
            }
            write!(f, " {figure}, {unit} |")?;
            let cells = self.cells(heading);
            for (cell, column) in cells.iter().zip(&self.columns) {
                match cell {
                    Some(row) => write!(f, " {}{} |", if row.is_lower_bound { "> " } else { "" }, number(row.value))?,
                    None if column.failure.is_some() => write!(f, " failed |")?,
                    None => write!(f, " – |")?,
                }
            }
            for ratio in ratios(&cells) {
                match ratio {
                    Some(ratio) => write!(f, " {} × |", number(ratio))?,
                    None => write!(f, " – |")?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// The first server's figure divided by that of each peer, where that means something.
fn ratios(cells: &[Option<Row>]) -> Vec<Option<f64>> {
    let exact = |cell: &Option<Row>| cell.as_ref().filter(|row| !row.is_lower_bound).map(|row| row.value);
    cells[1..].iter().map(|peer| Some(exact(&cells[0])? / exact(peer).filter(|value| *value > 0.0)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_give_medians_and_a_failed_peer_keeps_its_earlier_figures() {
        let row = |work, value| Row::new(work, "time", "ms", value);
        let column =
            |rows: &[Row], failure: Option<&str>| Column { rows: rows.into(), failure: failure.map(Failure::new) };
        let mut table = Table::new(["a", "b", "c"].map(String::from).into());
        let columns = vec![
            column(&[row("set", 1.0), row("read", 8.0), row("set", 3.0), row("read", 8.0)], None),
            column(&[row("set", 4.0)], Some("closed")),
            column(&[row("read", 2.0)], None),
        ];
        table.add_columns("kept", columns);
        let expected = "| Work | Figure | a | b | c | Ratio to b | Ratio to c |\n\
            |---|---|--:|--:|--:|--:|--:|\n\
            | **kept**: set | time, ms | 2.00 | 4.00 | – | 0.500 × | – |\n\
            | read | time, ms | 8.00 | failed | 2.00 | – | 4.00 × |\n\
            \n**kept** has failed on b: closed\n";
        assert_eq!(table.to_string(), expected);
    }
}
