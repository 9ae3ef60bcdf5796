//! The result of a run, as text or JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::faults::FaultKind;

/// The verdict on a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// The machine does not support the fault; nothing was tested.
    Skipped,
    Passed,
    /// The run is not meaningful: there were too few writes, or the test suite itself failed.
    Invalid,
    Failed,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Skipped => "SKIPPED",
            Self::Passed => "passed",
            Self::Invalid => "INVALID",
            Self::Failed => "FAILED",
        })
    }
}

/// The figures of a run with one kind of fault.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Report {
    pub(crate) fault: FaultKind,
    pub(crate) verdict: Verdict,
    pub(crate) seed: u64,
    pub(crate) nodes: u32,
    /// Number of faults injected.
    pub(crate) fault_count: u32,
    /// Duration of the load, in seconds.
    pub(crate) seconds: f64,
    /// Number of acknowledged writes, to registers, keys and counters.
    pub(crate) writes: u64,
    pub(crate) writes_per_second: f64,
    /// Number of acknowledged writes of the ledger, all of which were looked up in the end.
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Number of writes that took effect although the client received an error which says that they had
    /// not.
    pub(crate) written_though_refused: u64,
    /// Number of keys with a value that no client has written.
    pub(crate) wrong: u64,
    /// Number of operations in the histories with a known outcome.
    pub(crate) operations: u64,
    /// Number of these operations that were reads sent directly to a leader and not forwarded.
    pub(crate) direct: u64,
    pub(crate) registers: u64,
    /// Number of keys of the ledger that were read correctly from a node's own replica.
    pub(crate) copies: u64,
    /// True if the history of every register is linearizable.
    pub(crate) linearizable: bool,
    /// Longest time without an acknowledged write in a partition before the first fault, in seconds. This
    /// part is caused by the machine.
    pub(crate) quiet_gap: f64,
    /// The same, during the faults.
    pub(crate) longest_gap: f64,
    /// The same, for each variant of the fault, if there are several.
    pub(crate) gaps: BTreeMap<&'static str, f64>,
    /// Time until the cluster had recovered in the end, in seconds.
    pub(crate) healed_seconds: f64,
    /// CPU usage of the busiest node after the load has ended, in percent of a core.
    pub(crate) idle_percent: f64,
    pub(crate) findings: u64,
    /// Violations, reasons for an invalid or skipped run, and remarks.
    pub(crate) notes: Vec<String>,
}

impl Report {
    pub(crate) fn new(fault: FaultKind, seed: u64, nodes: u32) -> Self {
        Self {
            fault,
            verdict: Verdict::Invalid,
            seed,
            nodes,
            fault_count: 0,
            seconds: 0.0,
            writes: 0,
            writes_per_second: 0.0,
            acknowledged: 0,
            refused: 0,
            unknown: 0,
            lost: 0,
            duplicated: 0,
            written_though_refused: 0,
            wrong: 0,
            operations: 0,
            direct: 0,
            registers: 0,
            copies: 0,
            linearizable: false,
            quiet_gap: 0.0,
            longest_gap: 0.0,
            gaps: BTreeMap::new(),
            healed_seconds: 0.0,
            idle_percent: 0.0,
            findings: 0,
            notes: Vec::new(),
        }
    }

    /// Notes the longest time without an acknowledged write in a partition after a fault, and its variant.
    pub(crate) fn note_gap(&mut self, shape: Option<&'static str>, gap: f64) {
        self.longest_gap = self.longest_gap.max(gap);
        if let Some(shape) = shape {
            let longest = self.gaps.entry(shape).or_default();
            *longest = longest.max(gap);
        }
    }

    /// Sets the verdict to `verdict` if that is worse, and adds a note.
    pub(crate) fn set_worse_verdict(&mut self, verdict: Verdict, note: impl Into<String>) {
        self.verdict = self.verdict.max(verdict);
        self.findings += u64::from(verdict == Verdict::Failed);
        self.notes.push(note.into());
    }
}

/// Totals of several runs with the same kind of fault.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Total {
    fault_count: u32,
    acknowledged: u64,
    findings: u64,
}

impl Total {
    pub(crate) fn add(&mut self, report: &Report) {
        self.fault_count += report.fault_count;
        self.acknowledged += report.acknowledged;
        self.findings += report.findings;
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fault_count, acknowledged, findings } = self;
        write!(
            f,
            "{acknowledged} writes of ledgers checked, {findings} violations; faults injected: {fault_count}"
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fault, verdict, fault_count, nodes, seed, .. } = self;
        if *verdict == Verdict::Skipped {
            return write!(f, "{fault}: {verdict}: {}", self.notes.join("; "));
        }
        writeln!(f, "{fault}: {verdict}: injected {fault_count} times, {nodes} nodes, seed {seed}")?;
        writeln!(
            f,
            "  {} writes acknowledged in {:.0} s, {:.0} per second; {} refused, {} unknown",
            self.writes, self.seconds, self.writes_per_second, self.refused, self.unknown
        )?;
        writeln!(
            f,
            "  ledger: {} acknowledged; {} lost, {} duplicated, {} written though refused, {} wrong values",
            self.acknowledged, self.lost, self.duplicated, self.written_though_refused, self.wrong
        )?;
        let linearizable = if self.linearizable { "linearizable" } else { "NOT proven linearizable" };
        writeln!(
            f,
            "  histories: {} operations on {} registers, {linearizable}; {} direct reads from leaders",
            self.operations, self.registers, self.direct
        )?;
        if self.copies > 0 {
            writeln!(f, "  replicas: {} keys read correctly from each node's own replicas", self.copies)?;
        }
        write!(
            f,
            "  longest write gap {:.2} s, before the first fault {:.2} s",
            self.longest_gap, self.quiet_gap
        )?;
        self.gaps.iter().try_for_each(|(shape, gap)| write!(f, "; {shape} {gap:.2} s"))?;
        let (healed, idle) = (self.healed_seconds, self.idle_percent);
        write!(f, "\n  recovered after {healed:.1} s, CPU usage without load {idle:.1} % of a core")?;
        self.notes.iter().try_for_each(|note| write!(f, "\n  {note}"))
    }
}
