//! The dispatcher's in-memory queue and limits for one endpoint. Pending deliveries stay in the shard's rows, and only
//! the next few are buffered here.

use std::{collections::BTreeMap, time::Duration};

use onceward_core::{
    time::ShardTime,
    webhooks::{BACKLOG_MAX, DueDelivery, DueIndexEntry, MessageId, QualifiedInboxName},
};
use tokio::time::Instant;

use crate::{
    adaptive_concurrency::AdaptiveConcurrency,
    bounds::{
        ENDPOINT_IDLE_TIMEOUT, ENDPOINT_UNRECORDED_MAX, FAILING_CONCURRENCY_MAX, FAILING_STREAK,
        HEALTHY_CONCURRENCY_MAX, READ_AHEAD, RESPONSIVE_FOR, UNTESTED_CONCURRENCY_MAX,
    },
    early_retries::EarlyRetries,
    permits::{EndpointHealth, InFlight},
    probes::InboxProbes,
    read_ahead::ReadAheadBuffer,
    throttle::Throttle,
};

/// The rate limits of an endpoint and of its application, in messages per second, as last read from the shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeliveryRates {
    pub endpoint: Option<u32>,
    pub app: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct EndpointQueue {
    read_ahead: ReadAheadBuffer,
    /// The messages whose attempt has started, but isn't recorded yet. They get no other attempt until then.
    started_items: BTreeMap<MessageId, StartedItem>,
    pub early_retries: EarlyRetries,
    running: InFlight,
    /// Whether the rows may have due deliveries that aren't in `read_ahead`.
    unread: bool,
    /// Whether the unread deliveries may include new messages.
    new_unread: bool,
    /// Whether the endpoint's settings may have changed since its row was last read.
    pub changed: bool,
    /// When the endpoint's next stored delivery becomes due.
    due_at: Option<Instant>,
    /// No attempt starts before this time, because of a rate limit or a crashed attempt.
    not_before: Option<Instant>,
    /// Whether the endpoint is deleted or disabled. No attempt starts until [`EndpointQueue::mark_changed`] is called.
    closed: bool,
    /// The number of consecutive failed attempts.
    failure_streak: u32,
    last_success: Option<Instant>,
    /// The current concurrency limit, which successes raise and failures lower.
    window: usize,
    /// An additional concurrency limit, which applies while a redelivery job runs.
    job_concurrency: AdaptiveConcurrency,
    pub has_jobs: bool,
    /// The position in the index of due deliveries from which reads start. Everything before it is recorded, and
    /// nothing new can appear there, because a command never schedules a delivery before its own timestamp. Without it,
    /// each read would have to skip all rows that were deleted since the last compaction.
    read_from: Option<DueIndexEntry>,
    pub rates: DeliveryRates,
    /// The inbox, if this endpoint forwards an inbox's events. The inbox's route then sets the rate and the
    /// concurrency.
    pub inbox: Option<QualifiedInboxName>,
    /// The configured maximum of concurrent attempts.
    pub concurrency: usize,
    pub probes: InboxProbes,
    pub throttle: Option<Throttle>,
    used: Instant,
    /// Whether the endpoint is in the scheduler's round-robin queue.
    pub queued: bool,
    /// Whether the endpoint is waiting until its application has fewer attempts in flight.
    pub held_back: bool,
    /// The time of the endpoint's entry in the scheduler's timers, if it has one.
    pub timer_at: Option<Instant>,
}

#[derive(Debug)]
struct StartedItem {
    due_at: ShardTime,
    /// Whether a read has skipped the message under another due time, as after a resend.
    is_due_again: bool,
}

impl EndpointQueue {
    pub(crate) fn new(now: Instant, concurrency: usize) -> EndpointQueue {
        EndpointQueue {
            read_ahead: ReadAheadBuffer::default(),
            started_items: BTreeMap::new(),
            early_retries: EarlyRetries::default(),
            running: InFlight::default(),
            unread: false,
            new_unread: false,
            changed: false,
            due_at: None,
            not_before: None,
            closed: false,
            failure_streak: 0,
            last_success: None,
            window: UNTESTED_CONCURRENCY_MAX,
            job_concurrency: AdaptiveConcurrency::new(concurrency),
            has_jobs: false,
            read_from: None,
            rates: DeliveryRates::default(),
            inbox: None,
            concurrency,
            probes: InboxProbes::new(now),
            throttle: None,
            used: now,
            queued: false,
            held_back: false,
            timer_at: None,
        }
    }

