//! The life cycle of the process: starts the node and its front ends, shuts them down gracefully on SIGTERM and SIGINT,
//! and exits at once on a fatal error.

use std::{io, sync::Arc, time::Duration};

use futures::{FutureExt, future::join_all};
use onceward_dispatch::{HttpSender, SystemResolver};
use onceward_gateway::{
    envoy::{EnvoyService, domains::EnvoyDomains},
    proxy::{Proxy, receiving::forward::GateForwarder},
};
use onceward_http::tls::KeyPair;
use onceward_http::{FrontendState, Listener};
use onceward_settings as settings;
use onceward_settings::{Settings, SettingsSources};
use onceward_shard::Node;
use onceward_tasks::abort_on_panic;
use onceward_transport::PeerAuth;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{Notify, mpsc},
    task::JoinHandle,
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::{
    Frontends,
    backup::schedule::BackupSchedule,
    certificates::{self, WatchedCertificate},
    dispatch,
    dispatch::RunningDispatchers,
    file_descriptors::DescriptorBudget,
    healing, node,
    traces::TraceExporter,
};

/// An error with which the process exits.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("{0}")]
    Start(String),
    /// Storage or consensus cannot continue. A restart resumes from the state on disk.
    #[error("fatal: {0}")]
    Fatal(String),
}

impl ProcessError {
    pub const fn exit_code(&self) -> u8 {
        match self {
            ProcessError::Start(_) => 3,
            ProcessError::Fatal(_) => 4,
        }
    }
}

/// The reason for a graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    BySignal,
    /// The node has quarantined its damaged files, and must restart to heal.
    ToHeal,
}

fn startup_error(error: impl std::fmt::Display) -> ProcessError {
    ProcessError::Start(error.to_string())
}

