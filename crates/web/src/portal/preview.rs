//! Shows what a filter and a template would do with the application's latest messages, before they are saved.

use std::collections::{BTreeMap, BTreeSet};

use onceward_core::webhooks::{
    AppRef, EndpointOptions, Filter, ListPage, MessageFilter, MessageMetadata, MessageView, OptionsRefusal,
    PageRequest, WebhookQuery,
};
use onceward_http::problem::Problem;
use onceward_services::{
    Services,
    webhooks::{endpoint, request::query_page},
};
use tokio::time::Instant;

use crate::page::Form;

pub const MESSAGES_SHOWN: u32 = 10;

pub struct MessagePreview {
    pub message: MessageView,
    pub is_matched: bool,
    /// The body that would be sent, or an error text that completes the sentence "The template …".
    pub body: Result<Vec<u8>, String>,
}

/// Applies the form's filter and template to the latest messages of its event types and of the endpoint's channels.
pub async fn preview_messages(
    services: &Services,
    owner: AppRef,
    form: &Form,
    channels: Option<BTreeSet<String>>,
    deadline: Instant,
) -> Result<Vec<MessagePreview>, Problem> {
    let patch = endpoint::parse_patch(&form.preview_body()?)?;
    let options = patch.options.apply_to(EndpointOptions::default());
    if options.template.is_some() && options.preset.is_some() {
        return Err(onceward_services::webhooks::options::options_problem(OptionsRefusal::TemplateAndPreset));
    }
    let (event_types, mut latest) = (patch.event_types.flatten().map(Vec::from_iter), BTreeMap::new());
    for channel in channels.map_or(vec![None], |all| all.into_iter().map(Some).collect()) {
        let filter = MessageFilter { event_types: event_types.clone(), channel, ..Default::default() };
        let page = PageRequest { cursor: None, backwards: false, descending: true, limit: MESSAGES_SHOWN };
        let query =
            |page| WebhookQuery::Messages { app: owner.clone(), filter: filter.clone(), with_payload: true, page };
        let found: ListPage<MessageView> = query_page(services, page, query, deadline).await?;
        latest.extend(found.items.into_iter().filter(|it| !it.is_test()).map(|message| (message.id, message)));
    }
    let filter = options.filter.as_ref().and_then(|text| Filter::parse(text).ok());
    let previewed = |mut message: MessageView| {
        let payload = message.payload.take()?;
        let event = MessageMetadata {
            id: message.id,
            event_type: message.event_type.clone(),
            wall_ms: message.created_wall_ms,
            is_test: message.is_test(),
        };
        let is_matched = filter.as_ref().is_none_or(|filter| filter.matches_payload(&payload));
        let body = if is_matched { options.render_body(&event, &payload) } else { Ok(payload) };
        Some(MessagePreview { message, is_matched, body: body.map(Vec::from) })
    };
    Ok(latest.into_values().rev().take(MESSAGES_SHOWN as usize).filter_map(previewed).collect())
}
