//! The kinds of rows. The tag of its kind is the first byte of each key.

/// The kinds of rows in [`crate::rows::Table::State`]. A tag is never reused for something else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The shard clock.
    Clock = 1,
    /// Data shards: the revision up to which policies were copied.
    SyncedRevision = 2,
    /// Data shards: a policy with its latest changes.
    PolicyChain = 3,
    Bucket = 4,
    /// A request_id admitted on a bucket.
    AdmittedId = 5,
    /// A hold of format 2 or 3.
    LapsingHold = 6,
    /// System shard: counts and the newest revision.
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
    /// An idempotency record that is indeterminate: its row's key, behind this tag.
    Indeterminate = 14,
    /// The response of a completed idempotency record: its row's key, behind this tag.
    Response = 15,
    /// Data shards: the newest id that was made.
    Ids = 16,
    /// An application, by age.
    App = 17,
    /// The application that has a uid.
    AppUid = 18,
    /// An endpoint. Its key begins with its application's id, like all kinds below that belong to an application.
    Endpoint = 19,
    EndpointUid = 20,
    /// The part of an endpoint that changes with each message.
    EndpointState = 21,
    Message = 22,
    Payload = 23,
    /// The message that has an event id.
    EventId = 24,
    /// A message for an endpoint.
    Delivery = 25,
    /// A pending delivery, by endpoint and time.
    Due = 26,
    /// An attempt, by message.
    Attempt = 27,
    /// An attempt, by endpoint.
    AttemptOfEndpoint = 28,
    /// The answer of a call with an `idempotency-key`.
    Request = 29,
    /// An application or endpoint that was deleted, and whose rows are being removed.
    Clearing = 30,
    /// System shard: an event type.
    EventType = 31,
    /// System shard: how many event types there are.
    EventTypes = 32,
    /// The revision of the operational endpoints.
    OperationalRevision = 33,
    /// Data shards: the leader whose entries are applied, and the end of the one before.
    Succession = 34,
    /// System shard: a gate by name.
    Gate = 35,
    /// System shard: the newest revision of the gates, and what they have in common.
    Gates = 36,
    /// System shard: the limits of one of Envoy's domains, by name.
    Domain = 37,
    /// A job that sends messages again, by age.
    Job = 38,
    /// A token for the page where customers manage their endpoints.
    PortalToken = 39,
    /// What is shown of an endpoint after it was deleted.
    DeletedEndpoint = 40,
    /// A queue of an ordered endpoint, while it has messages.
    Queue = 41,
    /// A message that waits behind the first one of its queue.
    Queued = 42,
    /// The message with this number, if the receiver of the endpoint polls.
    Numbered = 43,
    /// How far a consumer has read an endpoint's messages.
    Consumer = 44,
    /// The next turn of an application that has jobs or removals, by its due time.
    Turn = 45,
    /// The due time of the first turn.
    NextTurn = 46,
    /// The next piece of a job or a removal, by application and due time.
    Piece = 47,
    /// The due time of an application's first piece.
    NextPiece = 48,
    /// The format of the shard, unless that is 2.
    Format = 49,
    /// The last row that was converted, while the conversion from format 1 is under way.
    Conversion = 50,
    /// From format 3 on: the bucket that the keys of a policy begin with, while that isn't a full one.
    DefaultBucket = 51,
    /// System shard, from format 3 on: the layout, once it has changed.
    Layout = 52,
    /// System shard, from format 3 on: the audit log.
    Audit = 53,
    /// System shard, from format 3 on: the backup under way, and the last good one.
    Backups = 54,
    /// From format 3 on: what a shard remembers of the restore that made it.
    Restored = 55,
    /// From format 3 on, like the kinds below: the plan and the anchor of a key.
    Assignment = 56,
    /// A key's count under a calendar quota.
    Quota = 57,
    /// A key's slots under a concurrency limit.
    Slots = 58,
    /// The leases of a key and a request_id.
    Leases = 59,
    /// Data shards: the date, once a quota has needed it.
    Date = 60,
    /// The offsets of a time zone.
    Zone = 61,
    /// From format 4 on, like the kinds below: this shard's part of a check over several shards.
    Hold = 62,
    /// A request_id that a hold has on a counter.
    HeldId = 63,
    /// How an attempt of such a check has ended, on the shard that decides it.
    Outcome = 64,
    /// A hold or an outcome that its node has not finished: its row's key, behind this tag.
    Overdue = 65,
    /// The application and the endpoint of an inbox, by its name.
    Inbox = 66,
    /// A period of a key under a quota, by its last day.
    Period = 67,
    /// The last day of a final period, by its key.
    PeriodOfKey = 68,
    /// A period, by the date at which it is closed or removed.
    DuePeriod = 69,
    /// When the next periods are due.
    Closer = 70,
    /// How far the rows of a quota have been looked at since its last edit.
    Review = 71,
    /// The credits that an id has added to a key.
    CreditsId = 72,
    /// From format 5 on, like the kinds below: the periods that a quota may have lost.
    LostPeriods = 73,
    /// System shard: a deleted policy that can be restored.
    DeletedPolicy = 74,
    /// Data shards: the chain of such a policy.
    DeletedChain = 75,
    /// System shard: the owners of the entries in one section of the configuration.
    Owners = 76,
    /// From format 6 on: the days of the periods that the purged policies of a name had.
    PurgedPeriods = 77,
    /// From format 7 on, like the kind below: how many deliveries to an endpoint have each status, in one interval.
    DeliveryCounts = 78,
    /// The first message whose deliveries are counted.
    FirstCounted = 79,
    /// From format 8 on, like the kind below: a key whose bucket may have a ban.
    Ban = 80,
    /// The last bucket that was searched for a ban of format 7, while that search is under way.
    BanBackfill = 81,
}

impl Kind {
    /// Rows of these kinds are not in the expiry table, and are removed with their policy.
    pub const GO_WITH_POLICY: [Kind; 5] =
        [Kind::Assignment, Kind::Period, Kind::PeriodOfKey, Kind::CreditsId, Kind::LostPeriods];

    /// Whether a row is likely to be read again soon after it was written to the disk. Most deliveries have ended by
    /// then.
    pub fn is_read_again(row: &[u8]) -> bool {
        use Kind::{Attempt, AttemptOfEndpoint, Delivery, Due, Message, Payload};
        !matches!(Kind::of(row), Some(Message | Payload | Delivery | Due | Attempt | AttemptOfEndpoint))
    }

    /// The kind of a row by its key.
    pub fn of(key: &[u8]) -> Option<Kind> {
        /// In the order of their tags, which begin at 1.
        static KINDS: [Kind; 81] = [
            Kind::Clock,
            Kind::SyncedRevision,
            Kind::PolicyChain,
            Kind::Bucket,
            Kind::AdmittedId,
            Kind::LapsingHold,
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
            Kind::Clearing,
            Kind::EventType,
            Kind::EventTypes,
            Kind::OperationalRevision,
            Kind::Succession,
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
            Kind::Piece,
            Kind::NextPiece,
            Kind::Format,
            Kind::Conversion,
            Kind::DefaultBucket,
            Kind::Layout,
            Kind::Audit,
            Kind::Backups,
            Kind::Restored,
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
            Kind::Review,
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
        ];
        let tag = *key.first()?;
        KINDS.get(usize::from(tag).checked_sub(1)?).copied()
    }

    /// What all keys of this kind begin with.
    pub const fn prefix(self) -> [u8; 1] {
        [self as u8]
    }
}