    /// Records that the endpoint's settings may have changed, or that it may have a new due delivery.
    pub(crate) fn mark_changed(&mut self) {
        self.unread = true;
        self.new_unread = true;
        self.changed = true;
        self.closed = false;
    }

    /// Records that the endpoint will have a due delivery at `at`.
    pub(crate) fn schedule_at(&mut self, at: Instant) {
        self.due_at = Some(self.due_at.map_or(at, |due_at| due_at.min(at)));
    }

    pub(crate) fn pause(&mut self, until: Instant) {
        self.not_before = Some(until);
    }

    /// Clears an expired pause, and marks the rows for reading if a delivery has become due.
    pub(crate) fn expire_timers(&mut self, now: Instant) {
        if self.not_before.is_some_and(|at| at <= now) {
            self.not_before = None;
        }
        if self.due_at.is_some_and(|at| at <= now) {
            self.due_at = None;
            self.unread = true;
        }
    }

    pub(crate) fn health(&self) -> EndpointHealth {
        match self.window {
            0..UNTESTED_CONCURRENCY_MAX => EndpointHealth::Failing,
            UNTESTED_CONCURRENCY_MAX => EndpointHealth::Unknown,
            _ => EndpointHealth::Healthy,
        }
    }

    pub(crate) fn is_responsive(&self) -> bool {
        self.last_success.is_some_and(|at| at.elapsed() < RESPONSIVE_FOR)
    }

    /// Returns whether the endpoint may have a delivery to start, and its own limits allow another attempt.
    pub(crate) fn may_start(&self) -> bool {
        let has_some = self.unread || !self.read_ahead.is_empty();
        let window = match self.inbox {
            Some(_) => self.concurrency,
            None if self.has_jobs => self.window.min(self.job_concurrency.window()),
            None => self.window,
        };
        let has_capacity = self.running.attempts < window.min(self.concurrency)
            && self.started_items.len() < self.concurrency + ENDPOINT_UNRECORDED_MAX;
        has_some && has_capacity && !self.closed && !self.held_back && self.not_before.is_none()
    }

    /// Returns the position from which to read due deliveries and how many to read, or `None` if no read is needed.
    pub(crate) fn next_read(&self) -> Option<(Option<DueIndexEntry>, usize)> {
        let read_ahead = if self.should_scan_for_new_messages() { BACKLOG_MAX + READ_AHEAD } else { READ_AHEAD };
        (self.unread && (self.read_ahead.is_empty() || self.should_scan_for_new_messages()))
            .then(|| (self.read_from, self.started_items.len() + read_ahead))
    }

    /// Returns whether to read past the buffered retries and redeliveries to find new messages. That isn't worth it for
    /// a failing endpoint.
    fn should_scan_for_new_messages(&self) -> bool {
        let has_only_old = self.read_ahead.new_message_count() == 0 && !self.read_ahead.is_empty();
        self.new_unread && has_only_old && self.health() != EndpointHealth::Failing
    }

    /// Buffers the deliveries from the read that [`EndpointQueue::next_read`] requested. Every other delivery,
    /// including future ones, must sort after these or be due no earlier than `clock`.
    pub(crate) fn buffer_rows(
        &mut self,
        found: Vec<DueDelivery>,
        limit: usize,
        next: Option<Instant>,
        clock: ShardTime,
    ) {
        self.read_from =
            Some(DueIndexEntry::lower_bound_at(found.first().map_or(clock, |first| first.item.at.min(clock))));
        self.due_at = next;
        let (sought_new, is_full) = (self.should_scan_for_new_messages(), found.len() >= limit);
        let is_free = |due: &DueDelivery| match self.started_items.get_mut(&due.item.message) {
            Some(started) => {
                started.is_due_again |= started.due_at != due.item.at;
                false
            }
            None => true,
        };
        let is_cut = self.read_ahead.replace(found.into_iter().filter(is_free));
        self.unread = is_full || is_cut;
        if sought_new {
            self.new_unread = self.read_ahead.new_message_count() >= READ_AHEAD;
        }
    }

