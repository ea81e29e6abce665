//! What a checker says about a history.

use serde::{Deserialize, Serialize};

use crate::history::History;

/// The verdict about one promise. See `docs/internals/checkers.md`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `G1` … `G17`.
    pub promise: String,
    /// What was judged and how often, like `("buckets", 412)`. If nothing was judged, the promise is not kept but
    /// untested.
    pub judged: Vec<(String, u64)>,
    /// The violations. Each is a sentence with keys and times, so that it can be found in the history. If there are
    /// none, the promise is kept.
    pub violations: Vec<String>,
    /// Measurements for people, like `("median of leader losses", "0.93 s")`.
    #[serde(default)]
    pub measured: Vec<(String, String)>,
    /// The times that were missed on a saturated machine. They leave the promise untested.
    #[serde(default)]
    pub inconclusive: Vec<String>,
}

/// How many violations of one promise are listed. The others are only counted, because one fault can show in thousands
/// of keys.
const VIOLATIONS_TOLD_MAX: usize = 20;

/// Judges one promise.
pub trait Checker {
    fn promise(&self) -> &'static str;
    /// Judges what has [survived](crate::surviving) all restores.
    fn check(&self, history: &History) -> Verdict;
    /// Judges the part of the promise that also holds for what a restore has lost. This gets the whole history.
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

    /// Cuts the list of violations to what somebody would read.
    pub(crate) fn told_briefly(mut self) -> Verdict {
        let more = self.violations.len().saturating_sub(VIOLATIONS_TOLD_MAX);
        if more > 0 {
            self.violations.truncate(VIOLATIONS_TOLD_MAX);
            self.violations.push(format!("and {more} more"));
        }
        self
    }

    pub fn kept(&self) -> bool {
        self.violations.is_empty()
    }

    /// Whether there was anything to judge, and all of it could be judged.
    pub fn tested(&self) -> bool {
        self.inconclusive.is_empty() && self.judged.iter().any(|(_, count)| *count > 0)
    }
}
