//! Prints the results of a benchmark as tables or as JSON.

use clusterkit_bulk::bench::Report;

use crate::cli::Output;
use crate::commands::table::{columns, or_dash, row};
use crate::failure::{Failure, Result};
use crate::terminal;

const HEAD: [&str; 9] = ["OP", "CLIENTS", "OPS/S", "P50", "P99", "P99.9", "MAX", "ERRORS", "MISSED"];

const HEAD_OF_JOBS: [&str; 9] =
    ["OP", "BATCH", "CLIENTS", "JOBS/S", "P50", "P99", "ERRORS", "CPU/JOB", "MEMORY/NODE"];

/// Prints the results.
///
/// Fails if no request succeeded, or if one was denied.
pub(super) fn print(reports: &[Report], output: Output) -> Result {
    terminal::print(&match output {
        Output::Json => reports.iter().map(Report::json).collect::<Vec<_>>().join("\n"),
        Output::Table => {
            let has_jobs = reports.iter().any(|report| report.jobs.is_some());
            let shares = reports.iter().filter_map(|report| {
                let percent = report.share_of_plain? * 100.0;
                Some(format!("{}: {percent:.0} % of the throughput without TLS and tokens\n", report.op))
            });
            let table = columns(if has_jobs { HEAD_OF_JOBS } else { HEAD }, reports.iter().map(report_row));
            table + &shares.collect::<String>()
        }
    })?;
    if let Some(denial) = reports.iter().find_map(|report| report.denial.clone()) {
        return Err(Failure::Load(denial));
    }
    if reports.iter().any(|report| report.keys > 0) {
        return Ok(());
    }
    let error = reports.iter().find_map(|report| report.first_error.clone());
    Err(error.map_or(Failure::NothingMeasured, Failure::Load))
}

fn report_row(report: &Report) -> [String; 9] {
    let Report { op, clients, errors, missed, .. } = report;
    let [p50, p99, p999, max] =
        [0.5, 0.99, 0.999, 1.0].map(|part| format!("{} us", report.latencies.value_at_quantile(part)));
    let Some(jobs) = report.jobs else {
        return row([op, clients, &report.ops_per_s(), &p50, &p99, &p999, &max, errors, missed]);
    };
    let cpu = or_dash(report.cpu_us_per_job().map(|cpu| format!("{cpu} us")));
    let memory = or_dash(report.node_memory_mib().map(|memory| format!("{memory} MiB")));
    row([op, &jobs.batch, clients, &report.ops_per_s(), &p50, &p99, errors, &cpu, &memory])
}
