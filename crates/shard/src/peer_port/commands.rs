//! Executes the commands and checks that other nodes forward to the leaders on this node.

use std::time::Duration;

use bytes::Bytes;
use onceward_core::{
    cluster::ShardId,
    command::{Command, Reply},
    faults::{self, Fault},
    limits::{CheckCommand, CheckMode},
};
use onceward_transport::InboundRequest;
use tokio::time::Instant;

use crate::{
    protocol::{
        outcome::{CommandOutcome, NotApplied},
        pending::{PendingOutcomes, Ticket},
        wire::{self, ForwardBatch, ForwardItem, ForwardResponse, WireOutcome},
    },
    routing::{forward, router::Router},
};

/// Executes the commands that another node has forwarded, without forwarding any of them again. The response is
/// streamed: the first part has the checks that were answered from memory, and commands that finish together share a
/// part. A command whose deadline has passed in transit is refused.
pub(crate) async fn execute_forwarded_batch(router: &Router, request: InboundRequest) -> Result<Bytes, String> {
    let ForwardBatch { items } = wire::decode(&request.body)?;
    let now = Instant::now();
    let sent = forward::latest_send_time(&items, request.deadline, now);
    let (mut outcomes, mut pending) = (Vec::with_capacity(items.len()), PendingOutcomes::default());
    // For each pending command, its index in the message.
    let mut indexes = Vec::new();
    for (index, ForwardItem { shard, remaining_ms, command }) in (0..=u16::MAX).zip(items) {
        let deadline = sent + Duration::from_millis(remaining_ms.into());
        if deadline < now {
            outcomes.push((index, CommandOutcome::NotApplied(NotApplied::DeadlinePassed).into()));
        } else if let Some(outcome) = try_check_in_memory(router, shard, &command) {
            outcomes.push((index, outcome));
        } else {
            indexes.push(index);
            enqueue_locally(router, shard, command, pending.add(deadline));
        }
    }
    // Release the connection's permit. The commands wait in their shards' queues, which have their own limits.
    request.caller.release_permit();
    let mut left = indexes.len();
    while left > 0 {
        if !outcomes.is_empty() {
            request.caller.send_part(wire::encode(&ForwardResponse { outcomes }));
        }
        let ended = pending.next().await.expect("a command is left");
        outcomes = ended.into_iter().map(|(at, outcome)| (indexes[at], outcome.into())).collect();
        left -= outcomes.len();
    }
    Ok(wire::encode(&ForwardResponse { outcomes }))
}

pub(super) fn try_check_in_memory(router: &Router, shard: ShardId, command: &Command) -> Option<WireOutcome> {
    let Command::Check(CheckCommand { items, request_id: None }) = command else { return None };
    let shard = router.local_replica(shard).filter(|_| !faults::active(Fault::ApplyForwardedTwice))?;
    Some(WireOutcome::Applied(Reply::Check(shard.try_check_in_memory(items, CheckMode::Enforce)?)))
}

pub(super) fn enqueue_locally(router: &Router, shard: ShardId, command: Command, ticket: Ticket) {
    let Some(shard) = router.local_replica(shard) else { return ticket.refuse(NotApplied::NotLeader { hint: None }) };
    if faults::active(Fault::ApplyForwardedTwice) {
        shard.enqueue(command.clone(), PendingOutcomes::default().add(ticket.deadline));
    }
    shard.enqueue(command, ticket);
}
