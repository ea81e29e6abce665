//! Seeded faults: deliberate mistakes, each in one line next to the correct code. They show that the tests would find
//! them.
//!
//! A fault can only be chosen with the feature `faults`, when a process starts. Without that feature [`active`] is
//! `false` at compile time, and the binary contains none of this.

/// A deliberate mistake. All nodes of a cluster make the same one, so replicas still agree even if it is in `apply`.
/// The only exception is [`Fault::ApplyByChance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The log writer reports success before anything is on disk.
    SkipFsync,
    /// Any replica answers reads, even if it lags.
    ReadWithoutReadIndex,
    /// A leader answers as soon as it hands an entry to its log.
    AnswerBeforeApply,
    /// Tokens are not checked: any caller may complete, abandon and extend.
    ForgetToken,
    /// A new leader begins with full buckets.
    RefillOnLeaderChange,
    /// A leader executes forwarded commands twice.
    ApplyForwardedTwice,
    /// A new leader skips the deliveries that are already due.
    DropDueOnLeaderChange,
    /// A command that misses its deadline is reported as not applied, even after it was handed over.
    RefuseAfterHandOver,
    /// An aborted hold returns its tokens twice. With this fault, checks over several shards hold without reading
    /// first, because otherwise too few holds are aborted to show it.
    AbortTwice,
    /// A request_id that was refunded still passes as admitted.
    PassRefunded,
    /// The shard clock follows the wall clock.
    ClockFollowsWall,
    /// A completion is stored without its messages.
    CompleteWithoutMessages,
    /// Now and then two messages to an endpoint get the same sequence number.
    NumberTwice,
    /// `apply` stores something that differs between nodes, like the order of a `HashMap`.
    ApplyByChance,
    /// A new leader takes nothing for what the former one admitted from memory.
    ForgetAdvance,
    /// It takes it in the end, but doesn't keep it back until the former leader is silent.
    KeepNothingBack,
    /// A leader answers from memory however long ago a majority answered it.
    IgnoreLease,
    /// What was admitted from memory counts against the advance until it is sent, not until it is applied.
    CountUntilSent,
    /// What was admitted from memory stands behind the other commands of its entry.
    LogSpendsLast,
    /// What was admitted from memory is forgotten if its entry is refused.
    ForgetRefusedSpends,
    /// An entry of checks doesn't wait for the one before it.
    TwoEntriesInFlight,
    /// A gate calls the API before the idempotency key is its own.
    CallBeforeBegin,
    /// Now and then a message to an ordered endpoint doesn't wait for those before it.
    JumpTheQueue,
    /// A job forgets a message now and then.
    SkipInJob,
    /// A consumer that polls goes on behind what it has read, not behind what it has committed.
    CommitOnRead,
    /// `apply` writes a row of the newest format, although the shard has not risen to it.
    RowBeforeRise,
    /// A key without a row pays no debit.
    DebitOnlyRows,
    /// Unlogged tokens count as refilled until now, not until the lease was renewed.
    RefillBeyondLease,
    /// A policy changes while its buckets have unlogged tokens.
    ChangeUndrained,
    /// A shard closes while its buckets have unlogged tokens.
    CloseUndrained,
    /// A bucket leaves the leader's memory with its unlogged tokens.
    EvictUnlogged,
    /// A hold in memory that is given back adds its tokens to the bucket.
    GiveBackAdds,
    /// The commands of an entry ignore the holds in memory.
    LogIgnoresHolds,
    /// A replica that is added has the name that one of the shard had on that node before.
    ReuseReplicaName,
    /// A restored shard goes on from the fencing token in the backup.
    TokensFromBackup,
    /// A bucket is full after a change of its plan.
    SwitchRefills,
    /// A settle charges nothing beyond the estimate.
    ForgetDebt,
    /// The release of a lease that has expired frees the slot of another.
    ReleaseAnySlot,
    /// The date follows the wall clock that is furthest ahead.
    DateByOneClock,
    /// What comes back to a quota goes to the present period, whichever was charged.
    RefundToNextPeriod,
    /// A node forgets its local bucket whenever the bucket's shard answers again.
    LocalShareAnew,
    /// The first two requests of a batch get each other's answers.
    BatchLinesSwapped,
    /// A hold that its node has left counts as spent, whatever the deciding shard knows.
    CommitUnasked,
    /// Now and then an inbox takes an event that it has for a new one.
    StoreDuplicate,
    /// A gate answers 200 to an event that its shard has not taken in time.
    AnswerUnstored,
    /// A period is final as soon as it has ended, although its reservations are still open.
    CloseEarly,
    /// A call that adds credits takes effect each time that it is repeated.
    AddCreditsTwice,
    /// A ban ends as soon as its bucket is full again.
    ForgetBan,
}

/// Whether the log refuses the entry that is proposed now. openraft seldom does so while a leadership goes on, and then
/// for moments; simulations have it happen often.
#[cfg(not(feature = "faults"))]
#[inline(always)]
pub fn refuses_entry() -> bool {
    false
}

/// Whether this process makes the mistake.
#[cfg(not(feature = "faults"))]
#[inline(always)]
pub const fn active(_fault: Fault) -> bool {
    false
}

/// For [`Fault::ApplyByChance`], which makes it differ between nodes.
#[cfg(not(feature = "faults"))]
#[inline(always)]
pub const fn by_chance() -> u64 {
    0
}

#[cfg(feature = "faults")]
pub use chosen::{active, by_chance, choose, forget_buckets, refuse_entries, refuses_entry};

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
    /// 0: none is.
    static REFUSED_EVERY: AtomicU64 = AtomicU64::new(0);
    static PROPOSED: AtomicU64 = AtomicU64::new(0);

    /// From now on, one entry in `every` is refused.
    pub fn refuse_entries(every: u64) {
        REFUSED_EVERY.store(every, Ordering::Relaxed);
    }

    pub fn refuses_entry() -> bool {
        let every = REFUSED_EVERY.load(Ordering::Relaxed);
        every != 0 && PROPOSED.fetch_add(1, Ordering::Relaxed).is_multiple_of(every)
    }

    /// Chooses the fault of this process. Call it before anything else runs.
    pub fn choose(fault: Fault) {
        CHOSEN.store(fault as u8, Ordering::Relaxed);
    }

    /// Whether this process makes the mistake.
    pub fn active(fault: Fault) -> bool {
        CHOSEN.load(Ordering::Relaxed) == fault as u8
    }

    /// 0, or with the fault now and then 1.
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

    /// Makes every bucket full, like a leader that loses its buckets with its memory.
    pub fn forget_buckets(rows: &mut dyn Rows) -> Result<(), RowsError> {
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
        fn a_fault_is_known_by_its_name_and_an_unknown_name_is_told_all_of_them() {
            for fault in Fault::ALL {
                assert_eq!(fault.name().parse(), Ok(fault));
            }
            let told = "no-such".parse::<Fault>().unwrap_err();
            assert!(Fault::ALL.iter().all(|fault| told.contains(fault.name())), "{told}");
        }
    }
}
