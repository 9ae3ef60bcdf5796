//! Random numbers from a seed, for all tests and simulations.
//!
//! The algorithm is fixed here, and not taken from a library, so that no update changes what a seed reproduces.

use std::ops::Range;
use std::time::Duration;

/// Amount by which the state of SplitMix64 grows for each number.
pub const INCREMENT: u64 = 0x9E37_79B9_7F4A_7C15;

/// A random number generator with a seed (SplitMix64, Steele et al. 2014). The same seed returns the same numbers, so that a run
/// can be repeated. For faults and loads of tests, never for cryptographic keys.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns an independent generator, so that one part of a test doesn't change the numbers of another part.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self(self.next_u64())
    }

    /// Returns a random 64-bit number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(INCREMENT);
        mix(self.0)
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        (u128::from(self.next_u64()) * u128::from(bound)).wrapping_shr(64) as u64
    }

    /// Returns a random number from `least` to `most`, both included.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most.saturating_sub(least) + 1)
    }

    /// Returns a random index into `count` elements, or 0 if `count` is 0.
    pub fn index(&mut self, count: usize) -> usize {
        self.below(count as u64) as usize
    }

    /// Returns true in one of `count` cases on average.
    pub fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Returns true in `percent` of 100 cases on average.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns true in `permille` of 1,000 cases on average.
    pub fn permille(&mut self, permille: u64) -> bool {
        self.below(1_000) < permille
    }

    /// Returns a random duration of `least` to `most` microseconds.
    pub fn micros(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_micros(self.between(least, most))
    }

    /// Returns a random duration of `least` to `most` milliseconds, in whole microseconds.
    pub fn millis(&mut self, least: u64, most: u64) -> Duration {
        self.micros(least * 1_000, most * 1_000)
    }

    /// Returns a random duration in a range, or the start of an empty range.
    pub fn duration(&mut self, range: &Range<Duration>) -> Duration {
        let span = range.end.saturating_sub(range.start);
        range.start + Duration::from_micros(self.below(span.as_micros() as u64))
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        if from.is_empty() { None } else { Some(from[self.index(from.len())].clone()) }
    }
}

/// Scrambles a number, so that each bit of the input affects each bit of the result.
#[must_use]
pub fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_are_those_of_splitmix64() {
        let mut random = Random::new(0);
        assert_eq!([random.next_u64(), random.next_u64()], [0xE220_A839_7B1D_CDAF, 0x6E78_9E6A_A1B9_65F4]);
    }

    #[test]
    fn a_seed_repeats_its_numbers_and_all_are_within_the_bounds() {
        let draw = |seed| {
            let mut random = Random::new(seed);
            (0..100).map(|_| random.between(3, 9)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        assert!((3..=9).all(|number| draw(1).contains(&number)) && draw(1).iter().all(|drawn| *drawn <= 9));
        assert_eq!((Random::new(1).below(0), Random::new(1).pick::<u8>(&[])), (0, None));
    }
}
