//! A webhook receiver as a customer would write it. It verifies each delivery, accepts each event only once, and
//! detects missing events by their sequence numbers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use standardwebhooks::Webhook;
use tokio::{net::TcpListener, task::AbortHandle};

pub struct Receiver {
    url: String,
    inbox: Arc<Mutex<ReceiverState>>,
    serving: AbortHandle,
}

#[derive(Default)]
pub struct ReceiverState {
    /// The signature verifier. Until it is set, no delivery is accepted.
    webhook: Option<Webhook>,
    down: bool,
    /// The ids of the accepted messages.
    seen: BTreeSet<String>,
    /// The accepted events, by sequence number.
    pub events: BTreeMap<u64, Value>,
    /// The number of deliveries that got a 500 while the receiver was down.
    pub failed: usize,
    /// The number of deliveries of a message that had already been accepted.
    pub duplicates: usize,
    /// How many deliveries had no valid signature.
    pub forged: usize,
}

impl Receiver {
    pub async fn start() -> Result<Receiver> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/webhooks", listener.local_addr()?);
        let inbox = Arc::<Mutex<ReceiverState>>::default();
        let routes = Router::new().route("/webhooks", post(receive)).with_state(inbox.clone());
        let serving = tokio::spawn(async move { axum::serve(listener, routes).await }).abort_handle();
        Ok(Receiver { url, inbox, serving })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn set_secret(&self, secret: &str) -> Result<()> {
        self.inbox().webhook = Some(Webhook::new(secret)?);
        Ok(())
    }

    /// Sets whether the receiver responds to everything with 500.
    pub fn set_down(&self, down: bool) {
        self.inbox().down = down;
    }

    pub fn inbox(&self) -> MutexGuard<'_, ReceiverState> {
        self.inbox.lock()
    }

    /// Waits until `condition` is true for the received events. Returns how long that took.
    pub async fn wait(&self, at_most: Duration, condition: impl Fn(&ReceiverState) -> bool) -> Result<Duration> {
        let began = Instant::now();
        while !condition(&self.inbox()) {
            if began.elapsed() > at_most {
                let inbox = self.inbox();
                bail!("after {at_most:?} it has {} events, and failed {}", inbox.events.len(), inbox.failed);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(began.elapsed())
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn receive(State(inbox): State<Arc<Mutex<ReceiverState>>>, headers: HeaderMap, body: Bytes) -> StatusCode {
    let mut inbox = inbox.lock();
    if inbox.down {
        inbox.failed += 1;
        return StatusCode::INTERNAL_SERVER_ERROR;
    }
    inbox.accept(&headers, &body).unwrap_or_else(|| {
        inbox.forged += 1;
        StatusCode::UNAUTHORIZED
    })
}

impl ReceiverState {
    /// Accepts a delivery. Returns `None` if its signature is invalid.
    fn accept(&mut self, headers: &HeaderMap, body: &[u8]) -> Option<StatusCode> {
        self.webhook.as_ref()?.verify(body, headers).ok()?;
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let (id, sequence) = (text("webhook-id")?, text("onceward-sequence")?.parse().ok()?);
        if self.seen.insert(id.to_owned()) {
            self.events.insert(sequence, serde_json::from_slice(body).ok()?);
        } else {
            self.duplicates += 1;
        }
        Some(StatusCode::NO_CONTENT)
    }
}
