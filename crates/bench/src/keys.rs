//! Fixed-length keys, which can be patched into a prebuilt request, and the random generators that choose them.

/// The length of a key: `k` and nine digits.
pub const KEY_BYTES: usize = 10;
/// The number of distinct nine-digit keys. Larger key numbers wrap around.
pub const KEYS_MAX: u32 = 1_000_000_000;
/// The placeholder that marks where keys are written into a request.
pub const KEY_PLACEHOLDER: &str = "k000000000";

/// Writes the same bytes as [`format_key`] returns to the start of `into`.
pub fn write_key(number: u32, into: &mut [u8]) {
    let mut rest = number;
    for digit in into[1..KEY_BYTES].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    into[0] = b'k';
}

pub fn format_key(number: u32) -> String {
    format!("k{number:09}")
}

/// A xorshift random generator, which is very cheap and random enough to spread keys.
pub struct Xorshift(u64);

impl Xorshift {
    pub fn new(seed: u64) -> Xorshift {
        Xorshift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn next_below(&mut self, bound: u32) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (((self.0 >> 32) * u64::from(bound)) >> 32) as u32
    }

    /// Returns a uniform random number from 0 up to but excluding 1.
    fn next_unit_float(&mut self) -> f64 {
        f64::from(self.next_below(u32::MAX)) / f64::from(u32::MAX)
    }
}

/// A generator of Zipf-distributed numbers: the k-th most frequent one occurs 1/k times as often as the first. Real
/// keys are used in this way.
///
/// It samples under a curve that encloses the bars of height 1/k, and rejects samples above the bars
/// ([rejection-inversion]). That needs no table, and takes the same few steps for any count.
///
/// [rejection-inversion]: https://doi.org/10.1145/235025.235029
pub struct Zipf {
    count: u32,
    draw: Xorshift,
}

impl Zipf {
    /// Creates a generator of numbers below `count`, which must be coprime to [`Zipf::SCATTER`].
    pub fn new(count: u32, draw: Xorshift) -> Zipf {
        Zipf { count, draw }
    }

    /// A prime multiplier that moves numbers of similar frequency far apart, so that hot keys don't share disk pages.
    const SCATTER: u64 = 2_147_483_647;

    pub fn next(&mut self) -> u32 {
        let scattered = u64::from(self.next_rank() - 1) * Zipf::SCATTER % u64::from(self.count);
        scattered as u32
    }

    /// Draws a rank from 1 to `count`.
    fn next_rank(&mut self) -> u32 {
        // The area under 1/x from 1.5 on is ln(x / 1.5); before it stands the first column, which is 1 wide and 1 high.
        let least = 1.5_f64.ln() - 1.0;
        let most = (f64::from(self.count) + 0.5).ln();
        loop {
            let area = least + self.draw.next_unit_float() * (most - least);
            let rank = area.exp().round().clamp(1.0, f64::from(self.count));
            if area >= (rank + 0.5).ln() - 1.0 / rank {
                return rank as u32;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_written_in_place_equals_the_formatted_key() {
        for number in [0, 7, 123_456_789, 999_999_999] {
            let mut bytes = [0; KEY_BYTES];
            write_key(number, &mut bytes);
            assert_eq!(bytes, format_key(number).as_bytes());
        }
    }

    #[test]
    fn zipf_frequency_is_inversely_proportional_to_rank() {
        const COUNT: u32 = 1_000;
        const DRAWS: u32 = 1_000_000;
        let mut zipf = Zipf::new(COUNT, Xorshift::new(1));
        let mut drawn = vec![0_u32; COUNT as usize + 1];
        (0..DRAWS).for_each(|_| drawn[zipf.next_rank() as usize] += 1);
        let first = f64::from(DRAWS) / (1..=COUNT).map(|rank| 1.0 / f64::from(rank)).sum::<f64>();
        for rank in [1, 2, 3, 10, 100] {
            let ratio = f64::from(drawn[rank as usize]) / (first / f64::from(rank));
            assert!((0.9..1.1).contains(&ratio), "rank {rank}: {ratio} of what it should be");
        }
        assert_eq!(drawn[0], 0);
        assert!(drawn[COUNT as usize] > 0, "the last one comes too");
    }

    #[test]
    fn scattering_zipf_ranks_is_a_permutation() {
        for count in [1_000_u32, 1_000_000] {
            let mut seen = vec![false; count as usize];
            (0..u64::from(count)).for_each(|n| seen[(n * Zipf::SCATTER % u64::from(count)) as usize] = true);
            assert!(seen.iter().all(|seen| *seen));
        }
    }
}