/// Runs a node until it is stopped.
pub async fn run(sources: SettingsSources, mut settings: Settings) -> Result<StopReason, ProcessError> {
    let mut stop_signals = StopSignals::new().map_err(startup_error)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(startup_error)?;
    settings.warnings().iter().chain(onceward_tls::default_ca_warnings()).for_each(|warning| warn!("{warning}"));
    onceward_cli::DEBUG_BUILD_WARNING.iter().for_each(|warning| warn!("{warning}"));
    let schedule = BackupSchedule::new(&settings).map_err(ProcessError::Start)?;
    let budget = DescriptorBudget::raise_limit_and_fit_settings(&mut settings);
    let security = node::peer_auth(&settings.peers).map_err(ProcessError::Start)?;
    // This may wait for a long time. No listener is bound yet, so that clients' connections are refused at once in the
    // meantime.
    let opened = match settings.cluster.self_healing {
        true => tokio::select! {
            store = healing::open_store(&settings, &security, &budget) => Some(store.map_err(ProcessError::Start)?),
            () = stop_signals.next() => return Ok(StopReason::BySignal),
        },
        false => None,
    };
    let listener = Listener::bind(&settings.http).await.map_err(startup_error)?;
    let gate_listener = Listener::bind_gates(&settings).await.map_err(startup_error)?;
    let envoy_listener = Listener::bind_envoy(&settings).await.map_err(startup_error)?;
    let client =
        KeyPair::load("webhooks", &settings.webhooks.cert, &settings.webhooks.key).map_err(ProcessError::Start)?;
    let transport =
        dispatch::transport_config(&settings.webhooks, client.clone(), &budget).map_err(ProcessError::Start)?;
    let listeners = [Some(&listener), gate_listener.as_ref(), envoy_listener.as_ref()].into_iter().flatten();
    let pairs = listeners.flat_map(Listener::key_pairs).cloned().chain(client);
    let mut watched: Vec<WatchedCertificate> = pairs.map(WatchedCertificate::for_listener).collect();
    if let PeerAuth::Mtls(tls) = &security {
        watched.extend(WatchedCertificate::for_peer_tls(&settings.peers, tls.clone()));
    }
    let domains = Arc::<EnvoyDomains>::default();
    if let Some(config) = &settings.envoy.config {
        domains.watch_files(config.clone(), settings.envoy.merge_domains).map_err(ProcessError::Start)?;
    }
    let (fatal, mut died) = mpsc::unbounded_channel();
    let on_fatal: Arc<dyn Fn(String) + Send + Sync> = Arc::new(move |what: String| {
        // Log the error here, not where it is received, because a hanging disk leaves no time for a graceful shutdown.
        error!(what, "fatal: the process ends");
        // If the receiver is gone, the process is already exiting.
        let _ = fatal.send(what);
    });
    let starting = async {
        let store = match opened {
            Some(store) => store,
            None => node::open_store(&settings, &budget).await.map_err(startup_error)?,
        };
        Node::start(node::node_config(&settings, security, store, on_fatal.clone())).await.map_err(startup_error)
    };
    let node = tokio::select! {
        node = starting => node?,
        Some(what) = died.recv() => return Err(ProcessError::Fatal(what)),
        () = stop_signals.next() => return Ok(StopReason::BySignal),
    };

    let traces = TraceExporter::start(&settings).map_err(ProcessError::Start)?;
    let mut deliveries = settings.webhooks.dispatch_config(transport);
    let resolver = Box::new(SystemResolver);
    let (guard, timeout) = (deliveries.guard.clone(), deliveries.timeout);
    let sender = HttpSender::new(guard, timeout, &deliveries.transport, resolver, node::clock());
    let frontends = Frontends::new(&settings, Arc::new(node.clone()), Arc::new(sender.map_err(startup_error)?))
        .map_err(startup_error)?;
    deliveries.upstreams = Some(Arc::new(GateForwarder::new(&frontends.gateway)));
    let deliveries = RunningDispatchers::start(node.clone(), deliveries, frontends.services.dispatch.clone(), on_fatal);
    node.set_broadcast_handler(frontends.console.peer_request_handler());
    let hung_up = Arc::new(Notify::new());
    tokio::spawn(abort_on_panic(certificates::watch(watched, frontends.frontend.clone(), hung_up.clone())));
    let address = listener.address().map_err(startup_error)?;
    let stop = CancellationToken::new();
    let mut serving = vec![frontends.http_service().serve(listener, stop.clone())];
    let proxy = Proxy::new(frontends.gateway.clone());
    if let Some(listener) = gate_listener {
        let gates = listener.address().map_err(startup_error)?;
        serving.push(proxy.clone().serve(listener, stop.clone()));
        info!(%gates, "requests to APIs may pass");
    }
    if let Some(listener) = envoy_listener {
        let envoy = listener.address().map_err(startup_error)?;
        let limiter = EnvoyService::new(frontends.services.clone(), domains, settings.envoy.calendar_months);
        serving.push(limiter.serve(listener, stop.clone()));
        info!(%envoy, "Envoys may ask about limits");
    }
    serving.extend(schedule.map(|schedule| schedule.spawn(Arc::new(node.clone()), frontends.frontend.clone())));
    info!(node = settings.node.id, http = %address, peers = %settings.peers.listen, version = env!("CARGO_PKG_VERSION"), "the node has started");

    let mut keys = Box::pin(node.check_encryption_keys().fuse());
    let stopped = loop {
        tokio::select! {
            Some(what) = died.recv() => return Err(ProcessError::Fatal(what)),
            compared = &mut keys => compared.map_err(ProcessError::Start)?,
            () = stop_signals.next() => break StopReason::BySignal,
            () = node.wait_for_quarantine() => break StopReason::ToHeal,
            _ = hangup.recv() => {
                hung_up.notify_one();
                reload_tokens(&sources, &frontends.frontend);
            }
        }
    };
    drop(keys);
    let shutdown = async {
        shut_down(&frontends.frontend, &node, &deliveries, &proxy, stop, serving).await;
        traces.stop().await;
    };
    tokio::select! {
        () = shutdown => Ok(stopped),
        Some(what) = died.recv() => Err(ProcessError::Fatal(what)),
        () = stop_signals.next() => Err(ProcessError::Fatal("told to stop twice: ending without an orderly stop".to_owned())),
    }
}

/// Shuts down gracefully: fails readiness so that load balancers stop sending, finishes the requests in flight, then
/// upstream calls and delivery attempts, and finally transfers leaderships.
async fn shut_down(
    frontend: &FrontendState,
    node: &Node,
    deliveries: &RunningDispatchers,
    proxy: &Proxy,
    stop: CancellationToken,
    serving: Vec<JoinHandle<()>>,
) {
    info!("stopping");
    frontend.stopping.cancel();
    node.cancel_waiting_calls();
    sleep(Duration::from_millis(u64::from(frontend.settings.drain_ms))).await;
    stop.cancel();
    for ended in join_all(serving).await {
        if let Err(error) = ended {
            error!(%error, "a listener ended badly");
        }
    }
    proxy.finish_calls().await;
    deliveries.stop().await;
    node.stop().await;
}

/// Reloads the API tokens. If the settings are invalid, the old tokens stay in effect.
fn reload_tokens(sources: &SettingsSources, frontend: &FrontendState) {
    match settings::load(sources) {
        Ok(settings) if frontend.authenticator.reload(&settings.auth) => {
            info!(tokens = settings.auth.tokens.len(), "tokens reloaded; other settings need a restart");
        }
        Ok(_) => warn!("tokens not reloaded: the settings have none; serving without tokens needs a restart"),
        Err(error) => warn!(%error, "tokens not reloaded"),
    }
}

/// The signals that trigger a graceful shutdown: SIGTERM and SIGINT.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(crate) fn new() -> io::Result<StopSignals> {
        Ok(StopSignals { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
