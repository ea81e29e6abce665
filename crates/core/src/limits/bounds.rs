//! Every bound of the rate limits, with the reason for the number.

/// The maximum length of a policy's name. It fits a path segment, a metric label, and the one length byte of a row key.
pub const POLICY_NAME_BYTES_MAX: usize = 63;
/// The maximum length of a bucket's key, an exempt key or an override's key. Callers should hash longer ones.
pub const KEY_BYTES_MAX: usize = 512;
/// The maximum length of a `request_id`.
pub const REQUEST_ID_BYTES_MAX: usize = 64;
/// The maximum number of items in one check. They are decided together, all or nothing.
pub const CHECKS_MAX: usize = 16;

/// The longest window of a rate. With this window and [`BURST_MAX`], a level in token·µs needs 85 bits, so a `u128`
/// can't overflow.
pub const WINDOW_US_MAX: u64 = 365 * 86_400_000_000;
/// The fastest rate, which is 10^9 tokens a second. A rate's amount is at most this times its window in µs.
pub const TOKENS_PER_US_MAX: u64 = 1_000;
/// The largest capacity of a token bucket, and the largest limit of a sliding window.
pub const BURST_MAX: u64 = 1_000_000_000_000;

/// The bounds and the default of how long a check waits for a shard before `on_unavailable` decides it. The
/// default outlasts an election.
pub const TIMEOUT_MS_MIN: u32 = 10;
pub const TIMEOUT_MS_MAX: u32 = 2_000;
pub const TIMEOUT_MS_DEFAULT: u32 = 2_000;

/// The maximum numbers of a policy's exemptions and overrides. A policy is copied to every shard and kept decoded in
/// memory, so long lists belong in policies of their own.
pub const EXEMPT_MAX: usize = 1_000;
pub const OVERRIDES_MAX: usize = 1_000;
/// The maximum size of an encoded policy specification. Together with its recent changes, it still makes a row of a
/// sensible size.
pub const SPEC_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of plans of one policy. A change of the policy may write a row for each.
pub const PLANS_MAX: usize = 64;
/// The maximum number of notification thresholds of one quota.
pub const THRESHOLDS_MAX: usize = 10;
/// The maximum number of plan assignments in one import or on one page.
pub const ASSIGNMENTS_MAX: usize = 1_000;
/// The latest date or anchor, at the end of the year 8999, so that the periods around it can still be computed.
pub const DATE_MS_MAX: u64 = 221_845_391_999_999;
/// The largest jump of the wall clocks that a shard's date follows without an operator's order.
pub const DATE_LEAP_MS_MAX: u64 = 180 * 86_400_000;
/// How far a shard's date may be ahead of the wall clocks before it counts as wrong.
pub const DATE_AHEAD_MS_MAX: u64 = 60_000;
/// How long after the expected end of its period a quota's row is checked for removal.
pub const QUOTA_SLACK_US: u64 = 3_600_000_000;

/// The maximum number of closed periods that a quota keeps for each key, and of periods on one page.
pub const PERIODS_MAX: usize = 1_000;
/// How many due periods an `Expire` closes or removes at least. In format 9, that is also the most.
pub const CLOSING_BATCH_MIN: usize = 8;
/// Closing a period costs about as much as deleting this many rows.
pub const ROWS_PER_PERIOD: usize = 4;
/// How far the closer may be overdue in the expiry table. At that lateness, expiry lets a shard close 960 periods a second.
pub const CLOSER_LATE_US_MAX: u64 = 3_000_000;
/// How many groups of due periods take turns. Further ones wait until one of those is done.
pub const CLOSING_TURNS_MAX: usize = 16;
/// The maximum number of distinct expiry times among the credits of one key.
pub const CREDIT_EXPIRIES_MAX: usize = 100;
/// The most purchases that a key may have for listing and revoking to work, because both read all of them.
pub const PURCHASES_MAX: usize = 100_000;
/// The maximum number of consecutive runs of one payment source that a period remembers. Beyond that, the oldest runs
/// are merged and lose their order.
pub const SOURCES_MAX: usize = 16;

/// The maximum number of steps in a quota's journal, which is kept while reservations are open. Each takes about 30
/// bytes of the row. Beyond that, the oldest charges are merged.
pub const JOURNAL_STEPS_MAX: usize = 512;

/// The bounds of a lease's duration. Work that takes longer has to extend its lease.
pub const LEASE_MS_MIN: u64 = 100;
pub const LEASE_MS_MAX: u64 = 86_400_000;
/// The bounds of a ban's duration: from a second to a year.
pub const BAN_MS_MIN: u64 = 1_000;
pub const BAN_MS_MAX: u64 = 365 * 86_400_000;
/// How long after its expiry a lease can still be settled.
pub const LATE_SETTLE_US: u64 = 3_600_000_000;
/// The maximum number of policies under which one `request_id` can have leases on one key. They all share a row.
pub const LEASES_OF_ID_MAX: usize = 64;
/// Bounds a denied caller's retry delay when slots or reservations are in the way, which may be released at any moment.
/// Slots and quotas report at most this, and a bucket at least this.
pub const RESERVATION_RETRY_US: u64 = 1_000_000;

/// How many characters of an invalid input an error message quotes, which is enough to find it.
pub const QUOTED_CHARS_MAX: usize = 64;

