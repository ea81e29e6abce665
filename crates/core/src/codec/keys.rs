//! Row keys. There is one encoder for each kind of row, and no other code builds keys.
//!
//! A key begins with the kind's tag. A part of variable length has its length in front, unless it is the last one, so
//! policy `a_b` with key `c` differs from policy `a` with key `b_c`. Integers are big-endian, so keys sort by number.

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    cluster::NodeId,
    id::{AppId, DeliveryAttemptId, EndpointId, Id, JobId, MessageId, PortalTokenId},
    limits::{Day, HoldId},
    time::ShardTime,
    webhooks::{DueItem, EndpointKey},
};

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

const REVISION_LEN: usize = 1 + size_of::<u64>();
const NODE_LEN: usize = 1 + size_of::<u16>();
const HOLD_LEN: usize = 1 + size_of::<u128>();
const DAY_LEN: usize = 4;
const DUE_LEN: usize = size_of::<u64>();
const DELIVERY_DUE_LEN: usize = 1 + 3 * Id::LEN + size_of::<u64>();

const _: () = assert!(REVISION_LEN == 9 && NODE_LEN == 3 && HOLD_LEN == 17 && DUE_LEN == 8);

/// The keys of rows that exist once in a shard.
pub static CLOCK: Bytes = Bytes::from_static(&[Kind::Clock as u8]);
pub static DATE: Bytes = Bytes::from_static(&[Kind::Date as u8]);
pub static BAN_BACKFILL: Bytes = Bytes::from_static(&[Kind::BanBackfill as u8]);
pub static CLOSER: Bytes = Bytes::from_static(&[Kind::Closer as u8]);
pub static LAYOUT: Bytes = Bytes::from_static(&[Kind::Layout as u8]);
pub static BACKUPS: Bytes = Bytes::from_static(&[Kind::Backups as u8]);
pub static RESTORED: Bytes = Bytes::from_static(&[Kind::Restored as u8]);
pub static AUDIT_HEAD: Bytes = Bytes::from_static(&[Kind::Audit as u8]);
pub static SYNCED_REVISION: Bytes = Bytes::from_static(&[Kind::SyncedRevision as u8]);
pub static POLICY_TOTALS: Bytes = Bytes::from_static(&[Kind::PolicyTotals as u8]);
pub static MANIFEST: Bytes = Bytes::from_static(&[Kind::Manifest as u8]);
pub static TOKENS: Bytes = Bytes::from_static(&[Kind::Tokens as u8]);
pub static IDS: Bytes = Bytes::from_static(&[Kind::Ids as u8]);
pub static FIRST_COUNTED: Bytes = Bytes::from_static(&[Kind::FirstCounted as u8]);
pub static EVENT_TYPES: Bytes = Bytes::from_static(&[Kind::EventTypes as u8]);
pub static GATES: Bytes = Bytes::from_static(&[Kind::Gates as u8]);
pub static SUCCESSION: Bytes = Bytes::from_static(&[Kind::Succession as u8]);
pub static NEXT_TURN: Bytes = Bytes::from_static(&[Kind::NextTurn as u8]);
pub static FORMAT: Bytes = Bytes::from_static(&[Kind::Format as u8]);
pub static CONVERSION: Bytes = Bytes::from_static(&[Kind::Conversion as u8]);
pub static OPERATIONAL_REVISION: Bytes = Bytes::from_static(&[Kind::OperationalRevision as u8]);

pub fn policy_chain(name: &str) -> Bytes {
    named(Kind::PolicyChain, name)
}

pub fn policy(name: &str) -> Bytes {
    named(Kind::Policy, name)
}

pub fn bucket(policy: &str, key: &str) -> Bytes {
    let mut bytes = Vec::with_capacity(2 + policy.len() + key.len());
    write_bucket(&mut bytes, policy, key);
    bytes.into()
}

/// Appends [`bucket`] to a buffer.
pub fn write_bucket(bytes: &mut Vec<u8>, policy: &str, key: &str) {
    bytes.push(Kind::Bucket as u8);
    put_policy(bytes, policy);
    bytes.put_slice(key.as_bytes());
}

