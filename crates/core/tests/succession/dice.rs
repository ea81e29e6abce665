//! A deterministic pseudo-random number generator with a seed.

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub struct SeededRng {
    seed: u64,
    throws: u64,
}

impl SeededRng {
    pub fn new(seed: u64) -> SeededRng {
        SeededRng { seed: xxh3_64_with_seed(b"dice", seed), throws: 0 }
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.throws += 1;
        xxh3_64_with_seed(&self.throws.to_le_bytes(), self.seed) % bound
    }

    /// Returns true with a probability of one in `throws`, and never if that is 0.
    pub fn one_in(&mut self, throws: u64) -> bool {
        throws != 0 && self.below(throws) == 0
    }

    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }
}
