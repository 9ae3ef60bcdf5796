//! Searches for an order of operations that explains their outputs.

use std::collections::{HashMap, VecDeque};

use super::bits::Bits;
use super::limits::STEPS_MAX;
use super::schedule::{Entry, Level, Optional, Required, Schedule, prune};
use super::specification::Specification;

/// Result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchOutcome {
    /// There is an order.
    Ordered,
    /// There is no order, not even of the operations that were invoked before this entry returned.
    Stuck { entry: usize },
    /// The search exceeded the maximum number of steps. It did not get past the return of this entry.
    Undecided { entry: usize },
}

/// Result of a search, and its cost.
#[derive(Debug)]
pub(super) struct SearchResult<'a, I, O> {
    pub(super) finding: SearchOutcome,
    /// The entries that matter. The indexes in `finding` refer to them.
    pub(super) entries: Vec<Entry<'a, I, O>>,
    pub(super) steps: u64,
}

/// Searches for an order of `entries`, which must be in the order of their invocations. Takes about
/// `steps_max` steps at most.
///
/// A step is one call of the specification, or one comparison with a known configuration.
pub(super) fn examine<'a, S: Specification>(
    specification: &S,
    mut entries: Vec<Entry<'a, S::Input, S::Output>>,
    steps_max: u64,
) -> SearchResult<'a, S::Input, S::Output> {
    let foreseeing = prune(specification, &mut entries);
    let schedule = Schedule::new(&foreseeing, &entries);
    let mut search = Search::new(&foreseeing, &schedule);
    let finding = search.run(steps_max.min(STEPS_MAX));
    let steps = search.steps;
    SearchResult { finding, entries, steps }
}

/// The effects so far, as far as later operations depend on them.
#[derive(Debug, Clone, Default)]
struct Configuration {
    /// Number of the state.
    state: u32,
    /// Slots of the required operations that have taken effect, but have not returned.
    effective: Bits,
    /// Numbers of the optional operations that have taken effect.
    spent: Bits,
}

/// The configurations of a level. Those with the fewest effects come first.
#[derive(Debug)]
struct Frame {
    level: usize,
    /// Configurations that are not examined yet.
    waiting: VecDeque<Configuration>,
    /// Configurations that are examined, but not extended yet. If there is an order, most of them never are.
    visited: VecDeque<Configuration>,
}

/// Identifies similar configurations, which differ only in the optional operations that they have used.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Place {
    level: usize,
    state: u32,
    effective: Bits,
}

struct Search<'a, S: Specification> {
    specification: &'a S,
    schedule: &'a Schedule<'a, S::Input, S::Output>,
    states: States<S::State>,
    stack: Vec<Frame>,
    /// Optional operations that the known configurations have used. Configurations that have used more than a
    /// similar one are left out.
    seen: HashMap<Place, Vec<Bits>>,
    /// The last level that a configuration has reached.
    deepest: usize,
    steps: u64,
}

impl<'a, S: Specification> Search<'a, S> {
    fn new(specification: &'a S, schedule: &'a Schedule<'a, S::Input, S::Output>) -> Self {
        Self {
            specification,
            schedule,
            states: States::new(specification.initial()),
            stack: Vec::new(),
            seen: HashMap::new(),
            deepest: 0,
            steps: 0,
        }
    }

    /// Searches the levels depth first, so that an existing order is found quickly. Searches the
    /// configurations of a level breadth first, so that those that have used fewer operations come before
    /// those that they make redundant.
    fn run(&mut self, steps_max: u64) -> SearchOutcome {
        self.push(0, Configuration::default());
        while let Some(frame) = self.stack.last_mut() {
            let level = frame.level;
            if level == self.schedule.levels.len() {
                return SearchOutcome::Ordered;
            }
            if self.steps >= steps_max {
                return SearchOutcome::Undecided { entry: self.deepest_entry() };
            }
            if let Some(configuration) = frame.waiting.pop_front() {
                self.visit(level, configuration);
            } else if let Some(configuration) = frame.visited.pop_front() {
                self.extend(level, &configuration);
            } else {
                self.stack.pop();
            }
        }
        SearchOutcome::Stuck { entry: self.deepest_entry() }
    }

    fn deepest_entry(&self) -> usize {
        self.schedule.required[self.deepest].entry
    }

    fn push(&mut self, level: usize, configuration: Configuration) {
        self.deepest = self.deepest.max(level.min(self.schedule.levels.len().saturating_sub(1)));
        self.stack.push(Frame { level, waiting: VecDeque::from([configuration]), visited: VecDeque::new() });
    }

    fn visit(&mut self, level: usize, mut configuration: Configuration) {
        let schedule = self.schedule;
        self.settle(&schedule.levels[level], &mut configuration);
        let slot = schedule.required[level].slot;
        if configuration.effective.contains(slot) {
            configuration.effective.remove(slot);
            self.push(level + 1, configuration);
        } else if !self.is_dead(level, &configuration) && self.is_new(level, &configuration) {
            self.frame().visited.push_back(configuration.clone());
            if let Some(state) = self.required_step(&configuration, level) {
                self.push(level + 1, Configuration { state, ..configuration });
            }
        }
    }