pub fn default_bucket(policy: &str, plan: Option<&str>) -> Bytes {
    match plan {
        None => named(Kind::DefaultBucket, policy),
        Some(plan) => named(Kind::DefaultBucket, &format!("{policy}/{plan}")),
    }
}

pub fn quota(policy: &str, key: &str) -> Bytes {
    of_policy(Kind::Quota, policy, key)
}

/// The quota of a policy that was created while a deleted one of its name could be restored.
pub fn quota_apart(policy: &str, created_revision: u64, key: &str) -> Bytes {
    quota(&format!("{policy}#{created_revision}"), key)
}

/// With an empty key, this is the prefix of the policy's bans.
pub fn ban(policy: &str, key: &str) -> Bytes {
    of_policy(Kind::Ban, policy, key)
}

pub fn slots(policy: &str, key: &str) -> Bytes {
    of_policy(Kind::Slots, policy, key)
}

/// With an empty key, this is the prefix of the policy's assignments.
pub fn assignment(policy: &str, created_revision: u64, key: &str) -> Bytes {
    of_creation(Kind::Assignment, policy, created_revision, &[key.as_bytes()])
}

/// A row that belongs to a policy as this revision has created it.
pub fn of_creation(kind: Kind, policy: &str, created_revision: u64, parts: &[&[u8]]) -> Bytes {
    let mut bytes = open(kind, 9 + policy.len() + parts.iter().map(|part| part.len()).sum::<usize>());
    put_policy(&mut bytes, policy);
    bytes.put_u64(created_revision);
    parts.iter().for_each(|part| bytes.put_slice(part));
    bytes.freeze()
}

/// The prefix of the rows of this kind that belong to any policy of this name.
pub fn of_any_creation(kind: Kind, policy: &str) -> Bytes {
    of_policy(kind, policy, "")
}

/// Returns the name of the policy in an [`of_creation`].
pub fn policy_of_creation(row: &[u8]) -> Option<&str> {
    str::from_utf8(row.get(2..2 + usize::from(*row.get(1)?))?).ok()
}

/// The last byte puts the row behind its own prefix, where the clearing of a policy begins.
pub fn lost_periods(policy: &str, created_revision: u64) -> Bytes {
    of_creation(Kind::LostPeriods, policy, created_revision, &[&[0]])
}

/// From format 6 on, this row takes the place of [`lost_periods`].
pub fn losses(policy: &str, created_revision: u64) -> Bytes {
    of_creation(Kind::LostPeriods, policy, created_revision, &[&[1]])
}

pub fn purged_periods(policy: &str) -> Bytes {
    named(Kind::PurgedPeriods, policy)
}

pub fn deleted_policy(policy: &str, created_revision: u64) -> Bytes {
    of_creation(Kind::DeletedPolicy, policy, created_revision, &[])
}

pub fn deleted_chain(policy: &str, created_revision: u64) -> Bytes {
    of_creation(Kind::DeletedChain, policy, created_revision, &[])
}

pub fn owners(section: &str) -> Bytes {
    named(Kind::Owners, section)
}

/// The prefix that such a row has in common with the others of its kind and its policy.
pub fn creation_of(row: &[u8]) -> Option<&[u8]> {
    row.get(..2 + usize::from(*row.get(1)?) + size_of::<u64>())
}

pub fn period(policy: &str, created_revision: u64, last_day: Day, key: &str, epoch: u64) -> Bytes {
    let Day { year, month, day } = last_day;
    let parts: [&[u8]; 4] = [&year.to_be_bytes(), &[month, day], key.as_bytes(), &epoch.to_be_bytes()];
    of_creation(Kind::Period, policy, created_revision, &parts)
}

/// The prefix of the periods that end in a month, or on one of its days.
pub fn periods_in(policy: &str, created_revision: u64, year: u16, month: u8, day: Option<u8>) -> Bytes {
    of_creation(Kind::Period, policy, created_revision, &[&year.to_be_bytes(), &[month], day.as_slice()])
}

