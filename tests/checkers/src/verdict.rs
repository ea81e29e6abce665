//! The result of checking a history, and the trait that all checkers implement.

use serde::{Deserialize, Serialize};

use crate::history::History;

/// The verdict on one guarantee. See `docs/internals/checkers.md`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The id of the guarantee, from `G1` to `G17`.
    pub promise: String,
    /// What was checked and how often, like `("buckets", 412)`. If nothing was checked, the guarantee counts as
    /// untested.
    pub judged: Vec<(String, u64)>,
    /// The violations. Each is a sentence with keys and times, so that it can be found in the history. If there are
    /// none, the guarantee holds.
    pub violations: Vec<String>,
    /// Measurements for people, like `("median of leader losses", "0.93 s")`.
    #[serde(default)]
    pub measured: Vec<(String, String)>,
    /// The deadlines that were missed on a saturated machine. They leave the guarantee untested.
    #[serde(default)]
    pub inconclusive: Vec<String>,
}

/// How many violations of one guarantee are listed. The others are only counted, because one fault can show in
/// thousands of keys.
const VIOLATIONS_LISTED_MAX: usize = 20;

/// Checks a history against one guarantee.
pub trait Checker {
    fn promise(&self) -> &'static str;
    /// Checks the part of a history that has [survived](crate::surviving_history) all restores.
    fn check(&self, history: &History) -> Verdict;
    /// Checks the part of the guarantee that also holds for calls that a restore has lost. It gets the whole history.
    fn check_across_restores(&self, _history: &History, _verdict: &mut Verdict) {}
}

impl Verdict {
    pub fn new(promise: &str) -> Verdict {
        Verdict { promise: promise.to_owned(), ..Verdict::default() }
    }

    pub(crate) fn judged(&mut self, what: &str, count: usize) {
        self.judged.push((what.to_owned(), count as u64));
    }

    pub(crate) fn measured(&mut self, what: impl Into<String>, value: impl Into<String>) {
        self.measured.push((what.into(), value.into()));
    }

    pub(crate) fn violated(&mut self, sentence: String) {
        self.violations.push(sentence);
    }

    /// Truncates the list of violations to `VIOLATIONS_LISTED_MAX`, and appends the number of the others.
    pub(crate) fn truncated(mut self) -> Verdict {
        let more = self.violations.len().saturating_sub(VIOLATIONS_LISTED_MAX);
        if more > 0 {
            self.violations.truncate(VIOLATIONS_LISTED_MAX);
            self.violations.push(format!("and {more} more"));
        }
        self
    }

    pub fn holds(&self) -> bool {
        self.violations.is_empty()
    }

    /// Whether there was anything to judge, and all of it could be judged.
    pub fn tested(&self) -> bool {
        self.inconclusive.is_empty() && self.judged.iter().any(|(_, count)| *count > 0)
    }
}
