//! The notices that follow the buttons for endpoints and messages, in the portal and in the console.
//!
//! A page's URL says only which button was pressed, and for what. The notice describes the state that is read when it
//! is shown, because the button may have found nothing to do, and others may have acted since.

use maud::{Markup, Render, html};
use onceward_core::webhooks::{
    AppId, AppRef, DeliveryStatus, EndpointId, EndpointRef, EndpointView, JobId, JobState, JobView, MessageId,
    MessageRef, WebhookQuery,
};
use onceward_http::problem::Problem;
use onceward_services::{
    Services, now_ms,
    webhooks::{headers::fetch_headers, request::run_query},
};
use serde::Deserialize;
use tokio::time::Instant;

use super::deliveries::{DeliveryReader, DeliveryRow, has_failed, if_found};
use crate::page::{
    query_string,
    text::{pluralize, relative_time},
    ui::{self, Tone},
};

/// The URL query parameters that say which button led to a page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pressed {
    pub done: String,
    /// What the button acted on: the id of a message, an endpoint or a job, or the name of a header.
    #[serde(rename = "of")]
    pub subject: String,
}

impl Pressed {
    pub fn new(done: &str, subject: impl ToString) -> Pressed {
        Pressed { done: done.to_owned(), subject: subject.to_string() }
    }

    /// Returns the query of a URL with its `?`, or nothing if no button was pressed.
    pub fn query(&self) -> String {
        match self.done.is_empty() {
            true => String::new(),
            false => format!("?{}", query_string(&[("done", &self.done), ("of", &self.subject)])),
        }
    }

    /// Reads and renders the notice for an endpoint's page in the portal.
    pub async fn endpoint_notice(&self, reader: DeliveryReader<'_>) -> Result<Markup, Problem> {
        Ok(match (self.done.as_str(), reader.endpoint.spec.disabled) {
            ("created", false) => notice(Tone::Good, "The endpoint is ready. Send an example to test it."),
            ("changed", _) => notice(Tone::Good, "The changes are saved."),
            ("enabled", false) => {
                notice(Tone::Good, "The endpoint is enabled. Use Recover to send the messages that it missed.")
            }
            ("disabled", true) => {
                notice(Tone::Good, "The endpoint is disabled. New messages are kept until you recover them.")
            }
            ("created" | "enabled", true) => notice(Tone::Warning, "The endpoint has been disabled since."),
            ("disabled", false) => notice(Tone::Warning, "The endpoint has been enabled since."),
            ("rotated", _) => {
                notice(Tone::Good, "The secret is rotated. For 24 hours, messages are signed with the old one too.")
            }
            ("set-header" | "remove-header", _) => self.header_notice(reader).await?,
            ("recover", _) => self.recovery_notice(reader).await?,
            _ => self.named_message_notice(reader).await?,
        })
    }

    /// Reads and renders the notice for the list of endpoints.
    pub async fn deletion_notice(
        &self,
        services: &Services,
        owner: AppId,
        deadline: Instant,
    ) -> Result<Markup, Problem> {
        let Some(id) = EndpointId::parse(&self.subject).filter(|_| self.done == "deleted") else { return Ok(html! {}) };
        let query = WebhookQuery::Endpoint { app: AppRef::Id(owner), endpoint: EndpointRef::Id(id) };
        let found: Option<EndpointView> = if_found(run_query(services, query, deadline).await)?;
        Ok(html! { @if found.is_none() { (notice(Tone::Good, "The endpoint is deleted.")) } })
    }

    async fn header_notice(&self, reader: DeliveryReader<'_>) -> Result<Markup, Problem> {
        let (owner, endpoint) = reader.app_and_endpoint_refs();
        let stored = fetch_headers(reader.services, owner, endpoint, reader.deadline).await?;
        let name = stored.headers.keys().chain(&stored.sensitive).find(|name| name.eq_ignore_ascii_case(&self.subject));
        Ok(match (self.done == "set-header", name) {
            (true, Some(name)) => notice(Tone::Good, format!("The header {name} is saved.")),
            (true, None) => notice(Tone::Warning, "The header has been removed since."),
            (false, None) => notice(Tone::Good, "The header is removed."),
            (false, Some(name)) => notice(Tone::Warning, format!("The header {name} has been added again since.")),
        })
    }