/// The parts of a [`period`].
pub struct PeriodKey<'a> {
    pub policy: &'a str,
    pub created_revision: u64,
    pub last_day: Day,
    pub key: &'a str,
    pub epoch: u64,
}

pub fn parse_period(row: &[u8]) -> Option<PeriodKey<'_>> {
    let (&len, rest) = row.strip_prefix(&Kind::Period.prefix())?.split_first()?;
    let (policy, rest) = rest.split_at_checked(usize::from(len))?;
    let (created_revision, rest) = rest.split_first_chunk()?;
    let (&[high, low, month, day], rest) = rest.split_first_chunk::<DAY_LEN>()?;
    let (last_day, (key, epoch)) =
        (Day { year: u16::from_be_bytes([high, low]), month, day }, rest.split_last_chunk()?);
    let (created_revision, epoch) = (u64::from_be_bytes(*created_revision), u64::from_be_bytes(*epoch));
    let (policy, key) = (str::from_utf8(policy).ok()?, str::from_utf8(key).ok()?);
    Some(PeriodKey { policy, created_revision, last_day, key, epoch })
}

pub fn period_of_key(policy: &str, created_revision: u64, key: &str, epoch: u64) -> Bytes {
    on_key(Kind::PeriodOfKey, (policy, created_revision), key, &epoch.to_be_bytes())
}

/// Returns the epoch at the end of a [`period_of_key`].
pub fn parse_epoch(row: &[u8]) -> Option<u64> {
    row.last_chunk().copied().map(u64::from_be_bytes)
}

/// The prefix of each [`period_of_key`] of this key.
pub fn periods_of_key(policy: &str, created_revision: u64, key: &str) -> Bytes {
    on_key(Kind::PeriodOfKey, (policy, created_revision), key, &[])
}

pub fn credits_id(policy: &str, created_revision: u64, key: &str, id: &str) -> Bytes {
    on_key(Kind::CreditsId, (policy, created_revision), key, id.as_bytes())
}

fn on_key(kind: Kind, (policy, created_revision): (&str, u64), key: &str, rest: &[u8]) -> Bytes {
    let len = u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB");
    of_creation(kind, policy, created_revision, &[&len.to_be_bytes(), key.as_bytes(), rest])
}

pub fn due_period(date_ms: u64, row: &[u8]) -> Bytes {
    [&Kind::DuePeriod.prefix()[..], &date_ms.to_be_bytes(), row].concat().into()
}

pub fn parse_due_period(filed: &Bytes) -> Option<(u64, Bytes)> {
    let date_ms = u64::from_be_bytes(filed.get(1..1 + DUE_LEN)?.try_into().ok()?);
    Some((date_ms, filed.slice(1 + DUE_LEN..)))
}

pub fn review(policy: &str) -> Bytes {
    named(Kind::Review, policy)
}

/// From format 6 on. No name of a policy has a slash.
pub fn review_of_deleted(policy: &str, created_revision: u64) -> Bytes {
    review(&format!("{policy}/{created_revision}"))
}

/// Returns the name in a [`review`], and the revision that has created the policy if it is deleted.
pub fn parse_review(row: &[u8]) -> Option<(&str, Option<u64>)> {
    let name = str::from_utf8(row.get(1..)?).ok()?;
    Some(name.split_once('/').map_or((name, None), |(policy, created)| (policy, created.parse().ok())))
}

