//! Fault injection: deliberate bugs, each in one line next to the correct code. They prove that the tests would catch
//! such a bug.
//!
//! A fault can only be enabled in a build with the `faults` feature, when the process starts. Without that feature
//! [`active`] is `false` at compile time, and the binary contains none of this.

/// A deliberate bug. All nodes of a cluster have the same one, so replicas still agree even if the bug is in `apply`.
/// The only exception is [`Fault::ApplyByChance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The log writer reports success before anything is on disk.
    SkipFsync,
    /// Any replica serves reads, even if it lags behind the leader.
    ReadWithoutReadIndex,
    /// A leader replies as soon as it has proposed an entry, before the entry is applied.
    AnswerBeforeApply,
    /// Fencing tokens are not checked, so any caller may complete, abandon or extend an attempt.
    ForgetToken,
    /// A new leader begins with full buckets.
    RefillOnLeaderChange,
    /// A leader executes forwarded commands twice.
    ApplyForwardedTwice,
    /// A new leader skips the deliveries that are already due.
    DropDueOnLeaderChange,
    /// A command that misses its deadline is reported as not applied, even if it was already proposed and may still
    /// commit.
    RefuseAfterHandOver,
    /// An aborted hold returns its tokens twice. With this fault, cross-shard checks take their holds without reading
    /// the buckets first, because otherwise too few holds are aborted to expose it.
    AbortTwice,
    /// A retried check is still admitted under its `request_id` after that id was refunded.
    PassRefunded,
    /// The shard clock follows the wall clock.
    ClockFollowsWall,
    /// Completing an idempotency key stores the response, but doesn't publish its webhook messages.
    CompleteWithoutMessages,
    /// Now and then two messages to an endpoint get the same sequence number.
    NumberTwice,
    /// `apply` stores something that differs between nodes, like the order of a `HashMap`.
    ApplyByChance,
    /// A new leader doesn't charge the debit for the checks that the previous leader admitted from memory.
    ForgetAdvance,
    /// A new leader charges the debit eventually, but doesn't withhold it while the previous leader may still be
    /// admitting.
    KeepNothingBack,
    /// A leader admits checks from memory even after its leader lease has expired.
    IgnoreLease,
    /// Tokens admitted from memory count against the advance only until their flush is sent, instead of until it is
    /// applied.
    CountUntilSent,
    /// Tokens admitted from memory are logged after the other commands of the same entry, instead of before them.
    LogSpendsLast,
    /// Tokens admitted from memory are forgotten if the log rejects their entry.
    ForgetRefusedSpends,
    /// A log entry with checks is proposed while the previous one is still in flight.
    TwoEntriesInFlight,
    /// A gate calls the upstream before it has acquired the idempotency key.
    CallBeforeBegin,
    /// Now and then a message to an ordered endpoint doesn't wait for those before it.
    JumpTheQueue,
    /// A redelivery job occasionally skips a message.
    SkipInJob,
    /// A polling consumer continues after the last message that it read, instead of the last one that it committed.
    CommitOnRead,
    /// `apply` writes a row in the newest format, although the shard has not been upgraded to it.
    RowBeforeRise,
    /// A key without a stored bucket row is not charged the debit after a leader crash.
    DebitOnlyRows,
    /// The refill offsets unlogged tokens up to the current time, instead of only up to the last renewal of the leader
    /// lease.
    RefillBeyondLease,
    /// A policy changes while its buckets have unlogged tokens.
    ChangeUndrained,
    /// A shard closes while its buckets have unlogged tokens.
    CloseUndrained,
    /// A bucket is evicted from the leader's cache while it has unlogged tokens.
    EvictUnlogged,
    /// Releasing an in-memory hold adds its tokens to the bucket.
    GiveBackAdds,
    /// Commands that go through the log ignore the tokens that in-memory holds have reserved.
    LogIgnoresHolds,
    /// A new replica reuses the member id of an earlier replica of the same shard on that node.
    ReuseReplicaName,
    /// A restored shard continues from the fencing token in the backup, so it can issue a token twice.
    TokensFromBackup,
    /// A bucket is full after a change of its plan.
    SwitchRefills,
    /// Settling a reservation never charges more than the estimate.
    ForgetDebt,
    /// Releasing an expired lease frees the concurrency slot of another lease.
    ReleaseAnySlot,
    /// The date for quotas follows the wall clock of whichever node is furthest ahead.
    DateByOneClock,
    /// A refund to a quota is credited to the current period, instead of the period that was charged.
    RefundToNextPeriod,
    /// A node resets its local fallback bucket whenever the bucket's shard becomes reachable again.
    LocalShareAnew,
    /// The first two requests of a batch get each other's responses.
    BatchLinesSwapped,
    /// A hold that its coordinator has abandoned is committed without querying the shard that decided the check.
    CommitUnasked,
    /// An inbox occasionally stores a duplicate event as a new one.
    StoreDuplicate,
    /// A gate responds 200 to an incoming webhook that its shard has not stored in time.
    AnswerUnstored,
    /// A quota period is finalised as soon as it ends, although it still has open reservations.
    CloseEarly,
    /// A request that adds credits takes effect again on every retry.
    AddCreditsTwice,
    /// A ban ends as soon as its bucket is full again.
    ForgetBan,
}

