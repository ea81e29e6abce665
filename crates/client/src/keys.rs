//! The low-level steps of an idempotency key, for services that store the fencing token in their own transaction.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    Answer, Error, ErrorBody, Onceward,
    calls::{ApiCall, BATCHED_BYTES_MAX},
    lock,
    transport::{BEGIN, COMPLETE},
};

/// How long after a raw body was rejected the client tries to send one again.
const RETRY_RAW_AFTER: Duration = Duration::from_secs(60);

/// The parameters of [`Onceward::begin`]: an idempotency key, and the request that wants to acquire it.
#[derive(Debug, Clone)]
pub struct Begin<'a> {
    pub account: &'a str,
    pub key: &'a str,
    /// Identifies the request's content, so that one key isn't used for two different requests.
    pub fingerprint: &'a str,
    /// The id of this attempt. It must be the same for all retries of one request.
    pub attempt_id: &'a str,
    pub lease: Duration,
    /// How long the result is kept.
    pub ttl: Duration,
    pub on_lease_expiry: OnLeaseExpiry,
}

/// What happens to a key whose attempt has not finished within its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OnLeaseExpiry {
    /// The next attempt with this setting takes the key over. Choose this if the work is safe to run again, for example because it checks
    /// the fencing token.
    Takeover,
    /// The key becomes indeterminate, and no attempt gets it until a person has settled it.
    Hold,
}

#[derive(Debug, Clone)]
pub enum Begun {
    /// The key is acquired. Do the work, then complete the key with this fencing token.
    Started {
        token: i64,
    },
    Completed(StoredResponse),
    InProgress {
        retry_after: Duration,
    },
    OtherRequest,
    /// An earlier attempt ended without an outcome, and a person must decide.
    Indeterminate,
}

/// The result of completing, abandoning or extending a key with a fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The key was completed, freed or extended, as requested.
    Done,
    /// The key belongs to another attempt now.
    Fenced,
}

/// A result in the form that the cluster stores: an HTTP response with a text body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredResponse {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl StoredResponse {
    pub fn new(status: u16, content_type: &str, body: String) -> StoredResponse {
        let headers = BTreeMap::from([("content-type".to_owned(), content_type.to_owned())]);
        StoredResponse { status, headers, body }
    }
}

impl Begin<'_> {
    pub(crate) fn body(&self) -> Value {
        let Begin { account, key, fingerprint, attempt_id, lease, ttl, on_lease_expiry } = self;
        json!({
            "account": account, "key": key, "fingerprint": fingerprint, "attempt_id": attempt_id,
            "lease_ms": lease.as_millis() as u64, "ttl_ms": ttl.as_millis() as u64, "on_lease_expiry": on_lease_expiry,
        })
    }
}

impl Onceward {
    /// Tries to acquire the key. If it can't, the result says why.
    pub async fn begin(&self, begin: &Begin<'_>) -> Result<Begun, Error> {
        #[derive(Deserialize)]
        struct ReplayBody {
            response: StoredResponse,
        }
        let answer = self.call(&ApiCall::post(begin.account, BEGIN, &begin.body())).await?;
        let ErrorBody { code, retry_after_ms, .. } = answer.error_body();
        match (answer.status, code.as_str()) {
            (201, _) => Ok(Begun::Started { token: answer.token()? }),
            (200, _) => Ok(Begun::Completed(answer.parse::<ReplayBody>()?.response)),
            (409, "in_progress") => {
                Ok(Begun::InProgress { retry_after: Duration::from_millis(retry_after_ms.unwrap_or(1_000)) })
            }
            (409, "indeterminate") => Ok(Begun::Indeterminate),
            (422, "fingerprint_mismatch") => Ok(Begun::OtherRequest),
            _ => Err(answer.to_error()),
        }
    }

    /// Renews the lease, so that it ends `lease` from now.
    pub async fn extend(&self, account: &str, key: &str, token: i64, lease: Duration) -> Result<Ended, Error> {
        let body = json!({ "account": account, "key": key, "token": token, "lease_ms": lease.as_millis() as u64 });
        self.call(&ApiCall::post(account, "/v1/idempotency/extend", &body)).await?.parse_ended()
    }

    /// Stores the response and publishes the message to the account's endpoints. Either both happen or neither does.
    /// The account's application is created if need be.
    pub async fn complete(
        &self,
        account: &str,
        key: &str,
        token: i64,
        response: &StoredResponse,
        message: Option<Value>,
    ) -> Result<Ended, Error> {
        let messages = Vec::from_iter(message.map(|message| with_application(message, account)));
        let body =
            json!({ "account": account, "key": key, "token": token, "response": response, "messages": messages });
        self.send_completion(account, &body).await?.parse_ended()
    }

    /// Sends a completion. A long response body is sent raw, unless a proxy or a mock rejects that.
    pub(crate) async fn send_completion(&self, account: &str, body: &Value) -> Result<Answer, Error> {
        let response = &body["response"];
        if let Some(text) = response["body"].as_str()
            && text.len() > BATCHED_BYTES_MAX
            && response["body_encoding"].is_null()
            && lock(&self.raw_refused_at).is_none_or(|at| at.elapsed() >= RETRY_RAW_AFTER)
        {
            let mut head = without_member(body, "response");
            head["response"] = without_member(response, "body");
            let answer = self.call(&ApiCall::post(account, COMPLETE, &head).with_raw_body_suffix(text)).await?;
            if answer.status < 400 || answer.headers.contains_key("onceward-node") {
                return Ok(answer);
            }
            *lock(&self.raw_refused_at) = Some(Instant::now());
        }
        self.call(&ApiCall::post(account, COMPLETE, body)).await
    }

    /// Frees the key, because the work was certainly not done.
    pub async fn abandon(&self, account: &str, key: &str, token: i64) -> Result<Ended, Error> {
        let body = json!({ "account": account, "key": key, "token": token });
        self.call(&ApiCall::post(account, "/v1/idempotency/abandon", &body)).await?.parse_ended()
    }
}

/// Makes a message create the account's application if that doesn't exist, unless it describes one itself.
pub(crate) fn with_application(mut message: Value, account: &str) -> Value {
    if message.is_object() && message["application"].is_null() {
        message["application"] = json!({ "name": account, "uid": account });
    }
    message
}

/// Copies an object without one of its members.
fn without_member(object: &Value, name: &str) -> Value {
    let members = object.as_object().into_iter().flatten().filter(|member| member.0 != name);
    members.map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl Answer {
    /// Returns the fencing token in a 201 response to `begin`.
    pub(crate) fn token(&self) -> Result<i64, Error> {
        #[derive(Deserialize)]
        struct StartedBody {
            token: i64,
        }
        Ok(self.parse::<StartedBody>()?.token)
    }

    /// Interprets the response to a `complete`, `abandon` or `extend` call.
    pub(crate) fn parse_ended(&self) -> Result<Ended, Error> {
        match (self.status, self.error_body().code.as_str()) {
            (200, _) => Ok(Ended::Done),
            (409, "fenced" | "already_completed") => Ok(Ended::Fenced),
            _ => Err(self.to_error()),
        }
    }
}
