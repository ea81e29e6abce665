//! The name and description of each guarantee, and its status after a run.

use onceward_checkers::verdict::Verdict;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuaranteeStatus {
    Kept,
    Violated,
    Untested,
}

impl GuaranteeStatus {
    pub fn word(self) -> &'static str {
        match self {
            GuaranteeStatus::Kept => "Kept",
            GuaranteeStatus::Violated => "Violated",
            GuaranteeStatus::Untested => "Untested",
        }
    }

    pub fn class(self) -> &'static str {
        match self {
            GuaranteeStatus::Kept => "good",
            GuaranteeStatus::Violated => "bad",
            GuaranteeStatus::Untested => "doubt",
        }
    }
}

pub fn status(verdict: &Verdict) -> GuaranteeStatus {
    match (verdict.holds(), verdict.tested()) {
        (false, _) => GuaranteeStatus::Violated,
        (true, true) => GuaranteeStatus::Kept,
        (true, false) => GuaranteeStatus::Untested,
    }
}

/// Returns whether this is one of the product's guarantees G1 to G17. The others are requirements on the run itself.
pub fn is_guarantee(name: &str) -> bool {
    name.starts_with('G')
}

/// Returns the name of a guarantee, and a sentence that explains it.
pub fn description(promise: &str) -> (&'static str, &'static str) {
    match promise {
        "G1" => (
            "Limits never over-admit",
            "In any interval, a bucket admits at most its burst plus what was refilled meanwhile. Without its shard, a node admits its share.",
        ),
        "G2" => (
            "One owner",
            "A key has one valid token at a time, tokens only grow, an old one changes nothing, and all replays are equal.",
        ),
        "G3" => ("Acknowledged is durable", "What was answered with success still exists after every node was killed."),
        "G4" => (
            "Completing and publishing are atomic",
            "A completed key has all its messages, and a key that is not completed has none.",
        ),
        "G5" => (
            "Delivered at least once",
            "Every accepted message reaches every endpoint that it matched, or fails visibly. Repeats have the same id.",
        ),
        "G6" => ("Sequences without gaps", "Each endpoint is sent 1, 2, 3 … in the order of publishing."),
        "G7" => ("Reads are linearizable", "No node gives an answer that is older than one that somebody got before."),
        "G8" => (
            "Replicas agree",
            "At an equal applied index, replicas have equal state. No replica comes back under its old name.",
        ),
        "G9" => ("Errors say what happened", "What was refused never took effect, and no unexpected error occurs."),
        "cluster" => (
            "The cluster stays healthy",
            "No process ends unexpectedly, and in the end all replicas have applied the same entries.",
        ),
        "G10" => (
            "The cluster recovers",
            "Losing a leader costs less than 1.5 s of refusals (median). 5 s after healing, every shard serves through every node. From 10 s into a fault, a sound majority serves.",
        ),
        "G11" => (
            "Tenants don't affect each other",
            "Nobody is denied because others check the same bucket together with one that is used up.",
        ),
        "G12" => (
            "Plans take effect, and gain nothing",
            "A check is counted under the assigned plan, and no change of plans gives a key more than its greatest plan.",
        ),
        "G13" => (
            "Quotas are exact",
            "A key gets at most its quota in a period, which begins when a majority of clocks says so. Each threshold is told once.",
        ),
        "G14" => (
            "Calls are charged what they settle",
            "Estimates never exceed the limit, a debt is paid before the next admission, and a repeated settlement changes nothing.",
        ),
        "G15" => (
            "Slots never leak",
            "A key never has more leases than its limit, and a slot is free when its lease has ended.",
        ),
        "G16" => (
            "Received events are stored once",
            "An event that a gate has answered with 200 reaches the upstream, and is stored once however often it came.",
        ),
        "G17" => (
            "Periods add up",
            "A key's periods add up to what it was charged, and each credit is spent once. A final period never changes, and is told once.",
        ),
        _ => ("", ""),
    }
}

/// Finds the next time such as `12.034567 s` in a sentence. Returns the text before it, the time in microseconds, the
/// time as it was written, and the rest.
pub fn next_time(text: &str) -> Option<(&str, u64, &str, &str)> {
    for (end, unit) in text.match_indices(" s") {
        let followed = text[end + unit.len()..].chars().next().is_some_and(char::is_alphanumeric);
        let number = |c: char| c.is_ascii_digit() || c == '.';
        let start =
            text[..end].rfind(|c| !number(c)).map_or(0, |i| i + text[i..].chars().next().map_or(1, char::len_utf8));
        let Some((seconds, fraction)) = text[start..end].split_once('.') else { continue };
        if followed || fraction.len() != MICROSECOND_DIGITS {
            continue;
        }
        if let (Ok(seconds), Ok(fraction)) = (seconds.parse::<u64>(), fraction.parse::<u64>()) {
            let after = end + unit.len();
            let at_us = seconds.saturating_mul(1_000_000).saturating_add(fraction);
            return Some((&text[..start], at_us, &text[start..after], &text[after..]));
        }
    }
    None
}

/// Timestamps of the history have six digits after the point. That tells them from a duration such as `5 s`.
const MICROSECOND_DIGITS: usize = 6;
