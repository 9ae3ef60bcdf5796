//! A shortest history that has no valid order, and its display as a chart.

use std::collections::BTreeMap;
use std::fmt;

use super::history::{History, HistoryError, Key, Operation, Outcome, Timestamp};
use super::schedule::Entry;
use super::shorten::ShortenedHistory;

/// Operations of one object that no order explains.
///
/// [`Display`](fmt::Display) draws them as a chart. Time runs to the right and is not to scale: the chart
/// shows which operations had returned before others were invoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counterexample<I, O> {
    specification: &'static str,
    key: Key,
    count: usize,
    rows: Vec<Row<I, O>>,
    is_minimal: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Row<I, O> {
    operation: Operation<I, O>,
    /// True if the outcome of this operation doesn't matter for the counterexample.
    is_loose: bool,
}

impl<I: Clone, O: Clone> Counterexample<I, O> {
    /// Creates a counterexample from the remaining operations of an object that had `count` operations.
    pub(super) fn new(specification: &'static str, count: usize, short: &ShortenedHistory<'_, I, O>) -> Self {
        let row = |entry: &Entry<'_, I, O>| Row {
            operation: entry.operation.clone(),
            is_loose: entry.result.is_none(),
        };
        let rows: Vec<_> = short.entries.iter().map(row).collect();
        let key = rows.first().expect("a history without operations has an order").operation.key;
        Self { specification, key, count, rows, is_minimal: short.is_minimal }
    }

    /// Returns the operations as a history that has no order either, to be stored and checked again.
    /// Operations that are only possible explanations have an unknown outcome in it.
    ///
    /// # Errors
    ///
    /// Does not fail if the operations come from one history.
    pub fn history(&self) -> Result<History<I, O>, HistoryError> {
        let loosened = self.rows.iter().map(|row| match row.is_loose {
            true => Operation { outcome: Outcome::Unknown, ..row.operation.clone() },
            false => row.operation.clone(),
        });
        History::new(loosened.collect())
    }
}

impl<I, O> Counterexample<I, O> {
    /// Returns the object.
    #[must_use]
    pub fn key(&self) -> Key {
        self.key
    }

    /// Returns true if there is an order as soon as the outcome of any known operation is treated as unknown.
    /// Otherwise there were not enough steps for shortening.
    #[must_use]
    pub fn is_minimal(&self) -> bool {
        self.is_minimal
    }

    /// Returns the operations whose outcomes contradict each other, in the order of their invocations.
    pub fn contradiction(&self) -> impl Iterator<Item = &Operation<I, O>> {
        self.rows.iter().filter(|row| !row.is_loose).map(|row| &row.operation)
    }
}

impl<I: fmt::Display, O: fmt::Display> fmt::Display for Counterexample<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { specification, key, count, rows, is_minimal } = self;
        let reach =
            if *is_minimal { "none of which can be left out" } else { "some of which may be unnecessary" };
        let shown = rows.len();
        writeln!(
            f,
            "{specification} {key} is not linearizable: no order explains these operations, {reach}"
        )?;
        writeln!(
            f,
            "({shown} of {count}; |--| from invocation to return, |~~> at any later time, or never)"
        )?;
        let lines = lines(rows);
        let width =
            |of: fn(&Line) -> &String| lines.iter().map(|line| of(line).chars().count()).max().unwrap_or(0);
        let (who, what, when) = (width(|line| &line.who), width(|line| &line.what), width(|line| &line.when));
        for line in &lines {
            let Line { who: process, what: label, when: times, .. } = line;
            writeln!(f, "  {process:who$}  {label:what$}  {times:when$}  {}", line.bar)?;
        }
        Ok(())
    }
}

/// A line of the chart.
struct Line {
    who: String,
    what: String,
    when: String,
    bar: String,
}

/// Returns the lines of the chart: one for each operation that has to be explained, and one for each group of
/// equal loose operations.
fn lines<I: fmt::Display, O: fmt::Display>(rows: &[Row<I, O>]) -> Vec<Line> {
    let columns = Columns::new(rows);
    let mut alike: BTreeMap<String, Vec<&Row<I, O>>> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.is_loose) {
        alike.entry(label(row)).or_default().push(row);
    }
    let mut lines: Vec<(Timestamp, Line)> = Vec::new();
    for row in rows.iter().filter(|row| !row.is_loose) {
        lines.push((row.operation.invoked, line(row, &columns)));
    }
    for (what, rows) in alike {
        lines.push((rows[0].operation.invoked, loose_line(what, &rows, &columns)));
    }
    lines.sort_by_key(|(invoked, _)| *invoked);
    lines.into_iter().map(|(_, line)| line).collect()
}

fn line<I: fmt::Display, O: fmt::Display>(row: &Row<I, O>, columns: &Columns) -> Line {
    let Operation { process, invoked, .. } = &row.operation;
    let (when, bar) = match row.operation.returned() {
        Some(returned) => (format!("{}..{}", invoked.0, returned.0), columns.closed(*invoked, returned)),
        None => (format!("{}..", invoked.0), columns.open(*invoked)),
    };
    Line { who: process.to_string(), what: label(row), when, bar }
}

fn loose_line<I: fmt::Display, O: fmt::Display>(
    what: String,
    alike: &[&Row<I, O>],
    columns: &Columns,
) -> Line {
    let first = alike[0];
    let Operation { process, invoked, .. } = &first.operation;
    let (who, what) = match alike.len() {
        1 => (process.to_string(), what),
        count => (format!("{process}.."), format!("{count} x {what}")),
    };
    Line { who, what, when: format!("{}..", invoked.0), bar: columns.open(*invoked) }
}

fn label<I: fmt::Display, O: fmt::Display>(row: &Row<I, O>) -> String {
    let input = &row.operation.input;
    match &row.operation.outcome {
        Outcome::Known { output, .. } if row.is_loose => format!("({input} -> {output})"),
        Outcome::Known { output, .. } => format!("{input} -> {output}"),
        Outcome::Failed { .. } => format!("{input} -> failed"),
        Outcome::Unknown => format!("{input} -> unknown"),
    }
}

/// Columns of the chart: one for each group of invocations without a return in between, and one for each
/// group of returns without an invocation in between.
struct Columns {
    invoked: BTreeMap<Timestamp, usize>,
    returned: BTreeMap<Timestamp, usize>,
    end: usize,
}

impl Columns {
    fn new<I, O>(rows: &[Row<I, O>]) -> Self {
        let invoked = rows.iter().map(|row| (row.operation.invoked, false));
        let required = rows.iter().filter(|row| !row.is_loose);
        let returned = required.filter_map(|row| Some((row.operation.returned()?, true)));
        let mut events: Vec<(Timestamp, bool)> = invoked.chain(returned).collect();
        events.sort_unstable();
        let mut columns = Self { invoked: BTreeMap::new(), returned: BTreeMap::new(), end: 0 };
        let mut last = false;
        for (moment, is_return) in events {
            columns.end += usize::from(is_return != last) * 2;
            last = is_return;
            let side = if is_return { &mut columns.returned } else { &mut columns.invoked };
            side.insert(moment, columns.end);
        }
        columns
    }

    fn closed(&self, invoked: Timestamp, returned: Timestamp) -> String {
        let (start, end) = (self.invoked[&invoked], self.returned[&returned]);
        format!("{}|{}|", " ".repeat(start), "-".repeat(end - start - 1))
    }

    fn open(&self, invoked: Timestamp) -> String {
        let start = self.invoked[&invoked];
        format!("{}|{}>", " ".repeat(start), "~".repeat(self.end - start + 1))
    }
}
