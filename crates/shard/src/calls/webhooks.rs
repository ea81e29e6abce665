//! The calls about webhooks.

use onceward_core::{
    cluster::ShardId,
    webhooks::{
        AppView, EventTypesWithSchema, ListPage, PageRequest, WebhookAnswer, WebhookQuery, WebhookReply,
        read_types_with_schema_if_changed,
    },
};
use tokio::time::Instant;
use tracing::warn;

use super::ResponseFuture;
use crate::{
    node::Node,
    services::{
        reencrypt::{self, ReencryptCursor, ReencryptFn, ReencryptProgress},
        webhooks::WebhookWrite,
    },
};

pub trait WebhookCalls {
    /// Applies a change of applications, endpoints, event types or messages.
    fn webhook_write(&self, call: WebhookWrite, deadline: Instant) -> ResponseFuture<'_, WebhookReply>;
    fn webhook_query(&self, query: WebhookQuery, deadline: Instant) -> ResponseFuture<'_, WebhookAnswer>;
    /// Returns the messages of a polled endpoint. If there are none, it waits for some until `until` (long polling).
    fn poll_messages(
        &self,
        query: WebhookQuery,
        until: Instant,
        deadline: Instant,
    ) -> ResponseFuture<'_, WebhookAnswer>;
    /// Returns the event types whose messages must match a schema, from this node's replica. Returns `None` if nothing
    /// has changed since the revision `known`, or if the replica can't be read.
    fn event_types_with_schemas(&self, known: Option<u64>) -> Option<EventTypesWithSchema>;
    /// Returns a page of all applications, ordered by creation time.
    fn list_apps(&self, page: PageRequest, deadline: Instant) -> ResponseFuture<'_, ListPage<AppView>>;
    /// Re-encrypts the secret values of the next page of endpoints with `encrypt`, starting at the cursor `from`.
    fn reencrypt<'a>(
        &'a self,
        from: ReencryptCursor,
        encrypt: ReencryptFn<'a>,
        deadline: Instant,
    ) -> ResponseFuture<'a, ReencryptProgress>;
}

impl WebhookCalls for Node {
    fn webhook_write(&self, call: WebhookWrite, deadline: Instant) -> ResponseFuture<'_, WebhookReply> {
        Box::pin(async move { self.serving_node()?.webhooks.submit_write(call, deadline).await })
    }

    fn webhook_query(&self, query: WebhookQuery, deadline: Instant) -> ResponseFuture<'_, WebhookAnswer> {
        Box::pin(async move { self.serving_node()?.webhooks.query(query, deadline).await })
    }

    fn poll_messages(
        &self,
        query: WebhookQuery,
        until: Instant,
        deadline: Instant,
    ) -> ResponseFuture<'_, WebhookAnswer> {
        Box::pin(async move { self.serving_node()?.webhooks.poll_messages(query, until, deadline).await })
    }

    fn event_types_with_schemas(&self, known: Option<u64>) -> Option<EventTypesWithSchema> {
        let serving = self.serving_node().ok()?;
        let system = serving.router.local_replica(ShardId::SYSTEM)?;
        system.group.read(|rows| read_types_with_schema_if_changed(rows, known)).unwrap_or_else(|error| {
            warn!(%error, "the event types of this replica can't be read");
            None
        })
    }

    fn list_apps(&self, page: PageRequest, deadline: Instant) -> ResponseFuture<'_, ListPage<AppView>> {
        Box::pin(async move { self.serving_node()?.webhooks.list_apps(page, deadline).await })
    }

    fn reencrypt<'a>(
        &'a self,
        from: ReencryptCursor,
        encrypt: ReencryptFn<'a>,
        deadline: Instant,
    ) -> ResponseFuture<'a, ReencryptProgress> {
        Box::pin(async move { reencrypt::reencrypt_page(&self.serving_node()?.router, from, encrypt, deadline).await })
    }
}