    async fn recovery_notice(&self, reader: DeliveryReader<'_>) -> Result<Markup, Problem> {
        let Some(job) = JobId::parse(&self.subject) else { return Ok(html! {}) };
        let job = if_found::<JobView>(run_query(reader.services, WebhookQuery::Job { job }, reader.deadline).await)?;
        let is_own = |job: &JobView| (job.app, job.endpoint) == (reader.owner, reader.endpoint.id);
        let Some(JobView { sent, state, .. }) = job.filter(is_own) else { return Ok(html! {}) };
        let messages = pluralize(sent, "message");
        let (tone, so_far) = match reader.endpoint.spec.disabled {
            true => (Tone::Warning, format!("{messages} will be resent once the endpoint is enabled")),
            false => (Tone::Good, format!("Resending {messages}")),
        };
        Ok(match state {
            JobState::Running if sent == 0 => notice(Tone::Info, "Looking for messages to resend."),
            JobState::Running => notice(tone, format!("{so_far}, and more may follow.")),
            JobState::Finished if sent == 0 && reader.endpoint.spec.disabled => {
                notice(Tone::Warning, "Nothing more was queued. What is pending is sent once the endpoint is enabled.")
            }
            JobState::Finished if sent == 0 && reader.has_pending().await? => {
                notice(Tone::Info, "Nothing more was queued. Messages that are still pending need no recovery.")
            }
            JobState::Finished if sent == 0 => {
                notice(Tone::Info, "Nothing was resent: there are no such messages whose payload is still kept.")
            }
            JobState::Finished => notice(tone, format!("{so_far}. The list below shows what has arrived.")),
            _ => notice(Tone::Warning, format!("The recovery was cancelled after {messages}.")),
        })
    }

    /// Reads and renders the notice about the message that the URL names, for a page that lists many.
    pub async fn named_message_notice(&self, reader: DeliveryReader<'_>) -> Result<Markup, Problem> {
        let Some(message) = MessageId::parse(&self.subject) else { return Ok(html! {}) };
        let delivery = reader.find_delivery(MessageRef::Id(message)).await?;
        Ok(self.message_notice(reader.endpoint, delivery.as_ref()))
    }

    /// Renders the notice after *Resend*, *Skip* or *Send example*.
    pub fn message_notice(&self, endpoint: &EndpointView, delivery: Option<&DeliveryRow>) -> Markup {
        let (Some(delivery), "resent" | "skipped" | "example") = (delivery, self.done.as_str()) else {
            return html! {};
        };
        let (tone, state) = self.describe(endpoint, delivery);
        match self.done == "example" {
            true => {
                let is_filtered = endpoint.spec.options.filter.is_some();
                notice(
                    tone,
                    html! { "The example " (state) @if is_filtered { " Examples bypass the endpoint's filter." } },
                )
            }
            false => notice(tone, html! { "The message " (state) }),
        }
    }

    /// Returns the state of a delivery, as words that complete the sentence "The message …".
    fn describe(&self, endpoint: &EndpointView, DeliveryRow { message, last_attempt }: &DeliveryRow) -> (Tone, Markup) {
        let (is_skip, has_last_failed) = (self.done == "skipped", last_attempt.as_ref().is_some_and(has_failed));
        let (tone, text) = match (message.status, message.next_attempt_wall_ms) {
            _ if message.skipped && is_skip => {
                (Tone::Good, "is skipped. Only an attempt that was already running can still deliver it.")
            }
            _ if message.skipped => (Tone::Warning, "has been skipped since."),
            (DeliveryStatus::Succeeded, _) if is_skip => (Tone::Warning, "was delivered, so it is not skipped."),
            (DeliveryStatus::Succeeded, _) if has_last_failed => {
                (Tone::Bad, "was delivered before, but its last attempt failed.")
            }
            (DeliveryStatus::Succeeded, _) => (Tone::Good, "is delivered."),
            (DeliveryStatus::Failed, _) => (Tone::Bad, "has failed, and is not retried."),
            (DeliveryStatus::Withheld, _) => {
                (Tone::Warning, "was not sent, because the endpoint was disabled. Enable it, and use Recover.")
            }
            _ if endpoint.spec.polled => (Tone::Info, "waits until it is polled."),
            _ if endpoint.spec.disabled => (Tone::Warning, "waits until the endpoint is enabled."),
            (_, None) => (Tone::Info, "waits for earlier messages."),
            (_, Some(next)) if has_last_failed && next > now_ms() => {
                return (Tone::Bad, html! { "has failed. Its next attempt is " (relative_time(next)) "." });
            }
            _ if is_skip => (Tone::Warning, "has been resent since."),
            _ if self.done == "example" => (Tone::Good, "is on its way."),
            _ => (Tone::Good, "is being resent."),
        };
        (tone, text.render())
    }
}

fn notice(tone: Tone, text: impl Render) -> Markup {
    html! { div role="status" { (ui::notice(tone, text)) } }
}
