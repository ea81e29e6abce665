//! Makes a form about webhooks act once, even after a double click or a lost answer.
//!
//! Each form has a hidden random value. The action's idempotency key is a digest of that value, the form's path and its
//! input. So the same submission gets the stored reply, and one with other input is a new action.

use axum::http::Uri;
use maud::Markup;
use onceward_core::{
    idempotency::Key,
    seams::Entropy,
    sha256::Sha256,
    webhooks::{AppId, RequestIdempotencyKey},
};
use onceward_services::Services;
use onceward_shard::OsEntropy;
use serde::Deserialize;
use serde_json::json;

use crate::page::{Form, ui};

const FIELD: &str = "once";

/// Renders the hidden field of a new form.
pub fn new_field() -> Markup {
    ui::hidden_field(FIELD, &new_value())
}

/// The random value of the forms in a part of a page that is reloaded. It lasts as long as the page, so the part changes
/// only with its content, and a form acts once across reloads.
#[derive(Deserialize)]
pub struct PageKey {
    #[serde(default = "new_value")]
    once: String,
}

impl PageKey {
    pub fn field(&self) -> Markup {
        ui::hidden_field(FIELD, &self.once)
    }

    /// Returns the `hx-vals` with which htmx sends the value back.
    pub fn htmx_values(&self) -> String {
        json!({ FIELD: self.once }).to_string()
    }
}

fn new_value() -> String {
    format!("{:032x}", OsEntropy.nonce())
}

/// Renders the hidden field of a form that may have been submitted before. It keeps its value, because a submission
/// that got an error may still have been applied.
pub fn kept_field(form: &Form) -> Markup {
    if form.has(FIELD) { ui::hidden_field(FIELD, form.first_value(FIELD)) } else { new_field() }
}

/// Returns the idempotency key of a submitted form, or `None` if it lacks the hidden field.
pub fn request_key(services: &Services, owner: AppId, uri: &Uri, form: &Form) -> Option<RequestIdempotencyKey> {
    let mut hash = Sha256::default();
    for part in form.0.iter().flat_map(|(name, value)| [name.as_str(), value]).chain([uri.path()]) {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part.as_bytes());
    }
    // The digest is keyed, because the input may have a secret.
    let fingerprint = services.vault.keyed_digest(hash.finalize());
    let key = Key::parse(&String::from_iter(fingerprint.map(|byte| format!("{byte:02x}")))).ok();
    key.filter(|_| form.has(FIELD)).map(|key| RequestIdempotencyKey { scope: owner.to_string(), key, fingerprint })
}
