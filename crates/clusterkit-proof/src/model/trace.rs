//! Traces of violations, shortened by removing unnecessary steps.

use std::fmt;

use super::heal::Healing;
use super::rules::Invariant;
use super::state::{ModelState, Setting, Verdict};
use super::step::{Outcome, Step};
use super::transcript;
use super::walk::Walker;

/// The steps from the initial state to the violation of an invariant.
#[derive(Debug, Clone)]
pub struct Trace {
    invariant: Invariant,
    setting: Setting,
    steps: Vec<Step>,
    healing: Option<Healing>,
}

impl Trace {
    /// Repeats run `run` of `seed`, and returns a shortened trace of its violation.
    pub(crate) fn of_run(walker: &mut Walker, seed: u64, run: u64) -> Option<Self> {
        let mut steps = Vec::new();
        let ending = walker.run(seed, run, Some(&mut steps));
        let setting = walker.world.setting;
        let healing = ending.healing;
        let trace = Self { invariant: ending.broken?, setting, steps, healing };
        Some(trace.shortened())
    }

    /// Returns the violated invariant.
    #[must_use]
    pub fn invariant(&self) -> Invariant {
        self.invariant
    }

    /// Returns the number of steps.
    #[must_use]
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns true if the initial state already violates the invariant.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Removes smaller and smaller groups of steps, as long as the same invariant is still violated.
    fn shortened(mut self) -> Self {
        let mut piece = (self.steps.len() / 2).max(1);
        loop {
            let before = self.steps.len();
            self.without_pieces(piece);
            if self.steps.len() == before && piece == 1 {
                return self;
            }
            piece = (piece / 2).max(1);
        }
    }

    fn without_pieces(&mut self, piece: usize) {
        let mut end = self.steps.len();
        while end > 0 {
            let start = end.saturating_sub(piece);
            let mut rest = self.steps.clone();
            rest.drain(start..end);
            if let Some(steps) = self.replay(&rest) {
                self.steps = steps;
            }
            end = start.min(self.steps.len());
        }
    }

    /// Executes those of `steps` that are possible. Returns them if the same invariant is violated.
    fn replay(&self, steps: &[Step]) -> Option<Vec<Step>> {
        let mut world = ModelState::new(self.setting);
        let mut taken = Vec::new();
        world.check();
        for step in steps {
            if world.verdict != Verdict::Fine {
                break;
            }
            let held = world.in_flight.find(&step.message).map(|at| world.in_flight.all()[at]);
            let message = held.filter(|_| step.action.carries_message()).unwrap_or(step.message);
            if world.take_step(step) != Outcome::Refused {
                taken.push(Step { message, ..*step });
            }
        }
        if let Some(healing) = self.healing.filter(|_| world.verdict == Verdict::Fine)
            && !healing.run(&mut world)
        {
            world.fail(Invariant::I15);
        }
        (world.verdict == Verdict::Broken(self.invariant)).then_some(taken)
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?} breaks after {} steps", self.invariant, self.steps.len())?;
        transcript::write_setting(&self.setting, f)?;
        for (number, step) in self.steps.iter().enumerate() {
            writeln!(f, "{:4}. {step}", number + 1)?;
        }
        self.healing
            .filter(|_| self.invariant == Invariant::I15)
            .map_or(Ok(()), |healing| transcript::write_healing(healing, f))
    }
}
