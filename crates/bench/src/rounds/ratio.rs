//! The ratio of two figures that were measured in the same rounds, and how much it varies between them.

use std::fmt;

use super::results::{Sample, median};

/// A ratio is marked as unreliable if its range is wider than this fraction of its median.
const WIDTH_MAX: f64 = 1.0 / 3.0;

/// A ratio over several rounds. It is displayed like `0.72 (0.69–0.80)`, followed by `?` if that range is too wide.
pub struct Ratio {
    /// The median of the ratios of all rounds.
    pub median: f64,
    /// The lowest and the highest ratio, if there are several rounds.
    range: Option<(f64, f64)>,
}

impl Ratio {
    /// Returns the ratio of the throughputs of `over` and `under`.
    pub fn from_throughput(over: &[Sample], under: &[Sample]) -> Ratio {
        Ratio::from_figure(over, under, |sample| sample.per_s)
    }

    /// Returns the ratio of `figure` between `over` and `under`. Each must have at least one round.
    pub fn from_figure(over: &[Sample], under: &[Sample], figure: fn(&Sample) -> f64) -> Ratio {
        Ratio::from_rounds(over.iter().zip(under).map(|(over, under)| figure(over) / figure(under)).collect())
    }

    /// Summarizes the ratios of the individual rounds. There must be at least one.
    pub fn from_rounds(mut ratios: Vec<f64>) -> Ratio {
        ratios.sort_by(f64::total_cmp);
        let range = if let [lowest, .., highest] = ratios[..] { Some((lowest, highest)) } else { None };
        Ratio { median: median(&ratios, |ratio| *ratio), range }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{:.2}", self.median)?;
        let Some((lowest, highest)) = self.range else { return Ok(()) };
        let doubt = if highest - lowest > self.median * WIDTH_MAX { "?" } else { "" };
        write!(formatter, " ({lowest:.2}–{highest:.2}){doubt}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown<const N: usize>(over: [f64; N], under: [f64; N]) -> String {
        Ratio::from_throughput(&over.map(Sample::too_slow), &under.map(Sample::too_slow)).to_string()
    }

    #[test]
    fn ratio_is_computed_per_round_and_a_wide_range_is_flagged() {
        assert_eq!(shown([3.0], [2.0]), "1.50");
        assert_eq!(shown([9.0, 100.0, 11.0], [10.0, 100.0, 10.0]), "1.00 (0.90–1.10)");
        assert_eq!(shown([8.0, 100.0, 12.0], [10.0, 100.0, 10.0]), "1.00 (0.80–1.20)?");
    }
}
