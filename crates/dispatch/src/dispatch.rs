//! Starts and supervises a node's dispatchers, one per shard, and holds the state that they share. A dispatcher that
//! crashes is restarted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    seams::{Clock, Entropy},
    webhooks::EndpointKey,
};
use onceward_tasks::abort_on_panic;
use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::{sync::oneshot, time::timeout};
use tracing::{error, warn};

use crate::{
    attempt::DispatchContext,
    backlogs,
    bounds::STOP_TIMEOUT,
    config::DispatchConfig,
    dispatcher::{self, DispatcherActor},
    failing_endpoints::{FailingEndpoint, FailingEndpoints},
    feed::ShardFeed,
    oauth_tokens::OAuthTokenCache,
    pace::{Paces, SlowedEndpoint},
    permits::AttemptPermits,
    reach::ReachTracker,
    resolve::Resolve,
    sender::{HttpSender, WebhookClient},
    stats::{DispatchCounters, DispatchStats},
};

/// The delay before a crashed dispatcher is restarted, so that a crash loop doesn't keep a core busy.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// The webhook delivery service of a node. It delivers the due messages of the shards that this node leads.
pub struct DispatchService {
    node: Arc<DispatchContext>,
    actors: DispatcherRefs,
    supervisor: ActorRef<StartDispatcher>,
}

/// The running dispatchers, by the index of their shard's feed.
type DispatcherRefs = Arc<Mutex<BTreeMap<usize, ActorRef<dispatcher::DispatcherEvent>>>>;

/// Why the dispatchers cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("webhooks: a certificate cannot be used: {0}")]
    Tls(#[from] tokio_rustls::rustls::Error),
    #[error("webhooks: {0}")]
    Actor(#[from] SpawnErr),
}

impl DispatchService {
    /// Starts the dispatchers, delivering over HTTP.
    pub async fn start(
        config: DispatchConfig,
        feeds: Vec<Arc<dyn ShardFeed>>,
        resolver: Box<dyn Resolve>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<DispatchService, StartError> {
        let sender = HttpSender::new(config.guard.clone(), config.timeout, &config.transport, resolver, clock.clone())?;
        let sender = sender.with_prefixes(&config.header_prefixes);
        Ok(DispatchService::start_with_client(config, feeds, Arc::new(sender), clock, entropy).await?)
    }

    /// Starts the dispatchers, delivering through the given [`WebhookClient`].
    pub async fn start_with_client(
        config: DispatchConfig,
        feeds: Vec<Arc<dyn ShardFeed>>,
        sender: Arc<dyn WebhookClient>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<DispatchService, SpawnErr> {
        let permits = AttemptPermits::new(config.in_flight_max);
        let node = Arc::new(DispatchContext {
            config,
            sender,
            permits,
            stats: DispatchCounters::default(),
            failing: FailingEndpoints::default(),
            reach: ReachTracker::default(),
            paces: Paces::default(),
            tokens: OAuthTokenCache::default(),
            clock,
            entropy,
        });
        if node.config.upstreams.is_some() {
            let feeds = feeds.iter().map(Arc::downgrade).collect();
            tokio::spawn(abort_on_panic(backlogs::count_periodically(Arc::downgrade(&node), feeds)));
        }
        let actors = DispatcherRefs::default();
        let supervised =
            SupervisorState { node: node.clone(), feeds, actors: actors.clone(), running: BTreeMap::new() };
        let (supervisor, _) = Actor::spawn(None, Supervisor, supervised).await?;
        Ok(DispatchService { node, actors, supervisor })
    }

    pub fn stats(&self) -> DispatchStats {
        let (receivers_reached, receivers_failed) = self.node.reach.count(tokio::time::Instant::now());
        DispatchStats { receivers_reached, receivers_failed, ..self.node.stats.snapshot() }
    }

    /// Returns the endpoints whose last attempt failed, as far as this node knows, the longest-failing first.
    pub fn failing_endpoints(&self) -> Vec<FailingEndpoint> {
        self.node.failing.list()
    }

    /// Returns the endpoints whose receivers have lately responded to this node with 429.
    pub fn slowed_endpoints(&self) -> Vec<SlowedEndpoint> {
        self.node.paces.slowed_endpoints()
    }

    /// Ends the endpoint's cooldown, so that its OAuth token is renewed the next time that the receiver rejects it.
    pub fn end_token_cooldown(&self, endpoint: EndpointKey) {
        self.node.tokens.end_cooldown(endpoint);
    }

    /// Stops starting attempts, and gives running ones [`STOP_TIMEOUT`] to finish and be recorded. The next leader
    /// retries the rest.
    pub async fn stop(&self) {
        let asked: Vec<_> = self.actors.lock().values().filter_map(request_stop).collect();
        if timeout(STOP_TIMEOUT, join_all(asked)).await.is_err() {
            warn!("webhooks: some attempts did not end in time");
        }
        // Stopping the supervisor also stops the dispatchers.
        self.supervisor.stop(None);
    }
}

fn request_stop(actor: &ActorRef<dispatcher::DispatcherEvent>) -> Option<oneshot::Receiver<()>> {
    let (sender, stopped) = oneshot::channel();
    actor.cast(dispatcher::DispatcherEvent::Stop(sender)).ok().map(|()| stopped)
}

struct Supervisor;

/// Tells the supervisor to start the dispatcher of the feed with this index.
#[derive(Debug)]
struct StartDispatcher(usize);

struct SupervisorState {
    node: Arc<DispatchContext>,
    feeds: Vec<Arc<dyn ShardFeed>>,
    actors: DispatcherRefs,
    running: BTreeMap<ActorId, usize>,
}

impl Actor for Supervisor {
    type Msg = StartDispatcher;
    type State = SupervisorState;
    type Arguments = SupervisorState;

    async fn pre_start(
        &self,
        myself: ActorRef<StartDispatcher>,
        mut state: SupervisorState,
    ) -> Result<SupervisorState, ActorProcessingErr> {
        for index in 0..state.feeds.len() {
            state.start(index, myself.get_cell()).await?;
        }
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<StartDispatcher>,
        StartDispatcher(index): StartDispatcher,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        if let Err(error) = state.start(index, myself.get_cell()).await {
            error!(shard = %state.feeds[index].shard(), %error, "the dispatcher did not start, trying again");
            myself.send_after(RESTART_DELAY, move || StartDispatcher(index));
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<StartDispatcher>,
        event: SupervisionEvent,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let why = match &event {
            SupervisionEvent::ActorFailed(_, error) => error.to_string(),
            SupervisionEvent::ActorTerminated(_, _, reason) => reason.clone().unwrap_or_else(|| "stopped".to_owned()),
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => return Ok(()),
        };
        let Some(index) = event.actor_id().and_then(|id| state.running.remove(&id)) else { return Ok(()) };
        state.actors.lock().remove(&index);
        error!(shard = %state.feeds[index].shard(), why, "the dispatcher died, starting another");
        myself.send_after(RESTART_DELAY, move || StartDispatcher(index));
        Ok(())
    }
}

impl SupervisorState {
    async fn start(&mut self, index: usize, supervisor: ActorCell) -> Result<(), ActorProcessingErr> {
        let arguments = (self.node.clone(), self.feeds[index].clone());
        let (actor, _) = Actor::spawn_linked(None, DispatcherActor, arguments, supervisor).await?;
        self.running.insert(actor.get_id(), index);
        self.actors.lock().insert(index, actor);
        Ok(())
    }
}