    /// Returns whether to send a probe now. While an inbox has waiting events, it also schedules the next check.
    pub(crate) fn wants_probe(&mut self) -> bool {
        if self.inbox.is_none() || self.due_at.is_none() {
            return false;
        }
        let is_time = self.probes.try_start(Instant::now());
        self.schedule_at(self.probes.next_probe_at);
        is_time && self.probes.last.is_none_or(|probe| !self.started_items.contains_key(&probe.message))
    }

    /// Buffers a delivery that isn't due yet, for a probe or an early retry.
    pub(crate) fn push_ahead_of_schedule(&mut self, waiting: DueDelivery) {
        if !self.started_items.contains_key(&waiting.item.message) {
            self.read_ahead.push_old(waiting);
        }
    }

    /// Lets a message that got its 429 under an earlier leader have early retries.
    pub(crate) fn recall_refusal(&mut self, refused: DueDelivery, wait: Duration, now: Instant) {
        if !self.started_items.contains_key(&refused.item.message) {
            self.early_retries.recall(refused, wait, now);
            self.mark_changed();
        }
    }

    /// Returns the next delivery to start, without removing it.
    pub(crate) fn peek_next(&self) -> Option<DueDelivery> {
        self.read_ahead.peek()
    }

    /// Removes the next delivery from the buffer, and marks it as started.
    pub(crate) fn start_next(&mut self, now: Instant) -> Option<DueDelivery> {
        let next = self.read_ahead.pop()?;
        self.started_items.insert(next.item.message, StartedItem { due_at: next.item.at, is_due_again: false });
        self.early_retries.start(next.item.message);
        self.running.attempts += 1;
        self.running.payload_bytes += next.payload_bytes as usize;
        self.used = now;
        Some(next)
    }

    pub(crate) fn in_flight(&self) -> InFlight {
        self.running
    }

    /// Records the end of an attempt. The delivery stays marked as started until its outcome is recorded.
    pub(crate) fn end_attempt(&mut self, payload_bytes: usize, began: Instant, now: Instant) {
        self.job_concurrency.record_latency(now.saturating_duration_since(began), self.running.attempts);
        self.running.attempts = self.running.attempts.saturating_sub(1);
        self.running.payload_bytes = self.running.payload_bytes.saturating_sub(payload_bytes);
        self.held_back = false;
        self.used = now;
    }

    pub(crate) fn adjust_concurrency(&mut self, succeeded: bool) {
        if succeeded {
            (self.failure_streak, self.last_success) = (0, Some(Instant::now()));
            self.window =
                (self.window.max(UNTESTED_CONCURRENCY_MAX) + 1).min(self.concurrency.max(HEALTHY_CONCURRENCY_MAX));
            return;
        }
        self.failure_streak = self.failure_streak.saturating_add(1);
        if self.failure_streak >= FAILING_STREAK || self.health() == EndpointHealth::Unknown {
            self.window = FAILING_CONCURRENCY_MAX;
        }
    }

    /// Unmarks a delivery whose outcome has been applied to the rows.
    pub(crate) fn mark_recorded(&mut self, item: DueIndexEntry) {
        let is_due_again = self.started_items.remove(&item.message).is_some_and(|started| started.is_due_again);
        self.unread |= self.early_retries.resume(item.message) || is_due_again || self.probes.last == Some(item);
    }

    /// Unmarks a started delivery whose outcome will not be recorded, so that it is read again.
    pub(crate) fn abandon_delivery(&mut self, item: DueIndexEntry) {
        self.started_items.remove(&item.message);
        self.early_retries.forget(item.message);
        self.unread = true;
    }

    /// Stops starting attempts until [`EndpointQueue::mark_changed`] is called.
    pub(crate) fn close(&mut self) {
        self.stop();
        self.closed = true;
    }

    /// Drops the buffered deliveries and the timers, for example because this node is no longer the leader.
    pub(crate) fn stop(&mut self) {
        self.read_ahead.clear();
        self.early_retries = EarlyRetries::default();
        self.unread = false;
        self.due_at = None;
        self.not_before = None;
        self.held_back = false;
        self.read_from = None;
    }

