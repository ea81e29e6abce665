//! Webhooks: a replicated queue that delivers each published message to its endpoints at least once.
//!
//! # Problem
//!
//! Once a publish is acknowledged, every matching endpoint must get the message, even if its receiver is down for hours
//! or a node crashes. But an HTTP request can't be made atomically with a Raft commit, and only one replica should send
//! it.
//!
//! # Technique
//!
//! This is a transactional outbox with fan-out on write. An *application* is one customer's account, and has all its
//! endpoints and messages on one shard.
//!
//! 1. Publishing is one log entry. It stores the message, and a *delivery* for each endpoint that matches at that
//!    moment, with that endpoint's next sequence number. Each delivery also gets a row in the *due index*, which is
//!    sorted by endpoint and due time, and serves as the queue. Only an endpoint that polls for its messages needs
//!    none.
//! 2. The *dispatcher*, which runs on the shard's leader and outside this crate, reads the due rows, signs each message
//!    and sends it. Reading removes nothing from the index.
//! 3. It reports each attempt's outcome in another log entry. A success deletes the due row, and a failure moves it to
//!    the time of the next retry. The dispatcher chooses that backoff and puts it in the outcome, so applying it needs
//!    no settings or randomness.
//! 4. After the last retry fails, the delivery is *exhausted*, and waits for a manual resend. An endpoint whose
//!    deliveries keep being exhausted is eventually disabled, and one that responds with 410 at once. New messages for
//!    it are still numbered, but not sent.
//!
//! A new leader scans the same index, so it resends whatever its predecessor didn't report. The `webhook-id` header
//! stays the same, so that receivers can drop duplicates.
//!
//! An endpoint can ask for FIFO order, overall or per ordering key. Then only the head of each queue is in the due
//! index, and the entry that records its success makes the next message due. An exhausted head blocks its queue until
//! someone skips or resends it.
//!
//! # Invariants
//!
//! - A message, its deliveries and their sequence numbers commit together or not at all.
//! - A delivery has at most one due row. It stays until an outcome is committed, or the delivery is cancelled.
//! - An outcome states how many attempts preceded it, so a duplicate report counts once.
//! - A message outlives its retention, by default 90 days, while it is pending for an enabled endpoint.
//!
//! # Example
//!
//! A message matches endpoints A and B, and gets number 42 for A and 7 for B. A responds 200, so its due row is
//! deleted. B responds 500, so its row moves about 5 s ahead. The retry succeeds, but the leader crashes before
//! reporting that. The next leader finds B's row and sends it again. B gets number 7 a third time, with the same
//! `webhook-id`, and ignores it.
//!
//! # Files
//!
//! - `command`, `transaction`, `rows`: the command for API changes, its access to storage, and the stored types.
//! - `apps`, `endpoints`: configuration, including filters, templates and secrets.
//! - `messages`: publishing and fan-out.
//! - `deliveries`: the dispatcher's reads, outcomes, ordering, resends and polling.
//! - `background`: redelivery jobs and bulk deletion, in batches.
//! - `receiving`: inboxes, which use the same queue for incoming webhooks.
//! - `queries`: reads for the API.
//! - `expire`, `restore`, `bounds`: retention, restores from backups, and size limits.

mod apps;
mod background;
pub mod bounds;
mod command;
mod deliveries;
mod endpoints;
mod expire;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod messages;
mod queries;
mod receiving;
mod restore;
mod rows;
mod transaction;

