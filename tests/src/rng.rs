//! Seeded random decisions. The same seed and name give the same numbers on any machine, so that the decisions of a run
//! can be repeated. This is not for secrets.

/// A seeded random number generator (SplitMix64). It visits every state, and every seed is a good one.
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Returns a generator for a seed and a name. Different names give independent numbers.
    pub fn new(seed: u64, name: &str) -> SeededRng {
        let mut draw = SeededRng(seed);
        for byte in name.bytes() {
            draw.0 = draw.next_u64() ^ u64::from(byte);
        }
        draw
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number from 0 to `bound` − 1, which must not be 0. The distribution is even enough for small bounds.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// A number from `least` to `most`, both included.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// One of the elements. There must be at least one.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[usize::try_from(self.below(from.len() as u64)).expect("an index fits")]
    }

    /// Returns letters that hardly compress.
    pub fn letters(&mut self, count: usize) -> String {
        (0..count).map(|_| char::from(b'a' + self.below(26) as u8)).collect()
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            let other = usize::try_from(self.below(end as u64 + 1)).expect("an index fits");
            items.swap(end, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SeededRng;

    #[test]
    fn same_seed_and_name_repeat_their_numbers_and_others_differ() {
        let draws = |seed, name| {
            let mut draw = SeededRng::new(seed, name);
            [draw.next_u64(), draw.next_u64()]
        };
        assert_eq!(draws(7, "limits"), draws(7, "limits"));
        assert_ne!(draws(7, "limits"), draws(7, "limit"));
        assert_ne!(draws(7, "limits"), draws(8, "limits"));
        assert_eq!(SeededRng(0).next_u64(), 0xe220_a839_7b1d_cdaf, "the published first number of SplitMix64");
    }
}