    /// Returns when the scheduler must check this endpoint again, if nothing happens before.
    pub(crate) fn next_check_at(&self) -> Option<Instant> {
        if self.unread || !self.read_ahead.is_empty() {
            return self.not_before;
        }
        self.due_at.or_else(|| self.started_items.is_empty().then(|| self.used + ENDPOINT_IDLE_TIMEOUT))
    }

    /// Returns whether the queue can be dropped: it has no work left, and has been idle for longer than a rate limit's
    /// window.
    pub(crate) fn can_be_dropped(&self, now: Instant) -> bool {
        let idle = now.saturating_duration_since(self.used) >= ENDPOINT_IDLE_TIMEOUT;
        let has_none = self.read_ahead.is_empty() && !self.unread && self.due_at.is_none();
        self.started_items.is_empty() && has_none && idle
    }

    /// Whether no attempt is running or waiting to be recorded.
    pub(crate) fn has_no_started_deliveries(&self) -> bool {
        self.started_items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use onceward_core::codec;

    use super::*;
    use crate::bounds::NEW_IN_A_ROW_MAX;

    /// A message that was published at this time.
    fn item(at: u64) -> DueIndexEntry {
        let id = Bytes::from([&at.to_be_bytes()[..], &[1; 12]].concat());
        DueIndexEntry { at: ShardTime(at), message: codec::decode(&codec::encode(&id)).unwrap() }
    }

    fn due(at: u64) -> DueDelivery {
        DueDelivery { item: item(at), payload_bytes: 100 }
    }

    fn dues(ats: impl IntoIterator<Item = u64>) -> Vec<DueDelivery> {
        ats.into_iter().map(due).collect()
    }

    fn changed_queue() -> EndpointQueue {
        let mut queue = EndpointQueue::new(Instant::now(), HEALTHY_CONCURRENCY_MAX);
        queue.mark_changed();
        queue
    }

    /// A million pending deliveries take disk space, not memory.
    #[test]
    fn queue_reads_one_batch_and_no_more_until_it_is_started() {
        let mut queue = changed_queue();
        assert_eq!(queue.next_read(), Some((None, READ_AHEAD)));
        queue.buffer_rows(dues(0..READ_AHEAD as u64), READ_AHEAD, None, ShardTime(1_000));
        for _ in 0..READ_AHEAD {
            assert_eq!(queue.next_read(), None);
            queue.start_next(Instant::now()).unwrap();
        }
        assert_eq!(
            queue.next_read(),
            Some((Some(DueIndexEntry::lower_bound_at(ShardTime(0))), 2 * READ_AHEAD)),
            "what is in flight is read again, and left out"
        );
        queue.buffer_rows(dues(0..READ_AHEAD as u64 + 1), 2 * READ_AHEAD, None, ShardTime(1_000));
        assert_eq!(queue.start_next(Instant::now()), Some(due(READ_AHEAD as u64)));
        assert_eq!((queue.start_next(Instant::now()), queue.next_read()), (None, None));
    }

    #[test]
    fn read_position_skips_recorded_deliveries_but_not_running_or_future_ones() {
        let mut queue = changed_queue();
        queue.buffer_rows(dues([10, 20, 30]), 64, None, ShardTime(100));
        (0..3).for_each(|_| assert!(queue.start_next(Instant::now()).is_some()));
        queue.mark_recorded(item(20));
        queue.mark_changed();
        queue.buffer_rows(dues([10, 30]), 64, None, ShardTime(100));
        assert_eq!(queue.read_from, Some(DueIndexEntry::lower_bound_at(ShardTime(10))), "10 is still in flight");
        queue.mark_recorded(item(10));
        queue.mark_changed();
        queue.buffer_rows(dues([30]), 64, None, ShardTime(20));
        assert_eq!(
            queue.read_from,
            Some(DueIndexEntry::lower_bound_at(ShardTime(20))),
            "something may come in that is due at 20"
        );
        queue.mark_changed();
        queue.buffer_rows(dues([30]), 64, None, ShardTime(100));
        assert_eq!(queue.read_from, Some(DueIndexEntry::lower_bound_at(ShardTime(30))));
        queue.stop();
        queue.mark_changed();
        assert_eq!(
            queue.next_read().map(|(read_from, _)| read_from),
            Some(None),
            "another leader may have been in between"
        );
    }

    #[test]
    fn new_messages_overtake_redeliveries_without_starving_them() {
        let again = |at| DueDelivery { item: DueIndexEntry { at: ShardTime(1_000), ..item(at) }, payload_bytes: 100 };
        let deliver = |queue: &mut EndpointQueue, rows: &mut Vec<DueDelivery>| {
            if let Some((_, limit)) = queue.next_read() {
                queue.buffer_rows(rows.iter().copied().take(limit).collect(), limit, None, ShardTime(1_000));
            }
            let started = queue.start_next(Instant::now())?;
            queue.mark_recorded(started.item);
            rows.retain(|due| *due != started);
            Some(started.item.is_initial_delivery())
        };
        let (mut queue, mut rows) = (changed_queue(), (0..BACKLOG_MAX as u64).map(again).collect());
        assert_eq!([(); 3].map(|()| deliver(&mut queue, &mut rows)), [Some(false); 3]);
        rows.extend(dues(2_000..2_000 + 20 * NEW_IN_A_ROW_MAX as u64));
        queue.mark_changed();
        let order: Vec<bool> = std::iter::from_fn(|| deliver(&mut queue, &mut rows)).collect();
        let round = [&[true; NEW_IN_A_ROW_MAX][..], &[false]].concat();
        assert!(order.starts_with(&round.repeat(20)), "{order:?}");
        assert_eq!(rows, []);
    }

    #[test]
    fn successes_raise_the_concurrency_limit_and_failures_lower_it() {
        let mut queue = changed_queue();
        let started = |queue: &mut EndpointQueue| {
            queue.buffer_rows(dues(0..64), 64, None, ShardTime(1_000));
            let mut count = 0;
            while queue.may_start() {
                count += usize::from(queue.start_next(Instant::now()).is_some());
            }
            assert_eq!(queue.in_flight(), InFlight { attempts: count, payload_bytes: 100 * count });
            (queue.running, queue.started_items, queue.read_ahead) =
                (InFlight::default(), BTreeMap::new(), ReadAheadBuffer::default());
            queue.unread = true;
            (count, queue.health())
        };
        assert_eq!(started(&mut queue), (UNTESTED_CONCURRENCY_MAX, EndpointHealth::Unknown));
        queue.adjust_concurrency(false);
        assert_eq!(started(&mut queue), (FAILING_CONCURRENCY_MAX, EndpointHealth::Failing));
        queue.adjust_concurrency(true);
        assert_eq!(started(&mut queue), (UNTESTED_CONCURRENCY_MAX + 1, EndpointHealth::Healthy));
        (0..100).for_each(|_| queue.adjust_concurrency(true));
        assert_eq!(started(&mut queue).0, HEALTHY_CONCURRENCY_MAX);
        (0..FAILING_STREAK - 1).for_each(|_| queue.adjust_concurrency(false));
        assert_eq!(started(&mut queue).0, HEALTHY_CONCURRENCY_MAX, "a failure or two are no reason");
        queue.adjust_concurrency(false);
        assert_eq!(started(&mut queue), (FAILING_CONCURRENCY_MAX, EndpointHealth::Failing));
    }

    #[test]
    fn queue_sleeps_until_a_delivery_is_due_and_is_dropped_when_idle() {
        let now = Instant::now();
        let due = now + Duration::from_secs(300);
        let mut queue = EndpointQueue::new(now, HEALTHY_CONCURRENCY_MAX);
        queue.schedule_at(due);
        assert_eq!((queue.next_check_at(), queue.may_start()), (Some(due), false));
        queue.expire_timers(due);
        assert!(queue.may_start() && !queue.can_be_dropped(due));
        queue.pause(due + Duration::from_secs(1));
        assert!(!queue.may_start() && queue.next_check_at() == Some(due + Duration::from_secs(1)));
        queue.close();
        assert_eq!(queue.next_check_at(), Some(now + ENDPOINT_IDLE_TIMEOUT));
        assert!(queue.can_be_dropped(now + ENDPOINT_IDLE_TIMEOUT) && !queue.can_be_dropped(now));
    }
}
