//! The kinds of rows. The first byte of each key is the tag of its row's kind.

/// The kinds of rows in [`crate::rows::Table::State`]. A tag is never reused for something else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The shard clock.
    Clock = 1,
    /// Data shards: the revision up to which policies were copied from the system shard.
    SyncedRevision = 2,
    /// Data shards: a policy with its latest changes.
    PolicyChain = 3,
    Bucket = 4,
    /// A `request_id` that was admitted on a bucket, kept to recognise retries.
    AdmittedId = 5,
    /// A [`LegacyHold`](crate::replay::LegacyHold), which counts as spent when it expires.
    LegacyHold = 6,
    /// System shard: totals over all policies, and the newest policy revision.
    PolicyTotals = 7,
    /// System shard: a policy by name, or its tombstone.
    Policy = 8,
    /// System shard: the name of the policy that a revision changed.
    Revision = 9,
    Manifest = 10,
    Node = 11,
    /// An idempotency record.
    Record = 12,
    /// Data shards: the newest fencing token.
    Tokens = 13,
    /// An index of indeterminate idempotency records. The key is this tag, followed by the record's row key.
    Indeterminate = 14,
    /// The response of a completed idempotency record. The key is this tag, followed by the record's row key.
    Response = 15,
    /// Data shards: the most recently generated id.
    Ids = 16,
    /// A webhook application, in order of creation.
    App = 17,
    /// An index from a uid to its application.
    AppUid = 18,
    /// An endpoint. Its key begins with its application's id, like all kinds below that belong to an application.
    Endpoint = 19,
    EndpointUid = 20,
    /// The part of an endpoint that changes with each message.
    EndpointState = 21,
    Message = 22,
    Payload = 23,
    /// An index from an event id to its message.
    EventId = 24,
    /// The delivery of one message to one endpoint.
    Delivery = 25,
    /// An index of pending deliveries, by endpoint and due time.
    Due = 26,
    /// A delivery attempt, keyed by message.
    Attempt = 27,
    /// An index of delivery attempts by endpoint.
    AttemptOfEndpoint = 28,
    /// The stored response to a webhooks API call that had an `idempotency-key`.
    Request = 29,
    /// An application or endpoint that was deleted, and whose rows are being removed.
    BulkDeletion = 30,
    /// System shard: an event type.
    EventType = 31,
    /// System shard: how many event types there are.
    EventTypes = 32,
    /// The revision of the operational endpoints.
    OperationalRevision = 33,
    /// Data shards: the leader whose entries are being applied, and how the previous leader's term ended.
    LeaderHistory = 34,
    /// System shard: a gate by name.
    Gate = 35,
    /// System shard: the newest revision of the gates, and the state that all gates share.
    Gates = 36,
    /// System shard: the limits of one of Envoy's domains, by name.
    Domain = 37,
    /// A job that redelivers messages, in order of creation.
    Job = 38,
    /// A token for the portal, the page where customers manage their endpoints.
    PortalToken = 39,
    /// The details of a deleted endpoint that are still shown.
    DeletedEndpoint = 40,
    /// A queue of an ordered endpoint, while it has messages.
    Queue = 41,
    /// A message that waits behind the first one of its queue.
    Queued = 42,
    /// An index from a sequence number to its message, for an endpoint whose receiver polls.
    Numbered = 43,
    /// How far a consumer has read an endpoint's messages.
    Consumer = 44,
    /// The schedule of applications that have background work (jobs or removals), by the due time of their next turn.
    Turn = 45,
    /// The earliest due time among the [`Kind::Turn`] rows.
    NextTurn = 46,
    /// The next batch of a job or a removal, by application and due time.
    Task = 47,
    /// The due time of an application's earliest batch of background work.
    NextTask = 48,
    /// The storage format of the shard. The oldest shards have no such row.
    Format = 49,
    /// The last row that was converted, while a [conversion](crate::replay::conversion) is under way.
    Conversion = 50,
    /// The bucket that a policy's keys start from if they have no row. It is stored only while it isn't full.
    DefaultBucket = 51,
    /// System shard: the layout, once it has changed.
    Layout = 52,
    /// System shard: the audit log.
    Audit = 53,
    /// System shard: the backup under way, and the last good one.
    Backups = 54,
    /// The record of the restore that created this shard.
    RestoreRecord = 55,
    /// The plan and the period anchor that are assigned to a key.
    Assignment = 56,
    /// A key's count under a calendar quota.
    Quota = 57,
    /// A key's slots under a concurrency limit.
    Slots = 58,
    /// The leases that one `request_id` has on a key.
    Leases = 59,
    /// Data shards: the calendar date, stored once a quota has needed it.
    Date = 60,
    /// The UTC offsets of a time zone.
    Zone = 61,
    /// A hold, which is this shard's part of a check over several shards.
    Hold = 62,
    /// A `request_id` that has an undecided hold on a counter.
    HeldId = 63,
    /// The outcome of an attempt of a check over several shards, on the shard that decides the check.
    Outcome = 64,
    /// An index of holds and outcomes that their coordinator has not finished in time. The key is this tag, followed by
    /// their row key.
    Overdue = 65,
    /// The application and the endpoint of an inbox, by its name.
    Inbox = 66,
    /// One quota period of a key, ordered by the period's last day.
    Period = 67,
    /// An index from a key to the last day of each of its final periods.
    PeriodOfKey = 68,
    /// An index of quota periods, by the date at which they are closed or removed.
    DuePeriod = 69,
    /// The time at which the next quota periods are due to be closed or removed.
    Closer = 70,
    /// The progress of the scan over a quota's rows that follows an edit of its policy.
    QuotaRefreshScan = 71,
    /// A purchase of credits for a key, by the purchase's id.
    CreditsId = 72,
    /// A record of the periods whose counts a quota may have lost.
    LostPeriods = 73,
    /// System shard: a deleted policy that can be restored.
    DeletedPolicy = 74,
    /// Data shards: the policy chain of a deleted policy that can be restored.
    DeletedChain = 75,
    /// System shard: the owners of the entries in one section of the configuration.
    Owners = 76,
    /// The days on which the purged policies of one name had periods.
    PurgedPeriods = 77,
    /// How many deliveries to an endpoint have each status, in one interval.
    DeliveryCounts = 78,
    /// The first message whose deliveries are counted.
    FirstCounted = 79,
    /// A key whose bucket may have a ban.
    Ban = 80,
    /// The last bucket that was scanned for a ban, while the ban index is being backfilled.
    BanBackfill = 81,
    /// Only in the expiry table: several idempotency records that come due together.
    RecordGroup = 82,
}

