//! The size and count limits of webhooks, with the reason for each number. Limits that Svix's published API names are
//! the same here.

pub use crate::names::{APP_UID_BYTES_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX};

/// The maximum length of an application's display name.
pub const TITLE_BYTES_MAX: usize = 256;
pub const DESCRIPTION_BYTES_MAX: usize = 1_024;
/// The maximum length of an endpoint's URL. Common servers and proxies refuse longer URLs too.
pub const URL_BYTES_MAX: usize = 2_048;
/// The maximum number of entries in a metadata object. `METADATA_BYTES_MAX` limits the total size of their keys and
/// values.
pub const METADATA_MAX: usize = 64;
pub const METADATA_BYTES_MAX: usize = 4 << 10;
/// The maximum number of custom headers of an endpoint. `HEADER_BYTES_MAX` limits the total size of their names and
/// values.
pub const HEADERS_MAX: usize = 32;
pub const HEADER_BYTES_MAX: usize = 4 << 10;

/// The maximum number of endpoints of an application. A message's deliveries to all of them are created in the log
/// entry that stores it, which takes a few milliseconds for a thousand.
pub const ENDPOINTS_MAX: u32 = 1_000;
/// The maximum number of operational endpoints. It is low because each is copied into every shard.
pub const OPERATIONAL_ENDPOINTS_MAX: u32 = 10;
/// The maximum number of event types that an endpoint may subscribe to.
pub const FILTER_MAX: usize = 100;
pub const ENDPOINT_CHANNELS_MAX: usize = 10;
pub const MESSAGE_CHANNELS_MAX: usize = 5;
/// The maximum length of a message's ordering key.
pub const ORDERING_KEY_BYTES_MAX: usize = 255;
/// The maximum number of delays in an endpoint's custom retry schedule. Each delay may be up to a week.
pub const RETRIES_MAX: usize = 32;
pub const RETRY_DELAY_S_MAX: u32 = 7 * 86_400;
/// The maximum number of consumers that poll one endpoint.
pub const CONSUMERS_MAX: usize = 100;
pub const TAGS_MAX: usize = 8;
/// How many of an endpoint's ordering queues a search for blocked ones reads, and how many of those it reports. Only
/// queues with undelivered messages exist.
pub const QUEUES_SEARCHED_MAX: usize = 4_096;
pub const BLOCKING_MESSAGES_MAX: usize = 100;

/// The maximum size of an endpoint's filter. `FILTER_TERMS_MAX` limits its terms: its members, its operators and the
/// values in its lists.
pub const FILTER_BYTES_MAX: usize = 8 << 10;
pub const FILTER_TERMS_MAX: usize = 100;
/// The maximum number of terms in all filters of an application. The shard evaluates them for each message, in about
/// 0.1 ms.
pub const APP_FILTER_TERMS_MAX: usize = 2_000;
/// The maximum nesting depth of a filter, and of a placeholder's path into a payload. Each level may parse its part of
/// the payload once more.
pub const PATH_DEPTH_MAX: usize = 8;
/// A rendered template may be at most twice the payload's size plus this many bytes. The bound matters because the
/// dispatcher admits attempts by the size of the payload.
pub const RENDERED_EXTRA_BYTES_MAX: usize = 32 << 10;
/// The maximum length of each of an OAuth client's id, secret and audience, and of all its scopes together.
pub const OAUTH_TEXT_BYTES_MAX: usize = 2_048;

/// The maximum size of a message's payload.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The maximum number of messages that the completion of an idempotency key may publish. `COMPLETION_PAYLOAD_BYTES_MAX`
/// limits the total size of their payloads.
pub const COMPLETION_MESSAGES_MAX: usize = 16;
pub const COMPLETION_PAYLOAD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX;
/// The maximum number of deliveries that one completion may create, because they are all written by one log entry.
pub const COMPLETION_DELIVERIES_MAX: usize = 4_000;
/// The maximum number of messages in a command that publishes a batch. Their payloads have at most `PAYLOAD_BYTES_MAX`
/// in all.
pub const BATCH_MESSAGES_MAX: usize = 100;
/// Such a command publishes only as many messages as can create this many deliveries, but at least one.
pub const BATCH_DELIVERIES_MAX: usize = 300;

/// The maximum body size of an incoming webhook. Meta sends up to 3 MB, and a log entry may have 4 MiB.
pub const RECEIVED_BYTES_MAX: usize = 3 << 20;
/// The minimum retention of the ids of incoming webhooks, because Stripe lets users resend an event for 30 days.
pub const RECEIVED_RETENTION_US_MIN: u64 = 30 * 86_400_000_000;
/// The maximum number of a gate's inboxes that one shard lists. In each, it counts at most `WAITING_COUNTED_MAX` due
/// events.
pub const INBOXES_LISTED_MAX: usize = 250;
pub const WAITING_COUNTED_MAX: usize = 1_000;

/// The minimum size of a signing secret before base64 encoding. Standard Webhooks asks for 24 to 64 bytes; Svix accepts
/// up to 75.
pub const SECRET_BYTES_MIN: usize = 24;
pub const SECRET_BYTES_MAX: usize = 75;
/// The size of an Ed25519 key pair: the private key and the public key.
pub const ED25519_BYTES: usize = 64;
/// The size of a generated secret.
pub const SECRET_BYTES_DEFAULT: usize = 24;
/// The maximum number of previous secrets that are still valid after rotations. Every delivery carries a signature for
/// each of them.
pub const PREVIOUS_SECRETS_MAX: usize = 10;
pub const GRACE_SECONDS_DEFAULT: u64 = 86_400;
pub const GRACE_SECONDS_MAX: u64 = 7 * 86_400;

/// The maximum number of bytes that are stored of a receiver's response.
pub const RESPONSE_BYTES_MAX: usize = 16 << 10;
/// The maximum number of delivery outcomes in one command. Together they may change as many rows as a whole log entry
/// may.
pub const OUTCOMES_MAX: usize = 200;

pub const EVENT_TYPES_MAX: u64 = 1_000;
/// The maximum size of an event type's schemas, as JSON.
pub const SCHEMAS_BYTES_MAX: usize = 64 << 10;

/// How long the `idempotency-key` of a webhook API request is remembered. It equals the default lifetime of a completed
/// idempotency record.
pub const REQUEST_TTL_US: u64 = 86_400_000_000;
/// How long a message, its payload and its attempts are kept.
pub const RETENTION_DAYS_DEFAULT: u64 = 90;
/// The default redelivery rate, at which a million messages take about three minutes. A node that could go faster keeps
/// the spare time for new messages.
pub const JOB_RATE_DEFAULT: u32 = 7_000;

pub const PAGE_MAX: u32 = 250;
pub const PAGE_DEFAULT: u32 = 50;
/// A page ends with the item that takes it beyond this size, so that it fits into a frame between nodes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
