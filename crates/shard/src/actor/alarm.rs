//! A timer that sends a fixed message to a shard's actor. Of several requests, it keeps the earliest.

use std::time::Duration;

use ractor::ActorRef;
use tokio::{task::AbortHandle, time::Instant};

use crate::actor::shard_actor::ShardMessage;

pub(super) struct MessageTimer {
    message: ShardMessage,
    set: Option<(Instant, AbortHandle)>,
}

impl MessageTimer {
    pub(super) fn new(message: ShardMessage) -> MessageTimer {
        MessageTimer { message, set: None }
    }

    /// Schedules the message to be sent after `delay`, unless it is already scheduled for an earlier time.
    pub(super) fn schedule_within(&mut self, delay: Duration, actor: &ActorRef<ShardMessage>) {
        let at = Instant::now() + delay;
        if self.set.as_ref().is_some_and(|(planned, _)| *planned <= at) {
            return;
        }
        self.clear();
        let (actor, message) = (actor.clone(), self.message);
        let timer = tokio::spawn(async move {
            tokio::time::sleep_until(at).await;
            let _ = actor.cast(message);
        });
        self.set = Some((at, timer.abort_handle()));
    }

    /// Cancels the timer. The actor must also call this when it receives the message, or later requests would be
    /// ignored.
    pub(super) fn clear(&mut self) {
        if let Some((_, timer)) = self.set.take() {
            timer.abort();
        }
    }
}

impl Drop for MessageTimer {
    fn drop(&mut self) {
        self.clear();
    }
}
