//! Webhooks: messages, their endpoints, and the outcomes of deliveries.
//!
//! Publishing a message creates, in the same entry, a due delivery for each endpoint that matches it at that moment,
//! with the endpoint's next sequence number. The dispatcher on the shard's leader sends the deliveries and reports the
//! outcomes as commands. An application is an account; paths name it by id or by uid.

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
mod old_formats;
mod queries;
mod receiving;
mod restore;
mod rows;
mod transaction;

pub use apps::app::{AppPatch, AppSpec, AppView, CreateApp, PatchApp, PutApp};
pub use apps::event_type::{
    EventTypeChange, EventTypePatch, EventTypeSpec, EventTypeView, ValidatedTypes, validated_types,
};
pub use apps::portal::{CreatePortalToken, PortalTokenView, TokenHash};
pub(crate) use background::clearing::PIECE_WORK_MAX;
pub use background::job::{AHEAD_MAX, ChangeJob, JobState, JobView, PIECE_SENT_MAX, StartJob, Which};
pub use background::pieces::next_piece;
pub use command::{Action, Refusal, RequestKey, WebhookCommand, WebhookReply};
pub use deliveries::dispatch::{
    DueDelivery, DueItem, EndpointKey, PendingDelivery, Target, due, endpoints_after, event, has_jobs, is_of_inbox,
    last_failures, pending_delivery, pending_endpoints, target,
};
pub use deliveries::ordering::{Ordering, Skip};
pub(crate) use deliveries::outcome::NOTICE_ROWS;
pub use deliveries::outcome::{
    AttemptStatus, AttemptView, DeliveryOutcome, DeliveryStatus, ReceiverAnswer, RecordOutcomes, Verdict,
};
pub use deliveries::polling::{MoveConsumer, MoveTo, PolledMessage, PolledMessages, ReadFrom};
pub use deliveries::resend::Resend;
pub use deliveries::wake::WokenBy;
pub use endpoints::endpoint::{
    CreateEndpoint, DeleteEndpoint, EndpointPatch, EndpointSpec, EndpointView, Headers, PatchEndpoint, PutEndpoint,
    RotateSecret, SetHeaders, has_authorization, has_credentials, origin, reveal_password, split_password,
};
pub use endpoints::filter::Filter;
pub use endpoints::operational::{CopyOperational, OPERATIONAL_TYPES, OperationalEndpoint};
pub(crate) use endpoints::operational::{all as all_operational, revision as operational_revision};
pub use endpoints::options::{EndpointOptions, Event, OAuth, OptionsPatch, OptionsRefusal, SecondSignature};
pub use endpoints::preset::{PING, Preset};
pub(crate) use endpoints::reencrypt::sealed_values;
pub use endpoints::reencrypt::{ConfidentialPage, Reencrypt, confidential};
pub use endpoints::secret::{Secret, SecretKind, SecretLength};
pub use endpoints::template::Template;
pub use messages::gate_event::GateEvent;
pub(crate) use messages::message::Earlier;
pub use messages::message::{ExpungeAttempt, ExpungeMessage, MessageView, NewMessage, Publish, endpoints_of};
pub(crate) use messages::subscribers::Subscribers;
pub use old_formats::format5;
pub use queries::query::{
    AttemptFilter, DeliveryView, EndpointMessageView, MessageFilter, Missing, Page, PageIn, Tally, WebhookAnswer,
    WebhookQuery,
};
pub(crate) use queries::read::answer;
pub use receiving::inbox::{Arrivals, Inbox, InboxView, inboxes, waiting_events};
pub use receiving::inbox_subscriber::InboxSubscriber;
pub use receiving::receive::Receive;
pub use receiving::received_request::{ReceivedRequest, RouteAtArrival};
pub use restore::Skipped;
pub(crate) use transaction::WebhookTx;

pub use crate::{
    gates::InboxName,
    id::{AppId, DeliveryAttemptId, EndpointId, Id, JobId, MessageId, Nonce, PortalTokenId},
    names::{AppRef, EndpointRef, LabelError, MessageRef, Name, NameError, check_channel, check_tag},
    sealed::{Replacement, Sealed, Use},
};