/// Returns whether to simulate that the log rejects the entry being proposed. openraft does that only rarely and
/// briefly while a node stays leader, so simulations make it happen often.
#[cfg(not(feature = "faults"))]
#[inline(always)]
pub fn refuses_entry() -> bool {
    false
}

/// Returns whether the fault is enabled in this process.
#[cfg(not(feature = "faults"))]
#[inline(always)]
pub const fn active(_fault: Fault) -> bool {
    false
}

/// Returns 0. With [`Fault::ApplyByChance`] enabled, the value is random, so it differs between nodes.
#[cfg(not(feature = "faults"))]
#[inline(always)]
pub const fn by_chance() -> u64 {
    0
}

#[cfg(feature = "faults")]
pub use chosen::{active, by_chance, enable, refuses_entry, reject_every_nth_entry, reset_all_buckets};

#[cfg(feature = "faults")]
mod chosen {
    use std::{
        str::FromStr,
        sync::atomic::{AtomicU8, AtomicU64, Ordering},
    };

    use super::Fault;
    use crate::{
        codec::keys::Kind,
        rows::{Rows, RowsError, Table},
    };

    const NONE: u8 = u8::MAX;
    static CHOSEN: AtomicU8 = AtomicU8::new(NONE);
    /// The log rejects one in this many entries, or none if this is 0.
    static REFUSED_EVERY: AtomicU64 = AtomicU64::new(0);
    static PROPOSED: AtomicU64 = AtomicU64::new(0);

    /// Makes the log reject one in `every` entries from now on.
    pub fn reject_every_nth_entry(every: u64) {
        REFUSED_EVERY.store(every, Ordering::Relaxed);
    }

    pub fn refuses_entry() -> bool {
        let every = REFUSED_EVERY.load(Ordering::Relaxed);
        every != 0 && PROPOSED.fetch_add(1, Ordering::Relaxed).is_multiple_of(every)
    }

    /// Enables a fault in this process. Call it before anything else runs.
    pub fn enable(fault: Fault) {
        CHOSEN.store(fault as u8, Ordering::Relaxed);
    }

    /// Returns whether the fault is enabled in this process.
    pub fn active(fault: Fault) -> bool {
        CHOSEN.load(Ordering::Relaxed) == fault as u8
    }

    /// Returns 0, or a random bit if [`Fault::ApplyByChance`] is enabled.
    #[allow(clippy::disallowed_types, reason = "the lint forbids this very mistake")]
    pub fn by_chance() -> u64 {
        use std::hash::{BuildHasher as _, RandomState};
        if active(Fault::ApplyByChance) { RandomState::new().hash_one(()) & 1 } else { 0 }
    }

    impl Fault {
        pub const ALL: [Fault; 48] = [
            Fault::SkipFsync,
            Fault::ReadWithoutReadIndex,
            Fault::AnswerBeforeApply,
            Fault::ForgetToken,
            Fault::RefillOnLeaderChange,
            Fault::ApplyForwardedTwice,
            Fault::DropDueOnLeaderChange,
            Fault::RefuseAfterHandOver,
            Fault::AbortTwice,
            Fault::PassRefunded,
            Fault::ClockFollowsWall,
            Fault::CompleteWithoutMessages,
            Fault::NumberTwice,
            Fault::ApplyByChance,
            Fault::ForgetAdvance,
            Fault::KeepNothingBack,
            Fault::IgnoreLease,
            Fault::CountUntilSent,
            Fault::LogSpendsLast,
            Fault::ForgetRefusedSpends,
            Fault::TwoEntriesInFlight,
            Fault::CallBeforeBegin,
            Fault::JumpTheQueue,
            Fault::SkipInJob,
            Fault::CommitOnRead,
            Fault::RowBeforeRise,
            Fault::DebitOnlyRows,
            Fault::RefillBeyondLease,
            Fault::ChangeUndrained,
            Fault::CloseUndrained,
            Fault::EvictUnlogged,
            Fault::GiveBackAdds,
            Fault::LogIgnoresHolds,
            Fault::ReuseReplicaName,
            Fault::TokensFromBackup,
            Fault::SwitchRefills,
            Fault::ForgetDebt,
            Fault::ReleaseAnySlot,
            Fault::DateByOneClock,
            Fault::RefundToNextPeriod,
            Fault::LocalShareAnew,
            Fault::BatchLinesSwapped,
            Fault::CommitUnasked,
            Fault::StoreDuplicate,
            Fault::AnswerUnstored,
            Fault::CloseEarly,
            Fault::AddCreditsTwice,
            Fault::ForgetBan,
        ];

