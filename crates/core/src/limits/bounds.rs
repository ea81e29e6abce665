//! Every bound of the rate limits, with the reason for the number.

/// A policy name: what fits a path segment, a metric label and one length byte in a row key.
pub const POLICY_NAME_BYTES_MAX: usize = 63;
/// A bucket's key, an exempt key or an override's key: longer ones belong hashed by the caller.
pub const KEY_BYTES_MAX: usize = 512;
/// A request_id.
pub const REQUEST_ID_BYTES_MAX: usize = 64;
/// Checks of one request: they are decided in one piece.
pub const CHECKS_MAX: usize = 16;

/// The longest window. With it and [`BURST_MAX`] a level in token·µs has 85 bits, and 128 can't overflow.
pub const WINDOW_US_MAX: u64 = 365 * 86_400_000_000;
/// The fastest rate, 10^9 tokens a second, in tokens per ms window: amount ≤ this · window in µs.
pub const TOKENS_PER_US_MAX: u64 = 1_000;
/// Capacity, and limit of a sliding window.
pub const BURST_MAX: u64 = 1_000_000_000_000;

/// How long a check waits for a shard before `on_unavailable` answers.
pub const TIMEOUT_MS_MIN: u32 = 10;
pub const TIMEOUT_MS_MAX: u32 = 2_000;
pub const TIMEOUT_MS_DEFAULT: u32 = 250;

/// A policy is copied to every shard and kept decoded in memory: long lists belong into policies of their own.
pub const EXEMPT_MAX: usize = 1_000;
pub const OVERRIDES_MAX: usize = 1_000;
/// Encoded specification; with its latest changes it is still one row of a sensible size.
pub const SPEC_BYTES_MAX: usize = 256 * 1024;

/// Plans of one policy. A change of the policy may write a row for each.
pub const PLANS_MAX: usize = 64;
/// Thresholds of one quota.
pub const THRESHOLDS_MAX: usize = 10;
/// Assignments in one import or on one page.
pub const ASSIGNMENTS_MAX: usize = 1_000;
/// Dates and anchors end with the year 8999, so that the periods around them can be computed.
pub const DATE_MS_MAX: u64 = 221_845_391_999_999;
/// The date of quotas follows the wall clocks over at most this leap, unless an operator orders it.
pub const DATE_LEAP_MS_MAX: u64 = 180 * 86_400_000;
/// A date that is further ahead of the wall clocks than this is wrong.
pub const DATE_AHEAD_MS_MAX: u64 = 60_000;
/// The row of a quota is looked at this long after its period should have ended.
pub const QUOTA_SLACK_US: u64 = 3_600_000_000;

/// The closed periods that a quota keeps for each key, and the periods on one page.
pub const PERIODS_MAX: usize = 1_000;
/// Periods that are closed or removed in one entry. Checks wait behind that entry.
pub const CLOSING_PIECE: usize = 8;
/// The different times at which the credits of one key expire.
pub const CREDIT_EXPIRIES_MAX: usize = 100;
/// The purchases of a key are listed and revoked while it has at most so many, because each time all are read.
pub const PURCHASES_MAX: usize = 100_000;
/// How often a period remembers that its units went on with another source. Beyond that, the oldest ones lose their
/// order.
pub const SOURCES_MAX: usize = 16;

/// The steps that a quota remembers while calls are open. Each takes about 30 bytes of its row. Beyond that, the oldest
/// charges are joined.
pub const JOURNAL_STEPS_MAX: usize = 512;

/// The length of a lease. Longer work extends it.
pub const LEASE_MS_MIN: u64 = 100;
pub const LEASE_MS_MAX: u64 = 86_400_000;
/// The length of a ban: from a second to a year.
pub const BAN_MS_MIN: u64 = 1_000;
pub const BAN_MS_MAX: u64 = 365 * 86_400_000;
/// A lease that has expired can be settled for this long.
pub const LATE_SETTLE_US: u64 = 3_600_000_000;
/// A request_id that has leases under this many policies for one key gets no further ones, because they share a row.
pub const LEASES_OF_ID_MAX: usize = 64;
/// The wait that is told when slots or reservations are in the way. They may come back at any moment.
pub const RETURN_RETRY_US: u64 = 1_000_000;

/// How much of a wrong text an error quotes: enough to find it.
pub const QUOTED_CHARS_MAX: usize = 64;

