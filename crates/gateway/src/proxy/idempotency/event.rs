//! Builds the webhook event that an upstream requests in its response headers. The command that stores the response
//! also publishes the event.

use axum::http::HeaderName;
use onceward_core::webhooks::{GateEvent, Name, NewMessage};
use onceward_services::webhooks::message;
use sha2::{Digest, Sha256};

use super::{IdempotentRequest, hex, response::BufferedResponse};

/// The response headers in which the upstream names an event's type and id. The response body is the payload.
const EVENT: HeaderName = HeaderName::from_static("onceward-event");
const EVENT_ID: HeaderName = HeaderName::from_static("onceward-event-id");

impl IdempotentRequest {
    pub(super) fn event_to_publish(&self, token: u64, response: &BufferedResponse) -> Option<GateEvent> {
        let event_type = String::from_utf8_lossy(response.headers.get(EVENT)?.as_bytes());
        let event_type: String = event_type.chars().take(256).collect();
        let message = self.build_event_message(token, &event_type, response);
        Some(GateEvent { gate: self.gate.clone(), event_type, message })
    }

    fn build_event_message(
        &self,
        token: u64,
        event_type: &str,
        response: &BufferedResponse,
    ) -> Result<NewMessage, String> {
        // A request without a key would lose the event.
        if self.spec.events.is_empty() && !self.spec.required {
            return Err("the route's idempotency needs required: true".to_owned());
        }
        let event_type = Name::parse(event_type).map_err(|error| format!("its type {error}"))?;
        if !self.spec.events.is_empty() && !self.spec.events.contains(&event_type) {
            return Err("the route doesn't list this type in idempotency.events".to_owned());
        }
        // A handler may have set the header before it failed.
        if response.status.is_server_error() {
            return Err("the response is a server error".to_owned());
        }
        let body = response.complete_body().ok_or("the answer is too large")?;
        let event_id = match response.headers.get(EVENT_ID) {
            Some(id) => Name::parse(&String::from_utf8_lossy(id.as_bytes()))
                .map_err(|error| format!("Onceward-Event-Id {error}"))?,
            None => {
                let attempt = [self.account.as_str(), self.key.as_str(), &token.to_string()].join("\n");
                Name::parse(&hex(&Sha256::digest(attempt)[..16])).expect("hex digits are a name")
            }
        };
        let message = NewMessage {
            event_type,
            event_id: Some(event_id),
            channels: Vec::new(),
            tags: Vec::new(),
            payload: message::check_payload(body)?,
            payload_retention_us: None,
            ordering_key: None,
            plain_digest: None,
        };
        self.gateway
            .services
            .schemas
            .check(self.gateway.services.node.as_ref(), &message)
            .map_err(|why| format!("its payload {why}"))?;
        Ok(message)
    }
}
