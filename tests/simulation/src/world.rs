//! Virtual time: a counter of milliseconds with a queue of scheduled events. Everything that takes time, such as a
//! message or a restart, is an event here. Every random decision draws from the one seeded source.
//!
//! Everything runs on one thread. There are locks because the product's traits require types that threads can share. No
//! lock is held while an event runs.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use onceward_tests::rng::SeededRng;
use parking_lot::Mutex;

type Event = Box<dyn FnOnce() + Send>;

pub struct World {
    now_ms: AtomicU64,
    queue: Mutex<EventQueue>,
    rng: Mutex<SeededRng>,
}

#[derive(Default)]
struct EventQueue {
    /// The scheduled events, by time and then by the order in which they were scheduled.
    events: BTreeMap<(u64, u64), Event>,
    planned: u64,
}

impl World {
    pub fn new(seed: u64) -> Arc<World> {
        Arc::new(World {
            now_ms: AtomicU64::new(0),
            queue: Mutex::default(),
            rng: Mutex::new(SeededRng::new(seed, "world")),
        })
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    pub fn now_us(&self) -> u64 {
        self.now_ms() * 1_000
    }

    /// Schedules an event in `delay_ms`, but at least 1, so that an effect is always later than its cause.
    pub fn after(&self, delay_ms: u64, event: impl FnOnce() + Send + 'static) {
        let at = self.now_ms() + delay_ms.max(1);
        let mut queue = self.queue.lock();
        queue.planned += 1;
        let place = (at, queue.planned);
        queue.events.insert(place, Box::new(event));
    }

    /// A random number from `least` to `most`, both included.
    pub fn between(&self, least: u64, most: u64) -> u64 {
        self.rng.lock().between(least, most)
    }

    pub fn chance(&self, percent: u64) -> bool {
        self.rng.lock().chance(percent)
    }

    /// Moves the time by one millisecond and runs all events that are due.
    pub fn tick(&self) {
        let now = self.now_ms.fetch_add(1, Ordering::Relaxed) + 1;
        while let Some(event) = self.next_due(now) {
            event();
        }
    }

    fn next_due(&self, now: u64) -> Option<Event> {
        let mut queue = self.queue.lock();
        let first = queue.events.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }
}