impl Kind {
    /// Rows of these kinds are not in the expiry table, and are removed with their policy.
    pub const DELETED_WITH_POLICY: [Kind; 5] =
        [Kind::Assignment, Kind::Period, Kind::PeriodOfKey, Kind::CreditsId, Kind::LostPeriods];

    /// Returns whether a row is likely to be read again soon after it was written to disk. The rows of messages and
    /// deliveries are not, because most deliveries have ended by then.
    pub fn is_likely_read_again(row: &[u8]) -> bool {
        use Kind::{Attempt, AttemptOfEndpoint, Delivery, Due, Message, Payload};
        !matches!(Kind::from_key(row), Some(Message | Payload | Delivery | Due | Attempt | AttemptOfEndpoint))
    }

    /// Returns whether a row is worth caching as soon as it is written to disk. Those of idempotency keys are cached
    /// only once they are read, because most keys are completed by then, and are never retried.
    pub fn is_cached_when_written(row: &[u8]) -> bool {
        !matches!(Kind::from_key(row), Some(Kind::Record | Kind::Response))
    }

    /// Returns the kind of the row with this key, or `None` for an unknown tag.
    pub fn from_key(key: &[u8]) -> Option<Kind> {
        /// All kinds in the order of their tags, which begin at 1.
        static KINDS: [Kind; 82] = [
            Kind::Clock,
            Kind::SyncedRevision,
            Kind::PolicyChain,
            Kind::Bucket,
            Kind::AdmittedId,
            Kind::LegacyHold,
            Kind::PolicyTotals,
            Kind::Policy,
            Kind::Revision,
            Kind::Manifest,
            Kind::Node,
            Kind::Record,
            Kind::Tokens,
            Kind::Indeterminate,
            Kind::Response,
            Kind::Ids,
            Kind::App,
            Kind::AppUid,
            Kind::Endpoint,
            Kind::EndpointUid,
            Kind::EndpointState,
            Kind::Message,
            Kind::Payload,
            Kind::EventId,
            Kind::Delivery,
            Kind::Due,
            Kind::Attempt,
            Kind::AttemptOfEndpoint,
            Kind::Request,
            Kind::BulkDeletion,
            Kind::EventType,
            Kind::EventTypes,
            Kind::OperationalRevision,
            Kind::LeaderHistory,
            Kind::Gate,
            Kind::Gates,
            Kind::Domain,
            Kind::Job,
            Kind::PortalToken,
            Kind::DeletedEndpoint,
            Kind::Queue,
            Kind::Queued,
            Kind::Numbered,
            Kind::Consumer,
            Kind::Turn,
            Kind::NextTurn,
            Kind::Task,
            Kind::NextTask,
            Kind::Format,
            Kind::Conversion,
            Kind::DefaultBucket,
            Kind::Layout,
            Kind::Audit,
            Kind::Backups,
            Kind::RestoreRecord,
            Kind::Assignment,
            Kind::Quota,
            Kind::Slots,
            Kind::Leases,
            Kind::Date,
            Kind::Zone,
            Kind::Hold,
            Kind::HeldId,
            Kind::Outcome,
            Kind::Overdue,
            Kind::Inbox,
            Kind::Period,
            Kind::PeriodOfKey,
            Kind::DuePeriod,
            Kind::Closer,
            Kind::QuotaRefreshScan,
            Kind::CreditsId,
            Kind::LostPeriods,
            Kind::DeletedPolicy,
            Kind::DeletedChain,
            Kind::Owners,
            Kind::PurgedPeriods,
            Kind::DeliveryCounts,
            Kind::FirstCounted,
            Kind::Ban,
            Kind::BanBackfill,
            Kind::RecordGroup,
        ];
        let tag = *key.first()?;
        KINDS.get(usize::from(tag).checked_sub(1)?).copied()
    }

    /// Returns the prefix of all keys of this kind.
    pub const fn prefix(self) -> [u8; 1] {
        [self as u8]
    }
}