/// Changes of a policy's rate, burst or algorithm that a data shard remembers. A bucket that nobody asks for is brought
/// up to date once in [`BUCKET_RECHECK_US`], so these are about the changes of a day.
pub const TERMS_CHANGES_MAX: usize = 32;
/// Edits of a quota whose dates a data shard remembers. A key's row is brought up to date as often as a bucket.
pub const QUOTA_EDITS_MAX: usize = 256;
/// Past periods whose unsettled estimates can still lower a quota's debt.
pub const CARRIED_DEBTS_MAX: usize = 32;
/// Periods that one jump of the date skips, and that each get a line for paying a debt. That is a year of days.
pub const SKIPPED_PERIODS_MAX: usize = 366;
/// Changes of one key's override that a data shard remembers.
pub const OVERRIDE_CHANGES_MAX: usize = 8;
/// Keys that no longer have an override, of which a data shard remembers what it was: as many as may have one.
pub const FORMER_OVERRIDES_MAX: usize = OVERRIDES_MAX;

/// How long an admitted request_id is answered alike and may be refunded.
pub const ADMITTED_ID_US: u64 = 60_000_000;
/// A hold or an admission that its node has not finished in this time is finished by the leader of its shard.
pub const OVERDUE_US: u64 = 1_000_000;
/// How long an attempt stays fenced. That is far longer than a command is on its way, even from a node that was frozen.
pub const FENCE_US: u64 = 86_400_000_000;
/// While its decider can't be reached, a hold keeps a bucket from refilling for this long. It can still be given back
/// afterwards.
pub const HOLD_CLAIM_US: u64 = 86_400_000_000;
/// Attempts that share a hold at one time. Further ones have to wait.
pub const HOLD_ATTEMPTS_MAX: usize = 64;
/// How long a full bucket's row stays: a bucket in use isn't made and removed at every turn.
pub const FULL_BUCKET_SLACK_US: u64 = 60_000_000;
/// How often a bucket is looked at that takes longer to fill: its policy may be gone by then, or fill it faster. A slow
/// bucket costs one row filed anew a day; a million of them, a dozen a second.
pub const BUCKET_RECHECK_US: u64 = 86_400_000_000;
/// How often a bucket that cannot fill (its key is denied) is looked at again.
pub const FROZEN_BUCKET_RECHECK_US: u64 = 3_600_000_000;
/// The bans that a shard returns for one query, and the rows of its index that it reads for them.
pub const BANS_MAX: usize = 1_000;
pub const BANS_SEARCHED_MAX: usize = 4_096;

/// How long a leader answers checks from memory after it sent the last append that a majority answered. Heartbeats go
/// out several times in it, so a busy machine doesn't lose it.
pub const LEADER_LEASE_US: u64 = 1_000_000;
/// By then a former leader is silent, counted from the first entry of its successor: the lease by clocks that differ by
/// up to 1 %, and as much again for what nobody thought of.
pub const FORMER_LEADER_US: u64 = 2 * LEADER_LEASE_US;
/// An advance is at most what its bucket refills in this time.
pub const ADVANCE_REFILL_US: u64 = 15_000_000;
/// Longer sliding windows have no advance, because a debit would stay on every key for that long.
pub const ADVANCE_WINDOW_US_MAX: u64 = 3_600_000_000;
/// A shard stays closed while it has had this many debits within [`RECENT_DEBITS_US`]. So buckets refill their debits,
/// however often leaders crash.
pub const RECENT_DEBITS_MAX: usize = 4;
pub const RECENT_DEBITS_US: u64 = 120_000_000;
/// Debits that a shard remembers. They reach back further than any of them weighs on a bucket without a row.
pub const DEBITS_MAX: usize = 256;
const _: () = assert!(2 * RECENT_DEBITS_MAX as u64 * ADVANCE_REFILL_US <= RECENT_DEBITS_US);
const _: () = assert!((DEBITS_MAX / RECENT_DEBITS_MAX - 2) as u64 * RECENT_DEBITS_US > 2 * ADVANCE_WINDOW_US_MAX);

/// Buckets that a leader has in memory, for each shard. A bucket takes about 550 bytes with a key of usual length.
pub const CACHED_BUCKETS_MAX: usize = 32_768;
/// Fills in one entry, besides those of the buckets that its commands name.
pub const DUE_FILLS_MAX: usize = 1_024;
/// A hold in memory or of format 3 that nobody ends counts as spent after this time. It is longer than the deadline of
/// any request.
pub const HOLD_LEASE_US: u64 = 5_000_000;
/// Holds that a leader has in memory, for each shard. Further checks over several shards go through the log.
pub const CACHED_HOLDS_MAX: usize = 8_192;

/// A deleted policy can be restored for this long, and a name has at most so many of them.
pub const RESTORABLE_US: u64 = 30 * 86_400_000_000;
pub const RESTORABLE_MAX: usize = 16;
/// The rows of each kind that a shard reads to find the plans that are in use.
pub const HOLDINGS_ROWS_MAX: usize = 10_000;

/// The most policies, and the most tombstones. Every shard keeps all policies decoded in memory.
pub const POLICIES_MAX: u64 = 1_000;
