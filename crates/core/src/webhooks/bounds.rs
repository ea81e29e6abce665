//! The limits of webhooks, with the reason for each number. Limits that Svix's published API names are the same here.

pub use crate::names::{APP_UID_BYTES_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX};

/// The display name of an application.
pub const TITLE_BYTES_MAX: usize = 256;
pub const DESCRIPTION_BYTES_MAX: usize = 1_024;
/// Common servers and proxies refuse longer URLs too.
pub const URL_BYTES_MAX: usize = 2_048;
/// Entries of a metadata object, and their keys and values together.
pub const METADATA_MAX: usize = 64;
pub const METADATA_BYTES_MAX: usize = 4 << 10;
/// Headers that an endpoint adds to its deliveries, and their names and values together.
pub const HEADERS_MAX: usize = 32;
pub const HEADER_BYTES_MAX: usize = 4 << 10;

/// Endpoints of an application. A message gets its deliveries to all of them in the entry that stores it. For a
/// thousand, that takes some milliseconds.
pub const ENDPOINTS_MAX: u32 = 1_000;
/// Operational endpoints: each is copied into every shard.
pub const OPERATIONAL_ENDPOINTS_MAX: u32 = 10;
/// Event types that an endpoint may name, and channels.
pub const FILTER_MAX: usize = 100;
pub const ENDPOINT_CHANNELS_MAX: usize = 10;
pub const MESSAGE_CHANNELS_MAX: usize = 5;
/// The ordering key of a message.
pub const ORDERING_KEY_BYTES_MAX: usize = 255;
/// Pauses of an endpoint's own retry schedule, and the longest one: a week.
pub const RETRIES_MAX: usize = 32;
pub const RETRY_PAUSE_S_MAX: u32 = 7 * 86_400;
/// Consumers that read the messages of an endpoint.
pub const CONSUMERS_MAX: usize = 100;
pub const TAGS_MAX: usize = 8;

/// An endpoint's filter, and its terms: its members, its operators and the values in its lists.
pub const FILTER_BYTES_MAX: usize = 8 << 10;
pub const FILTER_TERMS_MAX: usize = 100;
/// The terms of all filters of an application. The shard judges each message by them, in about 0.1 ms.
pub const APP_FILTER_TERMS_MAX: usize = 2_000;
/// How deeply a filter is nested, and a placeholder reaches into a payload. Each level may read its part once more.
pub const PATH_DEPTH_MAX: usize = 8;
/// A template makes at most this much more than twice the payload, whose size is what attempts are admitted by.
pub const RENDERED_EXTRA_BYTES_MAX: usize = 32 << 10;
/// The id, the secret, the audience, and all scopes together, of an OAuth client.
pub const OAUTH_TEXT_BYTES_MAX: usize = 2_048;

/// The payload of a message.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// Messages that may be published with a completion, and the total size of their payloads.
pub const COMPLETION_MESSAGES_MAX: usize = 16;
pub const COMPLETION_PAYLOAD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX;
/// Deliveries of these messages, because one entry has all of them.
pub const COMPLETION_DELIVERIES_MAX: usize = 4_000;

/// The body of a received event. Meta sends up to 3 MB, and an entry of the log may have 4 MiB.
pub const RECEIVED_BYTES_MAX: usize = 3 << 20;
/// The ids of received events are kept at least this long, because people can make Stripe resend an event for 30 days.
pub const RECEIVED_RETENTION_US_MIN: u64 = 30 * 86_400_000_000;
/// The inboxes of a gate that one shard lists, and the due events that it counts in each.
pub const INBOXES_LISTED_MAX: usize = 250;
pub const WAITING_COUNTED_MAX: usize = 1_000;

/// The size of a secret before base64. Standard Webhooks asks for 24 to 64 bytes; Svix accepts up to 75.
pub const SECRET_BYTES_MIN: usize = 24;
pub const SECRET_BYTES_MAX: usize = 75;
/// An Ed25519 key: the private part and the public one.
pub const ED25519_BYTES: usize = 64;
/// The size of a generated secret.
pub const SECRET_BYTES_DEFAULT: usize = 24;
/// Former secrets that are still used. Every delivery has a signature for each of them.
pub const FORMER_SECRETS_MAX: usize = 10;
pub const GRACE_SECONDS_DEFAULT: u64 = 86_400;
pub const GRACE_SECONDS_MAX: u64 = 7 * 86_400;

/// How much of a receiver's answer is stored.
pub const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Outcomes in one command. Together they may change as many rows as an entry may.
pub const OUTCOMES_MAX: usize = 200;

pub const EVENT_TYPES_MAX: u64 = 1_000;
/// The schemas of an event type, as JSON.
pub const SCHEMAS_BYTES_MAX: usize = 64 << 10;

/// How long an `idempotency-key` is remembered: as long as a completed record by default.
pub const REQUEST_TTL_US: u64 = 86_400_000_000;
/// How long a message, its payload and its attempts are kept.
pub const RETENTION_DAYS_DEFAULT: u64 = 90;

pub const PAGE_MAX: u32 = 250;
pub const PAGE_DEFAULT: u32 = 50;
/// A page ends with the item that takes it beyond this size, so that it fits into a frame between nodes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