pub use apps::app::{AppPatch, AppSpec, AppView, CreateApp, PatchApp, PutApp};
pub use apps::event_type::{
    EventTypeChange, EventTypePatch, EventTypeSpec, EventTypeView, EventTypesWithSchema,
    read_types_with_schema_if_changed,
};
pub use apps::portal::{CreatePortalToken, PortalTokenView, TokenHash};
pub(crate) use background::bulk_delete::BATCH_WORK_MAX;
pub use background::job::{BACKLOG_MAX, BATCH_SENT_MAX, CancelOrResumeJob, JobSelection, JobState, JobView, StartJob};
pub use background::scheduler::next_batch_due;
pub use command::{RequestIdempotencyKey, WebhookAction, WebhookCommand, WebhookRefusal, WebhookReply};
pub use deliveries::dispatch::{
    DeliveryTarget, DueDelivery, DueIndexEntry, EndpointKey, PendingDelivery, due_deliveries, endpoints_after,
    has_running_jobs, is_inbox_endpoint, last_response, pending_delivery, pending_endpoints, read_delivery_target,
    read_message_metadata, recent_failed_responses,
};
pub(crate) use deliveries::ordering::QueueId;
pub use deliveries::ordering::{DeliveryOrder, SkipDelivery, blocking_messages};
pub(crate) use deliveries::outcome::OPERATIONAL_EVENT_ROWS;
pub use deliveries::outcome::{
    AttemptStatus, AttemptView, DeliveryOutcome, DeliveryStatus, DeliveryVerdict, ReceiverResponse, RecordOutcomes,
};
pub use deliveries::polling::{ConsumerPosition, PollStart, PolledMessage, PolledMessages, SetConsumerPosition};
pub use deliveries::resend::Resend;
pub use deliveries::wake::WakeTrigger;
pub use endpoints::endpoint::{
    CreateEndpoint, DeleteEndpoint, EndpointPatch, EndpointSpec, EndpointView, Headers, PatchEndpoint, PutEndpoint,
    RotateSecret, SetHeaders, has_authorization_header, has_credentials, origin, split_password, unmask_password,
};
pub use endpoints::filter::Filter;
pub use endpoints::operational::{CopyOperationalEndpoints, OPERATIONAL_TYPES, OperationalEndpoint};
pub(crate) use endpoints::operational::{
    read_all_as_copy_command as all_operational, revision as operational_revision,
};
pub use endpoints::options::{EndpointOptions, MessageMetadata, OAuth, OptionsPatch, OptionsRefusal, SecondSignature};
pub use endpoints::preset::{PING, Preset};
pub(crate) use endpoints::reencrypt::secrets_in_endpoint_row;
pub use endpoints::reencrypt::{Reencrypt, SecretsPage, list_secrets};
pub use endpoints::secret::{Secret, SecretKind, SecretLengthError};
pub use endpoints::secret_path::{mask_secret_path, public_url, split_sealed};
pub use endpoints::template::Template;
pub use messages::batch::{BatchOutcome, PublishBatch};
pub(crate) use messages::endpoint_cache::EndpointCache;
pub use messages::gate_event::GateEvent;
pub(crate) use messages::message::EventIdMatch;
pub use messages::message::{
    ExpungeAttempt, ExpungeMessage, MessageView, NewMessage, Publish, TEST_TAG, check_tag_filter, endpoint_count,
};
pub(crate) use messages::payload::to_uncompressed as uncompressed_payload;
pub use queries::query::{
    AttemptFilter, DeliveryView, EndpointMessageView, ListPage, MessageFilter, MissingObject, PageRequest, Tally,
    WebhookAnswer, WebhookQuery,
};
pub(crate) use queries::read::answer;
pub use receiving::inbox::{DuplicateArrivals, InboxView, QualifiedInboxName, list_inboxes, waiting_events};
pub use receiving::inbox_subscriber::InboxSubscriber;
pub use receiving::receive::ReceiveEvent;
pub(crate) use receiving::receive::event_id_with_hash_suffix;
pub use receiving::received_request::{ReceivedRequest, RouteAtArrival};
pub use restore::SequenceGap;
pub(crate) use rows::{Digest, EventIdRow, MessageRow};
pub(crate) use transaction::WebhookTx;

pub use crate::{
    gates::InboxName,
    id::{AppId, DeliveryAttemptId, EndpointId, Id, JobId, MessageId, Nonce, PortalTokenId},
    names::{AppRef, EndpointRef, LabelError, MessageRef, Name, NameError, check_channel, check_tag},
    sealed::{SealedSecret, SecretPurpose, SecretReplacement},
};