/// How many changes of a policy's rate, burst or algorithm a data shard remembers. An idle bucket is brought up to date
/// once every [`BUCKET_RECHECK_US`], so this has to cover about one day's changes.
pub const LIMIT_CHANGES_MAX: usize = 32;
/// How many edits of a quota a data shard remembers, with their dates. An idle key's row is brought up to date as often
/// as a bucket.
pub const QUOTA_EDITS_MAX: usize = 256;
/// The maximum number of past periods whose unsettled estimates can still lower a quota's debt.
pub const CARRIED_DEBTS_MAX: usize = 32;
/// When the date jumps, the most skipped periods that each pay off debt and get their own billing line. That is a year
/// of daily periods.
pub const SKIPPED_PERIODS_MAX: usize = 366;
/// How many changes of one key's override a data shard remembers.
pub const OVERRIDE_CHANGES_MAX: usize = 8;
/// How many removed overrides a data shard remembers, which is as many as a policy may have.
pub const REMOVED_OVERRIDES_MAX: usize = OVERRIDES_MAX;

/// How long an admitted `request_id` is remembered, so that a retry gets the same result and a refund is possible.
pub const ADMITTED_ID_US: u64 = 60_000_000;
/// How long a quota without a lease can be refunded while its period isn't final. That outlasts the timeouts of usual
/// handlers, which are free if they fail.
pub const LATE_REFUND_US: u64 = 15 * ADMITTED_ID_US;
/// How long a coordinator has to finish a hold or an admission. After that, the shard's leader finishes it.
pub const OVERDUE_US: u64 = 1_000_000;
/// How long a fenced attempt of a check over several shards stays barred from admission. That is far longer than a
/// command can be in transit, even from a node that was frozen.
pub const FENCE_US: u64 = 86_400_000_000;
/// How long a hold keeps its tokens from refilling while the deciding shard can't be reached. They can still be given
/// back afterwards.
pub const HOLD_CLAIM_US: u64 = 86_400_000_000;
/// The maximum number of attempts that share a hold at one time. Further ones have to wait.
pub const HOLD_ATTEMPTS_MAX: usize = 64;
/// How long the row of a full bucket is kept, so that a bucket in use isn't constantly deleted and recreated.
pub const FULL_BUCKET_SLACK_US: u64 = 60_000_000;
/// How often expiry revisits a bucket that takes longer than this to refill, because its policy may have been deleted
/// or sped up. A slow bucket costs one rescheduled row a day, so a million of them cost a dozen a second.
pub const BUCKET_RECHECK_US: u64 = 86_400_000_000;
/// How often expiry revisits a bucket that cannot refill because its key is denied.
pub const FROZEN_BUCKET_RECHECK_US: u64 = 3_600_000_000;
/// The most bans that a shard returns for one query, and the most rows of the ban index that it reads for them.
pub const BANS_MAX: usize = 1_000;
pub const BANS_SEARCHED_MAX: usize = 4_096;

/// How long a leader may answer checks from memory after it sent the last append that a majority acknowledged. Several
/// heartbeats go out in this time, so a busy machine doesn't lose the lease.
pub const LEADER_LEASE_US: u64 = 1_000_000;
/// How long after its successor's first entry a previous leader is certain to have stopped answering. It covers the
/// leader lease with clocks that drift by up to 1 %, and as much again as a safety margin.
pub const PREVIOUS_LEADER_US: u64 = 2 * LEADER_LEASE_US;
/// A bucket's advance (the tokens that a leader may admit before it logs them) is at most what the bucket refills in
/// this time.
pub const ADVANCE_REFILL_US: u64 = 15_000_000;
/// The longest sliding window that a leader admits from memory. With a longer one, the debit for a crash would stay on
/// every key for too long.
pub const ADVANCE_WINDOW_US_MAX: u64 = 3_600_000_000;
/// After this many debits for crashed leaders within [`RECENT_DEBITS_US`], a shard stops admitting from memory. So
/// buckets can refill their debits, however often leaders crash.
pub const RECENT_DEBITS_MAX: usize = 4;
pub const RECENT_DEBITS_US: u64 = 120_000_000;
/// How many debits for crashed leaders a shard remembers. That reaches back further than any debit can still affect a
/// bucket without a row.
pub const DEBITS_MAX: usize = 256;
const _: () = assert!(2 * RECENT_DEBITS_MAX as u64 * ADVANCE_REFILL_US <= RECENT_DEBITS_US);
const _: () = assert!((DEBITS_MAX / RECENT_DEBITS_MAX - 2) as u64 * RECENT_DEBITS_US > 2 * ADVANCE_WINDOW_US_MAX);

/// The maximum number of buckets in a leader's cache, for each shard. A bucket takes about 550 bytes with a key of
/// usual length.
pub const CACHED_BUCKETS_MAX: usize = 32_768;
/// The maximum number of queued bucket levels that one log entry flushes, besides those of the buckets that its
/// commands use.
pub const FLUSH_BATCH_MAX: usize = 1_024;
/// How long a hold in the leader's memory, or a [`LegacyHold`](crate::replay::LegacyHold), lasts before it counts as
/// spent. It is longer than the deadline of any request.
pub const HOLD_LEASE_US: u64 = 5_000_000;
/// The maximum number of holds in a leader's memory, for each shard. Further checks over several shards go through the
/// log.
pub const CACHED_HOLDS_MAX: usize = 8_192;

/// How long a deleted policy can be restored, and how many restorable policies one name may have.
pub const RESTORABLE_US: u64 = 30 * 86_400_000_000;
pub const RESTORABLE_MAX: usize = 16;
/// The maximum number of rows of each kind that a shard reads to find out which plans are in use.
pub const PLAN_SCAN_ROWS_MAX: usize = 10_000;

/// The maximum number of policies, and of their tombstones. Every shard keeps all policies decoded in memory.
pub const POLICIES_MAX: u64 = 1_000;
