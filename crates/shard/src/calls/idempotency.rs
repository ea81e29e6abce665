//! The calls about idempotency keys.

use futures::future::BoxFuture;
use onceward_core::idempotency::{
    AbandonAttemptCommand, AbandonCommand, AbandonReply, Account, CompleteCommand, CompleteReply, DeleteRecordCommand,
    DeleteRecordReply, ExtendCommand, ExtendReply, Key, RecordPage, RecordState, RecordView, SettleRecordCommand,
    SettleRecordReply, UnsettledRecord,
};
use tokio::time::Instant;

use super::ResponseFuture;
use crate::{
    node::Node,
    services::idempotency::{
        BeginOutcome, BeginRequest,
        batch::{KeyRequest, KeyResult, OnKeyResult},
    },
};

pub trait IdempotencyCalls {
    /// Starts an attempt on a key, or returns why it can't start: another one runs, or the key is completed.
    fn begin(&self, request: BeginRequest) -> ResponseFuture<'_, BeginOutcome>;
    /// Stores the outcome of a key's work.
    fn complete(&self, command: CompleteCommand, deadline: Instant) -> ResponseFuture<'_, CompleteReply>;
    /// Decides independent requests, each of which comes with its index, and reports each as soon as it is decided.
    fn decide_keys<'a>(
        &'a self,
        requests: Vec<(usize, KeyRequest)>,
        deadline: Instant,
        on_result: OnKeyResult<'a>,
    ) -> BoxFuture<'a, ()>;
    fn abandon(&self, command: AbandonCommand, deadline: Instant) -> ResponseFuture<'_, AbandonReply>;
    /// Frees a key if the named attempt has it, and keeps that attempt from getting it later.
    fn abandon_attempt(&self, command: AbandonAttemptCommand, deadline: Instant) -> ResponseFuture<'_, AbandonReply>;
    fn extend(&self, command: ExtendCommand, deadline: Instant) -> ResponseFuture<'_, ExtendReply>;
    fn get_record(&self, account: Account, key: Key, deadline: Instant) -> ResponseFuture<'_, Option<RecordView>>;
    /// Returns a page of an account's idempotency records, starting after the key `after`.
    fn list_records(
        &self,
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
        deadline: Instant,
    ) -> ResponseFuture<'_, RecordPage>;
    /// Returns the indeterminate records of all accounts, at most `limit` per shard.
    fn list_indeterminate(&self, limit: u32, deadline: Instant) -> ResponseFuture<'_, Vec<UnsettledRecord>>;
    fn delete_record(&self, command: DeleteRecordCommand, deadline: Instant) -> ResponseFuture<'_, DeleteRecordReply>;
    /// Completes an indeterminate record, after a person found out that the work was done.
    fn settle_record(&self, command: SettleRecordCommand, deadline: Instant) -> ResponseFuture<'_, SettleRecordReply>;
}

impl IdempotencyCalls for Node {
    fn begin(&self, request: BeginRequest) -> ResponseFuture<'_, BeginOutcome> {
        Box::pin(async move { self.serving_node()?.idempotency.begin(request).await })
    }

    fn complete(&self, command: CompleteCommand, deadline: Instant) -> ResponseFuture<'_, CompleteReply> {
        Box::pin(async move { self.serving_node()?.idempotency.complete(command, deadline).await })
    }

    fn decide_keys<'a>(
        &'a self,
        requests: Vec<(usize, KeyRequest)>,
        deadline: Instant,
        on_result: OnKeyResult<'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match self.serving_node() {
                Ok(serving) => serving.idempotency.decide_batch(requests, deadline, on_result).await,
                Err(error) => requests.into_iter().for_each(|(index, request)| match request {
                    KeyRequest::Begin(_) => on_result(index, KeyResult::Begin(Err(error.clone()))),
                    KeyRequest::Complete(_) => on_result(index, KeyResult::Complete(Err(error.clone()))),
                }),
            }
        })
    }

    fn abandon(&self, command: AbandonCommand, deadline: Instant) -> ResponseFuture<'_, AbandonReply> {
        Box::pin(async move { self.serving_node()?.idempotency.abandon(command, deadline).await })
    }

    fn abandon_attempt(&self, command: AbandonAttemptCommand, deadline: Instant) -> ResponseFuture<'_, AbandonReply> {
        Box::pin(async move { self.serving_node()?.idempotency.abandon_attempt(command, deadline).await })
    }

    fn extend(&self, command: ExtendCommand, deadline: Instant) -> ResponseFuture<'_, ExtendReply> {
        Box::pin(async move { self.serving_node()?.idempotency.extend(command, deadline).await })
    }

    fn get_record(&self, account: Account, key: Key, deadline: Instant) -> ResponseFuture<'_, Option<RecordView>> {
        Box::pin(async move { self.serving_node()?.idempotency.get_record(account, key, deadline).await })
    }

    fn list_records(
        &self,
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
        deadline: Instant,
    ) -> ResponseFuture<'_, RecordPage> {
        Box::pin(
            async move { self.serving_node()?.idempotency.list_records(account, state, after, limit, deadline).await },
        )
    }

    fn list_indeterminate(&self, limit: u32, deadline: Instant) -> ResponseFuture<'_, Vec<UnsettledRecord>> {
        Box::pin(async move { self.serving_node()?.idempotency.list_indeterminate(limit, deadline).await })
    }

    fn delete_record(&self, command: DeleteRecordCommand, deadline: Instant) -> ResponseFuture<'_, DeleteRecordReply> {
        Box::pin(async move { self.serving_node()?.idempotency.delete(command, deadline).await })
    }

    fn settle_record(&self, command: SettleRecordCommand, deadline: Instant) -> ResponseFuture<'_, SettleRecordReply> {
        Box::pin(async move { self.serving_node()?.idempotency.settle(command, deadline).await })
    }
}
