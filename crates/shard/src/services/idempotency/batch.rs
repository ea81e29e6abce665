//! Decides a batch of `begin` and `complete` requests, with one group of commands for each shard.
//!
//! A request that its group's log entry doesn't finish, such as a replay or a `begin` that waits, continues like a
//! single call, concurrently with the rest.

use std::collections::BTreeMap;

use futures::{FutureExt, StreamExt, channel::mpsc, future::join, stream::FuturesUnordered};
use onceward_core::{
    cluster::ShardId,
    command::Command,
    idempotency::{BeginCommand, BeginReply, CompleteCommand, CompleteReply},
};
use tokio::time::Instant;

use super::{BeginCall, BeginOutcome, BeginRequest, IdempotencyService, completion_result};
use crate::{
    protocol::outcome::{CommandOutcome, ServiceError},
    routing::router::Delivery,
};

#[derive(Debug)]
pub enum KeyRequest {
    Begin(BeginRequest),
    Complete(CompleteCommand),
}

#[derive(Debug)]
pub enum KeyResult {
    Begin(Result<BeginOutcome, ServiceError>),
    Complete(Result<CompleteReply, ServiceError>),
}

/// A callback that gets the result of each request in a batch, with the request's index. It is called once for each, in
/// any order.
pub type OnKeyResult<'a> = &'a (dyn Fn(usize, KeyResult) + Sync);

/// The requests of a batch that belong to one shard, each with its index.
#[derive(Default)]
struct Group {
    begins: Vec<(usize, BeginCommand, BeginCall)>,
    completions: Vec<(usize, CompleteCommand)>,
}

/// A `begin` that goes on like a single call: its index, and the outcome of its first try if it has had one.
type LoneBegin = (usize, BeginCommand, BeginCall, Option<CommandOutcome<BeginReply>>);

/// A batch that is being decided.
#[derive(Clone)]
struct KeyBatch<'b> {
    service: &'b IdempotencyService,
    deadline: Instant,
    on_result: OnKeyResult<'b>,
    lone_begins: mpsc::UnboundedSender<LoneBegin>,
}

impl IdempotencyService {
    pub(crate) async fn decide_batch(
        &self,
        requests: Vec<(usize, KeyRequest)>,
        deadline: Instant,
        on_result: OnKeyResult<'_>,
    ) {
        let ((lone_begins, continued), now) = (mpsc::unbounded(), Instant::now());
        let batch = KeyBatch { service: self, deadline, on_result, lone_begins };
        let mut groups = BTreeMap::<ShardId, Group>::new();
        for (index, request) in requests {
            match request {
                KeyRequest::Begin(request) => {
                    let (command, call) = self.prepare_begin(request, now);
                    groups.entry(call.shard).or_default().begins.push((index, command, call));
                }
                KeyRequest::Complete(command) => {
                    let group = groups.entry(self.shard_for_account(&command.account)).or_default();
                    group.completions.push((index, self.prepare_complete(command)));
                }
            }
        }
        let running = FuturesUnordered::new();
        for (shard, mut group) in groups {
            // A replay is a read, which needs no log entry.
            let keys = group.begins.iter().map(|(_, command, _)| (&command.account, &command.key));
            let sizes = if group.begins.is_empty() { Vec::new() } else { self.stored_response_sizes(shard, keys) };
            let mut sizes = sizes.into_iter();
            let replays = group.begins.extract_if(.., |_| sizes.next().flatten().is_some());
            replays.for_each(|(index, command, call)| batch.continue_alone((index, command, call, None)));
            running.push(batch.clone().decide_group(shard, group));
        }
        // The channel closes with the last group.
        drop(batch);
        let finish = |(index, command, call, first): LoneBegin| async move {
            on_result(index, KeyResult::Begin(self.finish_begin(command, call, first).await));
        };
        join(running.collect::<()>().boxed(), continued.for_each_concurrent(None, finish).boxed()).await;
    }
}

impl KeyBatch<'_> {
    async fn decide_group(self, shard: ShardId, Group { begins, completions }: Group) {
        let begins = begins.into_iter().map(|(index, command, call)| ((index, Some(call)), Command::from(command)));
        let completions = completions.into_iter().map(|(index, command)| ((index, None), Command::from(command)));
        // Completions go first, so that a `begin` of the same key is more likely to get a replay than a conflict.
        let (calls, commands): (Vec<_>, Vec<_>) = completions.chain(begins).unzip();
        let on_outcome = &mut |at: usize, outcome: CommandOutcome<_>, resent| match (calls[at], &commands[at]) {
            ((index, Some(call)), Command::Begin(command)) => match outcome.into_typed_reply::<BeginCommand>() {
                CommandOutcome::Applied(BeginReply::Started { token, lease }) => {
                    (self.on_result)(index, KeyResult::Begin(Ok(BeginOutcome::Started { token, lease })));
                }
                first => {
                    let call = BeginCall { resent, ..call };
                    self.continue_alone((index, command.clone(), call, Some(first)));
                }
            },
            ((index, _), _) => {
                let result = completion_result(outcome.into_typed_reply::<CompleteCommand>(), resent);
                (self.on_result)(index, KeyResult::Complete(result));
            }
        };
        self.service.router.submit_group(shard, &commands, Delivery::Idempotent, self.deadline, on_outcome).await;
    }

    fn continue_alone(&self, begin: LoneBegin) {
        self.lone_begins.unbounded_send(begin).expect("the batch reads the channel until all groups have ended");
    }
}