    /// Lets every observer take effect whose output fits the state. If it could do so later, it can do so
    /// now.
    fn settle(&mut self, level: &Level, configuration: &mut Configuration) {
        for at in &level.open {
            let Required { slot, is_observer, .. } = self.schedule.required[*at];
            let is_waiting = is_observer && !configuration.effective.contains(slot);
            if is_waiting && self.required_step(configuration, *at).is_some() {
                configuration.effective.insert(slot);
            }
        }
    }

    /// Returns true if a concurrent operation can no longer have its output.
    fn is_dead(&self, level: usize, configuration: &Configuration) -> bool {
        let state = &self.states.all[configuration.state as usize];
        self.schedule.levels[level].open.iter().map(|at| &self.schedule.required[*at]).any(|operation| {
            let is_waiting = !configuration.effective.contains(operation.slot);
            is_waiting && self.specification.is_output_impossible(state, &operation.input, operation.output)
        })
    }

    /// Returns true if no known configuration can do everything that this one can.
    fn is_new(&mut self, level: usize, configuration: &Configuration) -> bool {
        let Configuration { state, effective, spent } = configuration;
        let place = Place { level, state: *state, effective: effective.clone() };
        let others = self.seen.entry(place).or_default();
        self.steps += others.len() as u64;
        if others.iter().any(|other| other.is_subset(spent)) {
            return false;
        }
        others.retain(|other| !spent.is_subset(other));
        others.push(spent.clone());
        true
    }

    /// Lets one more operation take effect before the returning one, and tries each possible operation.
    fn extend(&mut self, level: usize, configuration: &Configuration) {
        let mut extended = VecDeque::new();
        for at in self.schedule.levels[level].open.iter().skip(1) {
            let Required { slot, is_observer, .. } = self.schedule.required[*at];
            if is_observer || configuration.effective.contains(slot) {
                continue;
            }
            if let Some(state) = self.required_step(configuration, *at) {
                let mut next = Configuration { state, ..configuration.clone() };
                next.effective.insert(slot);
                extended.push_back(next);
            }
        }
        for optional in self.optional(level) {
            if let Some(next) = self.spend(level, configuration, optional) {
                extended.push_back(next);
            }
        }
        self.frame().waiting.append(&mut extended);
    }

    /// Returns the optional operations that may be used at `level`.
    fn optional(&self, level: usize) -> impl Iterator<Item = &'a Optional<S::Input>> + use<'a, S> {
        let invoked_count = self.schedule.levels[level].optional_count;
        let invoked = self.schedule.optional.iter().take_while(move |one| one.numbers[0] < invoked_count);
        invoked.filter(move |one| one.level_last >= level)
    }

    /// Returns the configuration in which one more operation of `optional` has taken effect. Returns `None`
    /// if no operation is left, or if it would be useless.
    fn spend(
        &mut self,
        level: usize,
        configuration: &Configuration,
        optional: &Optional<S::Input>,
    ) -> Option<Configuration> {
        let is_spent = |number: &u32| configuration.spent.contains(*number);
        let number = *optional.numbers.get(optional.numbers.partition_point(is_spent))?;
        if number >= self.schedule.levels[level].optional_count {
            return None;
        }
        let state = self.step(configuration.state, &optional.input, None)?;
        if state == configuration.state || !self.is_useful(level, configuration, state) {
            return None;
        }
        let mut next = Configuration { state, ..configuration.clone() };
        next.spent.insert(number);
        Some(next)
    }

    /// Returns true if an operation that depends on the state can follow the change to `state`. If only blind
    /// operations can follow, the change is useless.
    fn is_useful(&mut self, level: usize, configuration: &Configuration, state: u32) -> bool {
        let required = self.schedule.levels[level].open.iter().map(|at| &self.schedule.required[*at]);
        let mut waiting = required.filter(|one| !one.is_blind && !configuration.effective.contains(one.slot));
        waiting.any(|one| self.step(state, &one.input, Some(one.output)).is_some())
            || self
                .optional(level)
                .filter(|one| !one.is_blind)
                .any(|one| self.step(state, &one.input, None).is_some_and(|after| after != state))
    }

    fn frame(&mut self) -> &mut Frame {
        self.stack.last_mut().expect("the current frame is on the stack")
    }

    fn required_step(&mut self, configuration: &Configuration, at: usize) -> Option<u32> {
        let operation = &self.schedule.required[at];
        self.step(configuration.state, &operation.input, Some(operation.output))
    }

    fn step(&mut self, state: u32, input: &S::Input, output: Option<&S::Output>) -> Option<u32> {
        self.steps += 1;
        let before = &self.states.all[state as usize];
        let after = self.specification.step(before, input, output)?;
        if after == *before { Some(state) } else { Some(self.states.number(after)) }
    }
}

/// Numbers the states, so that configurations are small however large the states are.
struct States<T> {
    all: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Eq + std::hash::Hash> States<T> {
    fn new(initial: T) -> Self {
        Self { all: vec![initial.clone()], numbers: HashMap::from([(initial, 0)]) }
    }

    fn number(&mut self, state: T) -> u32 {
        if let Some(number) = self.numbers.get(&state) {
            return *number;
        }
        let number = u32::try_from(self.all.len()).expect("the number of states fits in 32 bits");
        self.all.push(state.clone());
        self.numbers.insert(state, number);
        number
    }
}