pub fn leases(key: &str, request_id: &str) -> Bytes {
    let mut bytes = open(Kind::Leases, 4 + key.len() + request_id.len());
    bytes.put_u32(u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB"));
    bytes.put_slice(key.as_bytes());
    bytes.put_slice(request_id.as_bytes());
    bytes.freeze()
}

/// Returns the key whose [`leases`] a row has.
pub fn parse_leases(row: &[u8]) -> Option<&str> {
    let (len, rest) = row.get(1..)?.split_first_chunk()?;
    str::from_utf8(rest.get(..u32::from_be_bytes(*len) as usize)?).ok()
}

pub fn zone(name: &str) -> Bytes {
    named(Kind::Zone, name)
}

pub fn admitted_id(policy: &str, key: &str, request_id: &str) -> Bytes {
    id_on_counter(Kind::AdmittedId, policy, key, request_id)
}

pub fn held_id(policy: &str, key: &str, request_id: &str) -> Bytes {
    id_on_counter(Kind::HeldId, policy, key, request_id)
}

fn id_on_counter(kind: Kind, policy: &str, key: &str, request_id: &str) -> Bytes {
    let mut bytes = open(kind, 5 + policy.len() + key.len() + request_id.len());
    put_policy(&mut bytes, policy);
    bytes.put_u32(u32::try_from(key.len()).expect("a log entry is far smaller than 4 GiB"));
    bytes.put_slice(key.as_bytes());
    bytes.put_slice(request_id.as_bytes());
    bytes.freeze()
}

pub fn lapsing_hold(id: HoldId) -> Bytes {
    with_number(Kind::LapsingHold, id.0)
}

pub fn hold(id: HoldId) -> Bytes {
    with_number(Kind::Hold, id.0)
}

pub fn outcome(attempt: u128) -> Bytes {
    with_number(Kind::Outcome, attempt)
}

pub fn overdue(row: &[u8]) -> Bytes {
    [&Kind::Overdue.prefix(), row].concat().into()
}

fn with_number(kind: Kind, number: u128) -> Bytes {
    let mut bytes = open(kind, HOLD_LEN - 1);
    bytes.put_u128(number);
    bytes.freeze()
}

/// Returns the id of a [`hold`], or the attempt of an [`outcome`].
pub fn parse_number(row: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(row.get(1..)?.try_into().ok()?))
}

pub fn revision(revision: u64) -> Bytes {
    let mut bytes = open(Kind::Revision, REVISION_LEN - 1);
    bytes.put_u64(revision);
    debug_assert_eq!(bytes.len(), REVISION_LEN);
    bytes.freeze()
}

/// An event of the audit log, by its section and number.
pub fn audit_event(section: u8, number: u64) -> Bytes {
    [&[Kind::Audit as u8, section][..], &number.to_be_bytes()].concat().into()
}

pub fn node(id: NodeId) -> Bytes {
    let mut bytes = open(Kind::Node, NODE_LEN - 1);
    bytes.put_u16(id.0);
    debug_assert_eq!(bytes.len(), NODE_LEN);
    bytes.freeze()
}

pub fn record(account: &str, key: &str) -> Bytes {
    let mut bytes = open_records(account, key.len());
    bytes.put_slice(key.as_bytes());
    bytes.freeze()
}

/// The account and the key of a record, out of its row's key.
pub fn parse_record(row: &[u8]) -> Option<(&str, &str)> {
    let (account_len, rest) = row.strip_prefix(&[Kind::Record as u8])?.split_first()?;
    let (account, key) = rest.split_at_checked(usize::from(*account_len))?;
    Some((str::from_utf8(account).ok()?, str::from_utf8(key).ok()?))
}

/// The prefix of all records of an account.
pub fn records_of(account: &str) -> Bytes {
    open_records(account, 0).freeze()
}

/// The row that marks a record as indeterminate. `record` is the record's key, or a prefix of it.
pub fn indeterminate(record: &[u8]) -> Bytes {
    of_record(Kind::Indeterminate, record)
}

/// The row of a record's response. `record` is the record's key.
pub fn response(record: &[u8]) -> Bytes {
    of_record(Kind::Response, record)
}

pub fn app(app: AppId) -> Bytes {
    of_ids(Kind::App, &[app.0], b"")
}

pub fn app_uid(uid: &str) -> Bytes {
    named(Kind::AppUid, uid)
}

pub fn inbox(name: &str) -> Bytes {
    named(Kind::Inbox, name)
}

/// The name in a key that has nothing else behind its tag.
pub fn name_in(key: &[u8]) -> &[u8] {
    key.get(1..).unwrap_or_default()
}

/// The prefix of an application's rows of this kind.
pub fn rows_of_app(kind: Kind, app: AppId) -> Bytes {
    of_ids(kind, &[app.0], b"")
}

