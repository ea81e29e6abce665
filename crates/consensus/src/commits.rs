//! Piggybacks a new commit index on the next entry that is sent to a follower, if that entry comes soon.
//!
//! openraft sends an empty append as soon as an entry is committed. A shard proposes its next entry a moment later, so
//! each entry would cost two round trips, and the next entry would wait for the second of them. Delaying the empty
//! append affects only the followers: the leader applies the entry and replies without them.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use crate::types::AppendRequest;

/// An empty append waits this long for an append with entries. In an idle group, followers apply an entry this much
/// later.
const COMMIT_WAIT: Duration = Duration::from_millis(2);

/// Filters the appends to one follower: an empty append is dropped if another append follows soon. This is safe because
/// the later append starts at the same log position and carries the same commit or a later one, and openraft takes its
/// response for both.
pub(crate) fn piggyback_commits(
    appends: impl Stream<Item = AppendRequest> + Unpin,
) -> impl Stream<Item = AppendRequest> {
    stream::unfold(appends.fuse(), |mut appends| async move {
        let mut append = appends.next().await?;
        let until = Instant::now() + COMMIT_WAIT;
        while append.entries.is_empty()
            && let Ok(Some(next)) = timeout_at(until, appends.next()).await
        {
            append = next;
        }
        Some((append, appends))
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;
    use crate::types::{Entry, Payload, Vote, log_id};

    /// An append in a test: the millisecond at which it is created or sent, its commit index, and its number of
    /// entries.
    type Append = (u64, u64, usize);

    async fn sent(made: &[Append]) -> Vec<Append> {
        let began = Instant::now();
        let made = stream::iter(made).then(|&(at_ms, commit, entries)| async move {
            sleep_until(began + Duration::from_millis(at_ms)).await;
            AppendRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id(1, commit)),
                leader_commit: Some(log_id(1, commit)),
                entries: vec![Entry { log_id: log_id(1, commit + 1), payload: Payload::Blank }; entries],
            }
        });
        let seen = |append: AppendRequest| {
            (began.elapsed().as_millis() as u64, append.leader_commit.unwrap().index, append.entries.len())
        };
        piggyback_commits(Box::pin(made)).map(seen).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_piggybacked_on_the_next_entry_without_delaying_it() {
        assert_eq!(sent(&[(0, 1, 1), (0, 2, 0), (1, 2, 1), (1, 3, 1)]).await, [(0, 1, 1), (1, 2, 1), (1, 3, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_sent_alone_if_no_entry_follows() {
        assert_eq!(sent(&[(0, 1, 0), (1, 2, 0), (50, 2, 1), (60, 3, 0)]).await, [(2, 2, 0), (50, 2, 1), (60, 3, 0)]);
    }
}
