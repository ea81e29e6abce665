//! The fake cluster's idempotency keys. Their leases and results expire by the real clock.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{FakeResponse, array_or_empty, problem_response, str_or_empty};

#[derive(Default)]
pub(super) struct FakeKeys {
    records: HashMap<(String, String), KeyRecord>,
    tokens: HashMap<(String, String), u64>,
    /// The ids of the attempts that may not begin their key again.
    retired: HashMap<(String, String), HashSet<String>>,
}

struct KeyRecord {
    begin: Value,
    completion: Option<Value>,
    /// When the lease expires, or the stored result if the key is completed.
    ends_at: Instant,
}

impl FakeKeys {
    pub(super) fn begin(&mut self, body: &Value) -> FakeResponse {
        let (name, now) = (record_key(str_or_empty(&body["account"]), str_or_empty(&body["key"])), Instant::now());
        let token = self.tokens.entry(name.clone()).or_default();
        let is_retired = self.retired.get(&name).is_some_and(|ids| ids.contains(str_or_empty(&body["attempt_id"])));
        match self.records.get_mut(&name).filter(|known| known.completion.is_none() || now < known.ends_at) {
            Some(known) if known.begin["fingerprint"] != body["fingerprint"] => {
                return problem_response(422, "fingerprint_mismatch", "the key was used for another request");
            }
            Some(KeyRecord { completion: Some(completion), .. }) => {
                return (200, json!({ "state": "completed", "response": completion["response"] }));
            }
            Some(known) if now < known.ends_at => {
                if body["attempt_id"].is_null() || known.begin["attempt_id"] != body["attempt_id"] {
                    return problem_response(409, "in_progress", "another attempt holds the key");
                }
            }
            Some(known) if known.begin["on_lease_expiry"] != "takeover" || body["on_lease_expiry"] != "takeover" => {
                known.begin["on_lease_expiry"] = "hold".into();
                return problem_response(409, "indeterminate", "an earlier attempt ended without an outcome");
            }
            _ if is_retired => return problem_response(409, "fenced", "this attempt has abandoned the key"),
            _ => {
                *token += 1;
                let ends_at = expiry_instant(&body["lease_ms"], 30_000);
                self.records.insert(name, KeyRecord { begin: body.clone(), completion: None, ends_at });
            }
        }
        (201, json!({ "state": "started", "token": token }))
    }

    /// Handles `extend`, `abandon` or `complete`. Returns the response, and the messages to publish.
    pub(super) fn handle_attempt_call<'b>(&mut self, call: &str, body: &'b Value) -> (FakeResponse, &'b [Value]) {
        let name = record_key(str_or_empty(&body["account"]), str_or_empty(&body["key"]));
        let Some(known) = self.records.get_mut(&name).filter(|_| body["token"] == self.tokens[&name]) else {
            return (problem_response(409, "fenced", "this token doesn't hold the key"), &[]);
        };
        let completed = (200, json!({ "state": "completed" }));
        let reply = match (call, &known.completion) {
            (_, Some(completion)) if completion == body => completed,
            (_, Some(_)) => problem_response(409, "already_completed", "the key has another response"),
            ("complete", None) => {
                (known.completion, known.ends_at) =
                    (Some(body.clone()), expiry_instant(&known.begin["ttl_ms"], 86_400_000));
                return (completed, array_or_empty(&body["messages"]));
            }
            ("extend", None) => {
                known.ends_at = expiry_instant(&body["lease_ms"], 30_000);
                (200, json!({}))
            }
            _ => {
                if let Some(id) = known.begin["attempt_id"].as_str().filter(|_| body["retire"] == true) {
                    self.retired.entry(name.clone()).or_default().insert(id.to_owned());
                }
                self.records.remove(&name);
                (200, json!({ "state": "abandoned" }))
            }
        };
        (reply, &[])
    }

    /// Handles an `abandon` that names an attempt instead of a token.
    pub(super) fn abandon_attempt(&mut self, body: &Value) -> FakeResponse {
        let name = record_key(str_or_empty(&body["account"]), str_or_empty(&body["key"]));
        match self.records.get(&name) {
            Some(known) if known.completion.is_some() && Instant::now() < known.ends_at => {
                return problem_response(409, "already_completed", "the key has a response");
            }
            Some(known) if known.begin["attempt_id"] == body["attempt_id"] => drop(self.records.remove(&name)),
            _ => {}
        }
        self.retired.entry(name).or_default().insert(str_or_empty(&body["attempt_id"]).to_owned());
        (200, json!({ "state": "abandoned" }))
    }

    pub(super) fn delete(&mut self, account: &str, key: &str) -> FakeResponse {
        self.records.remove(&record_key(account, key));
        (204, Value::Null)
    }
}

/// Returns the map key for an account and an idempotency key. Quotes around the key are ignored.
fn record_key(account: &str, key: &str) -> (String, String) {
    (account.to_owned(), key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key).to_owned())
}

fn expiry_instant(ms: &Value, default: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms.as_u64().unwrap_or(default))
}