        pub const fn name(self) -> &'static str {
            match self {
                Fault::SkipFsync => "skip-fsync",
                Fault::ReadWithoutReadIndex => "read-without-read-index",
                Fault::AnswerBeforeApply => "answer-before-apply",
                Fault::ForgetToken => "forget-token",
                Fault::RefillOnLeaderChange => "refill-on-leader-change",
                Fault::ApplyForwardedTwice => "apply-forwarded-twice",
                Fault::DropDueOnLeaderChange => "drop-due-on-leader-change",
                Fault::RefuseAfterHandOver => "refuse-after-hand-over",
                Fault::AbortTwice => "abort-twice",
                Fault::PassRefunded => "pass-refunded",
                Fault::ClockFollowsWall => "clock-follows-wall",
                Fault::CompleteWithoutMessages => "complete-without-messages",
                Fault::NumberTwice => "number-twice",
                Fault::ApplyByChance => "apply-by-chance",
                Fault::ForgetAdvance => "forget-advance",
                Fault::KeepNothingBack => "keep-nothing-back",
                Fault::IgnoreLease => "ignore-lease",
                Fault::CountUntilSent => "count-until-sent",
                Fault::LogSpendsLast => "log-spends-last",
                Fault::ForgetRefusedSpends => "forget-refused-spends",
                Fault::TwoEntriesInFlight => "two-entries-in-flight",
                Fault::CallBeforeBegin => "call-before-begin",
                Fault::JumpTheQueue => "jump-the-queue",
                Fault::SkipInJob => "skip-in-job",
                Fault::CommitOnRead => "commit-on-read",
                Fault::RowBeforeRise => "row-before-rise",
                Fault::DebitOnlyRows => "debit-only-rows",
                Fault::RefillBeyondLease => "refill-beyond-lease",
                Fault::ChangeUndrained => "change-undrained",
                Fault::CloseUndrained => "close-undrained",
                Fault::EvictUnlogged => "evict-unlogged",
                Fault::GiveBackAdds => "give-back-adds",
                Fault::LogIgnoresHolds => "log-ignores-holds",
                Fault::ReuseReplicaName => "reuse-replica-name",
                Fault::TokensFromBackup => "tokens-from-backup",
                Fault::SwitchRefills => "switch-refills",
                Fault::ForgetDebt => "forget-debt",
                Fault::ReleaseAnySlot => "release-any-slot",
                Fault::DateByOneClock => "date-by-one-clock",
                Fault::RefundToNextPeriod => "refund-to-next-period",
                Fault::LocalShareAnew => "local-share-anew",
                Fault::BatchLinesSwapped => "batch-lines-swapped",
                Fault::CommitUnasked => "commit-unasked",
                Fault::StoreDuplicate => "store-duplicate",
                Fault::AnswerUnstored => "answer-unstored",
                Fault::CloseEarly => "close-early",
                Fault::AddCreditsTwice => "add-credits-twice",
                Fault::ForgetBan => "forget-ban",
            }
        }
    }

    impl FromStr for Fault {
        type Err = String;

        fn from_str(name: &str) -> Result<Fault, String> {
            let known = || Fault::ALL.map(Fault::name).join(", ");
            let found = Fault::ALL.into_iter().find(|fault| fault.name() == name);
            found.ok_or_else(|| format!("there is no fault {name:?}; known are {}", known()))
        }
    }

    /// Resets every bucket to full, like a leader that keeps its buckets only in memory and loses them.
    pub fn reset_all_buckets(rows: &mut dyn Rows) -> Result<(), RowsError> {
        const PAGE: usize = 1_024;
        loop {
            let page = rows.scan(Table::State, &Kind::Bucket.prefix(), None, PAGE)?;
            if page.is_empty() {
                return Ok(());
            }
            page.into_iter().for_each(|(row, _)| rows.delete(Table::State, row));
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn faults_parse_by_name_and_the_error_for_an_unknown_name_lists_them_all() {
            for fault in Fault::ALL {
                assert_eq!(fault.name().parse(), Ok(fault));
            }
            let error = "no-such".parse::<Fault>().unwrap_err();
            assert!(Fault::ALL.iter().all(|fault| error.contains(fault.name())), "{error}");
        }
    }
}
