//! The simulated receivers of webhooks, which record what they get. Sometimes they fail or hang, or their response is
//! lost.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use onceward_checkers::history::{Delivery, Record};
use onceward_dispatch::{AttemptFailure, AttemptResponse, WebhookClient, WebhookRequest};
use onceward_partition::{
    message::{digest, event_id},
    recorder::Recorder,
    wire::parse_notification,
    workload::webhooks::ALWAYS_FAILING,
};
use tokio::time::sleep;

use crate::world::World;

/// The URL of all endpoints.
pub const URL: &str = "http://receiver.simulation";
/// The URL of the receiver of threshold notifications. It never misbehaves.
pub const THRESHOLDS_URL: &str = "http://operator.simulation/thresholds";

/// A handle to the simulated receivers. It is cheap to clone, and all clones share them.
#[derive(Clone)]
pub struct Receivers {
    world: Arc<World>,
    recorder: Recorder,
    is_healthy: Arc<AtomicBool>,
}

impl Receivers {
    pub fn new(world: Arc<World>, recorder: Recorder) -> Receivers {
        Receivers { world, recorder, is_healthy: Arc::default() }
    }

    /// Makes all receivers work from now on.
    pub fn stop_misbehaving(&self) {
        self.is_healthy.store(true, Ordering::Relaxed);
    }

    async fn receive(&self, post: &WebhookRequest<'_>) -> AttemptResponse {
        let world = &self.world;
        sleep(Duration::from_millis(world.between(1, 10))).await;
        if post.url == THRESHOLDS_URL {
            self.recorder.record(parse_notification(world.now_us(), post.message_id, &post.body));
            return AttemptResponse { status: 200, ..AttemptResponse::default() };
        }
        let (app, endpoint) = path(post.url);
        let trouble = if self.is_healthy.load(Ordering::Relaxed) { 100 } else { world.between(0, 99) };
        let answered = match trouble {
            _ if app == ALWAYS_FAILING => Some(500),
            0..10 => Some(500),
            10..14 => None,
            _ => Some(200),
        };
        self.recorder.record(Record::Delivery(Delivery {
            at_us: world.now_us(),
            app: app.to_owned(),
            endpoint: endpoint.to_owned(),
            message_id: post.message_id.to_owned(),
            event_id: event_id(&post.body).unwrap_or_default(),
            sequence: post.sequence.unwrap_or_default(),
            digest: digest(&post.body),
            // Signatures are not simulated.
            signed: true,
            answered,
        }));
        sleep(Duration::from_millis(world.between(1, 10))).await;
        match (answered, trouble) {
            // The receiver hung, and the dispatcher gave up.
            (None, _) => failed(AttemptFailure::NoResponse(Duration::from_secs(1))),
            // The receiver answered, but the answer was lost.
            (Some(200), 14..18) => failed(AttemptFailure::Closed),
            (Some(status), _) => AttemptResponse { status, ..AttemptResponse::default() },
        }
    }
}

fn failed(failure: AttemptFailure) -> AttemptResponse {
    AttemptResponse { failure: Some(failure), ..AttemptResponse::default() }
}

fn path(url: &str) -> (&str, &str) {
    let path = url.strip_prefix(URL).unwrap_or(url).trim_start_matches('/');
    path.split_once('/').unwrap_or((path, ""))
}

impl WebhookClient for Receivers {
    fn post<'p>(&'p self, post: &'p WebhookRequest<'_>) -> BoxFuture<'p, AttemptResponse> {
        Box::pin(self.receive(post))
    }

    fn request_token<'r>(&'r self, _: &'r onceward_dispatch::TokenRequest<'_>) -> BoxFuture<'r, AttemptResponse> {
        unreachable!("no simulated endpoint has OAuth")
    }
}
