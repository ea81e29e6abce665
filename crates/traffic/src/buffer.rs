//! A per-thread buffer of checks that haven't been added to the statistics yet. Recording a check copies it into reused
//! storage, so it neither allocates nor waits for another thread's check.

use crate::{CheckOutcome, CheckedItem, counts::Verdict};

#[derive(Debug, Default)]
pub(crate) struct CheckBuffer {
    /// The policy, key and plan strings of all items, concatenated.
    text: String,
    items: Vec<BufferedItem>,
    /// For each request, its verdict, and its time in milliseconds.
    requests: Vec<(Verdict, u64)>,
    /// The time of the first buffered check, or `None` if the buffer is empty.
    pub(crate) since_ms: Option<u64>,
}

#[derive(Debug)]
struct BufferedItem {
    /// The byte lengths of the item's policy, key and plan. A length of 0 means no plan, because no plan has an empty
    /// name.
    lengths: [usize; 3],
    names_plan: bool,
    cost: u64,
    outcome: CheckOutcome,
    is_shadow: bool,
    at_ms: u64,
}

impl CheckBuffer {
    pub(crate) fn len(&self) -> usize {
        self.items.len().max(self.requests.len())
    }

    pub(crate) fn push_item(&mut self, checked: CheckedItem<'_>, at_ms: u64) {
        let CheckedItem { policy, key, plan, names_plan, cost, outcome, is_shadow } = checked;
        let texts = [policy, key, plan.unwrap_or_default()];
        self.text.extend(texts);
        self.items.push(BufferedItem { lengths: texts.map(str::len), names_plan, cost, outcome, is_shadow, at_ms });
        self.since_ms.get_or_insert(at_ms);
    }

    pub(crate) fn push_request(&mut self, verdict: Verdict, at_ms: u64) {
        self.requests.push((verdict, at_ms));
        self.since_ms.get_or_insert(at_ms);
    }

    /// Returns the items with their times.
    pub(crate) fn items(&self) -> impl Iterator<Item = (CheckedItem<'_>, u64)> {
        let mut rest = self.text.as_str();
        self.items.iter().map(move |&BufferedItem { lengths, names_plan, cost, outcome, is_shadow, at_ms }| {
            let [policy, key, plan] = lengths.map(|length| {
                let (text, after) = rest.split_at(length);
                rest = after;
                text
            });
            let plan = Some(plan).filter(|it| !it.is_empty());
            (CheckedItem { policy, key, plan, names_plan, cost, outcome, is_shadow }, at_ms)
        })
    }

    pub(crate) fn requests(&self) -> &[(Verdict, u64)] {
        &self.requests
    }

    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.items.clear();
        self.requests.clear();
        self.since_ms = None;
    }
}