pub fn endpoint(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::Endpoint, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn endpoint_uid(app: AppId, uid: &str) -> Bytes {
    of_ids(Kind::EndpointUid, &[app.0], uid.as_bytes())
}

pub fn endpoint_state(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::EndpointState, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn message(app: AppId, message: MessageId) -> Bytes {
    of_ids(Kind::Message, &[app.0, message.0], b"")
}

pub fn payload(app: AppId, message: MessageId) -> Bytes {
    of_ids(Kind::Payload, &[app.0, message.0], b"")
}

/// The row of a message's payload. `message` is the message's key.
pub fn payload_of(message: &[u8]) -> Bytes {
    of_ids(Kind::Payload, &[], message.get(1..).unwrap_or_default())
}

pub fn event_id(app: AppId, event_id: &str) -> Bytes {
    of_ids(Kind::EventId, &[app.0], event_id.as_bytes())
}

pub fn delivery(endpoint: EndpointKey, message: MessageId) -> Bytes {
    of_ids(Kind::Delivery, &[endpoint.app.0, message.0, endpoint.endpoint.0], b"")
}

pub fn delivery_counts(endpoint: EndpointKey, interval_start: Id) -> Bytes {
    of_ids(Kind::DeliveryCounts, &[endpoint.app.0, endpoint.endpoint.0, interval_start], b"")
}

/// The prefix of a message's deliveries.
pub fn deliveries_of(app: AppId, message: MessageId) -> Bytes {
    of_ids(Kind::Delivery, &[app.0, message.0], b"")
}

pub fn delivery_due(endpoint: EndpointKey, item: DueItem) -> Bytes {
    let mut bytes = open(Kind::Due, DELIVERY_DUE_LEN - 1);
    bytes.put_slice(endpoint.app.0.bytes());
    bytes.put_slice(endpoint.endpoint.0.bytes());
    bytes.put_u64(item.at.0);
    bytes.put_slice(item.message.0.bytes());
    debug_assert_eq!(bytes.len(), DELIVERY_DUE_LEN);
    bytes.freeze()
}

/// The prefix of an endpoint's pending deliveries.
pub fn due_of(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::Due, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

/// Sorts after all pending deliveries of this endpoint, and before those of the next one.
pub fn due_end(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::Due, &[endpoint.app.0, endpoint.endpoint.0], &[0xff; DELIVERY_DUE_LEN])
}

/// A queue of an endpoint.
pub fn queue(endpoint: EndpointKey, queue: &[u8]) -> Bytes {
    of_ids(Kind::Queue, &[endpoint.app.0, endpoint.endpoint.0], queue)
}

/// A message with this ticket in its queue.
pub fn queued(endpoint: EndpointKey, queue: &[u8], ticket: u64) -> Bytes {
    of_ids(Kind::Queued, &[endpoint.app.0, endpoint.endpoint.0], &[queue, &ticket.to_be_bytes()].concat())
}

/// The prefix of the messages that wait in a queue.
pub fn queued_in(endpoint: EndpointKey, queue: &[u8]) -> Bytes {
    of_ids(Kind::Queued, &[endpoint.app.0, endpoint.endpoint.0], queue)
}

pub fn numbered(endpoint: EndpointKey, number: u64) -> Bytes {
    of_ids(Kind::Numbered, &[endpoint.app.0, endpoint.endpoint.0], &number.to_be_bytes())
}

pub fn consumer(endpoint: EndpointKey, name: &str) -> Bytes {
    of_ids(Kind::Consumer, &[endpoint.app.0, endpoint.endpoint.0], name.as_bytes())
}

/// The prefix of an endpoint's rows of this kind.
pub fn rows_of_endpoint(kind: Kind, endpoint: EndpointKey) -> Bytes {
    of_ids(kind, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

/// The id at the end of a key.
pub fn last_id(key: &[u8]) -> Option<Id> {
    ids(key.get(key.len().checked_sub(1 + Id::LEN)?..)?).next()
}

/// The number at the end of a key: a ticket, or the number of a message.
pub fn last_number(key: &[u8]) -> Option<u64> {
    key.last_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes))
}

pub fn attempt(app: AppId, message: MessageId, attempt: DeliveryAttemptId) -> Bytes {
    of_ids(Kind::Attempt, &[app.0, message.0, attempt.0], b"")
}

/// The prefix of a message's attempts.
pub fn attempts_of(app: AppId, message: MessageId) -> Bytes {
    of_ids(Kind::Attempt, &[app.0, message.0], b"")
}

pub fn attempt_of_endpoint(endpoint: EndpointKey, attempt: DeliveryAttemptId) -> Bytes {
    of_ids(Kind::AttemptOfEndpoint, &[endpoint.app.0, endpoint.endpoint.0, attempt.0], b"")
}

/// The prefix of an endpoint's attempts.
pub fn attempts_of_endpoint(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::AttemptOfEndpoint, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn request(scope: &str, key: &str) -> Bytes {
    let mut bytes = open(Kind::Request, 4 + scope.len() + key.len());
    bytes.put_u32(u32::try_from(scope.len()).expect("a log entry is far smaller than 4 GiB"));
    bytes.put_slice(scope.as_bytes());
    bytes.put_slice(key.as_bytes());
    bytes.freeze()
}

pub fn clearing_app(app: AppId) -> Bytes {
    of_ids(Kind::Clearing, &[app.0], b"")
}

pub fn clearing_endpoint(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::Clearing, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn job(job: JobId) -> Bytes {
    of_ids(Kind::Job, &[job.0], b"")
}

pub fn portal_token(token: PortalTokenId) -> Bytes {
    of_ids(Kind::PortalToken, &[token.0], b"")
}

pub fn deleted_endpoint(endpoint: EndpointKey) -> Bytes {
    of_ids(Kind::DeletedEndpoint, &[endpoint.app.0, endpoint.endpoint.0], b"")
}

pub fn domain(name: &str) -> Bytes {
    named(Kind::Domain, name)
}

pub fn gate(name: &str) -> Bytes {
    named(Kind::Gate, name)
}

pub fn event_type(name: &str) -> Bytes {
    named(Kind::EventType, name)
}

/// The ids at the beginning of a row's key, in order.
pub fn ids(key: &[u8]) -> impl Iterator<Item = Id> {
    key.get(1..).unwrap_or_default().chunks_exact(Id::LEN).filter_map(Id::from_slice)
}

/// Decodes the key of a pending delivery.
pub fn parse_delivery_due(key: &[u8]) -> Option<(EndpointKey, DueItem)> {
    let (&tag, rest) = key.split_first()?;
    if tag != Kind::Due as u8 || key.len() != DELIVERY_DUE_LEN {
        return None;
    }
    let (app, rest) = rest.split_at(Id::LEN);
    let (endpoint, rest) = rest.split_at(Id::LEN);
    let (at, message) = rest.split_first_chunk::<8>()?;
    let key = EndpointKey { app: AppId(Id::from_slice(app)?), endpoint: EndpointId(Id::from_slice(endpoint)?) };
    let at = ShardTime(u64::from_be_bytes(*at));
    Some((key, DueItem { at, message: MessageId(Id::from_slice(message)?) }))
}

/// A key of [`crate::rows::Table::Expiry`]: when the row is due, then the row's own key.
pub fn due(at: ShardTime, row: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(DUE_LEN + row.len());
    bytes.put_u64(at.0);
    bytes.put_slice(row);
    bytes.freeze()
}

/// Decodes a key of the expiry table.
pub fn parse_due(key: &Bytes) -> Option<(ShardTime, Bytes)> {
    let at = u64::from_be_bytes(key.get(..DUE_LEN)?.try_into().ok()?);
    Some((ShardTime(at), key.slice(DUE_LEN..)))
}

/// A turn or a piece: a key as in the expiry table, behind the prefix of its queue.
pub fn due_in(prefix: &[u8], at: ShardTime, row: &[u8]) -> Bytes {
    [prefix, &due(at, row)].concat().into()
}

/// The policy and the key of a bucket's row.
pub fn parse_bucket(key: &[u8]) -> Option<(&str, &str)> {
    parse_counter(key).filter(|_| Kind::of(key) == Some(Kind::Bucket))
}

/// The policy and the key of a bucket, a quota, slots or a ban.
pub fn parse_counter(key: &[u8]) -> Option<(&str, &str)> {
    let (&len, rest) = key.get(1..)?.split_first()?;
    let (policy, key) = rest.split_at_checked(usize::from(len))?;
    let policy = policy.split(|byte| *byte == b'#').next()?;
    Some((str::from_utf8(policy).ok()?, str::from_utf8(key).ok()?))
}

/// The policy of a [`Kind::DefaultBucket`] row.
pub fn parse_default_bucket(key: &[u8]) -> Option<&str> {
    str::from_utf8(key.strip_prefix(&Kind::DefaultBucket.prefix())?).ok()?.split('/').next()
}

/// The revision of a [`Kind::Revision`] row.
pub fn parse_revision(key: &[u8]) -> Option<u64> {
    let (&tag, rest) = key.split_first()?;
    (tag == Kind::Revision as u8).then_some(u64::from_be_bytes(rest.try_into().ok()?))
}

fn open(kind: Kind, capacity: usize) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(1 + capacity);
    bytes.put_u8(kind as u8);
    bytes
}

fn named(kind: Kind, name: &str) -> Bytes {
    let mut bytes = open(kind, name.len());
    bytes.put_slice(name.as_bytes());
    bytes.freeze()
}

fn of_policy(kind: Kind, policy: &str, key: &str) -> Bytes {
    let mut bytes = open(kind, 1 + policy.len() + key.len());
    put_policy(&mut bytes, policy);
    bytes.put_slice(key.as_bytes());
    bytes.freeze()
}

fn of_ids(kind: Kind, ids: &[Id], rest: &[u8]) -> Bytes {
    let mut bytes = open(kind, ids.len() * Id::LEN + rest.len());
    ids.iter().for_each(|id| bytes.put_slice(id.bytes()));
    bytes.put_slice(rest);
    bytes.freeze()
}

fn of_record(kind: Kind, record: &[u8]) -> Bytes {
    let mut bytes = open(kind, record.len());
    bytes.put_slice(record);
    bytes.freeze()
}

fn open_records(account: &str, capacity: usize) -> BytesMut {
    let mut bytes = open(Kind::Record, 1 + account.len() + capacity);
    bytes.put_u8(u8::try_from(account.len()).expect("an account's name has 255 bytes at most"));
    bytes.put_slice(account.as_bytes());
    bytes
}

fn put_policy(bytes: &mut impl BufMut, policy: &str) {
    bytes.put_u8(
        u8::try_from(policy.len()).expect("only policies that exist have rows: their names have 63 bytes at most"),
    );
    bytes.put_slice(policy.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_never_run_into_each_other() {
        assert_ne!(bucket("a_b", "c"), bucket("a", "b_c"));
        assert_ne!(bucket("a", "bc"), bucket("ab", "c"));
        assert_ne!(admitted_id("a", "b", "cd"), admitted_id("a", "bc", "d"));
        assert_ne!(policy("a"), policy_chain("a"));
        assert_ne!(record("a_b", "c"), record("a", "b_c"));
        assert!(!record("ab", "c").starts_with(&records_of("a")));
        assert!(indeterminate(&record("a", "b")).starts_with(&indeterminate(&records_of("a"))));
    }

    #[test]
    fn due_rows_sort_by_time_and_come_apart_again() {
        let row = bucket("api", "k");
        let early = due(ShardTime(255), &row);
        assert!(early < due(ShardTime(256), b""));
        assert_eq!(parse_due(&early), Some((ShardTime(255), row.clone())));
        assert_eq!(parse_bucket(&row), Some(("api", "k")));
        assert_eq!(parse_bucket(b"\x04"), None);
        assert_eq!(parse_bucket(b"\x04\xffab"), None);
        assert_eq!(parse_due(&Bytes::from_static(b"short")), None);
    }
}
