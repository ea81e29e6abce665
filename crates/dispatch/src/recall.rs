//! Lets a new leader find in the rows which messages got a 429, so that their [early retries](crate::early_retries) go on.

use std::time::Duration;

use onceward_core::{
    rows::{ReadRows, RowsError},
    time::ShardTime,
    webhooks::{self, DueDelivery, DueIndexEntry, EndpointKey},
};

use crate::{
    attempt::TOO_MANY_REQUESTS,
    bounds::{EARLY_RETRIES_MAX, RECALL_PAGE, RECALL_PAGES_AT_ONCE},
};

/// How far the search has come.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RecallCursor {
    After(Option<EndpointKey>),
    /// The last of an endpoint's deliveries that was read, and how many those are.
    Within(EndpointKey, DueIndexEntry, usize),
}

pub(crate) struct RecalledRefusal {
    pub endpoint: EndpointKey,
    pub delivery: DueDelivery,
    /// What is left of its `Retry-After`.
    pub wait: Duration,
}

/// Reads some of the deliveries that aren't due yet, and returns the refused ones and the next cursor. A page without a
/// refusal ends the search of its endpoint, so that the backlogs of dead receivers cost little.
pub(crate) fn next_refusals(
    rows: &dyn ReadRows,
    mut cursor: RecallCursor,
    now: ShardTime,
) -> Result<(Vec<RecalledRefusal>, Option<RecallCursor>), RowsError> {
    let mut found = Vec::new();
    for _ in 0..RECALL_PAGES_AT_ONCE {
        let (endpoint, after, count) = match cursor {
            RecallCursor::Within(endpoint, after, count) => (endpoint, after, count + RECALL_PAGE),
            RecallCursor::After(after) => match webhooks::pending_endpoints(rows, after, 1)?.pop() {
                Some((endpoint, _)) => (endpoint, DueIndexEntry::lower_bound_at(now.plus_us(1)), RECALL_PAGE),
                None => return Ok((found, None)),
            },
        };
        cursor = RecallCursor::After(Some(endpoint));
        if webhooks::is_inbox_endpoint(rows, endpoint)? {
            continue;
        }
        let (page, _) = webhooks::due_deliveries(rows, endpoint, ShardTime(u64::MAX), Some(after), RECALL_PAGE)?;
        let before = found.len();
        for delivery in &page {
            let last = webhooks::last_response(rows, endpoint, delivery.item.message)?;
            if let Some((at, response)) = last.filter(|(_, response)| response.status_code == TOO_MANY_REQUESTS) {
                let ends = at.plus_us(u64::from(response.retry_after_ms.unwrap_or(0)) * 1_000);
                found.push(RecalledRefusal {
                    endpoint,
                    delivery: *delivery,
                    wait: Duration::from_micros(ends.since_us(now)),
                });
            }
        }
        if let Some(last) = page.get(RECALL_PAGE - 1).filter(|_| found.len() > before && count < EARLY_RETRIES_MAX) {
            cursor = RecallCursor::Within(endpoint, last.item, count);
        }
    }
    Ok((found, Some(cursor)))
}
