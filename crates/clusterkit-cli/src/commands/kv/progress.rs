//! Shows the progress of a transfer on standard error.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clusterkit_api::text::counted;
use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;

use super::super::print;
use crate::cli::Output;
use crate::failure::Result;
use crate::terminal::note;

/// Time between two progress lines if standard error is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// The unit in which progress is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Steps {
    Bytes,
    Partitions,
}

/// The total work of a transfer, and the part that is done, including that of earlier runs.
#[derive(Debug)]
pub(super) struct Plan {
    /// Past participle that describes the transfer, as in `exported`.
    pub(super) verb: &'static str,
    pub(super) steps: Steps,
    pub(super) done: u64,
    /// Total number of steps, if it is known.
    pub(super) total: Option<u64>,
}

/// Shows a progress bar on a terminal, and otherwise a line from time to time. Shows nothing if the output is
/// JSON.
#[derive(Debug)]
pub(super) struct TransferProgress {
    plan: Plan,
    keys: u64,
    bar: ProgressBar,
    output: Output,
    has_lines: bool,
    begun_at: Instant,
    line_at: Instant,
}

impl TransferProgress {
    pub(super) fn new(plan: Plan, output: Output) -> Self {
        let is_wanted = output == Output::Table;
        // A target that is not a terminal is hidden, too.
        let target = if is_wanted { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let template = if plan.total.is_some() { "{wide_bar} {msg}" } else { "{spinner} {msg}" };
        let bar = ProgressBar::with_draw_target(plan.total, target).with_position(plan.done);
        bar.set_style(ProgressStyle::with_template(template).expect("both templates are valid"));
        // The steps of earlier runs must not count for the speed of this run.
        bar.reset_eta();
        let (has_lines, now) = (is_wanted && !io::stderr().is_terminal(), Instant::now());
        Self { plan, keys: 0, bar, output, has_lines, begun_at: now, line_at: now }
    }

    /// Adds `keys` to the number of transferred keys, and sets the total number of completed steps to `done`.
    pub(super) fn advance(&mut self, keys: usize, done: u64) {
        self.keys += keys as u64;
        self.plan.done = self.plan.done.max(done);
        self.bar.set_position(self.plan.done);
        let left = Some(self.bar.eta()).filter(|left| !left.is_zero());
        let text = sentence(&self.plan, self.keys, self.begun_at.elapsed(), left);
        if self.has_lines && self.line_at.elapsed() >= LINE_EVERY {
            self.line_at = Instant::now();
            note(&text);
        }
        self.bar.set_message(text);
    }

    /// Replaces the bar with a summary on standard error, since standard output contains the keys.
    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
        if !self.bar.is_hidden() {
            note(&self.total());
        }
    }

    /// Prints the number of keys to standard output.
    pub(super) fn report(&self) -> Result {
        self.bar.finish_and_clear();
        print(self.output, &json!({ (self.plan.verb): self.keys }), |_| self.total())
    }

    fn total(&self) -> String {
        format!("{} {}", counted(self.keys, "key"), self.plan.verb)
    }
}

fn sentence(plan: &Plan, keys: u64, elapsed: Duration, left: Option<Duration>) -> String {
    let mut text = format!("{} {}", counted(keys, "key"), plan.verb);
    text += &match (plan.steps, plan.total) {
        (Steps::Bytes, Some(total)) => format!(", {} of {}", HumanBytes(plan.done), HumanBytes(total)),
        (Steps::Bytes, None) => format!(", {}", HumanBytes(plan.done)),
        (Steps::Partitions, Some(total)) => format!(", {} of {total} partitions", plan.done),
        (Steps::Partitions, None) => String::new(),
    };
    let seconds = elapsed.as_secs_f64();
    if seconds > 0.0 {
        text += &format!(", {:.0}/s", keys as f64 / seconds);
    }
    if let Some(left) = left {
        text += &format!(", {:#} left", HumanDuration(left));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_shows_only_known_values() {
        let check = |steps, (done, total), left, expect: &str| {
            let plan = Plan { verb: "moved", steps, done, total };
            let left = Some(Duration::from_secs(left)).filter(|left| !left.is_zero());
            assert_eq!(sentence(&plan, 1_200, Duration::from_secs(4), left), expect);
        };
        check(Steps::Partitions, (31, Some(64)), 40, "1200 keys moved, 31 of 64 partitions, 300/s, 40s left");
        check(Steps::Partitions, (31, None), 0, "1200 keys moved, 300/s");
        check(Steps::Bytes, (1 << 20, Some(3 << 20)), 0, "1200 keys moved, 1.00 MiB of 3.00 MiB, 300/s");
        check(Steps::Bytes, (1 << 20, None), 0, "1200 keys moved, 1.00 MiB, 300/s");
    }
}
