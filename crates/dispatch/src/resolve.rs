//! DNS lookups for deliveries: the resolver trait, and the limits on concurrent lookups.
//!
//! Attempts that need the same name at the same time share one lookup. Nothing is cached: a result is used only by the
//! attempts that waited for it. Applications share the concurrent lookups fairly, so one whose names resolve slowly
//! delays only itself.

use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    sync::{Arc, Weak},
};

use futures::future::BoxFuture;
use onceward_core::{
    fair::{FairBudget, FairQueue},
    webhooks::AppId,
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};

use crate::bounds::{CREATE_LOOKUPS_MAX, LOOKUPS_MAX};

/// A DNS resolver, which tests can replace.
pub trait Resolve: Send + Sync + 'static {
    fn lookup(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;
}

/// The resolver of the operating system, which also reads `/etc/hosts`.
#[derive(Debug, Default)]
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn lookup(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let name = name.to_owned();
        Box::pin(async move { Ok(tokio::net::lookup_host((name, 0)).await?.map(|address| address.ip()).collect()) })
    }
}

/// The result of a lookup. `None` if the name doesn't resolve.
type Addresses = Option<Arc<[IpAddr]>>;

/// A node's DNS lookups, which it deduplicates and limits.
pub(crate) struct DnsLookups {
    resolver: Box<dyn Resolve>,
    in_flight: Mutex<HashMap<Arc<str>, watch::Receiver<Addresses>>>,
    permits: Mutex<LookupPermits>,
    /// Limits the concurrent lookups for endpoints that are being created.
    creating: Arc<Semaphore>,
}

/// The running and waiting DNS lookups for deliveries, by application.
struct LookupPermits {
    running: FairBudget<AppId>,
    waiting: FairQueue<AppId, (AppId, oneshot::Sender<LookupPermit>)>,
}

impl DnsLookups {
    pub(crate) fn new(resolver: Box<dyn Resolve>) -> Arc<DnsLookups> {
        let permits = LookupPermits { running: FairBudget::new(LOOKUPS_MAX), waiting: FairQueue::default() };
        let creating = Arc::new(Semaphore::new(CREATE_LOOKUPS_MAX));
        Arc::new(DnsLookups { resolver, in_flight: Mutex::default(), permits: Mutex::new(permits), creating })
    }

    /// Returns the addresses of `name`, or `None` if it doesn't resolve. Cancelling the call doesn't cancel the lookup
    /// for other callers.
    pub(crate) async fn lookup(self: &Arc<DnsLookups>, app: AppId, name: &str) -> Addresses {
        let in_flight = self.in_flight.lock().get(name).cloned();
        let found = match in_flight {
            Some(found) => found,
            None => {
                let slot = self.acquire_permit(app).await?;
                self.join_or_start(name, slot)
            }
        };
        wait_for_addresses(found).await
    }

    /// Like [`DnsLookups::lookup`], but for an endpoint that is being created. It doesn't queue, and returns `None` if
    /// too many lookups are running.
    pub(crate) async fn try_lookup(self: &Arc<DnsLookups>, name: &str) -> Addresses {
        let permit = self.creating.clone().try_acquire_owned().ok()?;
        wait_for_addresses(self.join_or_start(name, permit)).await
    }

    async fn acquire_permit(self: &Arc<DnsLookups>, app: AppId) -> Option<LookupPermit> {
        let waiting = {
            let mut permits = self.permits.lock();
            if permits.running.has_capacity(1) && permits.running.may_take(app, 1) {
                permits.running.take(app, 1);
                return Some(LookupPermit { names: self.clone(), app });
            }
            let (sender, waiting) = oneshot::channel();
            permits.waiting.push(app, (app, sender));
            waiting
        };
        waiting.await.ok()
    }

    /// Joins the running lookup of `name`, or starts one. A new lookup holds `slot` until it ends, even if no caller is
    /// still waiting, because its thread is blocked until then.
    fn join_or_start(self: &Arc<DnsLookups>, name: &str, slot: impl Send + 'static) -> watch::Receiver<Addresses> {
        let mut in_flight = self.in_flight.lock();
        if let Some(found) = in_flight.get(name) {
            return found.clone();
        }
        let (sender, found) = watch::channel(None);
        let name = Arc::<str>::from(name);
        in_flight.insert(name.clone(), found.clone());
        let listed = RunningLookupGuard { names: Arc::downgrade(self), name };
        let lookup = self.resolver.lookup(&listed.name);
        tokio::spawn(async move {
            let _slot = slot;
            let addresses = lookup.await;
            drop(listed);
            if let Ok(addresses) = addresses {
                sender.send_replace(Some(addresses.into()));
            }
        });
        found
    }
}

async fn wait_for_addresses(mut found: watch::Receiver<Addresses>) -> Addresses {
    // If the name doesn't resolve, the sender is dropped without a value.
    found.wait_for(Option::is_some).await.ok()?.clone()
}

/// A permit for one DNS lookup. On drop, it passes to the next waiting caller.
struct LookupPermit {
    names: Arc<DnsLookups>,
    app: AppId,
}

impl Drop for LookupPermit {
    fn drop(&mut self) {
        let next = {
            let mut permits = self.names.permits.lock();
            permits.running.release(self.app, 1);
            permits.dequeue_ready()
        };
        for (app, waiting) in next {
            // If that caller has just stopped waiting, the unsent permit is dropped and so passes to the next one.
            let _ = waiting.send(LookupPermit { names: self.names.clone(), app });
        }
    }
}

impl LookupPermits {
    /// Dequeues the waiting lookups that may start, and reserves their permits.
    fn dequeue_ready(&mut self) -> Vec<(AppId, oneshot::Sender<LookupPermit>)> {
        let LookupPermits { running, waiting } = self;
        let mut next = Vec::new();
        while running.has_capacity(1) {
            let may_go_on =
                |app, sender: &oneshot::Sender<LookupPermit>| sender.is_closed() || running.may_take(app, 1);
            let Some((app, sender)) = waiting.pop_if(|app, (_, sender)| may_go_on(app, sender)) else { break };
            if !sender.is_closed() {
                running.take(app, 1);
                next.push((app, sender));
            }
        }
        next
    }
}

/// A guard that removes a name from the running lookups on drop, even if the lookup's task ends early.
struct RunningLookupGuard {
    names: Weak<DnsLookups>,
    name: Arc<str>,
}

impl Drop for RunningLookupGuard {
    fn drop(&mut self) {
        if let Some(names) = self.names.upgrade() {
            names.in_flight.lock().remove(&self.name);
        }
    }
}
