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
pub(crate) struct Names {
    resolver: Box<dyn Resolve>,
    under_way: Mutex<HashMap<Arc<str>, watch::Receiver<Addresses>>>,
    slots: Mutex<Slots>,
    /// Limits the concurrent lookups for endpoints that are being created.
    creating: Arc<Semaphore>,
}

/// The running and waiting DNS lookups for deliveries, by application.
struct Slots {
    running: FairBudget<AppId>,
    waiting: FairQueue<AppId, (AppId, oneshot::Sender<Slot>)>,
}

impl Names {
    pub(crate) fn new(resolver: Box<dyn Resolve>) -> Arc<Names> {
        let slots = Slots { running: FairBudget::new(LOOKUPS_MAX), waiting: FairQueue::default() };
        let creating = Arc::new(Semaphore::new(CREATE_LOOKUPS_MAX));
        Arc::new(Names { resolver, under_way: Mutex::default(), slots: Mutex::new(slots), creating })
    }

    /// Returns the addresses of `name`, or `None` if it doesn't resolve. Cancelling the call doesn't cancel the lookup
    /// for other callers.
    pub(crate) async fn lookup(self: &Arc<Names>, app: AppId, name: &str) -> Addresses {
        let under_way = self.under_way.lock().get(name).cloned();
        let found = match under_way {
            Some(found) => found,
            None => {
                let slot = self.slot(app).await?;
                self.join_or_start(name, slot)
            }
        };
        wait_for_addresses(found).await
    }

    /// Like [`DnsLookups::lookup`], but for an endpoint that is being created. It doesn't queue, and returns `None` if
    /// too many lookups are running.
    pub(crate) async fn lookup_if_free(self: &Arc<Names>, name: &str) -> Addresses {
        let permit = self.creating.clone().try_acquire_owned().ok()?;
        wait_for_addresses(self.join_or_start(name, permit)).await
    }

    async fn slot(self: &Arc<Names>, app: AppId) -> Option<Slot> {
        let waiting = {
            let mut slots = self.slots.lock();
            if slots.running.has_capacity(1) && slots.running.may_take(app, 1) {
                slots.running.take(app, 1);
                return Some(Slot { names: self.clone(), app });
            }
            let (sender, waiting) = oneshot::channel();
            slots.waiting.push(app, (app, sender));
            waiting
        };
        waiting.await.ok()
    }

    /// Joins the running lookup of `name`, or starts one. A new lookup holds `slot` until it ends, even if no caller is
    /// still waiting, because its thread is blocked until then.
    fn join_or_start(self: &Arc<Names>, name: &str, slot: impl Send + 'static) -> watch::Receiver<Addresses> {
        let mut under_way = self.under_way.lock();
        if let Some(found) = under_way.get(name) {
            return found.clone();
        }
        let (sender, found) = watch::channel(None);
        let name = Arc::<str>::from(name);
        under_way.insert(name.clone(), found.clone());
        let listed = Listed { names: Arc::downgrade(self), name };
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
struct Slot {
    names: Arc<Names>,
    app: AppId,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let next = {
            let mut slots = self.names.slots.lock();
            slots.running.release(self.app, 1);
            slots.next()
        };
        for (app, waiting) in next {
            // If that caller has just stopped waiting, the unsent permit is dropped and so passes to the next one.
            let _ = waiting.send(Slot { names: self.names.clone(), app });
        }
    }
}

impl Slots {
    /// Dequeues the waiting lookups that may start, and reserves their permits.
    fn next(&mut self) -> Vec<(AppId, oneshot::Sender<Slot>)> {
        let Slots { running, waiting } = self;
        let mut next = Vec::new();
        while running.has_capacity(1) {
            let may_go_on = |app, sender: &oneshot::Sender<Slot>| sender.is_closed() || running.may_take(app, 1);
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
struct Listed {
    names: Weak<Names>,
    name: Arc<str>,
}

impl Drop for Listed {
    fn drop(&mut self) {
        if let Some(names) = self.names.upgrade() {
            names.under_way.lock().remove(&self.name);
        }
    }
}
