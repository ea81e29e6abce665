//! Webhooks: messages, their endpoints, and the outcomes of deliveries.
//!
//! Publishing a message creates, in the same entry, a due delivery for each endpoint that matches it at that moment,
//! with the endpoint's next sequence number. The dispatcher on the shard's leader sends the deliveries and reports the
//! outcomes as commands. An application is an account; paths name it by id or by uid.

mod app;
pub mod bounds;
mod clearing;
mod command;
mod counts;
mod dispatch;
mod endpoint;
mod event_type;
mod expire;
mod filter;
mod format2;
mod format4;
pub mod format5;
mod format6;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod gate_event;
mod inbox;
mod inbox_subscriber;
mod job;
mod json_paths;
mod last_answer;
mod message;
mod operational;
mod options;
mod ordering;
mod outcome;
mod payload;
mod pieces;
mod polling;
mod portal;
mod preset;
mod query;
mod read;
mod receive;
mod received_request;
mod reencrypt;
mod removable;
mod resend;
mod restore;
mod rows;
mod secret;
mod seek;
mod subscribers;
mod template;
mod transaction;
mod wake;

pub use app::{AppPatch, AppSpec, AppView, CreateApp, PatchApp, PutApp};
pub(crate) use clearing::PIECE_WORK_MAX;
pub use command::{Action, Refusal, RequestKey, WebhookCommand, WebhookReply};
pub use dispatch::{
    DueDelivery, DueItem, EndpointKey, PendingDelivery, Target, due, endpoints_after, event, has_jobs, is_of_inbox,
    last_failures, pending_delivery, pending_endpoints, target,
};
pub use endpoint::{
    CreateEndpoint, DeleteEndpoint, EndpointPatch, EndpointSpec, EndpointView, Headers, PatchEndpoint, PutEndpoint,
    RotateSecret, SetHeaders, has_authorization, has_credentials, origin, reveal_password, split_password,
};
pub use event_type::{EventTypeChange, EventTypePatch, EventTypeSpec, EventTypeView, ValidatedTypes, validated_types};
pub use filter::Filter;
pub use gate_event::GateEvent;
pub use inbox::{Arrivals, Inbox, InboxView, inboxes, waiting_events};
pub use inbox_subscriber::InboxSubscriber;
pub use job::{AHEAD_MAX, ChangeJob, JobState, JobView, PIECE_SENT_MAX, StartJob, Which};
pub(crate) use message::Earlier;
pub use message::{ExpungeAttempt, ExpungeMessage, MessageView, NewMessage, Publish, endpoints_of};
pub use operational::{CopyOperational, OPERATIONAL_TYPES, OperationalEndpoint};
pub(crate) use operational::{all as all_operational, revision as operational_revision};
pub use options::{EndpointOptions, Event, OAuth, OptionsPatch, OptionsRefusal, SecondSignature};
pub use ordering::{Ordering, Skip};
pub(crate) use outcome::NOTICE_ROWS;
pub use outcome::{
    AttemptStatus, AttemptView, DeliveryOutcome, DeliveryStatus, ReceiverAnswer, RecordOutcomes, Verdict,
};
pub use pieces::next_piece;
pub use polling::{MoveConsumer, MoveTo, PolledMessage, PolledMessages, ReadFrom};
pub use portal::{CreatePortalToken, PortalTokenView, TokenHash};
pub use preset::{PING, Preset};
pub use query::{
    AttemptFilter, DeliveryView, EndpointMessageView, MessageFilter, Missing, Page, PageIn, Tally, WebhookAnswer,
    WebhookQuery,
};
pub(crate) use read::answer;
pub use receive::Receive;
pub use received_request::{ReceivedRequest, RouteAtArrival};
pub(crate) use reencrypt::sealed_values;
pub use reencrypt::{ConfidentialPage, Reencrypt, confidential};
pub use resend::Resend;
pub use restore::Skipped;
pub use secret::{Secret, SecretKind, SecretLength};
pub(crate) use subscribers::Subscribers;
pub use template::Template;
pub(crate) use transaction::WebhookTx;
pub use wake::WokenBy;

pub use crate::{
    gates::InboxName,
    id::{AppId, DeliveryAttemptId, EndpointId, Id, JobId, MessageId, Nonce, PortalTokenId},
    names::{AppRef, EndpointRef, LabelError, MessageRef, Name, NameError, check_channel, check_tag},
    sealed::{Replacement, Sealed, Use},
};
