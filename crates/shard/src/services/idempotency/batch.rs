//! Decides a batch of `begin` and `complete` requests, with one group of commands for each shard.
//!
//! A request that its group's log entry doesn't finish, such as a replay or a `begin` that waits, continues like a
//! single call, concurrently with the rest.

use std::collections::BTreeMap;

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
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

/// A batch that is being decided.
#[derive(Clone, Copy)]
struct KeyBatch<'b> {
    service: &'b IdempotencyService,
    deadline: Instant,
    on_result: OnKeyResult<'b>,
}

impl IdempotencyService {
    pub(crate) async fn decide_batch(
        &self,
        requests: Vec<(usize, KeyRequest)>,
        deadline: Instant,
        on_result: OnKeyResult<'_>,
    ) {
        let (batch, now) = (KeyBatch { service: self, deadline, on_result }, Instant::now());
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
        let mut running = FuturesUnordered::new();
        for (shard, mut group) in groups {
            // A replay is a read, which needs no log entry.
            let keys = group.begins.iter().map(|(_, command, _)| (&command.account, &command.key));
            let sizes = if group.begins.is_empty() { Vec::new() } else { self.stored_response_sizes(shard, keys) };
            let mut sizes = sizes.into_iter();
            let replays = group.begins.extract_if(.., |_| sizes.next().flatten().is_some());
            running.extend(replays.map(|(index, command, call)| batch.continue_alone(index, command, call, None)));
            running.push(batch.decide_group(shard, group).boxed());
        }
        while running.next().await.is_some() {}
    }
}

impl<'b> KeyBatch<'b> {
    async fn decide_group(self, shard: ShardId, Group { begins, completions }: Group) {
        let begins = begins.into_iter().map(|(index, command, call)| ((index, Some(call)), Command::from(command)));
        let completions = completions.into_iter().map(|(index, command)| ((index, None), Command::from(command)));
        let (calls, commands): (Vec<_>, Vec<_>) = completions.chain(begins).unzip();
        let mut rest = FuturesUnordered::new();
        let on_outcome = &mut |at: usize, outcome: CommandOutcome<_>, resent| match (calls[at], &commands[at]) {
            ((index, Some(call)), Command::Begin(command)) => match outcome.into_typed_reply::<BeginCommand>() {
                CommandOutcome::Applied(BeginReply::Started { token, lease }) => {
                    (self.on_result)(index, KeyResult::Begin(Ok(BeginOutcome::Started { token, lease })));
                }
                first => {
                    let call = BeginCall { resent, ..call };
                    rest.extend([self.continue_alone(index, BeginCommand::clone(command), call, Some(first))]);
                }
            },
            ((index, _), _) => {
                let result = completion_result(outcome.into_typed_reply::<CompleteCommand>(), resent);
                (self.on_result)(index, KeyResult::Complete(result));
            }
        };
        self.service.router.submit_group(shard, &commands, Delivery::Idempotent, self.deadline, on_outcome).await;
        drop(commands);
        while rest.next().await.is_some() {}
    }

    fn continue_alone(
        self,
        index: usize,
        command: BeginCommand,
        call: BeginCall,
        first: Option<CommandOutcome<BeginReply>>,
    ) -> BoxFuture<'b, ()> {
        Box::pin(async move {
            (self.on_result)(index, KeyResult::Begin(self.service.finish_begin(command, call, first).await));
        })
    }
}
