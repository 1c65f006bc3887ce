//! The charts of a report, as SVG.

mod axis;
mod canvas;
mod latency;
mod rows;

use super::Report;

pub(super) const THROUGHPUT: &str = "throughput.svg";
pub(super) const CPU: &str = "cpu.svg";
pub(super) const LATENCY: &str = "latency.svg";

/// The file of each chart, and the chart if the report has rows for it.
pub(super) fn render(report: &Report) -> [(&'static str, Option<String>); 3] {
    [
        (THROUGHPUT, (!report.closed_loops().is_empty()).then(|| rows::throughput(report))),
        (CPU, report.has_cpu_times().then(|| rows::cpu(report))),
        (LATENCY, (!report.open_loops().is_empty()).then(|| latency::chart(report))),
    ]
}
