//! Describes the counts that editing or deleting a policy would discard, so that the user can be asked to confirm
//! first.

use onceward_core::limits::{PolicyKind, PolicySpec};

/// Returns the name of the field whose change discards counts, and a description of those counts.
pub fn describe_counts_lost_by_edit(before: &PolicySpec, after: &PolicySpec) -> Option<(&'static str, String)> {
    let counter = |spec: &PolicySpec| (spec.kind.calendar().is_some(), spec.kind == PolicyKind::Slots);
    match after.keep_periods() {
        _ if counter(before) != counter(after) => Some(("algorithm", describe_all_counts(before))),
        kept if kept >= before.keep_periods() => None,
        0 => Some(("keep_periods", "all closed periods".to_owned())),
        kept => Some(("keep_periods", format!("each key's closed periods beyond the latest {kept}"))),
    }
}

pub fn describe_all_counts(spec: &PolicySpec) -> String {
    match (&spec.kind, spec.keep_periods()) {
        (PolicyKind::TokenBucket | PolicyKind::SlidingWindow, _) => "what each key has used of its rate".to_owned(),
        (PolicyKind::Slots, _) => "the slots that keys hold".to_owned(),
        (PolicyKind::Quota(_), 0) => "each key's credits and its count in this period".to_owned(),
        (PolicyKind::Quota(_), kept) => {
            format!("each key's credits, its count in this period and its closed periods (up to {kept})")
        }
    }
}
